//! Protection against the loss of many nodes at once. When a large part of the nodes becomes unreachable
//! together, the cause is more likely the network, the power or this controller than each single node.
//!
//! These nodes become `unknown` instead of `down`: they keep their tasks and get no new ones. A node leaves
//! the mass loss when it sends a message, or when an operator declares it down. Once the mass loss has not
//! changed for the hold time (`Timings::mass_loss_hold`), its nodes are declared down. If only few nodes are
//! left before, they are monitored again like all others. Times are durations since a fixed moment (see
//! `dispatcher.rs`).
//!
//! ```text
//!  none --over a third of the nodes is silent--> holding --hold time is over--> expired
//!   ^                                             |   ^                          |   |
//!   +---------few silent nodes are left-----------+   +--another mass loss, or---+   |
//!   |                                                    this controller stalled     |
//!   +------------------the last group of nodes is declared down----------------------+
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use wharf_model::ids::NodeId;

/// A mass loss ends after this many hold times at the latest, however often nodes come and go.
const MAX_HOLD_FACTOR: u32 = 5;

/// Recognizes mass losses, and remembers their nodes.
#[derive(Debug)]
pub(super) struct MassLossGuard {
    /// Time without a change after which the nodes of a mass loss are declared down.
    hold_time: Duration,
    /// Nodes that were declared down recently, each with the time of its deadline.
    recently_down: BTreeMap<NodeId, Duration>,
    /// Mass loss in progress.
    mass_loss: Option<MassLoss>,
    /// Nodes that became `unknown` in a mass loss and have sent nothing since, even if the mass loss is over.
    unknown: BTreeSet<NodeId>,
}

/// Nodes that became unreachable together.
#[derive(Debug)]
struct MassLoss {
    /// The nodes, each with the time of its last message.
    nodes: BTreeMap<NodeId, Duration>,
    /// Time at which the first of the nodes became `unknown`.
    since: Duration,
    /// Time of the last change of `nodes`.
    changed: Duration,
    phase: Phase,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    /// The nodes keep their tasks.
    Holding,
    /// The hold time is over, and the nodes are being declared down in small groups.
    Expired,
}

/// Result of reviewing the mass loss.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The mass loss continues, or there is none.
    Unchanged,
    /// So few nodes are left that the mass loss is over. They are monitored again with a new deadline. Each
    /// has the time of its last message.
    Released(Vec<(NodeId, Duration)>),
    /// The hold time is over. These nodes are the next to be declared down, each with the time of its last
    /// message.
    Expired(Vec<(NodeId, Duration)>),
}

impl MassLossGuard {
    pub(super) fn new(hold_time: Duration) -> Self {
        MassLossGuard { hold_time, recently_down: BTreeMap::new(), mass_loss: None, unknown: BTreeSet::new() }
    }

    /// Returns whether there is a mass loss, so that nodes that become unreachable now are added to it.
    pub(super) fn is_active(&self) -> bool {
        self.mass_loss.as_ref().is_some_and(|mass_loss| mass_loss.phase == Phase::Holding)
    }

    /// Returns the number of nodes in the mass loss.
    pub(super) fn node_count(&self) -> usize {
        self.mass_loss.as_ref().map_or(0, |mass_loss| mass_loss.nodes.len())
    }

    /// Returns whether a node became `unknown` in a mass loss and has sent nothing since.
    pub(super) fn is_unknown(&self, node: NodeId) -> bool {
        self.unknown.contains(&node)
    }

    /// Returns whether so many nodes are lost together that this is a mass loss. It counts:
    ///
    /// * `unreachable`: the monitored nodes that are silent;
    /// * the nodes that are in a mass loss already;
    /// * the nodes that were declared down within the last `period`.
    ///
    /// `node_count` is the number of nodes that are not down.
    pub(super) fn is_mass_loss(
        &mut self,
        unreachable: usize,
        node_count: usize,
        now: Duration,
        period: Duration,
    ) -> bool {
        self.recently_down.retain(|_, deadline| *deadline + period >= now);
        // `node_count` does not include the nodes that are down, so they are added to both numbers.
        let recently_down = self.recently_down.len();
        let in_mass_loss = if self.is_active() { self.node_count() } else { 0 };
        is_mass_loss(unreachable + in_mass_loss + recently_down, node_count + recently_down)
    }

    /// Records that a node whose deadline was at `deadline` is declared down.
    pub(super) fn record_down(&mut self, node: NodeId, deadline: Duration) {
        self.recently_down.insert(node, deadline);
        self.unknown.remove(&node);
    }

    /// Adds a node whose last message arrived at `last_message` to the mass loss. The first node starts it.
    pub(super) fn add(&mut self, node: NodeId, last_message: Duration, now: Duration) {
        let mass_loss = self.mass_loss.get_or_insert(MassLoss {
            nodes: BTreeMap::new(),
            since: now,
            changed: now,
            phase: Phase::Holding,
        });
        mass_loss.nodes.insert(node, last_message);
        self.unknown.insert(node);
        mass_loss.changed = now;
        // Nodes of an expired mass loss that are not declared down yet wait together with the new ones.
        mass_loss.phase = Phase::Holding;
    }

    /// Forgets a node that is reachable again, or was removed from the cluster. Returns whether it was
    /// unknown (see [`MassLossGuard::is_unknown`]).
    pub(super) fn forget(&mut self, node: NodeId, now: Duration) -> bool {
        self.recently_down.remove(&node);
        self.remove_from_mass_loss(node, now)
    }

    /// Removes a node from the mass loss, because an operator or this controller has declared it down. The
    /// node still counts as recently down. Returns whether it was unknown.
    pub(super) fn remove_from_mass_loss(&mut self, node: NodeId, now: Duration) -> bool {
        if let Some(mass_loss) = &mut self.mass_loss
            && mass_loss.nodes.remove(&node).is_some()
        {
            mass_loss.changed = now;
        }
        self.unknown.remove(&node)
    }

    /// Restarts the hold time, because this controller was not running and cannot tell that nothing has
    /// changed.
    pub(super) fn restart_hold_time(&mut self, now: Duration) {
        if let Some(mass_loss) = &mut self.mass_loss {
            mass_loss.since = now;
            mass_loss.changed = now;
            mass_loss.phase = Phase::Holding;
        }
    }

    /// Decides whether the mass loss is over. The first matching case applies:
    ///
    /// 1. No node is left: it ends.
    /// 2. The hold time is over: up to `limit` nodes are returned to be declared down.
    /// 3. Enough nodes are still unreachable (`is_mass_loss`): it continues.
    /// 4. Otherwise it ends, and its nodes are released.
    pub(super) fn review(&mut self, is_mass_loss: bool, now: Duration, limit: usize) -> Outcome {
        let Some(mass_loss) = &mut self.mass_loss else { return Outcome::Unchanged };
        if mass_loss.nodes.is_empty() {
            self.mass_loss = None;
            return Outcome::Released(Vec::new());
        }
        let is_hold_over = now >= mass_loss.changed + self.hold_time
            || now >= mass_loss.since + self.hold_time * MAX_HOLD_FACTOR;
        if mass_loss.phase == Phase::Expired || is_hold_over {
            mass_loss.phase = Phase::Expired;
            let next: Vec<_> = mass_loss
                .nodes
                .iter()
                .take(limit)
                .map(|(node, last_message)| (*node, *last_message))
                .collect();
            for (node, _) in &next {
                mass_loss.nodes.remove(node);
                self.unknown.remove(node);
            }
            if mass_loss.nodes.is_empty() {
                self.mass_loss = None;
            }
            return Outcome::Expired(next);
        }
        if is_mass_loss {
            return Outcome::Unchanged;
        }
        let released = std::mem::take(&mut mass_loss.nodes);
        self.mass_loss = None;
        Outcome::Released(released.into_iter().collect())
    }
}

/// Returns whether more than a third of the nodes, and more than one, are unreachable. The loss of a single
/// node is normal, even in a cluster of two nodes.
fn is_mass_loss(unreachable: usize, node_count: usize) -> bool {
    unreachable >= 2 && unreachable * 3 > node_count
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLD_TIME: Duration = Duration::from_secs(100);
    // Whether so many nodes are unreachable that this is still a mass loss.
    const MANY_UNREACHABLE: bool = true;
    const FEW_UNREACHABLE: bool = false;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn one_node_is_no_mass_loss_and_more_than_a_third_are() {
        assert!(
            !is_mass_loss(1, 1)
                && !is_mass_loss(1, 2)
                && !is_mass_loss(2, 6)
                && is_mass_loss(2, 5)
                && is_mass_loss(2, 2)
        );
        let mut guard = MassLossGuard::new(HOLD_TIME);
        assert!(!guard.is_mass_loss(1, 4, at(10), at(5)));
        guard.record_down(NodeId(1), at(10));
        // Nodes that are lost one after the other within a period count as lost together.
        assert!(guard.is_mass_loss(1, 3, at(14), at(5)));
        assert!(!guard.is_mass_loss(1, 3, at(16), at(5)));
    }

    #[test]
    fn the_nodes_are_declared_down_when_nothing_changes() {
        let mut guard = MassLossGuard::new(HOLD_TIME);
        for node in 1..=3 {
            guard.add(NodeId(node), at(1), at(10));
        }
        assert!(guard.is_active() && guard.is_unknown(NodeId(3)) && guard.node_count() == 3);
        assert_eq!(guard.review(MANY_UNREACHABLE, at(109), 2), Outcome::Unchanged);
        guard.restart_hold_time(at(50));
        assert_eq!(guard.review(MANY_UNREACHABLE, at(149), 2), Outcome::Unchanged);
        assert_eq!(
            guard.review(MANY_UNREACHABLE, at(150), 2),
            Outcome::Expired(vec![(NodeId(1), at(1)), (NodeId(2), at(1))])
        );
        assert!(!guard.is_active() && guard.is_unknown(NodeId(3)));
        assert_eq!(guard.review(MANY_UNREACHABLE, at(151), 2), Outcome::Expired(vec![(NodeId(3), at(1))]));
        assert_eq!(guard.review(FEW_UNREACHABLE, at(152), 2), Outcome::Unchanged);
    }

    #[test]
    fn when_most_nodes_are_back_the_others_are_released() {
        let mut guard = MassLossGuard::new(HOLD_TIME);
        for node in 1..=3 {
            guard.add(NodeId(node), at(1), at(10));
        }
        assert!(guard.forget(NodeId(2), at(20)) && !guard.forget(NodeId(2), at(20)));
        assert_eq!(guard.review(MANY_UNREACHABLE, at(20), 9), Outcome::Unchanged);
        // Two missing nodes of five are a mass loss. One is none.
        assert!(guard.is_mass_loss(0, 5, at(20), at(5)));
        assert!(guard.forget(NodeId(3), at(30)));
        assert!(!guard.is_mass_loss(0, 5, at(30), at(5)));
        assert_eq!(guard.review(FEW_UNREACHABLE, at(30), 9), Outcome::Released(vec![(NodeId(1), at(1))]));
        assert!(!guard.is_active());
        // The node was declared unknown, and has to be declared ready when it sends a message.
        assert!(guard.is_unknown(NodeId(1)) && guard.forget(NodeId(1), at(31)));
    }

    #[test]
    fn a_flapping_node_does_not_extend_the_mass_loss_forever() {
        let mut guard = MassLossGuard::new(HOLD_TIME);
        guard.add(NodeId(1), at(0), at(0));
        guard.add(NodeId(2), at(0), at(0));
        let mut now = 0;
        while guard.review(MANY_UNREACHABLE, at(now), 9) == Outcome::Unchanged {
            now += 50;
            guard.forget(NodeId(3), at(now));
            guard.add(NodeId(3), at(now), at(now));
            assert!(now < 1000);
        }
        // `MAX_HOLD_FACTOR` times `HOLD_TIME`.
        assert_eq!(now, 500);
    }
}
