//! Compares the nodes for the replicas of a service. The scheduler places new tasks in this order, and
//! scaling down keeps the existing ones in the same order.
//!
//! * `spread_tree`: spreads tasks over the values of the placement preferences, which count first
//! * `neighbours`: preferred affinities

mod neighbours;
mod spread_tree;

pub(crate) use neighbours::Neighbours;
pub(crate) use spread_tree::SpreadTree;

use wharf_model::{Node, Reservation, Strategy, ids::ServiceId};
use wharf_replicated::state::{Candidate, NodeLoad, State};

const MILLION: u64 = 1_000_000;

/// Rank of a node for a task of a service. The fields are compared in their order, and the lowest rank is the
/// best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// Number of preferred affinities that the node does not meet.
    missed_affinities: u64,
    /// Criteria of the service's strategy, the most important first.
    by_strategy: [u64; 5],
}

/// How well a task fits the devices of a node. Lower numbers are better, and `loss` counts first. Both are 0
/// unless the cluster has tasks with devices.
#[derive(Clone, Copy, Default)]
pub(crate) struct DeviceFit {
    /// Use of the node's devices that an average future task loses by the placement.
    pub(crate) loss: u64,
    /// Thousandths that remain free of the devices that the task accepts. With this, a task prefers the node
    /// whose devices are fullest.
    pub(crate) left: u64,
}

/// What a service wants from the nodes of its tasks.
pub(crate) struct Ranking {
    service: ServiceId,
    strategy: Strategy,
    neighbours: Neighbours,
}

impl Ranking {
    pub(crate) fn new(state: &State, candidate: Candidate<'_>) -> Self {
        Ranking {
            service: candidate.service,
            strategy: candidate.template.placement.strategy,
            neighbours: Neighbours::new(state, candidate),
        }
    }

    /// Ranks a node with `load` for one more task. `reserved` are the resources that count as taken.
    pub(crate) fn rank(&self, node: &Node, load: &NodeLoad, reserved: Reservation, fit: DeviceFit) -> Rank {
        let tasks = load.count_all_wanted_tasks() as u64;
        let service_tasks = u64::from(load.count_wanted_tasks(self.service));
        let reserved = find_reserved_part(node, reserved);
        let by_strategy = match self.strategy {
            Strategy::Spread => [service_tasks, fit.loss, fit.left, tasks, reserved],
            // The fullest node comes first, then the node with the most tasks. Both values are inverted,
            // because lower numbers are better. The 0 only fills the array.
            Strategy::Binpack => [fit.loss, fit.left, MILLION.saturating_sub(reserved), u64::MAX - tasks, 0],
        };
        Rank { missed_affinities: self.neighbours.count_missed(load), by_strategy }
    }

    /// Ranks a node for a task that it has already. For a spread service, the load of other services does not
    /// count: scripts rely on the lowest slots to stay, as long as the file gives no reason against it.
    pub(crate) fn rank_to_keep(&self, node: &Node, load: &NodeLoad) -> Rank {
        let mut rank = self.rank(node, load, load.reserved, DeviceFit::default());
        if self.strategy == Strategy::Spread {
            rank.by_strategy[1..].fill(0);
        }
        rank
    }
}

/// Returns the reserved part of the node's scarcest resource, in millionths.
fn find_reserved_part(node: &Node, reserved: Reservation) -> u64 {
    let millionths = |part: u64, whole: u64| part.saturating_mul(MILLION) / whole.max(1);
    let machine = &node.description;
    millionths(reserved.nano_cpus, machine.nano_cpus)
        .max(millionths(reserved.memory, machine.memory))
        .min(MILLION)
}
