//! Single rules of the manual for schedules, backups, CSI volumes and moves.

use crate::{
    volume_backups::create_world,
    world::{
        World,
        spec::{job, modify, replicated, volume_mount, with_volume},
    },
};
use std::sync::Arc;
use wharf_model::{
    BackupPolicy, Condition, ContainerSpec, CopyMode, CsiOrigin, CsiScope, CsiSpec, Dependency, FileSpec,
    IpcMode, MountKind, Schedule, StackSpec, Submounts, VolumeSpec,
    ids::{Millis, Timestamp},
    timetable::format_next_times,
};
use wharf_replicated::{
    backup::{choose_copy_mode, find_due_backups},
    command::Command,
    csi::choose_default_fs_type,
};

const HOUR: u64 = 3_600_000;

fn create_schedule(cron: &str, time_zone: &str) -> Schedule {
    Schedule { cron: cron.to_owned(), time_zone: time_zone.to_owned(), ..Schedule::default() }
}

#[test]
fn shortcuts_and_steps_of_days_mean_what_they_do_in_kubernetes() {
    for (cron, days) in [
        ("@weekly", ["Sun 1970-01-04", "Sun 1970-01-11"]),
        ("@monthly", ["Sun 1970-02-01", "Sun 1970-03-01"]),
        ("@yearly", ["Fri 1971-01-01", "Sat 1972-01-01"]),
        // In crontab, this would be the Sundays with an odd day.
        ("0 0 */2 * 0", ["Sat 1970-01-03", "Sun 1970-01-04"]),
    ] {
        let times = format_next_times(&create_schedule(cron, ""), Timestamp(0), 2);
        assert_eq!(times, days.map(|day| format!("{day} 00:00:00 UTC")), "{cron}");
    }
}

#[test]
fn no_service_waits_for_a_job_with_a_schedule() {
    let mut world = World::at_newest_level(1);
    let yearly = modify(job("job:1", 1, 1), |spec| spec.schedule = Some(create_schedule("@yearly", "")));
    let web = modify(replicated("web:1", 1), |spec| {
        let dependency = Dependency { condition: Condition::Completed, required: true, restart: false };
        spec.depends_on.insert("job".to_owned(), dependency);
    });
    world.apply("shop", vec![("job", yearly), ("web", web)]).unwrap();
    world.run_for(HOUR);
    assert_eq!((world.running("shop/web").len(), world.tasks("shop/job").len()), (1, 0));
}

#[test]
fn a_restored_cluster_repeats_the_last_run_unless_it_is_past_its_deadline() {
    for (start_deadline, runs) in [(None, 1), (Some(Millis(60_000)), 0)] {
        let mut world = World::at_newest_level(1);
        let schedule = Schedule { start_deadline, ..create_schedule("@hourly", "") };
        let hourly = modify(job("job:1", 1, 1), |spec| spec.schedule = Some(schedule));
        world.apply("shop", vec![("job", hourly)]).unwrap();
        let backup = world.state.clone();
        world.run_for(3 * HOUR);
        assert_eq!(world.tasks("shop/job").len(), 3);
        world.restore_backup(backup);
        world.run_for(0);
        assert_eq!(world.tasks("shop/job").len(), runs);
    }
}

/// Applies a stack whose only service has these volumes.
fn apply_volumes(world: &mut World, volumes: &[(&str, VolumeSpec)]) {
    let service = modify(replicated("db:1", 1), |spec| {
        spec.template.container.mounts = volumes.iter().map(|(name, _)| volume_mount(name)).collect();
    });
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("db".to_owned(), service)].into(),
        volumes: volumes.iter().map(|(name, spec)| ((*name).to_owned(), spec.clone())).collect(),
        secrets: [("password".to_owned(), FileSpec { external: true, ..FileSpec::default() })].into(),
        ..StackSpec::default()
    };
    world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
}

#[test]
fn volumes_that_are_due_at_the_same_time_in_their_zones_share_a_backup() {
    let save_at = |cron, time_zone| {
        let policy = BackupPolicy {
            repository: "/backups".to_owned(),
            secrets: [("password".to_owned(), "password".to_owned())].into(),
            schedule: Some(create_schedule(cron, time_zone)),
            ..BackupPolicy::default()
        };
        VolumeSpec { backup: Some(Arc::new(policy)), ..VolumeSpec::default() }
    };
    let mut world = create_world();
    let volumes = [
        ("shop_a", save_at("0 2 * * *", "")),
        ("shop_b", save_at("0 11 * * *", "Asia/Tokyo")),
        ("shop_c", save_at("0 3 * * *", "")),
    ];
    apply_volumes(&mut world, &volumes);
    world.run_for(4 * HOUR);
    let due = find_due_backups(&world.state, world.now);
    let groups = Vec::from_iter(due.iter().map(|backup| (backup.due.0 / HOUR, backup.volumes.join(" "))));
    assert_eq!(groups, [(2, "shop_a shop_b".to_owned()), (3, "shop_c".to_owned())]);
}

#[test]
fn each_label_of_a_backup_container_stops_the_service() {
    for label in [
        "docker-volume-backup.stop-during-backup",
        "stack-back.volumes.stop-during-backup",
        "restic-compose-backup.volumes.stop-during-backup",
        "nautical-backup.stop-before-backup",
    ] {
        let mut world = World::at_newest_level(1);
        let labels = [(label.to_owned(), "true".to_owned())].into();
        let spec = modify(with_volume(replicated("db:1", 1)), |spec| spec.template.container.labels = labels);
        world.apply("shop", vec![("db", spec)]).unwrap();
        world.run_until_idle();
        assert_eq!(choose_copy_mode(&world.state, "shop_data"), CopyMode::Stop, "{label}");
    }
}

#[test]
fn a_csi_driver_chooses_the_file_system_of_shared_volumes_and_by_its_own_option() {
    let disk = VolumeSpec { driver: "disks".to_owned(), ..VolumeSpec::default() };
    let shared = CsiSpec { scope: CsiScope::Multi, ..CsiSpec::default() };
    let volumes = [
        ("shop_shared", VolumeSpec { csi: Some(shared.into()), ..disk.clone() }),
        (
            "shop_own",
            VolumeSpec { options: [("fsType".to_owned(), "xfs".to_owned())].into(), ..disk.clone() },
        ),
        ("shop_plain", disk),
    ];
    let mut world = create_world();
    apply_volumes(&mut world, &volumes);
    let chosen =
        volumes.map(|(name, _)| choose_default_fs_type(world.state.volume(name).unwrap(), &CsiOrigin::Empty));
    assert_eq!(chosen, ["", "", "ext4"]);
}

#[test]
fn settings_that_tie_a_task_to_its_node_allow_only_a_move_by_restart() {
    type Change = fn(&mut ContainerSpec);
    let bind: Change = |container| {
        container.mounts = vec![volume_mount("unused")];
        container.mounts[0].kind = MountKind::Bind {
            source: "/etc/app".to_owned(),
            create_host_path: false,
            propagation: None,
            submounts: Submounts::Included,
        };
    };
    let cases: [(Change, &str); 5] = [
        (|container| container.isolation.privileged = true, "it is privileged"),
        (|container| container.devices.rules = vec!["c 1:3 r".to_owned()], "devices of its node"),
        (|container| container.isolation.host_pid = true, "namespaces of its node"),
        (|container| container.isolation.ipc = IpcMode::Host, "namespaces of its node"),
        (bind, "it may write to /etc/app"),
    ];
    for (change, reason) in cases {
        let mut world = World::at_newest_level(2);
        let spec = modify(replicated("db:1", 1), |spec| change(&mut spec.template.container));
        world.apply("shop", vec![("db", spec)]).unwrap();
        world.run_until_idle();
        let task = world.running("shop/db").remove(0);
        let to = world.node(usize::from(task.node == Some(world.node(0))));
        let error = world.request(Command::MoveTask { task: task.id, to }).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        world.request(Command::RestartTaskOn { task: task.id, node: to }).unwrap();
    }
}
