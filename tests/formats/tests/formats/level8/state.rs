//! The replicated state and the agent's database. `stored_data` checks that the log gives the same state.

use crate::fixtures::{locate, open_backup};
use std::fs;
use wharf_agent::store::Store;
use wharf_model::{CopyRole, Progress, ReleaseOrigin, ReleaseOutcome, Service, ServiceName, Slot};
use wharf_replicated::state::State;

fn read_state() -> State {
    open_backup(8).state().expect("read the state in the backup")
}

fn find_service<'a>(state: &'a State, name: &str) -> &'a Service {
    state.service_named(&ServiceName::new("shop", name)).expect("the service exists")
}

#[test]
fn the_releases_keep_their_outcomes_and_what_they_have_replaced() {
    use {ReleaseOrigin::*, ReleaseOutcome::*};
    let state = read_state();
    let stack = state.stack("shop").unwrap();
    let releases = stack.releases.iter().map(|release| {
        let before = release.services.get("web").and_then(|change| change.before.as_ref());
        let version = before.map(|spec| spec.template.container.environment["VERSION"].as_str());
        (release.number, release.origin, release.outcome, release.undoes.first().copied(), version)
    });
    let expected = [
        (1, Apply, Good, None, None),
        (2, Apply, Good, None, Some("first")),
        (3, Apply, RolledBack, None, Some("second")),
        (4, Rollback, Good, Some(3), Some("broken")),
        (5, Apply, Undone, None, Some("second")),
        (6, Undo, Good, Some(5), Some("third")),
        (7, Restart, Good, None, None),
    ];
    assert_eq!(Vec::from_iter(releases), expected);
    assert_eq!(stack.release(3).unwrap().services["web"].progress, Progress::Failed);
    assert_eq!(Vec::from_iter(stack.list_ways_back().map(|release| release.number)), [4, 2, 1]);
}

#[test]
fn the_volumes_keep_their_copies() {
    let state = read_state();
    let list_copies = |name: &str| {
        let copies = state.list_copies(state.volume(name).unwrap());
        Vec::from_iter(copies.iter().map(|copy| (&*copy.node.name, copy.role, copy.snapshot, copy.epoch)))
    };
    let expected = [
        ("a1", CopyRole::Live, "", 31),
        ("a2", CopyRole::Standby, "", 31),
        ("a1", CopyRole::Former, "before-failover-17", 17),
    ];
    assert_eq!(list_copies("shop_ledger"), expected);
    assert_eq!(
        list_copies("shop_data"),
        [("a1", CopyRole::Live, "", 0), ("a1", CopyRole::Snapshot, "one", 0)]
    );
    let arbiter = state.volume("shop_ledger").unwrap().standby.as_ref().unwrap().arbiter.as_ref().unwrap();
    assert_eq!(state.node_name(arbiter.node), "a3");
}

#[test]
fn only_the_slot_of_a_single_replica_gets_its_image_volume() {
    let state = read_state();
    let list_volumes = |name: &str| {
        let service = find_service(&state, name);
        let volumes = service.list_image_volumes(&service.spec.template.container, Slot::Replica(1));
        Vec::from_iter(volumes.map(|(name, mount)| (&**name, mount.path.as_str())))
    };
    assert_eq!(list_volumes("wiki"), [("shop_wiki_state-1", "/state")]);
    assert_eq!(list_volumes("cache"), []);
}

#[test]
fn a_service_keeps_its_steps_of_pre_start() {
    let state = read_state();
    let steps = &find_service(&state, "db").spec.template.container.hooks.pre_start;
    let [first, second] = steps.as_slice() else { panic!("{steps:?}") };
    assert_eq!(first.command, ["sh", "-c", "echo migrated >/data/schema"]);
    assert_eq!((first.image.as_deref(), first.environment["STEP"].as_str()), (None, "first"));
    assert!(second.image.as_ref().unwrap().starts_with("10.88.0.20:5000/wiki:1@sha256:"), "{second:?}");
    assert_eq!((second.user.as_deref(), second.working_dir.as_deref()), (Some("root"), Some("/data")));
}

#[test]
fn the_tasks_of_an_agent_keep_their_steps_their_image_volumes_and_their_standbys() {
    let directory = tempfile::tempdir().unwrap();
    fs::copy(locate("level8/agent.redb"), directory.path().join("agent.redb")).unwrap();
    let tasks = Store::open(directory.path()).unwrap().tasks().unwrap();
    let find = |name: &str| tasks.iter().find(|task| task.name == name && task.desired == "running").unwrap();

    let steps = &find("shop/db.1").container.as_ref().unwrap().hooks.as_ref().unwrap().pre_start;
    assert_eq!(Vec::from_iter(steps.iter().map(|step| step.command[0].as_str())), ["sh", "chown"]);
    let [wiki, cache] =
        ["shop/wiki.1", "shop/cache.1"].map(|name| find(name).image_volumes.as_ref().unwrap());
    assert!(wiki.is_kept && wiki.first_tasks.contains_key("/state"), "{wiki:?}");
    assert!(cache.follows_slot && !cache.is_kept && cache.first_tasks.is_empty(), "{cache:?}");
    assert_eq!(find("shop/ledger.1").standby_volumes, ["shop_ledger"]);
}
