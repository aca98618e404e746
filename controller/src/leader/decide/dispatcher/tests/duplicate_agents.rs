//! Two agents with the identity of one node, for example after its disk was copied. Each agent sends an id of
//! its process, here `a`, `b` and so on.
//!
//! If another process than the process of the current session connects, the decision takes up to 5 s. The new
//! process is refused if the current one still sends messages, and otherwise gets the session. The node's
//! status mentions a refused agent for 180 s.

use super::*;
use wharf_model::level::Level;

/// Returns a cluster with a node whose agent is process `a`, and another node.
fn start_cluster() -> (TestCluster, NodeId, NodeId) {
    let (mut cluster, nodes) = TestCluster::new(2);
    cluster.open_session_with(nodes[0], cluster.hello(nodes[0], "a")).unwrap();
    cluster.apply_proposals();
    (cluster, nodes[0], nodes[1])
}

fn message(cluster: &TestCluster, node: NodeId) -> String {
    cluster.state.node(node).unwrap().status.message.clone()
}

/// Opens a session, and repeats that until there is a decision. The nodes in `responding` send heartbeats
/// meanwhile.
fn open_when_decided(
    cluster: &mut TestCluster,
    node: NodeId,
    process: &str,
    responding: &[NodeId],
) -> Result<SessionKey, SessionRefusal> {
    loop {
        match cluster.open_session_with(node, cluster.hello(node, process)) {
            Err(SessionRefusal::Undecided) => cluster.advance(Duration::from_millis(250), responding),
            other => return other,
        }
    }
}

#[test]
fn a_second_agent_is_refused_and_the_nodes_status_shows_it() {
    let (mut cluster, node, other) = start_cluster();
    let first = cluster.key(node);
    let started = cluster.now;
    for _ in 0..3 {
        let refused = open_when_decided(&mut cluster, node, "b", &[node, other]);
        assert_eq!(refused, Err(SessionRefusal::Duplicate("n0".to_owned())));
        cluster.advance(seconds(15), &[node, other]);
    }
    assert!(cluster.now < started + seconds(50), "the decision takes only seconds");
    assert_eq!(cluster.key(node), first, "the first agent keeps its session");
    assert!(message(&cluster, node).contains("second agent"), "{}", message(&cluster, node));
    assert!(cluster.has_state(node, NodeState::Ready));

    // A new leader keeps the message, and removes it if the second agent does not try again.
    cluster.replace_leader(2);
    cluster.open_session_with(node, cluster.hello(node, "a")).unwrap();
    cluster.advance(seconds(60), &[node, other]);
    assert!(message(&cluster, node).contains("second agent"));
    cluster.advance(seconds(180), &[node, other]);
    assert_eq!(message(&cluster, node), "");
}

#[test]
fn the_first_agent_has_to_send_a_heartbeat() {
    let (mut cluster, node, _) = start_cluster();
    cluster.take_messages(node);
    assert_eq!(cluster.open_session_with(node, cluster.hello(node, "b")), Err(SessionRefusal::Undecided));
    assert!(
        matches!(cluster.take_messages(node)[..], [Message::Pace(_)]),
        "this makes the agent send a heartbeat at once"
    );
}

#[test]
fn a_reconnecting_agent_gets_its_session() {
    let (mut cluster, node, other) = start_cluster();
    // The connection broke, and the controller did not notice the end of the old session.
    let old = cluster.key(node);
    let again = cluster.open_session_with(node, cluster.hello(node, "a")).unwrap();
    assert!(again.number > old.number);

    // The machine restarted quickly after a power failure.
    let started = cluster.now;
    let restarted = open_when_decided(&mut cluster, node, "b", &[other]).unwrap();
    assert!(restarted.number > again.number && cluster.now <= started + seconds(6));
    cluster.advance(seconds(10), &[node, other]);
    assert!(cluster.has_state(node, NodeState::Ready));
    assert_eq!(message(&cluster, node), "");

    // An agent of an older version does not send its process.
    cluster.open_session_with(node, cluster.hello(node, "")).unwrap();
    cluster.open_session_with(node, cluster.hello(node, "c")).unwrap();
}

#[test]
fn a_second_agent_is_refused_while_the_first_restarts() {
    let (mut cluster, node, other) = start_cluster();
    open_when_decided(&mut cluster, node, "b", &[node, other]).unwrap_err();
    cluster.dispatcher.close_session(cluster.key(node));
    cluster.advance(seconds(2), &[other]);
    assert!(matches!(
        open_when_decided(&mut cluster, node, "b", &[other]),
        Err(SessionRefusal::Duplicate(_))
    ));
    // Without a session, only a process that was refused before is refused. The restarted first agent is a
    // new one.
    open_when_decided(&mut cluster, node, "a2", &[other]).unwrap();

    // The first agent does not reconnect, and the node is down after 5 s. The second agent is then the only
    // one.
    cluster.dispatcher.close_session(cluster.key(node));
    cluster.advance(seconds(6), &[other]);
    assert!(cluster.has_state(node, NodeState::Down));
    open_when_decided(&mut cluster, node, "b", &[other]).unwrap();
}

/// Opens a session from an address, while the nodes in `responding` send heartbeats.
fn open_from(
    cluster: &mut TestCluster,
    node: NodeId,
    (process, address): (&str, &str),
    responding: &[NodeId],
) -> Result<SessionKey, SessionRefusal> {
    loop {
        let description = v1::NodeDescription { address: address.to_owned(), ..cluster.describe(node) };
        let hello = Hello { description: Some(description), ..cluster.hello(node, process) };
        let result = cluster.open_session_with(node, hello);
        cluster.advance(Duration::from_millis(250), responding);
        if result != Err(SessionRefusal::Undecided) {
            return result;
        }
    }
}

#[test]
fn a_refused_copy_stays_out_until_it_is_forgotten() {
    let (mut cluster, node, other) = start_cluster();
    cluster.execute(Command::RaiseLevel { to: Level::NEWEST });
    let refusal = Err(SessionRefusal::Duplicate("n0".to_owned()));
    assert_eq!(open_from(&mut cluster, node, ("copy", "10.0.0.9"), &[node, other]), refusal);

    cluster.replace_leader(2);
    cluster.advance(seconds(300), &[other]);
    assert!(cluster.has_state(node, NodeState::Down));
    // The copy as it was, with a new process, and at a new address.
    for copy in [("copy", "10.0.0.9"), ("restarted", "10.0.0.9"), ("copy", "10.0.0.8")] {
        assert_eq!(open_from(&mut cluster, node, copy, &[other]), refusal, "{copy:?}");
    }
    open_from(&mut cluster, node, ("original", "10.0.0.2"), &[other]).expect("it only has a new address");

    cluster.dispatcher.close_session(cluster.key(node));
    cluster.execute(Command::ForgetNodeCopies { node });
    open_from(&mut cluster, node, ("copy", "10.0.0.8"), &[other]).unwrap();
    cluster.advance(seconds(10), &[node, other]);
    assert!(cluster.has_state(node, NodeState::Ready));
    assert_eq!(message(&cluster, node), "");
}

#[test]
fn a_second_process_on_the_same_machine_is_no_copy() {
    let (mut cluster, node, other) = start_cluster();
    cluster.execute(Command::RaiseLevel { to: Level::NEWEST });
    open_when_decided(&mut cluster, node, "b", &[node, other]).unwrap_err();
    cluster.dispatcher.close_session(cluster.key(node));
    cluster.advance(seconds(6), &[other]);
    open_when_decided(&mut cluster, node, "b", &[other]).unwrap();
}

#[test]
fn an_older_disk_stays_out_even_if_it_first_starts_while_the_original_is_off() {
    let (mut cluster, node, other) = start_cluster();
    cluster.execute(Command::RaiseLevel { to: Level::NEWEST });
    let start_alone = |cluster: &mut TestCluster, process: &str, address: &str, disk_stamp: u64| {
        cluster.advance(seconds(300), &[other]);
        assert!(cluster.has_state(node, NodeState::Down));
        let description =
            v1::NodeDescription { address: address.to_owned(), disk_stamp, ..cluster.describe(node) };
        let hello = Hello { description: Some(description), ..cluster.hello(node, process) };
        let result = cluster.open_session_with(node, hello);
        cluster.advance(seconds(1), &[other]);
        result.map(drop)
    };
    start_alone(&mut cluster, "original", "10.0.0.1", 50).unwrap();
    let refusal = Err(SessionRefusal::Duplicate("n0".to_owned()));
    assert_eq!(start_alone(&mut cluster, "copy", "10.0.0.9", 49), refusal);
    assert_eq!(start_alone(&mut cluster, "snapshot", "10.0.0.1", 49), refusal);
    assert_eq!(cluster.state.node(node).unwrap().refused_copies.len(), 2);
    start_alone(&mut cluster, "moved", "10.0.0.2", 50).expect("it only has a new address");

    cluster.execute(Command::ForgetNodeCopies { node });
    start_alone(&mut cluster, "copy", "10.0.0.9", 49).expect("an admin has chosen it");
    start_alone(&mut cluster, "downgraded", "10.0.0.9", 0).expect("it has no stamp");
}
