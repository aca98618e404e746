//! The cluster's repository: when the state is backed up, which volumes use it, and which data has no backup.

use crate::{
    volume_backups::record,
    world::{
        World,
        spec::{replicated, with_volume},
    },
};
use std::sync::Arc;
use wharf_cluster::{
    access::Rights,
    backup::{describe_data_without_backup, find_due_state_backup},
    command::Command,
    ids::Timestamp,
    model::{BackupHistory, BackupPolicy, BackupResult, ClusterRepository, Schedule, StackSpec, VolumeSpec},
    state::Outcome,
};

const HOUR: u64 = 3_600_000;

fn create_command(world: &World) -> Command {
    let schedule = Some(Schedule { cron: "@daily".to_owned(), ..Schedule::default() });
    let repository = ClusterRepository {
        policy: BackupPolicy { repository: "/backups".to_owned(), schedule, ..BackupPolicy::default() },
        key: vec![1].into(),
        credentials: [("secret_key".to_owned(), vec![2].into())].into(),
        history: BackupHistory { handled_until: world.now, ..BackupHistory::default() },
        node: None,
    };
    Command::SetClusterRepository { repository: Some(Arc::new(repository)) }
}

fn apply(world: &mut World, backup: Option<BackupPolicy>) -> Outcome {
    let volume = VolumeSpec { backup: backup.map(Arc::new), ..VolumeSpec::default() };
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("db".to_owned(), with_volume(replicated("db:1", 1)))].into(),
        volumes: [("shop_data".to_owned(), volume)].into(),
        ..StackSpec::default()
    };
    let outcome = world.request(Command::ApplyStack { spec, expected_version: None });
    world.run_until_idle();
    outcome
}

fn record_state_backup(world: &mut World, due: Timestamp, id: Option<&str>) {
    let result = BackupResult { at: world.now, id: id.map(Into::into), message: "".into() };
    world.propose(Command::RecordStateBackup { due: Some(due), result, node: None }).unwrap();
}

#[test]
fn a_backup_of_the_state_is_due_until_it_is_good() {
    let mut world = World::at_newest_level(1);
    let find_due = |world: &World| find_due_state_backup(&world.state, world.now);
    world.request(create_command(&world)).unwrap();
    assert_eq!(find_due(&world), None);
    world.run_for(25 * HOUR);
    world.recreate_replica();
    let due = find_due(&world).unwrap();
    record_state_backup(&mut world, due, None);
    assert_eq!(find_due(&world), None, "the next attempt waits");
    world.run_for(HOUR / 10);
    let due = find_due(&world).unwrap();
    record_state_backup(&mut world, due, Some("id"));
    assert_eq!(find_due(&world), None);
}

#[test]
fn a_volume_never_depends_on_a_missing_repository() {
    let mut world = World::at_newest_level(1);
    let refusal = apply(&mut world, Some(BackupPolicy::default())).unwrap_err();
    assert!(refusal.to_string().contains("wharf backup --repository"), "{refusal}");
    world.request(create_command(&world)).unwrap();
    apply(&mut world, Some(BackupPolicy::default())).unwrap();
    let refusal = world.request(Command::SetClusterRepository { repository: None }).unwrap_err();
    assert!(refusal.to_string().contains("volume shop_data"), "{refusal}");
    apply(&mut world, None).unwrap();
    world.request(Command::SetClusterRepository { repository: None }).unwrap();
    assert_eq!(world.state.cluster_repository(), None);
}

#[test]
fn older_controllers_never_get_a_volume_without_a_repository() {
    let spec = wharf_cluster::model::VolumeSpec { backup: Some(Arc::default()), ..Default::default() };
    assert_eq!(spec.level(), wharf_cluster::level::Level::SEVENTH);
}

#[test]
fn data_without_a_backup_is_named() {
    let mut world = World::at_newest_level(1);
    let describe = |world: &World, stack| {
        describe_data_without_backup(&world.state, &Rights::ADMIN, stack).unwrap_or_default()
    };
    assert!(describe(&world, "").starts_with("no backup of the cluster's state ("));
    apply(&mut world, None).unwrap();
    assert!(describe(&world, "").starts_with("no backup of the cluster's state, nor of volume shop_data ("));
    assert!(describe(&world, "shop").starts_with("no backup of volume shop_data ("));
    assert_eq!(describe(&world, "blog"), "");
    world.request(create_command(&world)).unwrap();
    record(&mut world, None, Some("id"));
    assert_eq!(describe(&world, ""), "");
}

#[test]
fn a_printed_command_has_no_secrets_of_the_repository() {
    let mut command = create_command(&World::at_newest_level(1));
    command.remove_secrets();
    let Command::SetClusterRepository { repository: Some(repository) } = command else {
        panic!("{command:?}")
    };
    assert!(repository.key.bytes().is_empty() && repository.credentials["secret_key"].bytes().is_empty());
}
