//! Heartbeat interval in a cluster that grows and shrinks.

use super::*;
use wharf_proto::v1::Pace;

fn read_heartbeat_settings(messages: &[Message]) -> Vec<Pace> {
    let pace = |message: &Message| match message {
        Message::Pace(pace) => Some(*pace),
        _ => None,
    };
    messages.iter().filter_map(pace).collect()
}

#[test]
fn agents_are_informed_when_the_heartbeat_interval_changes() {
    let (mut cluster, nodes) = TestCluster::new(2);
    cluster.take_messages(nodes[0]);
    let more: Vec<NodeId> = (2..1001).map(|number| cluster.register(&format!("n{number}"))).collect();
    let [pace] = read_heartbeat_settings(&cluster.take_messages(nodes[0]))[..] else { panic!("not once") };
    // With more than 1000 nodes, the interval is 2 s instead of 1 s, and each agent gets 80 to 100 % of it. A
    // node is down after five intervals (`ttl`) without a heartbeat.
    assert!(pace.ttl == 10_000 && pace.heartbeat >= 1600 && pace.heartbeat <= 2000);
    // The first message of a session, which this agent has not read yet, already contains the new interval.
    assert_eq!(read_heartbeat_settings(&cluster.take_messages(nodes[1])), []);

    let beat = |interval| agent_message::Message::Heartbeat(Heartbeat { sequence: 0, interval });
    for node in &nodes {
        cluster.send(*node, beat(pace.heartbeat));
    }
    cluster.remove_node(more[0]);
    let [pace] = read_heartbeat_settings(&cluster.take_messages(nodes[0]))[..] else { panic!("not once") };
    assert_eq!(pace.ttl, 5000);
}

#[test]
fn an_agent_may_keep_its_longer_interval_until_it_knows_the_new_one() {
    let (mut cluster, nodes) = TestCluster::new(3);
    let slow = agent_message::Message::Heartbeat(Heartbeat { sequence: 0, interval: 4000 });
    cluster.send(nodes[0], slow);
    // Five missed heartbeats at an interval of 4 s take 20 s. Meanwhile, only the other nodes send
    // heartbeats.
    cluster.advance(seconds(19), &nodes[1..]);
    assert_eq!(cluster.count(NodeState::Ready), 3);
    cluster.advance(seconds(2), &nodes[1..]);
    assert!(cluster.has_state(nodes[0], NodeState::Down));
    // The reported interval is limited, so no agent can be silent forever.
    cluster.open_session(nodes[0]).unwrap();
    let excessive = agent_message::Message::Heartbeat(Heartbeat { sequence: 0, interval: u64::MAX });
    cluster.send(nodes[0], excessive);
    // Five missed heartbeats at the longest interval of 60 s take 300 s.
    cluster.advance(seconds(301), &nodes[1..]);
    assert!(cluster.has_state(nodes[0], NodeState::Down));
}
