//! Assignments and routes of tasks that move between nodes.

use super::networks::{find_network_update, start_cluster, start_task};
use super::*;

/// Returns the desired state of a task and whether it arrives, according to the last assignment in
/// `messages`.
fn find_assigned(messages: &[Message]) -> Option<(&str, Option<bool>)> {
    let task = messages.iter().rev().find_map(|message| match message {
        Message::Full(full) => Some(full.tasks.first()),
        Message::Difference(difference) => Some(difference.tasks.first()),
        _ => None,
    });
    let task = task.expect("an assignment")?;
    Some((&task.desired, task.moving.as_ref().map(|moving| moving.arriving)))
}

#[test]
fn both_nodes_have_a_moving_task_and_all_get_a_route_to_it_afterwards() {
    let (mut cluster, nodes) = start_cluster(2);
    let task = start_task(&mut cluster, nodes[0]);
    let address = cluster.state.task(task).unwrap().status.addresses[0].1.to_string();
    cluster.execute(Command::MoveTask { task, to: nodes[1] });
    assert_eq!(find_assigned(&cluster.take_messages(nodes[0])), Some(("running", Some(false))));
    assert_eq!(find_assigned(&cluster.take_messages(nodes[1])), Some(("ready", Some(true))));

    let number = cluster.state.task(task).unwrap().moving.as_ref().unwrap().number;
    cluster.execute(Command::EndTaskMove { task, number, complete: true });
    assert_eq!(find_assigned(&cluster.take_messages(nodes[1])), Some(("running", None)));
    let messages = cluster.take_messages(nodes[0]);
    assert_eq!(find_assigned(&messages), None);
    let update = find_network_update(&messages).unwrap();
    assert_eq!(cluster.peers[&nodes[0]][0].fixed_addresses, [address]);
    assert_eq!(update.tasks[0].node, nodes[1].to_string());

    cluster.report(nodes[1], 2, task, "failed");
    cluster.apply_proposals();
    cluster.take_messages(nodes[0]);
    assert!(cluster.peers[&nodes[0]][0].fixed_addresses.is_empty());
}

#[test]
fn a_new_leader_leaves_a_moving_task_on_its_old_node() {
    let (mut cluster, nodes) = start_cluster(2);
    let task = start_task(&mut cluster, nodes[0]);
    cluster.execute(Command::MoveTask { task, to: nodes[1] });
    cluster.replace_leader(2);
    cluster.apply_proposals();
    for (node, expected) in [(nodes[0], Some(("running", None))), (nodes[1], None)] {
        cluster.open_session(node).unwrap();
        assert_eq!(find_assigned(&cluster.take_messages(node)), expected);
    }
}
