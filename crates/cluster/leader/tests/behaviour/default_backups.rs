//! Backups that no file asks for: which volumes get them, when, and what is said about the others.

use crate::{
    access::permit,
    cluster_repository,
    data_records::{DB, VOLUME, create_service, write},
    world::World,
};
use std::sync::Arc;
use wharf_leader::data_effects::{DeclaredVolumes, EffectKind, list_data_effects};
use wharf_model::{
    Author, BackupPolicy, BackupResult, DefaultBackups, Schedule, ServiceSpec, StackSpec, VolumeSpec,
};
use wharf_replicated::{
    access::Rights,
    backup::{choose_default_backups, find_backup_policy, find_default_start, find_due_backups},
    command::Command,
    notices::{describe_ended_backups, list_notices, list_unsaved_data},
    trust::TRUST_LABEL,
};

pub(crate) const DAY: u64 = 24 * 3_600_000;

/// Sets the repository as the leader does for an admin who chooses nothing.
pub(crate) fn set_repository(world: &mut World) {
    let mut command = cluster_repository::create_command(world);
    if let Command::SetClusterRepository { repository: Some(repository) } = &mut command {
        Arc::make_mut(repository).default_backups =
            choose_default_backups(&world.state, /* choice */ None, world.now);
    }
    world.request(command).expect("the repository is valid");
}

fn create_world() -> World {
    let mut world = World::at_newest_level(1);
    set_repository(&mut world);
    world
}

/// Applies the stack `shop`, whose services `db` and `web` each have a volume.
pub(crate) fn apply(world: &mut World, db: ServiceSpec, backup: Option<BackupPolicy>) {
    let data = VolumeSpec { backup: backup.map(Arc::new), ..VolumeSpec::default() };
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("db".to_owned(), db), ("web".to_owned(), create_service("web:1", "shop_files"))].into(),
        volumes: [(VOLUME.to_owned(), data), ("shop_files".to_owned(), VolumeSpec::default())].into(),
        ..StackSpec::default()
    };
    world.request(Command::ApplyStack { spec, expected_version: None }).expect("the stack is valid");
    world.run_for(60_000);
}

fn find_policy(world: &World) -> Option<Arc<BackupPolicy>> {
    find_backup_policy(&world.state, world.state.volume(VOLUME)?)
}

pub(crate) fn list_due(world: &World) -> Vec<String> {
    find_due_backups(&world.state, world.now).iter().map(|backup| backup.volumes.join(" ")).collect()
}

fn record(world: &mut World, name: &str, id: Option<&str>) {
    let due = find_due_backups(&world.state, world.now).first().map(|backup| backup.due);
    let result = BackupResult { at: world.now, id: id.map(Into::into), message: "".into(), warnings: None };
    let command = Command::RecordBackup { name: name.to_owned(), due, result, repository: String::new() };
    world.propose(command).expect("the volume exists");
}

pub(crate) fn describe_omissions(world: &World) -> String {
    let notices = list_notices(&world.state, &Rights::ADMIN, "").into_iter();
    let notices = notices.filter_map(|notice| Some(format!("{} {}", notice.id?, notice.text)));
    let unsaved =
        list_unsaved_data(&world.state).into_iter().map(|data| format!("{} {}", data.id, data.text));
    Vec::from_iter(unsaved.chain(notices)).join("\n")
}

#[test]
fn the_written_volumes_of_a_stack_are_saved_and_retried_together() {
    let mut world = create_world();
    apply(&mut world, create_service("db:1", VOLUME), None);
    write(&mut world, DB);
    write(&mut world, "shop/web");
    assert!(list_due(&world).is_empty());
    let keep = find_policy(&world).unwrap().keep.clone();
    assert_eq!(keep, [("daily".to_owned(), 7), ("weekly".to_owned(), 4)].into());
    world.run_for(DAY);
    world.recreate_replica();
    assert_eq!(list_due(&world), ["shop_data shop_files"]);
    record(&mut world, VOLUME, Some("good"));
    record(&mut world, "shop_files", None);
    assert!(list_due(&world).is_empty());
    world.run_for(300_000);
    assert_eq!(list_due(&world), ["shop_files shop_data"]);
    record(&mut world, "shop_files", Some("good"));
    assert!(list_due(&world).is_empty());
    assert_eq!(describe_omissions(&world), "");

    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_for(DAY);
    assert!(list_due(&world).is_empty());
}

#[test]
fn an_earlier_repository_gets_none_unasked() {
    let mut world = World::at_newest_level(1);
    world.request(cluster_repository::create_command(&world)).unwrap();
    set_repository(&mut world);
    assert_eq!(world.state.cluster_repository().unwrap().default_backups, DefaultBackups::Undecided);
    apply(&mut world, create_service("db:1", VOLUME), None);
    write(&mut world, DB);
    assert_eq!(find_policy(&world), None);
}

#[test]
fn a_file_can_say_otherwise_and_its_backups_outlive_its_schedule() {
    let mut world = create_world();
    let db = create_service("db:1", VOLUME);
    let keep = BackupPolicy { keep: [("monthly".to_owned(), 6)].into(), ..BackupPolicy::default() };
    apply(&mut world, db.clone(), Some(keep.clone()));
    write(&mut world, DB);
    let policy = find_policy(&world).unwrap();
    assert!(policy.keep == keep.keep && policy.schedule.is_some());

    apply(&mut world, db.clone(), Some(BackupPolicy { is_off: true, ..BackupPolicy::default() }));
    assert_eq!((find_policy(&world), describe_omissions(&world)), (None, String::new()));

    let schedule = Some(Schedule { cron: "@hourly".to_owned(), ..Schedule::default() });
    apply(&mut world, db.clone(), Some(BackupPolicy { schedule: schedule.clone(), ..keep }));
    assert_eq!(find_policy(&world).unwrap().schedule, schedule);
    let ended = world.now;
    apply(&mut world, db, None);
    assert!(find_default_start(&world.state, world.state.volume(VOLUME).unwrap()).unwrap() >= ended);
}

#[test]
fn they_widen_no_permit_and_no_trust() {
    let mut world = create_world();
    apply(
        &mut world,
        ServiceSpec { author: Author::User(Vec::new()), ..create_service("db:1", VOLUME) },
        None,
    );
    write(&mut world, DB);
    assert_eq!(find_policy(&world), None);
    let said = describe_omissions(&world);
    assert!(
        said.starts_with("not-saved:shop_data") && said.ends_with("wharf permit add shop backup:cluster"),
        "{said}"
    );
    permit(&mut world, "shop", &["backup:cluster"]);
    assert!(find_policy(&world).is_some() && describe_omissions(&world).is_empty());

    let add = [(TRUST_LABEL.to_owned(), "false".to_owned())].into();
    world.request(Command::SetNodeLabels { node: world.node(0), set: add, remove: Vec::new() }).unwrap();
    assert_eq!(find_policy(&world), None);
    assert!(describe_omissions(&world).contains("is not trusted"));
}

#[test]
fn those_that_ran_for_an_admin_outlast_later_authors_and_never_end_silently() {
    let mut world = create_world();
    apply(&mut world, create_service("db:1", VOLUME), None);
    write(&mut world, DB);
    world.run_for(DAY);
    record(&mut world, VOLUME, Some("good"));
    let of_user = ServiceSpec { author: Author::User(Vec::new()), ..create_service("db:2", VOLUME) };
    apply(&mut world, of_user.clone(), None);
    world.recreate_replica();
    assert!(find_policy(&world).is_some());
    let describe_end =
        |world: &World| describe_ended_backups(&world.state, world.state.volume(VOLUME).unwrap());
    assert_eq!(describe_end(&world), None);

    let before = world.state.clone();
    apply(&mut world, of_user.clone(), Some(BackupPolicy { is_off: true, ..BackupPolicy::default() }));
    let effects = list_data_effects(&before, &world.state, "shop", &DeclaredVolumes::new());
    assert!(effects.iter().any(|effect| effect.kind == EffectKind::BackupEnds), "{effects:?}");

    apply(&mut world, of_user, None);
    let set = [(TRUST_LABEL.to_owned(), "false".to_owned())].into();
    world.request(Command::SetNodeLabels { node: world.node(0), set, remove: Vec::new() }).unwrap();
    assert!(describe_end(&world).unwrap().contains("is not trusted"));
}

#[test]
fn a_user_does_not_end_them_before_the_first_one() {
    let mut world = create_world();
    apply(&mut world, create_service("db:1", VOLUME), None);
    let before = world.state.clone();
    let of_user = |source| ServiceSpec { author: Author::User(Vec::new()), ..create_service("db:2", source) };
    apply(&mut world, of_user(VOLUME), None);
    write(&mut world, DB);
    let effects = list_data_effects(&before, &world.state, "shop", &DeclaredVolumes::new());
    assert!(effects.iter().all(|effect| effect.kind != EffectKind::BackupEnds), "{effects:?}");
    world.run_for(DAY);
    world.recreate_replica();
    assert_eq!(list_due(&world), ["shop_data shop_files"]);

    // The admin's service web has chosen no other volume of its stack.
    let mut world = create_world();
    apply(&mut world, of_user(VOLUME), None);
    write(&mut world, DB);
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    let is_chosen = |name: &str| world.state.volume(name).unwrap().backups.is_chosen_by_admin;
    assert!(is_chosen("shop_files") && !is_chosen(VOLUME));
}

#[test]
fn an_admin_turns_them_off() {
    let mut world = create_world();
    apply(&mut world, create_service("db:1", VOLUME), None);
    write(&mut world, DB);
    let mut repository = world.state.cluster_repository().unwrap().clone();
    Arc::make_mut(&mut repository).default_backups =
        choose_default_backups(&world.state, Some(DefaultBackups::Off), world.now);
    world.request(Command::SetClusterRepository { repository: Some(repository) }).unwrap();
    // A new location keeps the choice.
    set_repository(&mut world);
    world.run_for(DAY);
    assert!(list_due(&world).is_empty() && describe_omissions(&world).is_empty());
}
