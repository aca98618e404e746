//! The dispatcher is the leader's side of the agents' sessions. It sends each agent its assignment and other
//! updates, collects the agents' reports, and detects nodes that are down. This module is its state machine,
//! without I/O. Each session has an *outbox*, which only marks what is outdated, so that several changes
//! become one message.
//!
//! A [`DispatcherState`] exists for one term of this controller as leader. Its caller
//!
//! * passes in the agents' messages ([`DispatcherState::open_session`], [`DispatcherState::handle_message`],
//!   [`DispatcherState::close_session`]) and every applied event ([`DispatcherState::observe`]);
//! * reads the effects of each call ([`DispatcherState::take_effects`]): it sends the messages
//!   ([`DispatcherState::take_messages`]) of the sessions that have some, closes the sessions that ended, and
//!   proposes the commands ([`DispatcherState::take_proposals`]) if there are any;
//! * reports which proposals were applied ([`DispatcherState::mark_applied`]), and asks for proposals again
//!   by [`DispatcherState::next_deadline`].
//!
//! Times are durations since an arbitrary fixed moment, and never decrease. `state` always includes every
//! observed event, and may include later events.
//!
//! Sessions and their messages:
//! * `messages`: opens sessions, and handles the agents' messages; `duplicate_agents`: refuses a second agent
//!   of a node
//! * `message_rules`, `reply_rules`: what each message, and each reply in a stream, may concern
//! * `session`: collects what an agent has to be sent; `assignment`, `network_updates` and `registries`:
//!   build the parts
//! * `network_changes`: what all nodes of a network have to be sent; `task_announcements`: limits the rate
//! * `image_volumes`: the part of an assignment about the paths that only an image declares
//! * `confinement`: the part of an assignment that limits what a task reaches
//! * `reports`: task reports until they are committed
//! * `proxies`: routes and certificates for the proxies of nodes
//! * `floating_address`: the nodes that may have this address
//! * `pushes`: images that a node pushes for a request
//!
//! States of nodes:
//! * `failure_detector`: finds silent nodes by their `deadlines`; `mass_loss`: what happens if many are
//!   silent
//! * `late_nodes`: earlier deadlines for nodes whose machine is unreachable
//! * `returning_nodes`: when a node that was down becomes ready; `expected_nodes`: the tasks of others that
//!   may return
//! * `nodes`, `node_updates`: commands that change the state
//!
//! Indexes of the state, which follow its `events`:
//! * `node_tasks`: tasks of each node; `networks`: nodes, services and tasks of each network
//! * `start_order`: tasks that wait for their dependencies after a reboot
//! * `endpoints`: which tasks can be reached, and at which addresses and names
//! * `peers`: addresses, keys and relays of nodes
//! * `draining`: tasks that stop when no node sends them new connections any more

mod assignment;
mod confinement;
mod deadlines;
mod deleted_volumes;
mod draining;
mod duplicate_agents;
mod endpoints;
mod events;
mod expected_nodes;
mod failure_detector;
#[cfg(test)]
mod fixture;
mod floating_address;
mod image_volumes;
mod kept_addresses;
mod late_nodes;
mod mass_loss;
mod message_rules;
mod messages;
mod network_changes;
mod network_updates;
mod networks;
mod node_tasks;
mod node_updates;
mod nodes;
mod peers;
mod private_ports;
mod proxies;
mod pushes;
mod registries;
mod reply_rules;
mod reports;
mod returning_nodes;
mod session;
mod start_order;
mod task_announcements;
#[cfg(test)]
mod tests;

pub use floating_address::has_floating_address;
pub use message_rules::confine_message;
pub use messages::SessionRefusal;
pub use proxies::list_proxy_nodes;
pub use pushes::find_pushes;
pub use registries::{create_registry_settings, select_stream_logins};
pub use reply_rules::{Question, confine_reply};
pub use session::SessionKey;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::base::settings::Timings;
use draining::DrainingTasks;
use duplicate_agents::DuplicateAgents;
use failure_detector::FailureDetector;
use floating_address::{FloatingParts, assign_parts};
use network_updates::NetworkContext;
use networks::NetworkIndex;
use node_tasks::NodeTasks;
use node_updates::NodeUpdates;
use proxies::ProxyData;
use reports::ReportQueue;
use returning_nodes::ReturningNodes;
use session::{Outbox, Session, SessionContext};
use start_order::WaitingTasks;
use task_announcements::{ChangesByNetwork, TaskAnnouncements};
use wharf_model::{
    NodeState,
    ids::NodeId,
    planted_bugs::{self, Bug},
};
use wharf_proto::v1::{OpenStream, controller_message::Message};
use wharf_replicated::{command::Command, state::State};

/// Longest time for a node's agent to connect after the node has joined.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// A new leader waits this many times longer for nodes that were unreachable before than for others.
const UNREACHABLE_NODE_FACTOR: u32 = 3;

/// Reason why a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// This controller is no longer the leader.
    Deposed,
    /// The node has started another session.
    Replaced,
    /// The node was removed from the cluster.
    Removed,
    /// No message arrived from the node for too long, or an operator declared the node down.
    TimedOut,
}

/// Kind of a proposal. At most one proposal of each kind is pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalKind {
    /// States, descriptions and volumes of nodes.
    Nodes,
    /// Task reports of agents.
    Reports,
}

/// Commands to propose.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    /// Kind to pass to [`DispatcherState::mark_applied`].
    pub kind: ProposalKind,
    /// The commands, in this order.
    pub commands: Vec<Command>,
}

/// Effects of the calls since [`DispatcherState::take_effects`] was called last.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Sessions that have messages to send.
    pub ready_sessions: Vec<SessionKey>,
    /// Sessions that have ended, with the reason.
    pub ended_sessions: Vec<(SessionKey, EndReason)>,
    /// True if there are commands to propose, or if the next deadline has become earlier.
    pub has_commands: bool,
}

/// State of the dispatcher during one term of this controller as leader.
#[derive(Debug)]
pub struct DispatcherState {
    term: u64,
    timings: Timings,
    sessions: BTreeMap<NodeId, Session>,
    /// Number of the latest session. Each session gets a higher one.
    last_session: u64,
    node_tasks: NodeTasks,
    networks: NetworkIndex,
    /// Changes that concern all nodes of a network and are not in their outboxes yet, by the network's VXLAN
    /// id.
    undistributed_changes: ChangesByNetwork,
    announcements: TaskAnnouncements,
    /// Time until which nodes that are down are expected back (see `expected_nodes.rs`).
    expected_until: Duration,
    /// Tasks that have to stop once no node sends them new connections.
    draining: DrainingTasks,
    /// Tasks that may wait for their dependencies, because their nodes were restarted.
    waiting: WaitingTasks,
    proxies: ProxyData,
    /// Role of each node for the floating address, an IP address that moves between the nodes with a proxy.
    floating_parts: FloatingParts,
    failure_detector: FailureDetector,
    node_updates: NodeUpdates,
    returning_nodes: ReturningNodes,
    reports: ReportQueue,
    duplicate_agents: DuplicateAgents,
    /// Addresses of all controllers.
    controllers: Vec<String>,
    /// Addresses that may connect to the ports of databases.
    machine_addresses: BTreeSet<wharf_model::AddressRange>,
    node_count: usize,
    /// Time until which agents may still be connecting to this new leader: twice the timeout of a node. Until
    /// then, each new session postpones the detection of silent nodes.
    connecting_until: Duration,
    /// Nodes whose sessions have messages to send.
    nodes_with_messages: BTreeSet<NodeId>,
    ended_sessions: Vec<(SessionKey, EndReason)>,
    /// True if the term has ended, so that no session is accepted any more.
    has_ended: bool,
}

impl DispatcherState {
    /// Creates a dispatcher without sessions for the Raft term `term`. Every node that is not known to be
    /// down gets the full timeout to connect. `last_session` is the number of the latest session: 0, or the
    /// result of [`DispatcherState::end_all_sessions`] of an earlier dispatcher of the same term.
    #[must_use]
    pub fn new(term: u64, last_session: u64, timings: Timings, state: &State, now: Duration) -> Self {
        let node_count = state.nodes().count();
        // Deliberate bugs, which only tests activate.
        let timeout = if planted_bugs::is_active(Bug::NoGrace) {
            Duration::ZERO
        } else {
            timings.node_timeout(node_count)
        };
        let last_session = if planted_bugs::is_active(Bug::SessionNumbersReused) { 0 } else { last_session };
        let mut failure_detector = FailureDetector::new(now, timings.mass_loss_hold);
        for node in state.nodes().filter(|node| node.status.state != NodeState::Down) {
            if node.awaits_first_session() {
                failure_detector.expect_first_session(node.id, JOIN_TIMEOUT.max(timeout));
            } else if node.status.state == NodeState::Unknown {
                // The agent of this node could not reach the previous leader, and pauses between its attempts
                // to find a leader.
                failure_detector.mark_alive(node.id, now, timeout * UNREACHABLE_NODE_FACTOR);
            } else {
                failure_detector.mark_alive(node.id, now, timeout);
            }
        }
        // Moves and holds of volumes have ended with the previous leader, so queue the commands that record
        // that.
        let mut node_updates = NodeUpdates::default();
        node_updates.end_interrupted_jobs(state);
        let networks = NetworkIndex::from_state(state, BTreeSet::new());
        DispatcherState {
            term,
            timings,
            sessions: BTreeMap::new(),
            last_session,
            node_tasks: NodeTasks::from_state(state),
            draining: DrainingTasks::from_state(state, &networks),
            networks,
            undistributed_changes: BTreeMap::new(),
            announcements: TaskAnnouncements::default(),
            expected_until: Duration::ZERO,
            proxies: ProxyData::default(),
            waiting: WaitingTasks::from_state(state),
            floating_parts: assign_parts(state),
            failure_detector,
            node_updates,
            returning_nodes: ReturningNodes::default(),
            reports: ReportQueue::default(),
            duplicate_agents: DuplicateAgents::from_state(state, now),
            controllers: list_controller_addresses(state),
            machine_addresses: state.list_machine_addresses(),
            node_count,
            connecting_until: now + 2 * timeout,
            nodes_with_messages: BTreeSet::new(),
            ended_sessions: Vec::new(),
            has_ended: false,
        }
    }

    /// Returns the Raft term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Ends every session because the term has ended, and accepts no more. Returns the number of the latest
    /// session.
    pub fn end_all_sessions(&mut self) -> u64 {
        self.has_ended = true;
        let nodes: Vec<NodeId> = self.sessions.keys().copied().collect();
        for node in nodes {
            self.end_session(node, EndReason::Deposed);
        }
        self.last_session
    }

    /// Removes a session whose stream has ended. The node gets the full timeout to start another session.
    pub fn close_session(&mut self, session: SessionKey) {
        if self.is_open(session) {
            self.remove_session(session.node);
        }
    }

    /// Returns whether a session has started and not ended.
    #[must_use]
    pub fn is_open(&self, session: SessionKey) -> bool {
        self.sessions.get(&session.node).is_some_and(|current| current.key == session)
    }

    /// Requests a stream from a node's agent. Returns the session in which the request is sent.
    ///
    /// # Errors
    /// Fails when the agent has no session, or too many requests are waiting for it.
    pub fn request_stream(
        &mut self,
        node: NodeId,
        stream: OpenStream,
    ) -> Result<SessionKey, StreamRequestError> {
        let session = self.sessions.get_mut(&node).ok_or(StreamRequestError::NoSession)?;
        if !session.outbox.push_stream(stream) {
            return Err(StreamRequestError::TooManyRequests);
        }
        self.nodes_with_messages.insert(node);
        Ok(session.key)
    }

    /// Returns the messages to send in a session now, in this order. Returns none for a session that has
    /// ended.
    #[must_use]
    pub fn take_messages(&mut self, session: SessionKey, state: &State) -> Vec<Message> {
        self.distribute_network_changes();
        self.announce_before_assignment(session.node);
        let messages = self.take_from_session(session, state, Session::take_messages);
        // Large changes of networks are sent in parts. If some are left, the session remains ready.
        if let Some(outbox) = self.find_outbox(session) {
            if outbox.changed_networks.is_empty() {
                self.nodes_with_messages.remove(&session.node);
            } else {
                self.nodes_with_messages.insert(session.node);
            }
        }
        messages
    }

    /// Returns the first part of [`DispatcherState::take_messages`]: the welcome and the acknowledgements.
    /// They cost little, and the agent ends its session if they are late.
    #[must_use]
    pub fn take_answers(&mut self, session: SessionKey, state: &State) -> Vec<Message> {
        self.take_from_session(session, state, Session::take_answers)
    }

    /// Returns whether a session may have messages to send.
    #[must_use]
    pub fn has_messages(&self, session: SessionKey) -> bool {
        self.find_outbox(session).is_some_and(|outbox| *outbox != Outbox::default())
    }

    fn find_outbox(&self, session: SessionKey) -> Option<&Outbox> {
        Some(&self.sessions.get(&session.node).filter(|current| current.key == session)?.outbox)
    }

    fn take_from_session(
        &mut self,
        session: SessionKey,
        state: &State,
        take: fn(&mut Session, &SessionContext<'_>) -> Vec<Message>,
    ) -> Vec<Message> {
        let heartbeat = self.heartbeat_interval();
        let node_timeout = self.node_timeout();
        let Some(current) = self.sessions.get_mut(&session.node).filter(|current| current.key == session)
        else {
            return Vec::new();
        };
        self.proxies.refresh(state);
        take(
            current,
            &SessionContext {
                proxies: &self.proxies,
                floating_part: self.floating_parts.get(&session.node),
                term: self.term,
                heartbeat,
                node_timeout,
                controllers: &self.controllers,
                node_tasks: &self.node_tasks,
                networks: NetworkContext { state, networks: &self.networks, draining: &self.draining },
                state,
            },
        )
    }

    /// Returns the commands to propose now. There is no further proposal of a kind until the previous one was
    /// applied. If a proposal fails, this controller has lost leadership, and this dispatcher is not used
    /// again.
    #[must_use]
    pub fn take_proposals(&mut self, state: &State, now: Duration) -> Vec<Proposal> {
        let mut proposals = Vec::new();
        self.announcements.set_time(now);
        self.failure_detector.record_check(now, self.heartbeat_interval(), self.node_timeout());
        let commands = self.take_node_commands(state, now);
        if !commands.is_empty() {
            self.node_updates.mark_proposed();
            proposals.push(Proposal { kind: ProposalKind::Nodes, commands });
        }
        while let Some(mut reports) = self.reports.take_batch() {
            reports::remove_known(state, &mut reports);
            // Messages without new reports need no proposal, only an acknowledgement.
            if reports.is_empty() {
                self.mark_applied(ProposalKind::Reports);
                continue;
            }
            proposals.push(Proposal {
                kind: ProposalKind::Reports,
                commands: vec![Command::ReportTasks { reports }],
            });
        }
        proposals
    }

    /// Records that all commands of a proposal were applied, or rejected by the state.
    pub fn mark_applied(&mut self, kind: ProposalKind) {
        match kind {
            ProposalKind::Nodes => self.node_updates.mark_applied(),
            ProposalKind::Reports => {
                for (session, sequence) in self.reports.finish_batch() {
                    // A node that was down waits for its reports to be applied before it becomes ready.
                    self.returning_nodes.mark_reported(session.node);
                    if self.is_open(session) {
                        self.update_outbox(session.node, |outbox| {
                            // Acknowledge the highest sequence number. `None` is less than any number.
                            outbox.acknowledged_reports = outbox.acknowledged_reports.max(Some(sequence));
                        });
                    }
                }
            }
        }
    }

    /// Returns the latest time at which [`DispatcherState::take_proposals`] has to be called again, even if
    /// there are no effects before.
    #[must_use]
    pub fn next_deadline(&self) -> Duration {
        // Checks are due regularly, even if no node can be silent: a late check shows that this controller
        // was not running.
        let next_check = self.failure_detector.next_check(self.heartbeat_interval());
        let next_check = self.announcements.next_deadline().map_or(next_check, |end| end.min(next_check));
        // While a proposal about nodes is pending, no other one can be made, so the other deadlines do not
        // matter.
        if self.node_updates.is_pending() {
            return next_check;
        }
        let deadlines =
            self.failure_detector.next_timeout().into_iter().chain(self.returning_nodes.next_deadline());
        deadlines.fold(next_check, Duration::min)
    }

    /// Returns the effects of all calls since this was called last.
    pub fn take_effects(&mut self) -> Effects {
        self.distribute_network_changes();
        let nodes = std::mem::take(&mut self.nodes_with_messages);
        Effects {
            ready_sessions: nodes.iter().filter_map(|node| Some(self.sessions.get(node)?.key)).collect(),
            ended_sessions: std::mem::take(&mut self.ended_sessions),
            has_commands: self.reports.is_due()
                || self.node_updates.is_due()
                || self.announcements.has_new_deadline()
                || (self.returning_nodes.is_due() && !self.node_updates.is_pending()),
        }
    }

    /// Returns the interval at which agents should send heartbeats.
    fn heartbeat_interval(&self) -> Duration {
        self.timings.heartbeat_interval(self.node_count)
    }

    /// Returns the time without a message after which a node is down.
    fn node_timeout(&self) -> Duration {
        self.timings.node_timeout(self.node_count)
    }

    /// Changes the outbox of a node's session, if the node has one, and marks the session as having messages
    /// to send.
    fn update_outbox(&mut self, node: NodeId, change: impl FnOnce(&mut Outbox)) {
        if let Some(session) = self.sessions.get_mut(&node) {
            change(&mut session.outbox);
            self.nodes_with_messages.insert(node);
        }
    }

    /// Changes the outboxes of all sessions.
    fn update_all_outboxes(&mut self, change: impl Fn(&mut Outbox)) {
        for (node, session) in &mut self.sessions {
            change(&mut session.outbox);
            self.nodes_with_messages.insert(*node);
        }
    }

    /// Ends a node's session, if the node has one.
    fn end_session(&mut self, node: NodeId, reason: EndReason) {
        if let Some(session) = self.remove_session(node) {
            self.ended_sessions.push((session.key, reason));
        }
    }

    /// Removes a node's session. Tasks that have to stop still wait for the node until it is down, because it
    /// forwards connections without an agent, too.
    fn remove_session(&mut self, node: NodeId) -> Option<Session> {
        self.nodes_with_messages.remove(&node);
        self.sessions.remove(&node)
    }
}

/// Reason why no stream was requested from an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamRequestError {
    /// The agent has no session.
    NoSession,
    /// Too many requests are waiting for the agent already.
    TooManyRequests,
}

fn list_controller_addresses(state: &State) -> Vec<String> {
    state.controllers().map(|controller| controller.address.clone()).collect()
}
