//! Backups of volumes: when they are due, what they need, and the holds that keep tasks away from a volume.

use crate::world::{
    World,
    spec::{job, modify, replicated, with_volume},
};
use std::sync::Arc;
use wharf_model::{
    BackupPolicy, BackupResult, CopyMode, FileKind, FileSpec, Run, Schedule, StackSpec, VolumeSpec,
    ids::Timestamp,
};
use wharf_replicated::{
    backup::{
        CommandTime, Repository, choose_copy_mode, find_commands, find_due_backups, find_service_without_task,
    },
    command::Command,
    state::Outcome,
};

const VOLUME: &str = "shop_data";
const HOUR: u64 = 3_600_000;

/// Creates a cluster with the secret `password`.
pub(crate) fn create_world() -> World {
    let mut world = World::at_newest_level(2);
    let kind = FileKind::Secret;
    let name = "password".to_owned();
    let version = "1".to_owned();
    let labels = Default::default();
    let data = vec![1].into();
    world.request(Command::StoreFile { kind, name, labels, version, data, size: 1, replace: false }).unwrap();
    world
}

/// Applies a stack whose volume has backups with this schedule and secret.
pub(crate) fn apply(world: &mut World, stack: &str, cron: &str, secret: &str) -> Outcome {
    let policy = BackupPolicy {
        repository: "/backups".to_owned(),
        secrets: [("password".to_owned(), secret.to_owned())].into(),
        schedule: Some(Schedule { cron: cron.to_owned(), ..Schedule::default() }),
        ..BackupPolicy::default()
    };
    let spec = StackSpec {
        name: stack.to_owned(),
        services: [("db".to_owned(), with_volume(replicated("db:1", 1)))].into(),
        volumes: [(
            VOLUME.to_owned(),
            VolumeSpec { backup: Some(Arc::new(policy)), ..VolumeSpec::default() },
        )]
        .into(),
        secrets: [(secret.to_owned(), FileSpec { external: true, ..FileSpec::default() })].into(),
        ..StackSpec::default()
    };
    let outcome = world.request(Command::ApplyStack { spec, expected_version: None });
    world.run_until_idle();
    outcome
}

pub(crate) fn find_due(world: &World) -> Option<Timestamp> {
    find_due_backups(&world.state, world.now).first().map(|backup| backup.due)
}

pub(crate) fn record(world: &mut World, due: Option<Timestamp>, id: Option<&str>) {
    let result = BackupResult { at: world.now, id: id.map(Into::into), message: "".into(), warnings: None };
    world
        .propose(Command::RecordBackup { name: VOLUME.to_owned(), due, result, repository: String::new() })
        .unwrap();
}

#[test]
fn a_backup_is_due_until_its_result_is_recorded() {
    let mut world = create_world();
    world.run_for(5 * HOUR);
    apply(&mut world, "shop", "@hourly", "password").unwrap();
    assert_eq!(find_due(&world), None, "times before the schedule need no backup");
    world.run_for(3 * HOUR);
    let due = find_due(&world).unwrap();
    assert!(world.now.millis_since(due) < HOUR, "only the last of the missed times counts");
    // Neither another leader nor a backup that a user has started changes that.
    world.recreate_replica();
    record(&mut world, None, Some("manual"));
    apply(&mut world, "shop", "@hourly", "password").unwrap();
    assert_eq!(find_due(&world), Some(due));
    record(&mut world, Some(due), Some("nightly"));
    assert_eq!(find_due(&world), None);
    world.run_for(HOUR);
    assert_eq!(find_due(&world), Some(due.plus_millis(HOUR)));

    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    assert_eq!(find_due(&world), None, "the backups end with their stack");
}

#[test]
fn a_failed_backup_is_tried_three_times_and_keeps_the_last_good_one() {
    let mut world = create_world();
    apply(&mut world, "shop", "@daily", "password").unwrap();
    record(&mut world, None, Some("good"));
    world.run_for(24 * HOUR);
    let due = find_due(&world);
    let mut attempts = 0;
    while attempts < 10 && find_due(&world) == due {
        attempts += 1;
        record(&mut world, due, None);
        assert_eq!(find_due(&world), None, "the next attempt waits");
        world.run_for(5 * 60_000);
    }
    let history = &world.state.volume(VOLUME).unwrap().backups;
    assert_eq!((attempts, history.last_good.as_ref().unwrap().id.as_deref()), (3, Some("good")));
    assert!(history.failure.is_some());
    world.recreate_replica();
}

#[test]
fn declared_backups_are_never_ignored() {
    let mut world = create_world();
    let missing = apply(&mut world, "shop", "@daily", "other").unwrap_err().to_string();
    assert!(missing.contains("need secret other, which does not exist"), "{missing}");
    // A user has created the volume, for example to restore it.
    let name = VOLUME.to_owned();
    let spec = VolumeSpec::default();
    world.request(Command::CreateVolume { name, spec, node: Some(world.node(0)) }).unwrap();
    apply(&mut world, "shop", "@daily", "password").unwrap();
    world.run_for(24 * HOUR);
    assert!(find_due(&world).is_some());
    let foreign = apply(&mut world, "blog", "@daily", "password").unwrap_err().to_string();
    assert!(foreign.contains("belongs to stack shop"), "{foreign}");
    let removal = world.request(Command::RemoveFile { kind: FileKind::Secret, name: "password".to_owned() });
    assert!(removal.unwrap_err().to_string().contains("in use by the backups of volume shop_data"));
}

#[test]
fn no_task_uses_a_volume_until_its_hold_is_released() {
    let mut world = create_world();
    apply(&mut world, "shop", "@daily", "password").unwrap();
    let hold = |number| Command::HoldVolumes { names: vec![VOLUME.to_owned()], number };
    world.propose(hold(7)).unwrap();
    world.propose(Command::ReleaseVolumes { number: 8 }).unwrap();
    world.run_until_idle();
    assert_eq!(world.state.tasks_using_volume(VOLUME).count(), 0);
    assert!(world.unplaced_reason("shop/db").contains("volume shop_data is being copied or restored"));
    for command in [
        hold(8),
        Command::MoveVolume { name: VOLUME.to_owned(), to: world.node(1) },
        Command::UseVolume { name: VOLUME.to_owned(), node: world.node(1) },
        Command::RemoveVolume { name: VOLUME.to_owned(), force: true },
    ] {
        assert!(world.request(command).unwrap_err().to_string().contains("is being copied or restored"));
    }
    world.recreate_replica();
    world.propose(Command::ReleaseVolumes { number: 7 }).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/db").len(), 1);
}

#[test]
fn labels_of_other_backup_programs_stop_a_service_and_run_its_commands() {
    let inspect = |labels: &[(&str, &str)]| {
        let mut world = World::at_newest_level(1);
        let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let spec = modify(with_volume(replicated("db:1", 1)), |spec| spec.template.container.labels = labels);
        world.apply("shop", vec![("db", spec)]).unwrap();
        world.run_until_idle();
        let times = [CommandTime::Before, CommandTime::After].into_iter();
        let commands = times.flat_map(|time| find_commands(&world.state, VOLUME, time));
        (
            choose_copy_mode(&world.state, VOLUME),
            commands.map(|found| format!("{}: {}", found.user, found.command)).collect(),
        )
    };
    assert_eq!(inspect(&[]), (CopyMode::Pause, String::new()));
    assert_eq!(inspect(&[("nautical-backup.stop-before-backup", "False")]).0, CopyMode::Pause);
    assert_eq!(inspect(&[("stack-back.volumes.stop-during-backup", "true")]).0, CopyMode::Stop);
    let offen = [
        ("docker-volume-backup.stop-during-backup", "group"),
        ("docker-volume-backup.archive-pre", "dump"),
        ("docker-volume-backup.archive-pre.user", "git"),
    ];
    assert_eq!(inspect(&offen), (CopyMode::Stop, "git: dump".to_owned()));
    let after =
        [("docker-volume-backup.archive-post", "tidy"), ("docker-volume-backup.archive-post.user", "git")];
    assert_eq!(inspect(&after), (CopyMode::Pause, "git: tidy".to_owned()));
}

#[test]
fn the_server_of_a_repository_cannot_become_an_option_of_ssh() {
    let destination = |location| match Repository::parse(location) {
        Ok(Repository::Sftp { destination }) => Some(destination),
        _ => None,
    };
    assert_eq!(destination("sftp:me@nas:/a b").as_deref(), Some("me@nas"));
    assert_eq!(destination("sftp://me@[fd00::1]:22//a").as_deref(), Some("ssh://me@[fd00::1]:22"));
    for location in [
        "sftp:-oProxyCommand=x:/a",
        "sftp:a -oX=y:/a",
        "sftp://me:secret@nas//a",
        "sftp:nas:",
        "s3:key:secret@host/b",
        "a/b",
    ] {
        let error = Repository::parse(location).unwrap_err().0;
        assert!(!error.contains(location), "{error}");
    }
}

#[test]
fn a_dump_that_cannot_be_made_is_noticed() {
    let mut world = World::at_newest_level(1);
    let labels = [("wharf.backup.before".to_owned(), "dump".to_owned())].into();
    let spec = modify(with_volume(replicated("db:1", 1)), |spec| spec.template.container.labels = labels);
    world.apply("shop", vec![("db", spec)]).unwrap();
    assert_eq!(find_service_without_task(&world.state, VOLUME).unwrap().to_string(), "shop/db");
    world.run_until_idle();
    assert_eq!(find_service_without_task(&world.state, VOLUME), None);
}

#[test]
fn a_run_prevents_a_hold_until_its_removal_has_begun() {
    let mut world = World::at_newest_level(1);
    let spec = Arc::new(modify(with_volume(job("web:1", 1, 1)), |spec| spec.run = Some(Run::default())));
    world.request(Command::Run { name: "once".to_owned(), spec, node: Some(world.node(0)) }).unwrap();
    let hold = || Command::HoldVolumes { names: vec![VOLUME.to_owned()], number: 1 };
    assert!(world.propose(hold()).unwrap_err().to_string().contains("would not start again"));
    // Moves have the same check, and released versions accept one now.
    world.request(Command::RemoveService { service: "run/once".parse().unwrap(), volumes: false }).unwrap();
    assert_eq!(world.state.tasks_using_volume(VOLUME).count(), 1);
    world.propose(hold()).unwrap();
}

fn limit_to(size: &str) -> VolumeSpec {
    VolumeSpec { options: [("size".to_owned(), size.to_owned())].into(), ..VolumeSpec::default() }
}

#[test]
fn sizes_are_read_as_in_docker() {
    for (text, bytes) in [("1048576", 1 << 20), ("10G", 10 << 30), ("1.5 gib", 3 << 29), ("2MB", 2 << 20)] {
        assert_eq!(limit_to(text).size_limit(), Some(bytes), "{text}");
    }
    for text in ["", "G", "-1G", "1.2.3G", "1ib", "10X", "9000P", &"9".repeat(50)] {
        assert_eq!(limit_to(text).size_limit(), None, "{text}");
    }
    assert_eq!(VolumeSpec { driver: "plugin".to_owned(), ..limit_to("1G") }.size_limit(), None);
}

#[test]
fn the_limit_of_a_volume_with_data_can_change_but_not_disappear() {
    let mut world = create_world();
    let mut apply = |volume| {
        let spec = StackSpec {
            name: "shop".to_owned(),
            services: [("db".to_owned(), with_volume(replicated("db:1", 1)))].into(),
            volumes: [(VOLUME.to_owned(), volume)].into(),
            ..StackSpec::default()
        };
        let outcome = world.request(Command::ApplyStack { spec, expected_version: None });
        world.run_for(0);
        outcome.map(|_| world.state.volume(VOLUME).unwrap().spec.size_limit())
    };
    assert_eq!(apply(limit_to("1G")), Ok(Some(1 << 30)));
    assert_eq!(apply(limit_to("2G")), Ok(Some(2 << 30)));
    let refusal = apply(VolumeSpec::default()).unwrap_err().to_string();
    assert!(refusal.contains("cannot lose its size limit") && !refusal.contains("size="), "{refusal}");
}

#[test]
fn the_refusal_of_a_new_limit_names_steps_that_keep_the_data() {
    let mut world = create_world();
    let mut apply = |volume| {
        let spec = StackSpec {
            name: "shop".to_owned(),
            services: [("db".to_owned(), with_volume(replicated("db:1", 1)))].into(),
            volumes: [(VOLUME.to_owned(), volume)].into(),
            ..StackSpec::default()
        };
        let outcome = world.request(Command::ApplyStack { spec, expected_version: None });
        world.run_for(0);
        outcome.map_err(|rejection| rejection.to_string())
    };
    apply(VolumeSpec::default()).unwrap();
    let refusal = apply(limit_to("1G")).unwrap_err();
    for part in ["cannot get a size limit", "create shop_data2 --node NODE -o size=1G", "--of shop_data"] {
        assert!(refusal.contains(part), "{refusal}");
    }
    let tmpfs =
        VolumeSpec { options: [("type".to_owned(), "tmpfs".to_owned())].into(), ..VolumeSpec::default() };
    assert!(apply(tmpfs).unwrap_err().contains("other driver_opts"));
}

#[test]
fn an_empty_label_of_the_container_does_not_hide_the_command_of_the_service() {
    let mut world = World::at_newest_level(1);
    let spec = modify(with_volume(replicated("db:1", 1)), |spec| {
        spec.labels.insert("wharf.backup.before".to_owned(), "dump".to_owned());
        spec.template.container.labels.insert("wharf.backup.before".to_owned(), String::new());
    });
    world.apply("shop", vec![("db", spec)]).unwrap();
    world.run_until_idle();
    assert_eq!(find_service_without_task(&world.state, VOLUME), None);
    assert_eq!(find_commands(&world.state, VOLUME, CommandTime::Before)[0].command, "dump");
}
