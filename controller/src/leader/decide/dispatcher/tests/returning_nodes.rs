//! Nodes that reconnect after they were declared down. They wait up to 10 s for nodes that were lost at the
//! same time, and up to 2 s for the report of their tasks.
//!
//! `cluster.advance(time, nodes)` lets time pass in which only these nodes send messages.

use super::*;

/// Returns a cluster in which all nodes but the last two were lost together and declared down, with the lost
/// and the remaining nodes. Nodes that are lost together are declared down after 60 s.
fn create_cluster_after_mass_loss(count: usize) -> (TestCluster, Vec<NodeId>, Vec<NodeId>) {
    let (mut cluster, nodes) = TestCluster::new(count);
    let (lost, left) = nodes.split_at(count - 2);
    cluster.advance(seconds(90), left);
    assert_eq!(cluster.count(NodeState::Down), lost.len());
    (cluster, lost.to_vec(), left.to_vec())
}

#[test]
fn nodes_that_were_lost_together_become_ready_together() {
    let (mut cluster, lost, left) = create_cluster_after_mass_loss(8);
    let mut responding = left;
    for node in &lost[..5] {
        responding.push(*node);
        cluster.advance(seconds(1), &responding);
        assert!(
            cluster.has_state(*node, NodeState::Unknown),
            "the node is connected, but gets no new tasks yet"
        );
        assert_eq!(cluster.count(NodeState::Ready), 2);
    }
    responding.push(lost[5]);
    cluster.advance(Duration::from_millis(250), &responding);
    assert_eq!(cluster.count(NodeState::Ready), 8);
}

#[test]
fn reconnected_nodes_wait_for_the_others_only_for_a_short_time() {
    let (mut cluster, lost, left) = create_cluster_after_mass_loss(8);
    let mut responding = left;
    responding.extend(&lost[..3]);
    cluster.advance(seconds(9), &responding);
    assert_eq!((cluster.count(NodeState::Unknown), cluster.count(NodeState::Down)), (3, 3));
    cluster.advance(seconds(2), &responding);
    assert_eq!((cluster.count(NodeState::Ready), cluster.count(NodeState::Down)), (5, 3));
    // A node that reconnects much later waits only for the nodes that are still missing.
    responding.push(lost[3]);
    cluster.advance(seconds(11), &responding);
    assert!(cluster.has_state(lost[3], NodeState::Ready));
}

#[test]
fn a_node_with_tasks_is_ready_once_it_has_reported_them() {
    let (mut cluster, nodes) = TestCluster::new(4);
    let task = cluster.place(nodes[0]);
    cluster.report(nodes[0], 1, task, "running");
    cluster.advance(seconds(6), &nodes[1..]);
    assert!(cluster.has_state(nodes[0], NodeState::Down));
    cluster.advance(seconds(1), &nodes);
    assert!(cluster.has_state(nodes[0], NodeState::Unknown));
    cluster.report(nodes[0], 1, task, "failed");
    cluster.apply_proposals();
    assert!(cluster.has_state(nodes[0], NodeState::Ready));
    // An agent that has lost its own records has no tasks to report. Its node is ready after 2 s.
    cluster.place(nodes[0]);
    cluster.advance(seconds(6), &nodes[1..]);
    cluster.advance(seconds(3), &nodes);
    assert!(cluster.has_state(nodes[0], NodeState::Ready));
}

#[test]
fn a_node_that_disconnects_again_is_declared_down_again() {
    let (mut cluster, lost, left) = create_cluster_after_mass_loss(8);
    let mut responding = left.clone();
    responding.extend(&lost[..1]);
    cluster.advance(seconds(1), &responding);
    assert!(cluster.has_state(lost[0], NodeState::Unknown));
    cluster.advance(seconds(6), &left);
    assert!(cluster.has_state(lost[0], NodeState::Down));
    cluster.advance(seconds(20), &left);
    assert_eq!((cluster.count(NodeState::Ready), cluster.count(NodeState::Down)), (2, 6));
}
