//! Deadlines by which nodes have to send their next message. A node that misses its deadline may be declared
//! down. Times are durations since an arbitrary fixed moment.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use wharf_model::ids::NodeId;

/// Deadlines by which nodes have to send their next message. A node without a deadline is not monitored.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    nodes: BTreeMap<NodeId, Deadline>,
    /// The nodes in the order of their deadlines.
    order: BTreeSet<(Duration, NodeId)>,
}

/// Time of a node's last message, and the deadline of its next one.
#[derive(Clone, Copy, Debug)]
struct Deadline {
    last_message: Duration,
    until: Duration,
    /// Earlier deadline, which applies while the node's machine is unreachable.
    early: Option<Duration>,
}

impl Deadline {
    fn due(self) -> Duration {
        self.early.map_or(self.until, |early| early.min(self.until))
    }
}

impl Deadlines {
    /// Records the time of a node's last message, and the deadline `until` of the next one.
    pub(super) fn set(&mut self, node: NodeId, last_message: Duration, until: Duration) {
        self.replace(node, Deadline { last_message, until, early: None });
    }

    /// Sets or removes the early deadline of a monitored node.
    pub(super) fn set_early(&mut self, node: NodeId, early: Option<Duration>) {
        if let Some(deadline) = self.nodes.get(&node) {
            self.replace(node, Deadline { early, ..*deadline });
        }
    }

    fn replace(&mut self, node: NodeId, deadline: Deadline) {
        self.remove(node);
        self.nodes.insert(node, deadline);
        self.order.insert((deadline.due(), node));
    }

    /// Removes a node's deadline. Returns the time of its last message.
    pub(super) fn remove(&mut self, node: NodeId) -> Option<Duration> {
        let deadline = self.nodes.remove(&node)?;
        self.order.remove(&(deadline.due(), node));
        Some(deadline.last_message)
    }

    /// Returns the time of a node's last message, if the node has a deadline.
    pub(super) fn last_message(&self, node: NodeId) -> Option<Duration> {
        self.nodes.get(&node).map(|deadline| deadline.last_message)
    }

    /// Returns the earliest deadline.
    pub(super) fn earliest(&self) -> Option<Duration> {
        self.order.first().map(|(until, _)| *until)
    }

    /// Returns the nodes whose deadline is not after `now`, in the order of their deadlines.
    pub(super) fn expired(&self, now: Duration) -> impl Iterator<Item = NodeId> {
        self.order.range(..=(now, NodeId(u64::MAX))).map(|(_, node)| *node)
    }

    /// Moves all deadlines before `until` to `until`, and removes their early deadlines. Called when this
    /// controller was stopped or overloaded, because messages may have arrived that it has not read.
    pub(super) fn extend_to(&mut self, until: Duration) {
        let due_sooner: Vec<NodeId> = self.expired(until).collect();
        for node in due_sooner {
            let last_message = self.nodes.get(&node).map_or(until, |deadline| deadline.last_message);
            self.set(node, last_message, until);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_nodes_are_in_the_order_of_their_deadlines() {
        let second = Duration::from_secs;
        let mut deadlines = Deadlines::default();
        // The nodes 1 to 4 have the deadlines 9, 8, 7 and 6 s.
        for node in 1..=4 {
            deadlines.set(NodeId(node), second(0), second(10 - node));
        }
        deadlines.set(NodeId(3), second(5), second(10));
        assert_eq!(deadlines.earliest(), Some(second(6)));
        assert_eq!(deadlines.expired(second(8)).collect::<Vec<_>>(), [NodeId(4), NodeId(2)]);
        assert_eq!(deadlines.remove(NodeId(4)), Some(second(0)));
        assert_eq!(deadlines.expired(second(9)).collect::<Vec<_>>(), [NodeId(2), NodeId(1)]);
        deadlines.extend_to(second(10));
        assert_eq!(deadlines.earliest(), Some(second(10)));
        assert_eq!(
            (deadlines.remove(NodeId(1)), deadlines.remove(NodeId(3))),
            (Some(second(0)), Some(second(5)))
        );
        assert_eq!(deadlines.remove(NodeId(4)), None);
    }
}
