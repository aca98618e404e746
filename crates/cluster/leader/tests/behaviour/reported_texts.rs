//! What the texts of nodes and of restic do and do not decide.

use crate::standbys::{lead, read_record, start};
use std::time::Duration;
use wharf_model::{DelayCause, StandbyChange, StandbyDelay, StandbyStep};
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
