//! Backups of the volumes of slots and of the directories of nodes.

use crate::{
    volume_backups::create_world,
    world::{World, spec::replicated},
};
use std::sync::Arc;
use wharf_model::{BackupPolicy, FileSpec, Mount, MountKind, Schedule, StackSpec, VolumeSpec};
use wharf_replicated::{
    access::Rights,
    backup::{
        StoredBackup, check_backup_permit, check_path_permit, check_scheduled_path,
        describe_data_without_backup, find_due_backups, format_backup_owner, has_other_writer,
        parse_backup_owner,
    },
    command::Command,
};

const PATTERN: &str = "shop_data-{{.Task.Slot}}";

fn with_backups() -> VolumeSpec {
    let policy = BackupPolicy {
        repository: "/backups".to_owned(),
        secrets: [("password".to_owned(), "password".to_owned())].into(),
        schedule: Some(Schedule { cron: "@hourly".to_owned(), ..Schedule::default() }),
        ..BackupPolicy::default()
    };
    VolumeSpec { backup: Some(Arc::new(policy)), ..VolumeSpec::default() }
}

fn mount_volume(name: &str) -> MountKind {
    MountKind::Volume { name: Some(name.to_owned()), nocopy: false, subpath: None }
}

/// Applies a stack whose only service has one mount.
fn apply(world: &mut World, replicas: u32, kind: MountKind, volume: Option<(&str, VolumeSpec)>) {
    let mut service = replicated("db:1", replicas);
    service.template.container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("db".to_owned(), service)].into(),
        volumes: volume.into_iter().map(|(name, spec)| (name.to_owned(), spec)).collect(),
        secrets: [("password".to_owned(), FileSpec { external: true, ..FileSpec::default() })].into(),
        ..StackSpec::default()
    };
    world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    world.run_until_idle();
}

#[test]
fn each_slot_gets_the_backups_of_a_name_with_placeholders() {
    let mut world = create_world();
    let list_due = |world: &World| -> Vec<String> {
        let due = find_due_backups(&world.state, world.now.plus_millis(2 * 3_600_000));
        due.iter().flat_map(|backup| &backup.volumes).map(ToString::to_string).collect()
    };
    apply(&mut world, 1, mount_volume(PATTERN), None);
    apply(&mut world, 2, mount_volume(PATTERN), Some((PATTERN, with_backups())));
    assert_eq!(list_due(&world), ["shop_data-1", "shop_data-2"], "an existing and a new volume");
    assert!(world.state.volume(PATTERN).is_none());

    let version = world.state.stack("shop").unwrap().version;
    apply(&mut world, 2, mount_volume(PATTERN), Some((PATTERN, with_backups())));
    assert_eq!(world.state.stack("shop").unwrap().version, version);

    apply(&mut world, 2, mount_volume(PATTERN), None);
    assert!(world.state.volumes().all(|volume| volume.spec.backup.is_none()));
}

#[test]
fn without_a_permit_only_the_schedule_of_an_admin_copies_a_directory_of_a_node() {
    let mut world = create_world();
    let options = [("type", "none"), ("o", "bind"), ("device", "/srv/db")];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    apply(
        &mut world,
        1,
        mount_volume("shop_db"),
        Some(("shop_db", VolumeSpec { options, ..with_backups() })),
    );
    let volume = world.state.volume("shop_db").unwrap().clone();
    assert!(check_path_permit(&world.state, &volume).unwrap_err().0.contains("bind:/srv/db"));
    assert!(check_scheduled_path(&world.state, &volume).is_ok());

    apply(&mut world, 1, mount_volume("shop_other"), Some(("shop_db", volume.spec.clone())));
    world.run_for(60_000);
    assert!(check_scheduled_path(&world.state, &volume).is_err(), "no service of an admin uses it");
}

#[test]
fn the_backup_of_a_removed_directory_of_a_node_still_needs_the_permit() {
    let world = create_world();
    let check = |path: Option<&str>| {
        let owner = format_backup_owner("shop", path);
        assert!(owner.chars().all(|c| c.is_ascii_alphanumeric() || c == '.'), "agents would drop {owner}");
        let (stack, node_path) = parse_backup_owner(&owner);
        assert_eq!((stack.as_str(), node_path.as_str()), ("shop", path.unwrap_or_default()));
        let backup = StoredBackup { stack, node_path, ..StoredBackup::default() };
        check_backup_permit(&world.state, &backup, "shop_gone").map_err(|refusal| refusal.0)
    };
    assert_eq!(check(None), Ok(()));
    assert!(check(Some("/srv/a,b")).unwrap_err().contains("bind:/srv/a,b"));
    assert_eq!(parse_backup_owner("my.bind.stack"), ("my.bind.stack".to_owned(), String::new()));
}

#[test]
fn a_bind_mount_with_data_is_named_as_without_a_backup() {
    for (source, is_named) in [("/srv/db", true), ("/etc/localtime", false), ("/srv/app.sock", false)] {
        let mut world = create_world();
        let kind = MountKind::Bind {
            source: source.to_owned(),
            create_host_path: false,
            propagation: None,
            submounts: Default::default(),
        };
        apply(&mut world, 1, kind, None);
        let hint = describe_data_without_backup(&world.state, &Rights::ADMIN, "shop").unwrap_or_default();
        assert_eq!(hint.contains(&format!("bind mount {source} on ")), is_named, "{hint}");
    }
}

#[test]
fn the_removal_of_a_name_with_placeholders_adopts_no_volume() {
    let mut world = create_world();
    apply(&mut world, 1, mount_volume(PATTERN), Some((PATTERN, with_backups())));
    let name = "shop_data-9";
    world.request(Command::CreateVolume { name: name.to_owned(), spec: with_backups(), node: None }).unwrap();
    apply(&mut world, 1, mount_volume(PATTERN), None);
    let volume = world.state.volume(name).unwrap();
    assert!(volume.stack.is_none() && volume.spec.backup.is_some(), "{volume:?}");
}

#[test]
fn a_container_that_mounts_a_path_around_a_directory_writes_to_it() {
    let options = [("type", "none"), ("o", "bind"), ("device", "/srv/shop/db")];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let spec = VolumeSpec { options, ..VolumeSpec::default() };
    for (source, writes) in [("/srv/shop", true), ("/srv/shop/db/wal", true), ("/srv/shop/db2", false)] {
        let mut world = create_world();
        let kind = MountKind::Bind {
            source: source.to_owned(),
            create_host_path: false,
            propagation: None,
            submounts: Default::default(),
        };
        apply(&mut world, 1, kind, Some(("shop_db", spec.clone())));
        let node = world.state.tasks().find_map(|task| task.node).unwrap();
        let volume = world.state.volume("shop_db").unwrap();
        assert_eq!(has_other_writer(&world.state, volume, node, &["shop_db"]), writes, "{source}");
    }
}
