//! Detection of nodes that are down: after 5 s without a message (`TIMINGS`), or if they do not connect
//! within 60 s after they have joined (`JOIN_TIMEOUT`). `TestCluster::advance` advances the time, while only
//! the given nodes send heartbeats; those without a session open one first. `TestCluster::replace_leader`
//! starts the given term with a new leader, which has no sessions.

use super::*;

#[test]
fn a_node_is_down_after_several_missed_heartbeats() {
    let (mut cluster, nodes) = TestCluster::new(4);
    cluster.advance(seconds(4), &nodes[1..]);
    assert!(cluster.has_state(nodes[0], NodeState::Ready));
    cluster.advance(seconds(2), &nodes[1..]);
    assert!(cluster.has_state(nodes[0], NodeState::Down));
    let message = &cluster.state.node(nodes[0]).unwrap().status.message;
    assert!(message.starts_with("its heartbeats have stopped (noticed after 5."), "{message}");
    assert_eq!(cluster.count(NodeState::Ready), 3);
    // The node reconnects.
    cluster.advance(seconds(1), &nodes);
    assert_eq!(cluster.count(NodeState::Ready), 4);
}

#[test]
fn a_node_is_not_down_when_its_session_ends() {
    let (mut cluster, nodes) = TestCluster::new(4);
    cluster.dispatcher.close_session(cluster.key(nodes[0]));
    cluster.advance(seconds(4), &nodes[1..]);
    assert_eq!(cluster.count(NodeState::Ready), 4);
    cluster.advance(seconds(2), &nodes[1..]);
    assert!(cluster.has_state(nodes[0], NodeState::Down));
}

#[test]
fn a_new_leader_gives_every_node_the_full_timeout() {
    let (mut cluster, nodes) = TestCluster::new(4);
    cluster.advance(seconds(4), &nodes[1..]);
    cluster.replace_leader(2);
    cluster.advance(seconds(4), &nodes[1..]);
    assert_eq!(cluster.count(NodeState::Ready), 4);
    cluster.advance(seconds(2), &nodes[1..]);
    assert!(cluster.has_state(nodes[0], NodeState::Down));
    // A node that is down is not expected to connect, and is not declared down again.
    cluster.replace_leader(3);
    cluster.advance(seconds(20), &nodes[1..]);
    assert_eq!(cluster.count(NodeState::Ready), 3);
}

#[test]
fn no_node_is_declared_down_while_agents_connect_to_a_new_leader() {
    let (mut cluster, nodes) = TestCluster::new(12);
    cluster.replace_leader(2);
    // Each new session postpones the detection by half the timeout of a node. The agents connect one after
    // the other, the last ones after more than this timeout.
    for connected in (0..=nodes.len()).step_by(2) {
        cluster.advance(seconds(1), &nodes[..connected]);
        assert_eq!(cluster.count(NodeState::Ready), 12, "{connected} are back");
    }
    // This ends 10 s after the change of the leader (`connecting_until`), even if an agent keeps opening
    // sessions, as the agent of `nodes[1]` does here.
    cluster.replace_leader(3);
    for _ in 0..11 {
        if let Some(session) = cluster.dispatcher.sessions.get(&nodes[1]).map(|session| session.key) {
            cluster.dispatcher.close_session(session);
        }
        cluster.advance(seconds(1), &nodes[1..]);
    }
    assert!(cluster.has_state(nodes[0], NodeState::Down));
}

#[test]
fn time_in_which_the_controller_was_stopped_does_not_count() {
    let (mut cluster, nodes) = TestCluster::new(4);
    cluster.advance(seconds(3), &nodes);
    // The controller is stopped for a minute. Heartbeats that arrived meanwhile are read only after the
    // check.
    cluster.now += seconds(60);
    cluster.apply_proposals();
    assert_eq!(cluster.count(NodeState::Ready), 4);
    cluster.advance(seconds(10), &nodes[1..]);
    assert!(cluster.has_state(nodes[0], NodeState::Down));
    assert_eq!(cluster.count(NodeState::Ready), 3);
}

#[test]
fn the_next_deadline_comes_before_every_nodes_timeout() {
    let (mut cluster, nodes) = TestCluster::new(2);
    // The dispatcher is called only at its own deadlines. That must be enough to notice the silent first
    // node.
    for _ in 0..100 {
        let deadline = cluster.dispatcher.next_deadline();
        assert!(deadline > cluster.now && deadline <= cluster.now + TIMINGS.heartbeat);
        cluster.now = deadline;
        cluster.send_heartbeat(nodes[1]);
        cluster.apply_proposals();
    }
    assert!(cluster.has_state(nodes[0], NodeState::Down) && cluster.has_state(nodes[1], NodeState::Ready));
}

#[test]
fn a_node_that_responds_while_it_is_declared_down_becomes_ready() {
    let (mut cluster, nodes) = TestCluster::new(4);
    cluster.advance(seconds(4), &nodes[1..]);
    cluster.now += seconds(1);
    let [proposal] = &cluster.dispatcher.take_proposals(&cluster.state, cluster.now)[..] else {
        panic!("no proposal")
    };
    assert!(matches!(&proposal.commands[..], [Command::SetNodeStates { nodes }] if nodes.len() == 1));
    cluster.send_heartbeat(nodes[0]);
    assert_eq!(cluster.dispatcher.take_proposals(&cluster.state, cluster.now), []);
    for command in proposal.commands.clone() {
        cluster.execute(command);
    }
    assert!(cluster.has_state(nodes[0], NodeState::Down));
    cluster.dispatcher.mark_applied(proposal.kind);
    cluster.apply_proposals();
    assert!(cluster.has_state(nodes[0], NodeState::Ready));
}

#[test]
fn a_node_that_a_user_declares_down_between_two_checks_stays_down() {
    let (mut cluster, nodes) = TestCluster::new(4);
    cluster.advance(seconds(3), &nodes);
    cluster.advance(TIMINGS.heartbeat, &nodes[1..]);
    cluster.now += TIMINGS.heartbeat * 3 / 4;
    cluster.apply_proposals();
    assert!(cluster.dispatcher.is_responding(nodes[0], cluster.now));
    // From this moment on, `wharf node down` accepts the node.
    cluster.now += TIMINGS.heartbeat / 4;
    assert!(!cluster.dispatcher.is_responding(nodes[0], cluster.now));
    let states = vec![(nodes[0], NodeState::Down, "declared down".to_owned())];
    cluster.execute(Command::SetNodeStates { nodes: states });
    cluster.apply_proposals();
    assert!(cluster.has_state(nodes[0], NodeState::Down));
}

#[test]
fn a_node_that_never_connects_after_joining_is_declared_down() {
    let (mut cluster, nodes) = TestCluster::new(3);
    let never = cluster.register("never");
    let late = cluster.register("late");
    cluster.advance(seconds(55), &nodes);
    assert!(cluster.has_state(never, NodeState::Unknown) && cluster.has_state(late, NodeState::Unknown));
    cluster.open_session(late).unwrap();
    cluster.advance(seconds(10), &[nodes[0], nodes[1], nodes[2], late]);
    assert!(cluster.has_state(never, NodeState::Down) && cluster.has_state(late, NodeState::Ready));
    let message = &cluster.state.node(never).unwrap().status.message;
    assert!(
        message.starts_with("never connected since it joined") && message.ends_with("wharf rm node never"),
        "{message}"
    );
    // The node can still connect.
    cluster.open_session(never).unwrap();
    cluster.apply_proposals();
    assert!(cluster.has_state(never, NodeState::Ready));
}

#[test]
fn a_new_leader_waits_for_nodes_that_have_joined_recently() {
    let (mut cluster, nodes) = TestCluster::new(3);
    let never = cluster.register("never");
    cluster.advance(seconds(50), &nodes);
    cluster.replace_leader(2);
    cluster.advance(seconds(50), &nodes);
    assert!(cluster.has_state(never, NodeState::Unknown));
    cluster.advance(seconds(15), &nodes);
    assert!(cluster.has_state(never, NodeState::Down));
    cluster.replace_leader(3);
    cluster.advance(seconds(70), &nodes);
    assert_eq!((cluster.count(NodeState::Ready), cluster.count(NodeState::Down)), (3, 1));
}
