//! Checks that the present code understands the data that is new in feature level 10.
//! `fixtures/level10/README.md` describes the files.

use crate::{fixtures::unpack, stored_data::check_log};
use std::fs::File;
use wharf_codec::backup::Backup;
use wharf_model::{REBOOT_LABEL, RestartOrigin, ServiceName, level::Level};
use wharf_replicated::state::State;

/// Returns the state at the end of `fixtures/write.sh`, after checking that the log leads to it.
fn read_later_state() -> State {
    let directory = tempfile::tempdir().expect("create a directory");
    unpack("level10/later.tar.gz", directory.path());
    let open = || {
        let file = File::open(directory.path().join("backup")).expect("open the backup");
        Backup::open(file).expect("the file is a valid backup")
    };
    check_log(directory.path(), Level::TENTH, open());
    open().state().expect("read the state in the backup")
}

#[test]
fn the_state_keeps_the_new_facts_of_nodes() {
    let state = read_later_state();
    let node = state.node_named("a1").unwrap();
    assert_eq!(node.labels[REBOOT_LABEL], "active");
    let description = &node.description;
    assert!(description.takes_host_routes && description.system_reserve.memory > 0, "{description:?}");
    let closed = description.closed_ports.iter().map(|closed| (closed.ports.first, closed.is_denied));
    assert_eq!(Vec::from_iter(closed), [(9001, false), (9999, true)]);
    assert_eq!(state.private_ranges().len(), 1);
    let removed = state.removed_nodes().map(|node| (node.name.as_str(), node.removed.is_some()));
    assert_eq!(Vec::from_iter(removed), [("a2", true)]);
}

#[test]
fn the_state_keeps_the_new_facts_of_stacks_and_their_past() {
    let state = read_later_state();
    let [web, worker] =
        ["web", "worker"].map(|name| state.service_named(&ServiceName::new("trial", name)).unwrap());
    assert!(web.spec.near_traffic && web.spec.mode.is_global() && web.spec.template.recreated > 0, "{web:?}");
    assert_eq!(web.spec.restart_origin, RestartOrigin::File);
    let message = &worker.rollout.as_ref().unwrap().message;
    assert!(message.starts_with("trial/web failed in the same release"), "{message}");

    // Only the removal and the list of files are left of a stack without data.
    let gone = state.find_point_owner("gone").unwrap();
    assert_eq!((gone.version, gone.releases.len()), (0, 1));
    assert!(state.find_last_listing("gone").is_some());

    for expected in [
        ["shop_data", "restoring", "from a snapshot"],
        ["trial/web", "rolled back", "it returns to an earlier version"],
    ] {
        let mut records = state.history().iter();
        assert!(
            records.any(|record| [&*record.name, &*record.action, &*record.message] == expected),
            "{expected:?}"
        );
    }
    let mut audit = state.audit_records_after(0);
    assert!(
        audit.any(
            |record| record.entry.stack == "trial" && record.entry.detail.starts_with("release 1: web (")
        )
    );
}

#[test]
fn a_volume_and_the_state_return_from_the_repository() {
    crate::level9::check_repository(10);
}
