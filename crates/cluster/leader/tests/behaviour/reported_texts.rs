//! Tests which decisions depend on the texts of nodes, of restic and of older levels.

use crate::{
    cluster_repository::create_command,
    standbys::{lead, read_record, start, start_in, support_standbys},
    world::World,
};
use std::time::Duration;
use wharf_model::{BackupResult, DelayCause, StandbyChange, StandbyDelay, StandbyStep, level::Level};
use wharf_replicated::{
    backup::{explain_restic_error, reports_missing_repository},
    command::Command,
};

#[test]
fn no_text_of_a_node_makes_a_copy_bad() {
    let (mut world, writer, standby) = start();
    let reason = "the copy on the standby differs from the data".to_owned();
    let order = read_record(&world).order;
    let delay = StandbyDelay {
        recorded: world.now,
        copied: Some(world.now),
        loss: None,
        reason,
        cause: Some(DelayCause::SlowRound),
    };
    let step = StandbyStep::RecordDelay(Some(delay));
    let change = StandbyChange::Step { unit: order.unit, version: order.version, step };
    world.propose(Command::Standby { change }).unwrap();
    world.lose_node(writer);
    (0..4).for_each(|_| lead(&mut world, Duration::ZERO));
    assert_eq!(read_record(&world).order.writer, standby);
}

fn start_at_level_9() -> World {
    let mut world = World::with_nodes(3);
    world.propose(Command::RaiseLevel { to: Level::NINTH }).unwrap();
    world
}

#[test]
fn a_bad_copy_that_only_a_sentence_records_takes_over_at_no_level() {
    let bad = "the copy on the standby differs from the data, and is being replaced";
    for (reason, level, takes_over) in [
        (bad, Level::NINTH, false),
        (bad, Level::NEWEST, false),
        ("the present round takes long", Level::NEWEST, true),
    ] {
        let (mut world, writer, standby) = start_in(support_standbys(start_at_level_9()));
        let order = read_record(&world).order;
        let (recorded, reason) = (world.now, reason.to_owned());
        let delay = StandbyDelay { recorded, copied: Some(recorded), loss: None, reason, cause: None };
        let step = StandbyStep::RecordDelay(Some(delay));
        let change = StandbyChange::Step { unit: order.unit, version: order.version, step };
        world.propose(Command::Standby { change }).unwrap();
        world.propose(Command::RaiseLevel { to: level }).unwrap();
        world.lose_node(writer);
        (0..4).for_each(|_| lead(&mut world, Duration::ZERO));
        assert_eq!(read_record(&world).order.writer, if takes_over { standby } else { writer }, "{level}");
    }
}

#[test]
fn the_upgrade_finds_the_warnings_in_the_message_of_a_backup() {
    let mut world = start_at_level_9();
    world.request(create_command(&world)).unwrap();
    let unshared = "the directory is not shared: the backup is on a1";
    let no_images = "the backup of the registry has failed: it is full";
    let message = format!("{unshared}; {no_images}; deleted backup 1").into();
    let result = BackupResult { at: world.now, id: Some("2".into()), message, warnings: None };
    world.propose(Command::RecordStateBackup { due: Some(world.now), result, node: None }).unwrap();
    world.propose(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
    let backup = world.state.cluster_repository().unwrap().history.last_good.clone().unwrap();
    let warnings = backup.warnings.unwrap();
    assert_eq!((warnings.unshared.as_str(), warnings.registry_failure.as_str()), (unshared, no_images));
}

#[test]
fn a_repository_that_cannot_be_read_is_not_missing() {
    let judge = |cause: &str| {
        reports_missing_repository(&format!(
            "Fatal: unable to open config file: {cause}\nIs there a repository at the following \
                 location?\n/mnt/file does not exist\n"
        ))
    };
    assert!(judge("stat /mnt/config: no such file or directory"));
    assert!(judge("Stat: The specified key does not exist."));
    assert!(!judge("stat /mnt/config: permission denied"));
}

#[test]
fn an_error_of_restic_begins_with_its_cause_and_never_changes_whether_the_repository_is_missing() {
    let cases = [
        ("dial tcp 127.0.0.1:1: connect: connection refused", "the node cannot reach the storage: check"),
        ("Stat: Access Denied.", "the storage refuses the keys"),
        ("wrong password or no key found", "the repository has another password"),
        ("Close: ssh command exited: exit status 255", "the SFTP server has closed the session"),
        ("Load: ssh command exited: exit status 255", "restic unlock: "),
        ("stat /no such host/config: no such file or directory", "restic unlock: "),
    ];
    for (cause, start) in cases {
        let errors = format!(
            "unable to open config file: {cause} Is there a repository at the following location? /no such host"
        );
        let explained = explain_restic_error("unlock", &errors);
        assert!(explained.starts_with(start) && explained.contains(cause), "{explained}");
        let is_missing = reports_missing_repository(&errors);
        assert_eq!(reports_missing_repository(&explained), is_missing, "{explained}");
        assert_eq!(explained.contains("Is there a repository"), is_missing, "{explained}");
    }
}
