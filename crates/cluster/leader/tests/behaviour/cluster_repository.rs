//! The cluster's repository: when the state is backed up, which volumes use it, and which data has no backup.

use crate::{
    volume_backups::record,
    world::{
        World,
        spec::{replicated, with_volume},
    },
};
use std::sync::Arc;
use wharf_model::{
    BackupHistory, BackupPolicy, BackupResult, ClusterRepository, Schedule, StackSpec, VolumeSpec,
    ids::Timestamp,
};
use wharf_replicated::{
    access::Rights,
    backup::{describe_data_without_backup, find_due_state_backup, list_untried_directories},
    command::Command,
    state::Outcome,
};

const HOUR: u64 = 3_600_000;

pub(crate) fn create_command(world: &World) -> Command {
    let schedule = Some(Schedule { cron: "@daily".to_owned(), ..Schedule::default() });
    let repository = ClusterRepository {
        policy: BackupPolicy { repository: "/backups".to_owned(), schedule, ..BackupPolicy::default() },
        key: vec![1].into(),
        credentials: [("secret_key".to_owned(), vec![2].into())].into(),
        history: BackupHistory { handled_until: world.now, ..BackupHistory::default() },
        node: None,
        default_backups: wharf_model::DefaultBackups::Undecided,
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
    let result = BackupResult { at: world.now, id: id.map(Into::into), message: "".into(), warnings: None };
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
fn the_state_is_saved_after_a_volume_that_its_last_backup_does_not_know() {
    let mut world = World::at_newest_level(1);
    let find_due = |world: &World| find_due_state_backup(&world.state, world.now);
    let save_volume = |world: &mut World| {
        world.run_for(1_000);
        let result =
            BackupResult { at: world.now, id: Some("id".into()), message: "".into(), warnings: None };
        let name = "shop_data".to_owned();
        world.propose(Command::RecordBackup { name, due: None, result, repository: String::new() }).unwrap();
    };
    world.request(create_command(&world)).unwrap();
    let now = world.now;
    record_state_backup(&mut world, now, Some("first"));
    world.run_for(1_000);
    apply(&mut world, Some(BackupPolicy::default())).unwrap();
    assert_eq!(find_due(&world), None, "the volume has no backup yet");
    save_volume(&mut world);
    let due = find_due(&world).unwrap();
    record_state_backup(&mut world, due, None);
    assert_eq!(find_due(&world), None, "the next attempt waits");
    world.run_for(HOUR / 10);
    assert_eq!(find_due(&world), Some(due));
    record_state_backup(&mut world, due, Some("second"));
    save_volume(&mut world);
    assert_eq!(find_due(&world), None, "the backup of the state knows the volume");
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
    let spec = wharf_model::VolumeSpec { backup: Some(Arc::default()), ..Default::default() };
    assert_eq!(spec.level(), wharf_model::level::Level::SEVENTH);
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

/// Returns a cluster whose volume has daily backups in the cluster's repository, but none yet.
fn create_world_with_schedule() -> World {
    let mut world = World::at_newest_level(1);
    world.request(create_command(&world)).expect("the repository is valid");
    let schedule = Some(Schedule { cron: "@daily".to_owned(), ..Schedule::default() });
    apply(&mut world, Some(BackupPolicy { schedule, ..BackupPolicy::default() }))
        .expect("the stack is valid");
    world
}

fn move_repository(world: &mut World, location: &str) {
    let mut repository = ClusterRepository::clone(world.state.cluster_repository().expect("it was set"));
    location.clone_into(&mut repository.policy.repository);
    let command = Command::SetClusterRepository { repository: Some(Arc::new(repository)) };
    world.request(command).expect("the repository is valid");
}

fn record_backup_in(world: &mut World, base: &str) {
    let result = BackupResult { at: world.now, id: Some("id".into()), message: "".into(), warnings: None };
    let repository = format!("{base}/volumes/shop_data");
    let command = Command::RecordBackup { name: "shop_data".to_owned(), due: None, result, repository };
    world.propose(command).expect("the volume exists");
}

#[test]
fn a_volume_is_named_until_a_new_repository_has_a_backup_of_it() {
    let mut world = create_world_with_schedule();
    let describe =
        |world: &World| describe_data_without_backup(&world.state, &Rights::ADMIN, "").unwrap_or_default();
    record_backup_in(&mut world, "/backups");
    assert_eq!(describe(&world), "");
    move_repository(&mut world, "/new");
    let hint = describe(&world);
    assert!(hint.starts_with("no backup of volume shop_data in the present repository ("), "{hint}");
    record_backup_in(&mut world, "/new");
    assert_eq!(describe(&world), "");
}

#[test]
fn the_directory_of_a_schedule_is_untried_until_a_backup_has_a_result() {
    let mut world = create_world_with_schedule();
    let list = |world: &World| -> Vec<String> {
        list_untried_directories(&world.state).into_iter().map(|directory| directory.path).collect()
    };
    assert_eq!(list(&world), ["/backups"]);
    record_backup_in(&mut world, "/backups");
    assert!(list(&world).is_empty());
    move_repository(&mut world, "sftp:ann@nas:/backups");
    assert!(list(&world).is_empty(), "it is no directory");
    move_repository(&mut world, "/new");
    assert_eq!(list(&world), ["/new"]);
    record(&mut world, None, None);
    assert!(list(&world).is_empty(), "the failure is a problem already");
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
