//! Protection of backups: pauses after a volume has lost its data, retention, their owners, and their
//! repositories.

use crate::{
    volume_backups::{apply, create_world, find_due, record},
    world::World,
};
use wharf_model::{
    BackupPolicy, BackupResult, RepositoryCheck, Schedule,
    ids::{NodeId, Timestamp},
};
use wharf_replicated::{
    access::{Action, Rights},
    backup::{
        StoredBackup, find_due_checks, find_expired, is_repository_known, list_cluster_names,
        list_inherited_names,
    },
    command::Command,
};

const VOLUME: &str = "shop_data";
const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;

/// Returns a cluster whose volume has a good backup, the volume's node, and the other node.
fn create_saved_volume() -> (World, NodeId, NodeId) {
    let mut world = create_world();
    let id = "original".to_owned();
    let ca_cert = String::new();
    let ca_key = String::new();
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: Default::default() }).unwrap();
    world.run_for(HOUR);
    apply(&mut world, "shop", "@hourly", "password").unwrap();
    record(&mut world, None, Some("good"));
    let node = world.running("shop/db")[0].node.unwrap();
    let other = if node == world.node(0) { world.node(1) } else { world.node(0) };
    (world, node, other)
}

fn remove_node(world: &mut World, node: NodeId) {
    world.lose_node(node);
    world.request(Command::RemoveNode { node, force: false }).unwrap();
    world.run_until_idle();
}

fn accept(node: NodeId) -> Command {
    Command::AcceptVolumeData { name: VOLUME.to_owned(), node }
}

#[test]
fn a_volume_that_has_lost_its_data_gets_no_backup_until_somebody_decides() {
    let ways: [fn(&mut World, NodeId, NodeId); 4] = [
        |world, node, other| {
            remove_node(world, node);
            world.request(Command::UseVolume { name: VOLUME.to_owned(), node: other }).unwrap();
        },
        |world, node, _| {
            remove_node(world, node);
            world.request(Command::RemoveVolume { name: VOLUME.to_owned(), force: false }).unwrap();
        },
        // Somebody has deleted the directory.
        |world, node, _| {
            for held in [vec![VOLUME.to_owned()], Vec::new()] {
                world.propose(Command::ReportVolumes { node, held: Some(held) }).unwrap();
            }
        },
        |world, node, other| {
            world.restore_backup(world.state.clone());
            for node in [node, other] {
                world.propose(Command::ReportVolumes { node, held: Some(Vec::new()) }).unwrap();
            }
            world.request(Command::UseVolume { name: VOLUME.to_owned(), node }).unwrap();
        },
    ];
    for (way, lose_data) in ways.into_iter().enumerate() {
        let (mut world, node, other) = create_saved_volume();
        lose_data(&mut world, node, other);
        world.run_for(2 * HOUR);
        world.recreate_replica();
        let node = world.running("shop/db")[0].node.unwrap();
        assert_eq!(find_due(&world), None, "way {way}");
        world.propose(accept(node)).unwrap();
        assert!(find_due(&world).is_some(), "way {way}");
    }
}

#[test]
fn a_restore_gives_a_node_only_to_a_volume_that_has_none() {
    let (mut world, node, other) = create_saved_volume();
    assert!(
        world.propose(accept(other)).unwrap_err().to_string().contains("if that node is lost: wharf node rm")
    );
    remove_node(&mut world, node);
    let reason = world.unplaced_reason("shop/db");
    assert!(reason.contains("wharf volume restore shop_data --backup latest --node NODE"), "{reason}");
    world.propose(accept(other)).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/db")[0].node, Some(other));
}

/// Returns the expired ones of some backups, written as times. A `*` marks those by hand. The last one is the
/// present.
fn expire(keep: &[(&str, u32)], has_schedule: bool, times: &str) -> String {
    let parse = |id: &str| {
        let time: jiff::Timestamp = format!("{}:00Z", id.trim_end_matches('*')).parse().unwrap();
        let at = Timestamp(time.as_millisecond().unsigned_abs());
        StoredBackup { id: id.to_owned(), at, by_hand: id.ends_with('*'), ..StoredBackup::default() }
    };
    let backups: Vec<_> = times.split(' ').map(parse).collect();
    let policy = BackupPolicy {
        keep: keep.iter().map(|(rule, count)| ((*rule).to_owned(), *count)).collect(),
        schedule: has_schedule.then(Schedule::default),
        ..BackupPolicy::default()
    };
    let expired = find_expired(&policy, &backups, backups.last().unwrap().at);
    Vec::from_iter(expired.iter().map(|backup| backup.id.as_str())).join(" ")
}

#[test]
fn each_rule_keeps_the_newest_backup_of_its_periods() {
    // The 3rd of January is a Sunday, and belongs to the last week of 2026.
    let times = "2026-11-30T02 2026-12-31T02 2027-01-03T02 2027-01-04T02 2027-01-04T03";
    for (keep, expected) in [
        (&[][..], ""),
        (&[("last", 4)], "2026-11-30T02"),
        (&[("hourly", 3)], "2026-11-30T02 2026-12-31T02"),
        (&[("daily", 3)], "2026-11-30T02 2027-01-04T02"),
        (&[("weekly", 3)], "2026-12-31T02 2027-01-04T02"),
        (&[("monthly", 3)], "2027-01-03T02 2027-01-04T02"),
        (&[("yearly", 9), ("last", 2)], "2026-11-30T02 2027-01-03T02"),
    ] {
        assert_eq!(expire(keep, true, times), expected, "{keep:?}");
    }
}

#[test]
fn backups_by_hand_and_by_schedule_do_not_push_each_other_out() {
    let times = "2027-01-01T09* 2027-01-02T02 2027-01-03T02 2027-01-03T10* 2027-01-03T11* 2027-01-04T02";
    assert_eq!(expire(&[("daily", 2)], true, times), "2027-01-02T02");
    // Without a schedule, the rules are meant for backups by hand. That before an upgrade survives the one
    // after it.
    assert_eq!(
        expire(&[("daily", 1)], false, "2027-01-01T09* 2027-01-03T10* 2027-01-03T11*"),
        "2027-01-01T09*"
    );
}

#[test]
fn backups_of_the_original_cluster_and_of_an_earlier_volume_are_not_own() {
    let (mut world, ..) = create_saved_volume();
    let is_own = |world: &World, backup: &StoredBackup| {
        backup.is_own(&world.state, world.state.volume(VOLUME).unwrap(), VOLUME)
    };
    let original = list_cluster_names(&world.state).remove(0);
    let backup = StoredBackup { at: world.now, cluster: original.clone(), ..StoredBackup::default() };
    assert!(is_own(&world, &backup));
    assert!(!is_own(&world, &StoredBackup { at: Timestamp(world.now.0 - HOUR), ..backup.clone() }));
    world.restore_backup(world.state.clone());
    assert!(!is_own(&world, &backup));
    assert_eq!(list_cluster_names(&world.state)[1..], [original]);
}

#[test]
fn a_restored_cluster_takes_over_the_backups_of_an_original_that_makes_no_more() {
    let (mut world, ..) = create_saved_volume();
    let original = list_cluster_names(&world.state).remove(0);
    let policy = world.state.volume(VOLUME).unwrap().spec.backup.clone().unwrap();
    world.restore_backup(world.state.clone());
    let later = world.now.plus_millis(31 * DAY);
    assert!(list_inherited_names(&world.state, &policy, &[], later).is_empty(), "it may be a drill");
    world.request(Command::ActivateCluster).unwrap();
    let list = |at: Timestamp, days: u64| {
        let backup = StoredBackup { at, cluster: original.clone(), ..StoredBackup::default() };
        list_inherited_names(&world.state, &policy, &[backup], world.now.plus_millis(days * DAY))
    };
    assert!(list(Timestamp(0), 29).is_empty());
    assert_eq!(list(Timestamp(0), 31).first(), Some(&original));
    assert!(list(world.now.plus_millis(DAY), 31).is_empty(), "the original still runs");
}

#[test]
fn a_user_gets_only_the_backups_of_own_stacks() {
    let (world, ..) = create_saved_volume();
    let rights: Rights = ["deploy:shop".parse().unwrap()].into_iter().collect();
    let is_allowed = |name: &str, stack: &str, at: Timestamp| {
        let cluster = list_cluster_names(&world.state).remove(0);
        let backup = StoredBackup { at, cluster, stack: stack.to_owned(), ..StoredBackup::default() };
        backup.is_allowed(&world.state, &rights, Action::Deploy, name)
    };
    assert!(is_allowed("shop_eu_data", "shop", world.now) && is_allowed("shop_old", "", world.now));
    assert!(!is_allowed("shop_eu_data", "shop_eu", world.now) && !is_allowed("shop_eu_data", "", world.now));
    // Without an id, nothing shows that a backup of another stack is one of the present volume.
    assert!(!is_allowed(VOLUME, "run", world.now) && !is_allowed(VOLUME, "blog", Timestamp(0)));
}

#[test]
fn a_repository_stays_known_after_a_backup_in_another_one() {
    let (mut world, ..) = create_saved_volume();
    let is_known = |world: &World, location| {
        is_repository_known(&world.state, world.state.volume(VOLUME).unwrap(), location)
    };
    assert!(is_known(&world, "/backups/") && !is_known(&world, "/usb"));
    let result = BackupResult { at: world.now, id: Some("other".into()), message: "".into(), warnings: None };
    world
        .propose(Command::RecordBackup {
            name: VOLUME.to_owned(),
            due: None,
            result,
            repository: "/usb".to_owned(),
        })
        .unwrap();
    world.recreate_replica();
    assert!(is_known(&world, "/backups") && is_known(&world, "/usb"));
}

#[test]
fn a_repository_is_checked_every_week_and_a_day_after_a_failure() {
    let mut world = create_world();
    apply(&mut world, "shop", "@daily", "password").unwrap();
    assert!(find_due_checks(&world.state, world.now).is_empty(), "it does not exist before the first backup");
    record(&mut world, None, Some("good"));
    assert_eq!(find_due_checks(&world.state, world.now).len(), 1);
    for (failure, delay) in [(None, 7 * DAY), (Some("damaged".into()), DAY)] {
        let check = RepositoryCheck { at: world.now, failure };
        world.propose(Command::RecordRepositoryCheck { names: vec![VOLUME.to_owned()], check }).unwrap();
        let count_due = |after| find_due_checks(&world.state, world.now.plus_millis(after)).len();
        assert_eq!([delay - 1, delay].map(count_due), [0, 1]);
    }
}
