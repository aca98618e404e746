//! Differences between two specs, as text for users.

use std::collections::BTreeSet;
use wharf_leader::preview::diff_specs;
use wharf_model::{
    BackupPolicy, FileKind, FileUse, HealthCheck, HealthTest, Hook, Mode, Mount, MountKind, NetworkUse,
    Order, Port, PortMode, ServiceSpec, StandbyPolicy, VolumeSpec, ids::Millis,
};
use wharf_replicated::diff::{Disclosure, diff_volumes, list_settings};

/// Returns the differences between a service and the same service after `change`, as users see them.
fn describe_change(change: impl FnOnce(&mut ServiceSpec)) -> Vec<String> {
    let port = |published| Port {
        target: 81,
        published: Some(published),
        mode: PortMode::Ingress,
        ..Port::default()
    };
    let mut from = ServiceSpec::default();
    from.template.container.image = "web:1".to_owned();
    from.template.container.ports = vec![Port { target: 80, ..port(18401) }, port(18402)];
    from.template.container.files = vec![FileUse {
        kind: FileKind::Secret,
        source: "shop_password".to_owned(),
        version: "one".to_owned(),
        target: "/run/secrets/password".to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o444,
    }];
    from.template.container.stop_grace_period = Millis(10_000);
    let mut to = from.clone();
    change(&mut to);
    diff_specs("shop", &from, &to).iter().map(ToString::to_string).collect()
}

#[test]
fn changes_are_formatted_as_in_compose_files() {
    let mount = |name: &str| Mount {
        kind: MountKind::Volume { name: Some(name.to_owned()), nocopy: false, subpath: None },
        target: "/data".to_owned(),
        read_only: true,
    };
    let check = HealthCheck {
        test: HealthTest::Exec(vec!["true".to_owned(), "x".to_owned()]),
        interval: Millis(30_000),
        timeout: Millis(0),
        retries: 0,
        start_period: Millis(0),
        start_interval: Millis(0),
    };
    type Change<'a> = Box<dyn FnOnce(&mut ServiceSpec) + 'a>;
    let cases: Vec<(Change<'_>, &[&str])> = vec![
        (Box::new(|_| {}), &[]),
        (
            Box::new(|to| {
                let kind = MountKind::Tmpfs { size: None, mode: Some(0o1777), options: Vec::new() };
                to.template.container.mounts.push(Mount {
                    kind,
                    target: "/tmp".to_owned(),
                    read_only: false,
                });
            }),
            &["volumes: tmpfs:/tmp mode=1777 added"],
        ),
        (Box::new(|to| to.template.container.ports[1].published = Some(18403)), &["ports: 18402 -> 18403"]),
        (Box::new(|to| to.template.container.ports.truncate(1)), &["ports: 18402:81 removed"]),
        (
            Box::new(|to| to.template.container.files[0].version = "two".to_owned()),
            &["secret password: new content"],
        ),
        (
            Box::new(|to| to.template.container.stop_grace_period = Millis(0)),
            &["stop_grace_period: 10s -> 0s"],
        ),
        (
            Box::new(|to| to.template.container.image = "web:2@sha256:ab".to_owned()),
            &["image: web:1 -> web:2"],
        ),
        (
            Box::new(|to| to.template.container.image = "web:1@sha256:ab".to_owned()),
            &["image: another build of web:1"],
        ),
        (Box::new(|to| to.mode = Mode::Replicated { replicas: 3 }), &["deploy.replicas: 1 -> 3"]),
        (
            Box::new(|to| to.update.order = Order::StartFirst),
            &["deploy.update_config.order: stop-first -> start-first"],
        ),
        (
            Box::new(|to| drop(to.template.container.environment.insert("A".to_owned(), "1".to_owned()))),
            &["environment.A: 1 added"],
        ),
        (
            Box::new(|to| to.template.container.mounts = vec![mount("shop_data")]),
            &["volumes: data:/data:ro added"],
        ),
        (
            Box::new(|to| {
                let network = ("shop_back".to_owned(), NetworkUse::default());
                to.template.container.networks.extend([network]);
            }),
            &["networks: back added"],
        ),
        (
            Box::new(|to| to.template.container.healthcheck = Some(check.clone())),
            &["healthcheck.interval: 30s added", "healthcheck.test: true x added"],
        ),
        (
            Box::new(|to| to.template.placement.constraints.extend("node.labels.disk==ssd".parse())),
            &["deploy.placement.constraints: node.labels.disk==ssd added"],
        ),
        (Box::new(|to| to.template.restarted = 1), &["restart: every task is replaced"]),
    ];
    for (change, expected) in cases {
        assert_eq!(describe_change(change), expected);
    }
}

#[test]
fn long_values_are_shortened_to_the_difference() {
    let long = |end: &str| Some(vec![format!("{}{end}", "x".repeat(500))]);
    let mut from = ServiceSpec::default();
    from.template.container.command = long("one");
    let mut to = from.clone();
    to.template.container.command = long("two");
    let found = diff_specs("shop", &from, &to);
    assert_eq!(found[0].to_string(), "command: …xxxxxxxxxxxxone -> …xxxxxxxxxxxxtwo");
}

#[test]
fn quantities_are_formatted_as_in_compose_files() {
    type Set = fn(&mut ServiceSpec, u64);
    let time: Set = |spec, millis| spec.template.container.stop_grace_period = Millis(millis);
    let size: Set = |spec, bytes| spec.template.resources.limits.memory = bytes;
    let cpus: Set = |spec, nano_cpus| spec.template.resources.limits.nano_cpus = nano_cpus;
    let ratio: Set = |spec, millionths| spec.update.max_failure_ppm = u32::try_from(millionths).unwrap();
    // Each quantity changes from 7 to the value of the case.
    let cases = [
        (time, 0, "stop_grace_period: 7ms -> 0s"),
        (time, 500, "stop_grace_period: 7ms -> 500ms"),
        (time, 10_000, "stop_grace_period: 7ms -> 10s"),
        (time, 90_000, "stop_grace_period: 7ms -> 1m30s"),
        (time, 3_600_000, "stop_grace_period: 7ms -> 1h"),
        (time, 1_500, "stop_grace_period: 7ms -> 1s500ms"),
        (size, 0, "deploy.resources.limits.memory: 7 -> 0"),
        (size, 1000, "deploy.resources.limits.memory: 7 -> 1000"),
        (size, 64 << 20, "deploy.resources.limits.memory: 7 -> 64M"),
        (size, 3 << 30, "deploy.resources.limits.memory: 7 -> 3G"),
        (size, 1 << 10, "deploy.resources.limits.memory: 7 -> 1K"),
        (cpus, 500_000_000, "deploy.resources.limits.cpus: 0.000000007 -> 0.5"),
        (cpus, 2_000_000_000, "deploy.resources.limits.cpus: 0.000000007 -> 2"),
        (ratio, 1, "deploy.update_config.max_failure_ratio: 0.000007 -> 0.000001"),
    ];
    for (set, value, expected) in cases {
        let mut from = ServiceSpec::default();
        let mut to = ServiceSpec::default();
        set(&mut from, 7);
        set(&mut to, value);
        let found: Vec<String> = diff_specs("shop", &from, &to).iter().map(ToString::to_string).collect();
        assert_eq!(found, [expected]);
    }
}

fn create_check(test: HealthTest) -> Option<HealthCheck> {
    let time = Millis(0);
    Some(HealthCheck {
        test,
        interval: time,
        timeout: time,
        retries: 0,
        start_period: time,
        start_interval: time,
    })
}

#[test]
fn values_that_may_be_passwords_are_shown_only_on_request() {
    let create = |password: &str| {
        let mut spec = ServiceSpec::default();
        let entry = || [("KEY".to_owned(), password.to_owned())].into();
        let words = || vec![password.to_owned()];
        let hooks = || vec![Hook { command: words(), environment: entry(), ..Hook::default() }];
        spec.labels = entry();
        let container = &mut spec.template.container;
        (container.environment, container.labels, container.annotations) = (entry(), entry(), entry());
        container.logging.options = entry();
        (container.command, container.entrypoint) = (Some(words()), Some(words()));
        container.healthcheck = create_check(HealthTest::Shell(password.to_owned()));
        let steps = &mut container.hooks;
        (steps.pre_start, steps.post_start, steps.pre_stop) = (hooks(), hooks(), hooks());
        spec
    };
    let (none, first, second) = (ServiceSpec::default(), create("made-up-1"), create("made-up-2"));
    for (from, to, word) in
        [(&none, &first, "added"), (&first, &second, "changed"), (&first, &none, "removed")]
    {
        let differences = diff_specs("shop", from, to);
        assert_eq!(differences.len(), 11, "{differences:?}");
        for difference in differences {
            assert!(difference.clone().disclose(Disclosure::All).to_string().contains("made-up"));
            let hidden = difference.disclose(Disclosure::Harmless);
            assert_eq!(hidden.describe_change(), word);
            assert!(!format!("{hidden:?}").contains("made-up"));
        }
    }
}

#[test]
fn different_values_look_different() {
    let long = "x".repeat(100);
    let (one, two) = (format!("{long} one"), format!("{long} two"));
    let lists: [&[&str]; 11] = [
        &[],
        &[""],
        &["a b"],
        &["a  b"],
        &["a\nb"],
        &["a", "b"],
        &["a\\nb"],
        &["0"],
        &["false"],
        &[&one],
        &[&two],
    ];
    let mut texts = BTreeSet::new();
    let mut add = |change: &dyn Fn(&mut ServiceSpec)| {
        let text = describe_change(change).concat();
        assert!(!text.contains('\n') && !text.starts_with("options"), "{text}");
        assert!(texts.insert(text.clone()), "{text} is shown for two values");
    };
    for words in lists.map(|words| Vec::from_iter(words.iter().map(ToString::to_string))) {
        add(&|to| to.template.container.command = Some(words.clone()));
        if let [word] = &words[..] {
            add(&|to| to.template.container.environment = [("A".to_owned(), word.clone())].into());
            add(&|to| to.template.container.healthcheck = create_check(HealthTest::Shell(word.clone())));
            add(&|to| to.template.container.healthcheck = create_check(HealthTest::Exec(words.clone())));
        }
    }
}

#[test]
fn backups_and_standbys_have_differences() {
    let create = |days: u32, seconds: u64| {
        let backup = BackupPolicy { keep: [("daily".to_owned(), days)].into(), ..BackupPolicy::default() };
        let standby = StandbyPolicy { max_loss: Millis(seconds * 1000) };
        VolumeSpec { backup: Some(backup.into()), standby: Some(standby), ..VolumeSpec::default() }
    };
    let describe = |from: &VolumeSpec, to: &VolumeSpec| -> Vec<String> {
        diff_volumes(from, to).iter().map(ToString::to_string).collect()
    };
    assert_eq!(
        describe(&create(7, 10), &create(1, 90)),
        ["x-wharf-backup.keep.daily: 7 -> 1", "x-wharf-standby.max_loss: 10s -> 1m30s"]
    );
    assert_eq!(
        describe(&create(7, 10), &VolumeSpec::default()),
        ["x-wharf-backup: removed", "x-wharf-standby: removed"]
    );
    assert_eq!(describe(&VolumeSpec::default(), &create(7, 10))[0], "x-wharf-backup: added");
}

#[test]
fn a_letter_of_another_script_does_not_pass_for_the_latin_one() {
    let describe = |before: &str, after: &str| {
        wharf_replicated::diff::Difference::between("user", Some(before.to_owned()), Some(after.to_owned()))
            .to_string()
    };
    assert_eq!(describe("admin", "\u{430}dmin"), r"user: admin -> \u{430}dmin");
    assert_eq!(describe("admin", "админ 2"), "user: admin -> админ 2");
}

#[test]
fn a_command_looks_as_in_its_file() {
    for (words, shown) in [
        (&[][..], "[]"),
        (&["echo", "a b"], "echo 'a b'"),
        (&["echo", "a", "b"], "echo a b"),
        (&["echo", r"a\nb"], r"echo 'a\nb'"),
        (
            &["sh", "-c", "if x; then\n  echo \"$A\"\nfi\n"],
            "- sh\n- -c\n- |\n  if x; then\n    echo \"$A\"\n  fi",
        ),
        (&["echo", "a\nb"], "- echo\n- |-\n  a\n  b"),
        (&["echo", "a \nb"], "- echo\n- \"a \\nb\""),
        (&["echo", "a\tb", "|"], "- echo\n- \"a\\tb\"\n- \"|\""),
    ] {
        let mut spec = ServiceSpec::default();
        spec.template.container.command = Some(words.iter().map(|word| (*word).to_owned()).collect());
        assert_eq!(list_settings(&spec)["command"].join("\n"), shown);
    }
}
