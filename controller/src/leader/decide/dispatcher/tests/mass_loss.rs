//! Mass losses: more than a third of the nodes become unreachable at once, each after 5 s without a message.
//! They are `unknown`, and are declared down when nothing has changed for 60 s (`TIMINGS`). Nodes that were
//! declared down within the last 5 s count as lost together with the nodes that become unreachable now.
//!
//! `cluster.advance(time, nodes)` lets time pass in which only these nodes send messages.

use super::*;

fn message(cluster: &TestCluster, node: NodeId) -> String {
    cluster.state.node(node).unwrap().status.message.clone()
}

#[test]
fn nodes_that_are_lost_together_are_not_declared_down() {
    let (mut cluster, nodes) = TestCluster::new(10);
    let (lost, left) = nodes.split_at(4);
    cluster.advance(seconds(20), left);
    assert_eq!((cluster.count(NodeState::Unknown), cluster.count(NodeState::Down)), (4, 0));
    let status = message(&cluster, lost[3]);
    assert!(status.contains("wharf node down n3") && status.contains("of 10 nodes"), "{status}");
    let recorded = cluster.state.history().iter().filter(|record| &*record.action == "unknown").count();
    assert_eq!(recorded, 4);
    // The nodes come back, some in their existing sessions and some in new ones.
    cluster.dispatcher.close_session(cluster.key(lost[0]));
    cluster.advance(seconds(1), &nodes);
    assert_eq!(cluster.count(NodeState::Ready), 10);
}

#[test]
fn a_single_node_is_declared_down_even_of_two() {
    for count in [1, 2, 3] {
        let (mut cluster, nodes) = TestCluster::new(count);
        cluster.advance(seconds(6), &nodes[1..]);
        assert!(cluster.has_state(nodes[0], NodeState::Down), "of {count}");
        assert_eq!(cluster.count(NodeState::Ready), count - 1);
    }
}

#[test]
fn a_third_of_the_nodes_is_declared_down() {
    let (mut cluster, nodes) = TestCluster::new(9);
    cluster.advance(seconds(6), &nodes[3..]);
    assert_eq!(cluster.count(NodeState::Down), 3);
}

#[test]
fn nodes_that_are_lost_within_a_short_time_are_lost_together() {
    let (mut cluster, nodes) = TestCluster::new(6);
    for lost in 1..4 {
        cluster.advance(Duration::from_millis(1500), &nodes[lost..]);
    }
    cluster.advance(seconds(20), &nodes[3..]);
    assert!(cluster.count(NodeState::Unknown) > 0 && cluster.count(NodeState::Down) <= 2);
    // The same holds if the first node is already declared down when the second one becomes unreachable.
    let (mut cluster, nodes) = TestCluster::new(4);
    for lost in 1..3 {
        cluster.advance(seconds(4), &nodes[lost..]);
    }
    cluster.advance(Duration::from_millis(1500), &nodes[2..]);
    assert!(cluster.has_state(nodes[0], NodeState::Down));
    assert!(
        message(&cluster, nodes[1]).starts_with("unreachable together with others"),
        "{}",
        message(&cluster, nodes[1])
    );
    // With more time in between, each node is declared down on its own.
    let (mut cluster, nodes) = TestCluster::new(6);
    for lost in 1..4 {
        cluster.advance(seconds(12), &nodes[lost..]);
    }
    assert_eq!(cluster.count(NodeState::Down), 3);
}

#[test]
fn when_nothing_changes_the_nodes_are_declared_down_in_small_groups() {
    let (mut cluster, nodes) = TestCluster::new(40);
    let (_, left) = nodes.split_at(25);
    cluster.advance(seconds(60), left);
    assert_eq!((cluster.count(NodeState::Unknown), cluster.count(NodeState::Down)), (25, 0));
    cluster.advance(seconds(6), left);
    // At most ten nodes are declared down per second.
    let down = cluster.count(NodeState::Down);
    assert!(down > 0 && down <= 20, "{down}");
    cluster.advance(seconds(5), left);
    assert_eq!((cluster.count(NodeState::Unknown), cluster.count(NodeState::Down)), (0, 25));
    // The mass loss is over, so the next node is declared down on its own.
    cluster.advance(seconds(6), &left[1..]);
    assert_eq!(cluster.count(NodeState::Down), 26);
}

#[test]
fn while_nodes_reconnect_the_others_stay_unknown() {
    let (mut cluster, nodes) = TestCluster::new(10);
    cluster.advance(seconds(50), &nodes[6..]);
    cluster.advance(seconds(50), &nodes[5..]);
    assert_eq!((cluster.count(NodeState::Unknown), cluster.count(NodeState::Down)), (5, 0));
    // With so few nodes silent, the mass loss is over. They get one more timeout and are then declared down.
    cluster.advance(seconds(4), &nodes[2..]);
    assert_eq!((cluster.count(NodeState::Unknown), cluster.count(NodeState::Down)), (2, 0));
    cluster.advance(seconds(3), &nodes[2..]);
    assert_eq!((cluster.count(NodeState::Unknown), cluster.count(NodeState::Down)), (0, 2));
}

#[test]
fn an_unknown_node_is_ready_when_it_responds_after_the_mass_loss() {
    let (mut cluster, nodes) = TestCluster::new(4);
    cluster.advance(seconds(10), &nodes[2..]);
    cluster.advance(seconds(1), &nodes[1..]);
    assert_eq!((cluster.count(NodeState::Ready), cluster.count(NodeState::Unknown)), (3, 1));
    cluster.advance(seconds(1), &nodes);
    assert_eq!(cluster.count(NodeState::Ready), 4);
}

#[test]
fn a_new_leader_waits_for_unknown_nodes_again() {
    let (mut cluster, nodes) = TestCluster::new(10);
    cluster.advance(seconds(50), &nodes[6..]);
    cluster.replace_leader(2);
    // The leader of term 2 waits 15 s for the nodes (`UNREACHABLE_NODE_FACTOR`), and then 60 s for a change.
    cluster.advance(seconds(50), &nodes[6..]);
    assert_eq!((cluster.count(NodeState::Unknown), cluster.count(NodeState::Down)), (6, 0));
    cluster.advance(seconds(30), &nodes[6..]);
    assert_eq!(cluster.count(NodeState::Down), 6);
}

#[test]
fn a_removed_node_does_not_count_towards_a_mass_loss() {
    let (mut cluster, nodes) = TestCluster::new(4);
    for lost in 1..3 {
        cluster.advance(seconds(4), &nodes[lost..]);
    }
    assert!(cluster.has_state(nodes[0], NodeState::Down));
    cluster.remove_node(nodes[0]);
    cluster.advance(Duration::from_millis(1500), &nodes[2..]);
    assert!(cluster.has_state(nodes[1], NodeState::Down), "{}", message(&cluster, nodes[1]));
}

#[test]
fn an_operator_can_declare_unknown_nodes_down() {
    let (mut cluster, nodes) = TestCluster::new(10);
    cluster.advance(seconds(10), &nodes[5..]);
    assert!(!cluster.dispatcher.is_responding(nodes[0], cluster.now));
    assert!(cluster.dispatcher.is_responding(nodes[9], cluster.now));
    let lost: Vec<_> =
        nodes[..2].iter().map(|node| (*node, NodeState::Down, "declared down".to_owned())).collect();
    let keys = [cluster.key(nodes[0]), cluster.key(nodes[1])];
    let _ = cluster.dispatcher.take_effects();
    cluster.execute(Command::SetNodeStates { nodes: lost });
    assert_eq!(cluster.dispatcher.take_effects().ended_sessions, keys.map(|key| (key, EndReason::TimedOut)));
    cluster.advance(seconds(2), &nodes[5..]);
    assert_eq!((cluster.count(NodeState::Unknown), cluster.count(NodeState::Down)), (3, 2));
    // One of the two nodes that were declared down reconnects. Such nodes wait for each other for up to 10 s,
    // so that the first one does not get all tasks.
    cluster.advance(seconds(11), &[&nodes[..1], &nodes[5..]].concat());
    assert!(cluster.has_state(nodes[0], NodeState::Ready));
}

#[test]
fn time_in_which_the_controller_was_stopped_does_not_end_the_mass_loss() {
    let (mut cluster, nodes) = TestCluster::new(10);
    cluster.advance(seconds(10), &nodes[5..]);
    cluster.now += seconds(600);
    cluster.apply_proposals();
    cluster.advance(seconds(50), &nodes[5..]);
    assert_eq!((cluster.count(NodeState::Unknown), cluster.count(NodeState::Down)), (5, 0));
}

#[test]
fn the_loss_of_all_nodes_is_a_mass_loss() {
    let (mut cluster, nodes) = TestCluster::new(3);
    cluster.advance(seconds(30), &[]);
    assert_eq!(cluster.count(NodeState::Unknown), 3);
    cluster.advance(seconds(1), &nodes);
    assert_eq!(cluster.count(NodeState::Ready), 3);
}

#[test]
fn nodes_that_never_connected_do_not_count_towards_a_mass_loss() {
    // Ten nodes that never connect are all declared down at once, and no other node becomes `unknown` because
    // of them.
    let (mut cluster, nodes) = TestCluster::new(6);
    let absent: Vec<NodeId> = (0..10).map(|number| cluster.register(&format!("x{number}"))).collect();
    cluster.advance(seconds(70), &nodes);
    assert_eq!((cluster.count(NodeState::Ready), cluster.count(NodeState::Down)), (6, 10));
    assert!(absent.iter().all(|node| message(&cluster, *node).starts_with("never connected")));
    // Three of six connected nodes are a mass loss, however many others have joined and not connected yet.
    for number in 0..10 {
        cluster.register(&format!("y{number}"));
    }
    cluster.advance(seconds(10), &nodes[3..]);
    assert!(
        nodes[..3]
            .iter()
            .all(|node| message(&cluster, *node).contains("unreachable together with others (3 of 6"))
    );
}
