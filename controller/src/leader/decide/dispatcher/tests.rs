//! Tests of the dispatcher with minimal agents and simulated time.

mod containers;
mod directories;
mod duplicate_agents;
mod expected_nodes;
mod failure_detection;
mod floating_address;
mod heartbeats;
mod isolation;
mod mass_loss;
mod monitor_ends;
mod moves;
mod networks;
mod returning_nodes;
mod sessions;
mod sites;
mod volumes;

use super::*;
use crate::base::test_commands::{apply_shop, create_task};
use wharf_model::{
    NodeDescription, ServiceName, ServiceSpec, Slot,
    ids::{TaskId, Timestamp},
};
use wharf_proto::v1::{self, Generation, Heartbeat, Hello, TaskReports, agent_message};
use wharf_replicated::{command::Envelope, state::Reply};

/// A node is down after 5 s without a message. Nodes that become unreachable together are `unknown` until
/// nothing has changed for 60 s.
pub(super) const TIMINGS: Timings = Timings {
    heartbeat: Duration::from_secs(1),
    missed_heartbeats: 5,
    missed_if_unreachable: 3,
    mass_loss_hold: Duration::from_secs(60),
    certificate_lifetime: Duration::from_secs(3600),
};

/// Cluster state with its dispatcher. Proposals are applied at once.
pub(super) struct TestCluster {
    pub(super) state: State,
    pub(super) dispatcher: DispatcherState,
    pub(super) now: Duration,
    /// Peers in each node's first network, as its agent knows them after the messages that were taken.
    peers: std::collections::BTreeMap<NodeId, Vec<v1::NetworkPeer>>,
}

impl TestCluster {
    /// Creates a cluster with `nodes` nodes, all of them ready and with a session.
    pub(super) fn new(nodes: usize) -> (Self, Vec<NodeId>) {
        let state = State::default();
        // The leader of term 1. There were no sessions before.
        let dispatcher = DispatcherState::new(1, 0, TIMINGS, &state, Duration::ZERO);
        let mut cluster = TestCluster { state, dispatcher, now: Duration::ZERO, peers: [].into() };
        cluster.execute(Command::RaiseLevel { to: wharf_model::level::Level::PREVIOUS });
        let nodes: Vec<NodeId> = (0..nodes).map(|number| cluster.register(&format!("n{number}"))).collect();
        for node in &nodes {
            cluster.open_session(*node).unwrap();
        }
        cluster.apply_proposals();
        assert!(nodes.iter().all(|node| cluster.has_state(*node, NodeState::Ready)));
        (cluster, nodes)
    }

    /// Adds a node. Its agent has not connected yet.
    pub(super) fn register(&mut self, name: &str) -> NodeId {
        let description = NodeDescription { hostname: name.to_owned(), ..NodeDescription::default() };
        match self.execute(Command::RegisterNode { description }) {
            Reply::Node(node) => node,
            other => panic!("no node: {other:?}"),
        }
    }

    /// Applies a command, and passes its events to the dispatcher.
    pub(super) fn execute(&mut self, command: Command) -> Reply {
        let at = Timestamp(1 + u64::try_from(self.now.as_millis()).unwrap());
        let (outcome, events) = self.state.execute(&Envelope { at, request: None, command, audit: None });
        for event in &events {
            self.dispatcher.observe(&self.state, event);
        }
        outcome.unwrap()
    }

    /// Replaces the dispatcher by the dispatcher of a new leader.
    pub(super) fn replace_leader(&mut self, term: u64) {
        // 0: sessions are numbered from 1 again in each term.
        self.dispatcher = DispatcherState::new(term, 0, TIMINGS, &self.state, self.now);
    }

    /// Opens a session as an agent that does not send an id of its process.
    pub(super) fn open_session(&mut self, node: NodeId) -> Result<SessionKey, SessionRefusal> {
        self.open_session_with(node, self.hello(node, ""))
    }

    pub(super) fn hello(&self, node: NodeId, process: &str) -> Hello {
        Hello { description: Some(self.describe(node)), process: process.to_owned(), ..Hello::default() }
    }

    pub(super) fn open_session_with(
        &mut self,
        node: NodeId,
        hello: Hello,
    ) -> Result<SessionKey, SessionRefusal> {
        self.dispatcher.open_session(node, hello, &self.state, self.now)
    }

    pub(super) fn describe(&self, node: NodeId) -> v1::NodeDescription {
        let hostname = self.state.node(node).map(|node| node.name.clone()).unwrap_or_default();
        v1::NodeDescription { hostname, ..v1::NodeDescription::default() }
    }

    pub(super) fn key(&self, node: NodeId) -> SessionKey {
        self.dispatcher.sessions[&node].key
    }

    /// Sends a heartbeat. A node without a session opens one first.
    pub(super) fn send_heartbeat(&mut self, node: NodeId) {
        if !self.dispatcher.sessions.contains_key(&node) {
            self.open_session(node).unwrap();
        }
        self.send(node, agent_message::Message::Heartbeat(Heartbeat::default()));
    }

    pub(super) fn report(&mut self, node: NodeId, sequence: u64, task: TaskId, state: &str) {
        self.send_report(node, sequence, create_report(task, state));
    }

    pub(super) fn send_report(&mut self, node: NodeId, sequence: u64, report: v1::TaskReport) {
        self.send(node, agent_message::Message::Reports(TaskReports { sequence, reports: vec![report] }));
    }

    /// Sends a message in the current session of a node.
    pub(super) fn send(&mut self, node: NodeId, message: agent_message::Message) {
        self.dispatcher.handle_message(self.key(node), message, self.now).unwrap();
    }

    /// Applies all proposals until there are no more.
    pub(super) fn apply_proposals(&mut self) {
        loop {
            let proposals = self.dispatcher.take_proposals(&self.state, self.now);
            if proposals.is_empty() {
                return;
            }
            for Proposal { kind, commands } in proposals {
                for command in commands {
                    self.execute(command);
                }
                self.dispatcher.mark_applied(kind);
            }
        }
    }

    /// Advances the time. The nodes in `responding` send heartbeats meanwhile, and those without a session
    /// reconnect.
    pub(super) fn advance(&mut self, time: Duration, responding: &[NodeId]) {
        let end = self.now + time;
        while self.now < end {
            self.now += Duration::from_millis(250);
            responding.iter().for_each(|node| self.send_heartbeat(*node));
            self.apply_proposals();
        }
    }

    pub(super) fn take_messages(&mut self, node: NodeId) -> Vec<Message> {
        let mut messages = self.dispatcher.take_messages(self.key(node), &self.state);
        for message in &mut messages {
            let Message::NetworkNews(update) = message else { continue };
            wharf_proto::network_packing::unpack(update).unwrap();
            let peers = self.peers.entry(node).or_default();
            if let Some(network) = update.networks.first() {
                peers.clone_from(&network.peers);
            } else if let Some(changes) = update.peer_changes.first() {
                peers.retain(|peer| !changes.gone_nodes.contains(&peer.node));
                for changed in &changes.peers {
                    match peers.iter().position(|peer| peer.node == changed.node) {
                        Some(index) => peers[index].clone_from(changed),
                        None => peers.push(changed.clone()),
                    }
                }
            }
        }
        messages
    }

    pub(super) fn has_state(&self, node: NodeId, state: NodeState) -> bool {
        self.state.node(node).unwrap().status.state == state
    }

    /// Returns the number of nodes in this state.
    pub(super) fn count(&self, state: NodeState) -> usize {
        self.state.nodes().filter(|node| node.status.state == state).count()
    }

    /// Creates a task and places it on a node.
    pub(super) fn place(&mut self, node: NodeId) -> TaskId {
        if self.state.stack("shop").is_none() {
            self.execute(apply_shop([("web", ServiceSpec::default())]));
        }
        let service = self.state.service_named(&ServiceName::new("shop", "web")).unwrap().id;
        let slot = Slot::Replica(u32::try_from(self.state.task_count()).unwrap() + 1);
        self.execute(create_task(service, slot));
        let id = self.state.tasks_newest_first().next().unwrap().id;
        self.execute(Command::PlaceTasks { placements: vec![(id, node)] });
        id
    }

    pub(super) fn remove_node(&mut self, node: NodeId) {
        self.execute(Command::RemoveNode { node, force: true });
    }
}

/// Returns the generation of an assignment that an agent has received from the leader of `term`.
pub(super) fn generation_of(term: u64) -> Option<Generation> {
    Some(Generation { term, session: 1, sequence: 1 })
}

pub(super) fn create_report(task: TaskId, state: &str) -> v1::TaskReport {
    v1::TaskReport { task: task.to_string(), state: state.to_owned(), ..v1::TaskReport::default() }
}

pub(super) fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}
