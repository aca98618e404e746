//! Tests of the conversion of whole Compose files, and functions that the tests of the submodules use as
//! well.

use super::{cluster, compose, to_stack_spec};
use std::path::Path;
use wharf_model::ids::Millis;

pub(super) fn load_project(text: &str) -> compose::Project {
    let input = compose::LoadInput {
        files: vec!["stack.yaml".into()],
        working_dir: "/srv/shop".into(),
        // Otherwise `.env` would be read, too.
        env_files: Some(Vec::new()),
        ..compose::LoadInput::default()
    };
    let files = |_: &Path| Ok(text.as_bytes().to_vec());
    match compose::load(&input, &files) {
        Ok(loaded) => loaded.project,
        Err(diagnostics) => panic!("{diagnostics}"),
    }
}

pub(super) fn load_stack(text: &str) -> cluster::StackSpec {
    to_stack_spec(&load_project(text)).unwrap()
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

fn pairs<C: FromIterator<(String, String)>>(pairs: &[(&str, &str)]) -> C {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Compose file that sets most keys. Other tests cover the rest.
const EVERYTHING: &str = "
name: shop
services:
  web:
    image: web:1
    entrypoint: [/app]
    command: [serve, --fast]
    environment: {MODE: production}
    labels: {of: container}
    user: '1000:1000'
    working_dir: /data
    hostname: front
    stop_signal: SIGQUIT
    stop_grace_period: 1m30s
    init: true
    read_only: true
    cap_add: [NET_ADMIN]
    cap_drop: [ALL]
    ulimits: {nofile: {soft: 1024, hard: 2048}, nproc: 64}
    sysctls: {net.core.somaxconn: 1024}
    extra_hosts: ['db=10.0.0.9']
    network_mode: none
    runtime: crun
    logging: {driver: json-file, options: {max-size: 1m, max-file: '5'}}
    tmpfs: ['/run:size=64m,mode=1777,ro']
    volumes:
      - data:/data
      - /anonymous
      - {type: bind, source: /etc/ssl, target: /etc/ssl, read_only: true, bind: {propagation: rslave, create_host_path: false, recursive: writable}}
      - {type: tmpfs, target: /tmp, tmpfs: {size: 16m}}
    healthcheck: {test: [CMD, /ok], interval: 10s, timeout: 2s, retries: 4, start_period: 20s, start_interval: 1s}
    deploy:
      mode: replicated
      replicas: 6
      endpoint_mode: dnsrr
      labels: {of: service}
      resources:
        limits: {cpus: '0.5', memory: 256m, pids: 100}
        reservations: {cpus: '0.25', memory: 128m}
      restart_policy: {condition: on-failure, delay: 2s, max_attempts: 3, window: 1m}
      placement:
        constraints: ['node.labels.disk == ssd', 'node.hostname!=a9']
        preferences: [{spread: node.labels.zone}]
        max_replicas_per_node: 2
        x-wharf-strategy: binpack
      update_config:
        {parallelism: 2, delay: 3s, failure_action: rollback, monitor: 7s, max_failure_ratio: 0.25, order: start-first}
      rollback_config: {parallelism: 0, failure_action: continue}
volumes:
  data: {labels: {keep: 'yes'}}
";

/// Returns the container that the service in [`EVERYTHING`] is converted to.
fn expected_container() -> cluster::ContainerSpec {
    let mount = |kind, target: &str, read_only| cluster::Mount { kind, target: target.to_owned(), read_only };
    let bind = cluster::MountKind::Bind {
        source: "/etc/ssl".to_owned(),
        create_host_path: false,
        propagation: Some("rslave".to_owned()),
        submounts: cluster::Submounts::Writable,
    };
    let tmpfs =
        |size: u64, mode| cluster::MountKind::Tmpfs { size: Some(size << 20), mode, options: Vec::new() };
    let volume = |name: Option<&str>| cluster::MountKind::Volume {
        name: name.map(str::to_owned),
        nocopy: false,
        subpath: None,
    };
    cluster::ContainerSpec {
        image: "web:1".to_owned(),
        entrypoint: Some(words(&["/app"])),
        command: Some(words(&["serve", "--fast"])),
        environment: pairs(&[("MODE", "production")]),
        labels: pairs(&[("of", "container")]),
        user: Some("1000:1000".to_owned()),
        working_dir: Some("/data".to_owned()),
        hostname: Some("front".to_owned()),
        stop_signal: Some("SIGQUIT".to_owned()),
        stop_grace_period: Millis(90_000),
        init: true,
        read_only: true,
        cap_add: words(&["NET_ADMIN"]),
        cap_drop: words(&["ALL"]),
        ulimits: [
            ("nofile".to_owned(), cluster::Ulimit { soft: 1024, hard: 2048 }),
            ("nproc".to_owned(), cluster::Ulimit { soft: 64, hard: 64 }),
        ]
        .into(),
        sysctls: pairs(&[("net.core.somaxconn", "1024")]),
        extra_hosts: pairs(&[("db", "10.0.0.9")]),
        mounts: vec![
            mount(volume(Some("shop_data")), "/data", false),
            mount(volume(Some("shop_web_anonymous-{{.Task.Slot}}")), "/anonymous", false),
            mount(bind, "/etc/ssl", true),
            mount(tmpfs(16, None), "/tmp", false),
            mount(tmpfs(64, Some(0o1777)), "/run", true),
        ],
        ports: Vec::new(),
        network_mode: cluster::NetworkMode::None,
        healthcheck: Some(cluster::HealthCheck {
            test: cluster::HealthTest::Exec(words(&["/ok"])),
            interval: Millis(10_000),
            timeout: Millis(2_000),
            retries: 4,
            start_period: Millis(20_000),
            start_interval: Millis(1_000),
        }),
        logging: cluster::LogConfig {
            max_size: 1 << 20,
            max_file: 5,
            driver: Some("json-file".to_owned()),
            ..cluster::LogConfig::default()
        },
        runtime: Some("crun".to_owned()),
        ..cluster::ContainerSpec::default()
    }
}

#[test]
fn every_key_is_converted() {
    let amount = |nano_cpus, mib: u64| cluster::Reservation { nano_cpus, memory: mib << 20 };
    let expected = cluster::ServiceSpec {
        mode: cluster::Mode::Replicated { replicas: 6 },
        labels: pairs(&[("of", "service")]),
        template: cluster::TaskTemplate {
            container: expected_container(),
            resources: cluster::Resources {
                limits: amount(500_000_000, 256),
                pids_limit: 100,
                reservations: amount(250_000_000, 128),
            },
            restart: cluster::RestartPolicy {
                condition: cluster::RestartCondition::OnFailure,
                delay: Millis(2_000),
                max_attempts: Some(3),
                window: Millis(60_000),
            },
            placement: cluster::Placement {
                constraints: ["node.labels.disk==ssd", "node.hostname!=a9"]
                    .map(|text| text.parse().unwrap())
                    .into(),
                preferences: vec![cluster::Preference { spread: "node.labels.zone".parse().unwrap() }],
                max_replicas_per_node: 2,
                platforms: Vec::new(),
                strategy: cluster::Strategy::Binpack,
                ..cluster::Placement::default()
            },
            restarted: 0,
            recreated: 0,
        },
        update: cluster::UpdateConfig {
            parallelism: 2,
            delay: Millis(3_000),
            failure_action: cluster::FailureAction::Rollback,
            monitor: Millis(7_000),
            max_failure_ppm: 250_000,
            order: cluster::Order::StartFirst,
            chose_default_monitor: false,
            start_deadline: None,
        },
        rollback: cluster::UpdateConfig {
            parallelism: 0,
            failure_action: cluster::FailureAction::Continue,
            ..cluster::UpdateConfig::default()
        },
        endpoint_mode: cluster::EndpointMode::Dnsrr,
        restart_origin: cluster::RestartOrigin::File,
        ..cluster::ServiceSpec::default()
    };
    let stack = load_stack(EVERYTHING);
    assert_eq!(stack.name, "shop");
    assert_eq!(stack.services["web"], expected);
    let volume =
        cluster::VolumeSpec { labels: pairs(&[("keep", "yes")]), external: false, ..Default::default() };
    assert_eq!(stack.volumes, [("shop_data".to_owned(), volume)].into());
    // The spec must not change when it is sent to the controller.
    let sent = wharf_proto::v1::StackSpec::from(&stack);
    assert_eq!(cluster::StackSpec::try_from(sent).unwrap(), stack);
}

#[test]
fn defaults_are_those_of_docker() {
    let stack = load_stack("name: shop\nservices: {web: {image: 'web:1'}}\n");
    let web = &stack.services["web"];
    let container = cluster::ContainerSpec {
        image: "web:1".to_owned(),
        stop_grace_period: Millis(10_000),
        networks: [("shop_default".to_owned(), cluster::NetworkUse::default())].into(),
        ..cluster::ContainerSpec::default()
    };
    let restart = cluster::RestartPolicy::without_key();
    let restart_origin = cluster::RestartOrigin::Default;
    let template = cluster::TaskTemplate { container, restart, ..cluster::TaskTemplate::default() };
    let rollback_hints = cluster::RollbackHints { is_default: true, ..cluster::RollbackHints::default() };
    assert_eq!(
        *web,
        cluster::ServiceSpec { template, rollback_hints, restart_origin, ..cluster::ServiceSpec::default() }
    );
    assert_eq!(stack.networks, [("shop_default".to_owned(), cluster::NetworkSpec::default())].into());
}

#[test]
fn service_modes_are_converted() {
    let job = cluster::Mode::ReplicatedJob { completions: 3, concurrent: 3 };
    for (deploy, mode) in [
        ("{replicas: 1}", cluster::Mode::Replicated { replicas: 1 }),
        ("{mode: global}", cluster::Mode::Global),
        ("{mode: replicated-job, replicas: 3}", job),
        ("{mode: global-job}", cluster::Mode::GlobalJob),
    ] {
        let text = format!("name: shop\nservices: {{web: {{image: a, deploy: {deploy}}}}}\n");
        let spec = load_stack(&text).services.remove("web").unwrap();
        assert_eq!(spec.mode, mode, "{deploy}");
    }
}

#[test]
fn only_servers_always_restart_by_default() {
    // The keys, whether the cluster chooses the rule, and whether exit code 0 restarts the service.
    for (keys, is_default, always_restarts) in [
        ("deploy: {replicas: 1, placement: {constraints: [node.hostname == a1]}}", true, false),
        ("labels: {traefik.enable: 'false'}", true, false),
        ("healthcheck: {disable: true}", true, false),
        ("scale: 2", true, true),
        ("deploy: {mode: global}", true, true),
        ("deploy: {x-wharf-scale: {max: 2, cpus: 1}}", true, true),
        ("ports: ['8080:80']", true, true),
        ("x-wharf-route: 'http://shop.test:80'", true, true),
        ("healthcheck: {test: 'true'}", true, true),
        ("expose: ['80'], scale: 2", true, true),
        ("expose: ['80']", false, false),
        ("deploy: {mode: replicated-job, replicas: 2}", false, false),
        ("restart: on-failure, ports: ['8080:80']", false, false),
    ] {
        let text = format!("name: shop\nservices: {{web: {{image: a, {keys}}}}}\n");
        let spec = load_stack(&text).services.remove("web").unwrap();
        assert_eq!(spec.template.restart, cluster::RestartPolicy::without_key(), "{keys}");
        let found = (spec.has_default_restart(&spec.template), spec.always_restarts());
        assert_eq!(found, (is_default, always_restarts), "{keys}");
    }
}

#[test]
fn isolation_limits_and_names_are_converted() {
    let spec = load_stack(
        "
name: shop
services:
  web:
    image: web:1
    privileged: true
    security_opt: [no-new-privileges, seccomp=unconfined, apparmor=mine]
    pid: host
    ipc: none
    cgroup: private
    devices: ['/dev/full:/dev/other:r']
    device_cgroup_rules: ['c 189:* rmw']
    group_add: [audio]
    mem_limit: 64m
    memswap_limit: -1
    cpu_shares: 512
    shm_size: 1m
    blkio_config: {weight: 300, device_read_bps: [{path: /dev/sda, rate: 1k}]}
    dns: 9.9.9.9
    dns_search: lan
    domainname: lan
    mac_address: 02:42:AC:11:00:02
    tty: true
    platform: linux/aarch64
    pull_policy: always
    annotations: {a: b}
    scale: 4
    tmpfs: ['/run:uid=7,exec']
    extra_hosts: ['node:host-gateway']
    healthcheck: {interval: 5s}
",
    );
    let service = &spec.services["web"];
    let container = &service.template.container;
    assert_eq!(service.mode, cluster::Mode::Replicated { replicas: 4 });
    let platform = cluster::Platform { os: "linux".to_owned(), architecture: "arm64".to_owned() };
    assert_eq!(service.template.placement.platforms, [platform]);
    let isolation = cluster::Isolation {
        privileged: true,
        no_new_privileges: Some(true),
        seccomp: cluster::Seccomp::Unconfined,
        apparmor: Some("mine".to_owned()),
        ipc: cluster::IpcMode::None,
        host_pid: true,
        cgroup: cluster::CgroupNamespace::Private,
        ..cluster::Isolation::default()
    };
    assert_eq!(container.isolation, isolation);
    let device = cluster::DeviceNode {
        source: "/dev/full".to_owned(),
        target: "/dev/other".to_owned(),
        permissions: "r".to_owned(),
    };
    let rules = words(&["c 189:* rmw"]);
    assert_eq!(container.devices, cluster::Devices { nodes: vec![device], rules, requests: Vec::new() });
    let settings = cluster::KernelSettings {
        memory_swap: Some(-1),
        cpu_shares: 512,
        shm_size: 1 << 20,
        ..cluster::KernelSettings::default()
    };
    assert_eq!(container.kernel_settings, settings);
    let rate = cluster::DeviceRate { path: "/dev/sda".to_owned(), rate: 1024 };
    assert_eq!((container.block_io.weight, container.block_io.read_bps.clone()), (Some(300), vec![rate]));
    assert_eq!((&container.dns.servers, &container.dns.search), (&words(&["9.9.9.9"]), &words(&["lan"])));
    assert_eq!(container.domainname.as_deref(), Some("lan"));
    assert_eq!(container.mac_address.as_deref(), Some("02:42:ac:11:00:02"));
    assert_eq!(container.group_add, ["audio"]);
    assert!(container.terminal.tty && !container.terminal.stdin_open);
    assert_eq!(container.pull_policy, cluster::PullPolicy::Always);
    assert_eq!(container.annotations, pairs(&[("a", "b")]));
    assert_eq!(container.extra_hosts, pairs::<Vec<_>>(&[("node", "host-gateway")]));
    let cluster::MountKind::Tmpfs { options, .. } = &container.mounts[0].kind else {
        panic!("{:?}", container.mounts)
    };
    assert_eq!(*options, words(&["exec", "uid=7"]));
    // The image's own check is used with another interval. 0 stands for the image's timeout.
    let check = container.healthcheck.as_ref().unwrap();
    assert_eq!(
        (&check.test, check.interval, check.timeout),
        (&cluster::HealthTest::Image, Millis(5_000), Millis(0))
    );
    // A profile of AppArmor requires the seventh feature level of a cluster, and settings such as
    // `privileged` the third.
    let mut without_profile = service.clone();
    without_profile.lower_to(wharf_model::level::Level::NINTH);
    without_profile.rollback_hints = cluster::RollbackHints::default();
    assert_eq!(without_profile.level(), wharf_model::level::Level::SEVENTH);
    without_profile.template.container.isolation.apparmor = None;
    assert_eq!(without_profile.level(), wharf_model::level::Level::THIRD);
}

#[test]
fn the_default_monitoring_time_counts_as_chosen_only_if_the_file_has_it() {
    let service = |update: &str| {
        format!("name: a\nservices: {{a: {{image: a, deploy: {{update_config: {update}}}}}}}\n")
    };
    for (update, chosen) in [("{parallelism: 2}", false), ("{monitor: 5s}", true), ("{monitor: 7s}", true)] {
        let stack = load_stack(&service(update));
        assert_eq!(stack.services["a"].update.has_chosen_monitor(), chosen, "{update}");
    }
}
