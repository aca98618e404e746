//! Nodes that are down, but expected back within seconds, because an agent that was lost at the same time has
//! reconnected.
//!
//! When all agents lose the controllers for long, their nodes are declared down, but the containers continue.
//! The first agent that reconnects is sent the complete state of its networks. If the tasks of nodes that are
//! still down were missing there, its containers would lose services that work, until the other agents have
//! reconnected, too. So these tasks count as reachable for as long as returning nodes wait for each other.
//! Times are durations since a fixed moment (see `dispatcher.rs`).

use std::{collections::BTreeSet, time::Duration};

use super::{
    DispatcherState,
    returning_nodes::{MAX_WAIT_FOR_OTHERS, were_lost_together},
};
use wharf_model::{Node, NodeState, ids::NodeId};
use wharf_replicated::state::State;

impl DispatcherState {
    /// Called when the agent of `returning` has opened a session. If this node was lost, it is expected back,
    /// and so are the nodes that were lost with it.
    pub(super) fn expect_lost_nodes(&mut self, state: &State, returning: &Node, now: Duration) {
        let lost_at = match returning.status.state {
            NodeState::Down => Some(returning.status.since),
            // An earlier leader may have seen the node return. The state then does not tell when it was lost,
            // so all nodes that are down count as lost with it.
            NodeState::Unknown if !returning.awaits_first_session() => None,
            // The node was not lost, or is new.
            NodeState::Ready | NodeState::Unknown => return,
        };
        let was_lost_with = |node: &Node| lost_at.is_none_or(|at| were_lost_together(at, node.status.since));
        let lost = state.nodes().filter(|node| node.status.state == NodeState::Down && was_lost_with(node));
        let mut expected: BTreeSet<NodeId> = lost.map(|node| node.id).collect();
        if !expected.is_empty() {
            expected.extend(self.networks.expected_nodes());
            self.expected_until = now + MAX_WAIT_FOR_OTHERS;
            self.set_expected_nodes(state, expected);
        }
    }

    /// Gives up the expected nodes that have not returned in time.
    pub(super) fn give_up_expected_nodes(&mut self, state: &State, now: Duration) {
        if now >= self.expected_until && !self.networks.expected_nodes().is_empty() {
            self.set_expected_nodes(state, BTreeSet::new());
        }
    }
}
