//! Detection of nodes that are down. A node is silent if no message has arrived from it by its deadline,
//! after several missed heartbeats.
//!
//! Silent nodes are declared down, but only a few at a time. If many become silent together, which is called
//! a mass loss, they are declared unknown first (see `mass_loss`). Time in which this controller was not
//! running does not count. Times are durations since a fixed moment (see `dispatcher.rs`).
//!
//! The states of a node, and the modules that decide on their changes:
//!
//! ```text
//!  joined (unknown) --first session--> ready <----------------------------------+
//!     |                                |   |                                    |
//!     | never connects          silent |   | silent in a mass loss              | tasks are reported and
//!     |                                |   v                                    | the other nodes are back,
//!     |   +----------------------------+  unknown --agent responds--+           | or the wait is over
//!     v   v                                |                        v           | (`returning_nodes`)
//!     down <--hold is over (`mass_loss`)---+                   returning (unknown)
//!       |                                                           ^
//!       +------------------------agent responds---------------------+
//! ```
//!
//! A node with nothing to wait for skips `returning`. Only the tasks of a `down` node are replaced.

use std::time::Duration;

use super::{
    deadlines::Deadlines,
    mass_loss::{MassLossGuard, Outcome},
};
use wharf_model::{
    ids::NodeId,
    planted_bugs::{self, Bug},
};

/// Largest number of nodes that are declared down at once. In a large cluster, the limit is a tenth of all
/// nodes.
const BATCH_SIZE: usize = 10;
/// Shortest time between two such groups of nodes.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Largest number of nodes that one proposal declares unknown, or down because they never connected.
const PROPOSAL_SIZE: usize = 1000;

/// Values that failure detection depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct DetectionInput {
    pub(super) now: Duration,
    /// Interval at which agents send heartbeats.
    pub(super) heartbeat: Duration,
    /// Time without a message after which a node is down.
    pub(super) node_timeout: Duration,
    /// Number of nodes that have connected and are not declared down.
    pub(super) node_count: usize,
}

/// Silent nodes whose states have to change. The durations are the times since their last messages.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SilentNodes {
    /// Nodes to declare down.
    pub(super) down: Vec<(NodeId, Duration)>,
    /// Nodes to declare unknown, because many others are silent too.
    pub(super) unknown: Vec<(NodeId, Duration)>,
    /// Nodes to declare down, because they joined and never connected.
    pub(super) never_connected: Vec<NodeId>,
}

/// Failure detector of the current leader.
#[derive(Debug)]
pub(super) struct FailureDetector {
    deadlines: Deadlines,
    /// Deadlines of nodes that have joined and never connected. Their silence tells nothing about the other
    /// nodes.
    join_deadlines: Deadlines,
    mass_loss_guard: MassLossGuard,
    /// Time of the last check.
    last_check: Duration,
    /// Earliest time for the next nodes to be declared down.
    not_before: Duration,
}

impl FailureDetector {
    /// Creates a failure detector that monitors no node yet. `hold_time` is the time without a change after
    /// which the nodes of a mass loss are declared down.
    pub(super) fn new(now: Duration, hold_time: Duration) -> Self {
        FailureDetector {
            deadlines: Deadlines::default(),
            join_deadlines: Deadlines::default(),
            mass_loss_guard: MassLossGuard::new(hold_time),
            last_check: now,
            not_before: now,
        }
    }

    /// Expects the agent of a node that has joined to connect within `timeout`. Does nothing if the node has
    /// a deadline already.
    pub(super) fn expect_first_session(&mut self, node: NodeId, timeout: Duration) {
        if self.join_deadlines.last_message(node).is_none() && self.deadlines.last_message(node).is_none() {
            self.join_deadlines.set(node, self.last_check, self.last_check + timeout);
        }
    }

    /// Records a message from a node. The next one is due within `timeout`. Returns whether the node was
    /// declared unknown, so that it has to be declared ready again.
    pub(super) fn mark_alive(&mut self, node: NodeId, now: Duration, timeout: Duration) -> bool {
        self.join_deadlines.remove(node);
        self.deadlines.set(node, now, now + timeout);
        self.mass_loss_guard.forget(node, now)
    }

    /// Returns the nodes whose deadline is not after `time`.
    pub(super) fn list_due_by(&self, time: Duration) -> Vec<NodeId> {
        self.deadlines.expired(time).collect()
    }

    /// Sets the earlier deadline of a node whose machine is unreachable. `None` restores its usual deadline.
    pub(super) fn set_early_deadline(&mut self, node: NodeId, deadline: Option<Duration>) {
        self.deadlines.set_early(node, deadline);
    }

    /// Declares no node down before `until`, because agents are still connecting to a new leader.
    pub(super) fn postpone(&mut self, until: Duration) {
        self.not_before = self.not_before.max(until);
    }

    /// Removes a node that is no longer in the cluster.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.stop_monitoring(node);
        self.mass_loss_guard.forget(node, self.last_check);
    }

    /// Stops monitoring a node that was declared down. Unlike a removed node, it still counts when nodes are
    /// lost together.
    pub(super) fn stop_monitoring(&mut self, node: NodeId) {
        self.join_deadlines.remove(node);
        self.deadlines.remove(node);
        self.mass_loss_guard.remove_from_mass_loss(node, self.last_check);
    }

    /// Returns whether a message arrived from a node within the last two heartbeat intervals before `now`.
    pub(super) fn is_responding(&self, node: NodeId, now: Duration, heartbeat: Duration) -> bool {
        self.deadlines.last_message(node).is_some_and(|at| at + 2 * heartbeat > now)
    }

    /// Like [`FailureDetector::is_responding`], for a caller that does not know the time. It judges by the
    /// time of the next check, because a node may have counted as silent since the last one.
    pub(super) fn is_still_responding(&self, node: NodeId, heartbeat: Duration) -> bool {
        self.is_responding(node, self.next_check(heartbeat), heartbeat)
    }

    /// Returns the time of a monitored node's last message.
    pub(super) fn find_last_message(&self, node: NodeId) -> Option<Duration> {
        self.deadlines.last_message(node)
    }

    /// Returns whether a node is monitored: it has connected, and was not declared down or unknown since.
    pub(super) fn is_monitored(&self, node: NodeId) -> bool {
        self.deadlines.last_message(node).is_some()
    }

    /// Returns whether a node was declared unknown and has sent nothing since.
    pub(super) fn is_unknown(&self, node: NodeId) -> bool {
        self.mass_loss_guard.is_unknown(node)
    }

    /// Returns when the next check is due, even if no node can be silent by then: a late check shows that
    /// this controller was not running.
    pub(super) fn next_check(&self, heartbeat: Duration) -> Duration {
        self.last_check + heartbeat / 2
    }

    /// Returns whether [`FailureDetector::detect`] may find silent nodes.
    pub(super) fn is_due(&self, now: Duration) -> bool {
        let has_expired = |deadlines: &Deadlines| deadlines.earliest().is_some_and(|next| next <= now);
        if now < self.not_before {
            return false;
        }
        self.mass_loss_guard.node_count() > 0
            || has_expired(&self.deadlines)
            || has_expired(&self.join_deadlines)
    }

    /// Returns when the next node may have to be declared down if no message arrives before.
    pub(super) fn next_timeout(&self) -> Option<Duration> {
        let next = self.deadlines.earliest().into_iter().chain(self.join_deadlines.earliest()).min();
        next.map(|next| next.max(self.not_before))
    }

    /// Records a check. If it is late by more than a heartbeat interval, this controller was stopped or
    /// overloaded. Messages of the nodes may have arrived without being read, so all nodes get their full
    /// timeout again.
    pub(super) fn record_check(&mut self, now: Duration, heartbeat: Duration, node_timeout: Duration) {
        let delay = now.saturating_sub(self.next_check(heartbeat));
        self.last_check = now;
        if delay > heartbeat {
            tracing::warn!(
                late_s = delay.as_secs_f64(),
                "this controller was stopped or is overloaded and checked the nodes too late; silent nodes get their full \
                 timeout again"
            );
            self.deadlines.extend_to(now + node_timeout);
            self.join_deadlines.extend_to(now + node_timeout);
            self.mass_loss_guard.restart_hold_time(now);
        }
    }

    /// Returns the silent nodes whose states have to change now, and stops monitoring them.
    pub(super) fn detect(&mut self, input: DetectionInput) -> SilentNodes {
        let limit = BATCH_SIZE.max(input.node_count / 10);
        let mut silent =
            SilentNodes { never_connected: self.take_never_connected(input.now), ..SilentNodes::default() };
        // Nodes that become unreachable together do not reach their deadlines at the same moment, so nodes
        // that are close to their deadlines count as well.
        let nearly_expired = input.now + (2 * input.heartbeat).min(input.node_timeout / 2);
        let unreachable = self.deadlines.expired(nearly_expired).count();
        // Nodes that were declared down within the last `node_timeout` count as lost together with these.
        // Only tests activate the deliberate bugs, which declare lost nodes down at once.
        let is_mass_loss = !planted_bugs::is_active(Bug::NoGrace)
            && !planted_bugs::is_active(Bug::MassLossIgnored)
            && self.mass_loss_guard.is_mass_loss(
                unreachable,
                input.node_count,
                input.now,
                input.node_timeout,
            );
        self.review_mass_loss(input, is_mass_loss, limit, &mut silent);
        // Silent nodes join a mass loss that begins or continues. Otherwise they are declared down.
        if self.deadlines.earliest().is_some_and(|next| next <= input.now) {
            if is_mass_loss || self.mass_loss_guard.is_active() {
                if !self.mass_loss_guard.is_active() {
                    tracing::warn!(
                        silent = unreachable,
                        nodes = input.node_count,
                        "many nodes became unreachable at once: none is declared down and no task is moved until nodes \
                         come back or nothing has changed for a while; declare lost nodes with: wharf node down NODE"
                    );
                }
                self.declare_unknown(input, &mut silent);
            } else {
                self.declare_down(input, limit, &mut silent);
            }
        }
        if !silent.down.is_empty() {
            self.not_before = input.now + BATCH_INTERVAL;
        }
        silent
    }

    /// Monitors the nodes of a mass loss again if only few are left, or adds them to the nodes to declare
    /// down if the hold time is over.
    fn review_mass_loss(
        &mut self,
        input: DetectionInput,
        is_mass_loss: bool,
        limit: usize,
        silent: &mut SilentNodes,
    ) {
        match self.mass_loss_guard.review(is_mass_loss, input.now, limit) {
            Outcome::Unchanged => {}
            Outcome::Released(nodes) => {
                tracing::info!(
                    silent = nodes.len(),
                    "most of the unreachable nodes are back: silent nodes are declared down again"
                );
                for (node, last_message) in nodes {
                    self.deadlines.set(node, last_message, input.now + input.node_timeout);
                }
            }
            Outcome::Expired(nodes) => {
                tracing::warn!(
                    nodes = nodes.len(),
                    "nodes that became unreachable together did not come back: declaring them down"
                );
                let silence = |last_message| input.now.saturating_sub(last_message);
                silent
                    .down
                    .extend(nodes.into_iter().map(|(node, last_message)| (node, silence(last_message))));
            }
        }
    }

    fn take_never_connected(&mut self, now: Duration) -> Vec<NodeId> {
        let nodes: Vec<NodeId> = self.join_deadlines.expired(now).take(PROPOSAL_SIZE).collect();
        for node in &nodes {
            self.join_deadlines.remove(*node);
        }
        nodes
    }

    /// Adds the nodes whose deadlines have passed to the mass loss.
    fn declare_unknown(&mut self, input: DetectionInput, silent: &mut SilentNodes) {
        let nodes: Vec<NodeId> = self.deadlines.expired(input.now).take(PROPOSAL_SIZE).collect();
        for node in nodes {
            let last_message = self.deadlines.remove(node).unwrap_or(input.now);
            self.mass_loss_guard.add(node, last_message, input.now);
            silent.unknown.push((node, input.now.saturating_sub(last_message)));
        }
    }

    /// Declares nodes down whose deadlines have passed, at most `limit`.
    fn declare_down(&mut self, input: DetectionInput, limit: usize, silent: &mut SilentNodes) {
        let nodes: Vec<NodeId> = self.deadlines.expired(input.now).take(limit).collect();
        for node in nodes {
            let last_message = self.deadlines.remove(node).unwrap_or(input.now);
            // Record the node's usual deadline, so that it counts towards a mass loss if more nodes follow
            // soon.
            self.mass_loss_guard.record_down(node, last_message + input.node_timeout);
            silent.down.push((node, input.now.saturating_sub(last_message)));
        }
    }

    /// Returns the number of nodes in the mass loss.
    pub(super) fn mass_loss_size(&self) -> usize {
        self.mass_loss_guard.node_count()
    }
}
