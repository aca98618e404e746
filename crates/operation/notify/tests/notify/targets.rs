//! Targets and silences in the replicated state: their owners, limits and secrets.

use crate::leader::{Leader, create_spec};
use std::sync::Arc;
use wharf_model::{MAX_WAITING_MESSAGES, NotifyChange, Principal, Silence, TargetSpec, TargetUpdate};
use wharf_notify::{add_dropped_note, create_test_message};
use wharf_replicated::{access::Rights, command::Command, handlers::check_command};

fn create_own_spec(name: &str, owner: &str) -> TargetSpec {
    TargetSpec { owner: Principal::Account(owner.into()), ..create_spec(name) }
}

#[test]
fn a_full_queue_drops_the_oldest_messages_and_outlasts_a_new_url() {
    let mut leader = Leader::new();
    for number in 0..MAX_WAITING_MESSAGES + 3 {
        let message = Some(create_test_message("ops", &number.to_string(), leader.now));
        let name = "ops".to_owned();
        let revision = leader.state.target("ops").unwrap().revision;
        let update = Box::new(TargetUpdate { message, ..TargetUpdate::default() });
        leader.change(NotifyChange::Update { name, revision, update }).unwrap();
    }
    leader
        .change(NotifyChange::Attempt { name: "ops".to_owned(), result: Err("it is down".to_owned()) })
        .unwrap();
    leader.fail_over();
    leader.store(TargetSpec { url: vec![1].into(), ..create_spec("ops") }, true).unwrap();
    let dropped = leader.state.target("ops").unwrap().dropped;
    let mut messages = leader.deliver("ops");
    assert_eq!(messages.len(), 200);
    add_dropped_note(&mut messages[0], dropped);
    assert!(
        messages[0].text.starts_with("3 has sent") && messages[0].text.ends_with(": 3"),
        "{:?}",
        messages[0]
    );
    let target = leader.state.target("ops").unwrap();
    assert_eq!((target.waiting.len(), target.dropped, target.failing_since), (0, 0, None));
    // The last 20 stay on record, also for another leader.
    leader.fail_over();
    let sent = &leader.state.target("ops").unwrap().sent;
    assert_eq!(
        Vec::from_iter(sent.iter().map(|message| (message.number, &message.title))),
        Vec::from_iter(messages[180..].iter().map(|message| (message.number, &message.title)))
    );
}

#[test]
fn a_message_that_some_recipients_refuse_leaves_the_queue_and_a_failure() {
    let mut leader = Leader::new();
    let first = leader.now;
    for _ in 0..2 {
        let name = "ops".to_owned();
        let revision = leader.state.target("ops").unwrap().revision;
        let message = Some(create_test_message("ops", "ann", leader.now));
        let update = Box::new(TargetUpdate { message, ..TargetUpdate::default() });
        leader.change(NotifyChange::Update { name: name.clone(), revision, update }).unwrap();
        let number = leader.state.target("ops").unwrap().waiting[0].number;
        leader.change(NotifyChange::PartialDelivery { name, number, reason: "chat 2".to_owned() }).unwrap();
        let target = leader.state.target("ops").unwrap();
        assert_eq!(
            (target.waiting.len(), &*target.failure, target.failing_since),
            (0, "chat 2", Some(first))
        );
        leader.now = leader.now.plus_millis(60_000);
    }
}

#[test]
fn users_change_only_their_own_targets_within_a_limit() {
    let mut leader = Leader::new();
    for number in 0..10 {
        leader.store(create_own_spec(&format!("t{number}"), "ann"), false).unwrap();
    }
    assert!(
        leader.store(create_own_spec("t10", "ann"), false).unwrap_err().to_string().contains("10 targets")
    );
    assert!(leader.store(create_own_spec("t1", "ann"), false).unwrap_err().to_string().contains("--replace"));
    leader.store(create_own_spec("t1", "ann"), true).unwrap();
    let remove = |name: &str, owner: Option<&str>| NotifyChange::Remove {
        name: name.to_owned(),
        owner: owner.map(Arc::<str>::from).into(),
    };
    for name in ["ops", "t1"] {
        assert!(leader.store(create_own_spec(name, "bob"), true).is_err());
        assert!(leader.change(remove(name, Some("bob"))).is_err());
    }
    leader.change(remove("t1", Some("ann"))).unwrap();
    leader.change(remove("t2", None)).unwrap();

    let rights: Rights = ["deploy:shop".parse().unwrap()].into_iter().collect();
    let is_allowed = |change| check_command(&leader.state, &rights, &Command::Notify { change }).is_ok();
    let store = |spec| NotifyChange::Store { spec: Arc::new(spec), replace: true };
    let filter =
        |stacks: &str| TargetSpec { stacks: vec![stacks.parse().unwrap()], ..create_own_spec("t", "ann") };
    let silence =
        |stack: &str| NotifyChange::Silence(Silence { stack: stack.to_owned(), ..Silence::default() });
    assert!(is_allowed(store(filter("sh*"))) && is_allowed(silence("shop")));
    let attempt = NotifyChange::Attempt { name: "ops".to_owned(), result: Ok(1) };
    for change in [
        store(filter("blog")),
        store(create_spec("t")),
        remove("ops", None),
        silence(""),
        silence("blog"),
        attempt,
    ] {
        assert!(!is_allowed(change.clone()), "{change:?}");
    }
}

#[test]
fn printed_commands_and_snapshots_have_no_url() {
    let mut leader = Leader::new();
    let spec = Arc::new(TargetSpec { url: vec![77; 4].into(), ..create_spec("new") });
    let mut command = Command::Notify { change: NotifyChange::Store { spec, replace: false } };
    leader.execute(command.clone()).unwrap();
    assert!(serde_json::to_string(&command).unwrap().contains("77,77"));
    command.remove_secrets();
    assert!(!serde_json::to_string(&command).unwrap().contains("77,77"));
    for mut item in leader.state.snapshot_items() {
        item.remove_secrets();
        assert!(!serde_json::to_string(&item).unwrap().contains("77,77"));
    }
}
