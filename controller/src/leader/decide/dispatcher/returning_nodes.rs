//! Decides when nodes that reconnect become `ready`. A node that was declared down waits for two things:
//!
//! * Its agent has to report the states of its tasks, at most for 2 s. So all tasks that can be kept are
//!   known before new ones are placed.
//! * The nodes that were lost at the same time have to reconnect, at most for 10 s. So the first node that
//!   reconnects does not get all tasks of the others.
//!
//! While the node waits, it is `unknown`: it gets no new tasks, and successors of its tasks are not started.
//! A node that was only `unknown` before has kept its tasks. It needs no report, but waits for the other
//! nodes too. Times are durations since a fixed moment (see `dispatcher.rs`).

use std::{collections::BTreeMap, time::Duration};

use wharf_model::{
    Node, NodeState,
    ids::{NodeId, Timestamp},
};
use wharf_replicated::state::State;

/// Longest time for which nodes that have reconnected wait for the others. It is longer than agents pause
/// between two attempts to connect.
pub(super) const MAX_WAIT_FOR_OTHERS: Duration = Duration::from_secs(10);
/// Longest time for which a node waits for its agent's report.
const MAX_WAIT_FOR_REPORT: Duration = Duration::from_secs(2);
/// Nodes that were declared down within this time were lost together.
const JOINT_LOSS_WINDOW: Duration = Duration::from_secs(60);

/// Nodes that have reconnected and are not ready yet.
#[derive(Debug, Default)]
pub(super) struct ReturningNodes {
    nodes: BTreeMap<NodeId, ReturningNode>,
    /// Time when the first of these nodes reconnected.
    first_reconnected_at: Duration,
    /// Next time when some of the nodes have waited long enough, if no report arrives before.
    next_deadline: Option<Duration>,
    /// True if an agent has reported since the last call of [`ReturningNodes::take_ready`].
    has_new_reports: bool,
}

/// Node that has reconnected.
#[derive(Clone, Copy, Debug)]
struct ReturningNode {
    reconnected_at: Duration,
    /// Time when the node was declared `down` or `unknown`.
    lost_at: Timestamp,
    was_unknown: bool,
    /// True if the agent has reported the states of the node's tasks. Also true if no report is needed,
    /// because the node has no tasks or was only `unknown`, so that its tasks were not replaced.
    has_reported: bool,
}

impl ReturningNode {
    /// Returns whether `other` is still down and was lost together with this node.
    fn waits_for(&self, other: &Node) -> bool {
        let since = other.status.since;
        if other.status.state != NodeState::Down {
            return false;
        }
        if self.was_unknown {
            // An unknown node may have been lost long before the others were declared down, so there is no
            // upper limit.
            since.plus(JOINT_LOSS_WINDOW) >= self.lost_at
        } else {
            were_lost_together(self.lost_at, since)
        }
    }
}

/// Returns whether nodes that were declared down at these times were lost together.
pub(super) fn were_lost_together(one: Timestamp, other: Timestamp) -> bool {
    one.plus(JOINT_LOSS_WINDOW) >= other && other.plus(JOINT_LOSS_WINDOW) >= one
}

impl ReturningNodes {
    /// Returns whether a node that responds has to wait before it becomes ready, and remembers the node in
    /// this case. The node is not `ready` in `state`.
    pub(super) fn must_wait(&mut self, state: &State, node: &Node, now: Duration) -> bool {
        if self.nodes.contains_key(&node.id) {
            return true;
        }
        let was_unknown = node.status.state == NodeState::Unknown;
        // No report is needed if the node has kept its tasks, or has none.
        let has_reported = was_unknown || state.find_load(node.id).is_none();
        let returning =
            ReturningNode { reconnected_at: now, lost_at: node.status.since, was_unknown, has_reported };
        // A new node was never lost, so it becomes ready at once.
        if node.awaits_first_session() {
            return false;
        }
        if has_reported && !self.waits_for_others(state, &[(node.id, returning)]) {
            return false;
        }
        if self.nodes.is_empty() {
            self.first_reconnected_at = now;
        }
        self.nodes.insert(node.id, returning);
        self.update_deadline(now);
        true
    }

    /// Records that a report of a node's agent is committed.
    pub(super) fn mark_reported(&mut self, node: NodeId) {
        if let Some(returning) = self.nodes.get_mut(&node) {
            self.has_new_reports |= !returning.has_reported;
            returning.has_reported = true;
        }
    }

    /// Removes a node that is down again or removed.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    /// Returns whether [`ReturningNodes::take_ready`] may return more nodes than at its last call.
    pub(super) fn is_due(&self) -> bool {
        self.has_new_reports
    }

    /// Returns when [`ReturningNodes::take_ready`] may return more nodes even if no report arrives before.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.next_deadline
    }

    fn update_deadline(&mut self, now: Duration) {
        let report_deadlines = self
            .nodes
            .values()
            .filter(|returning| !returning.has_reported)
            .map(|returning| returning.reconnected_at + MAX_WAIT_FOR_REPORT);
        let others_deadline =
            (!self.nodes.is_empty()).then_some(self.first_reconnected_at + MAX_WAIT_FOR_OTHERS);
        self.next_deadline = report_deadlines.chain(others_deadline).filter(|at| *at > now).min();
    }

    /// Returns the nodes that have waited long enough, among those for which `is_connected` is true.
    pub(super) fn take_ready(
        &mut self,
        state: &State,
        now: Duration,
        is_connected: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        self.has_new_reports = false;
        self.update_deadline(now);
        if self.nodes.is_empty() {
            return Vec::new();
        }
        let all: Vec<(NodeId, ReturningNode)> =
            self.nodes.iter().map(|(node, returning)| (*node, *returning)).collect();
        if now < self.first_reconnected_at + MAX_WAIT_FOR_OTHERS && self.waits_for_others(state, &all) {
            return Vec::new();
        }
        let waited = all.iter().filter(|(_, returning)| {
            returning.has_reported || now >= returning.reconnected_at + MAX_WAIT_FOR_REPORT
        });
        let ready: Vec<NodeId> = waited.map(|(node, _)| *node).filter(|node| is_connected(*node)).collect();
        for node in &ready {
            self.nodes.remove(node);
        }
        ready
    }

    /// Returns whether a node that was lost together with one of `returning` is still down.
    fn waits_for_others(&self, state: &State, returning: &[(NodeId, ReturningNode)]) -> bool {
        let is_back =
            |id: &NodeId| self.nodes.contains_key(id) || returning.iter().any(|(other, _)| other == id);
        let mut still_down =
            state.nodes().filter(|node| node.status.state == NodeState::Down && !is_back(&node.id));
        still_down.any(|node| returning.iter().any(|(_, waiting)| waiting.waits_for(node)))
    }
}
