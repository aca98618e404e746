//! Priority queue of the nodes that can run the tasks of one group: the tasks of the same service and
//! template version.
//!
//! The queue is a tree with one level for each placement preference, and one branch for each value of the
//! preference. Tasks are first spread over these values. Each leaf is a heap of nodes by rank. A node is
//! identified by its position in [`ClusterView::entries`].

use super::{
    cluster_view::ClusterView,
    neighbours::Neighbours,
    port_node::Companions,
    rank::{Rank, rate_by_strategy},
};
use crate::{
    feasibility::{Candidate, get_property},
    ids::{NodeId, TaskId},
    model::Preference,
};
use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
};

/// Nodes that can run tasks of one group, the best first.
pub(super) struct NodeQueue<'a> {
    /// Any task of the group: the same nodes can run all of them. If the possible nodes depend on the slot,
    /// for example because each slot has its own volume, each task has its own queue.
    task: Candidate<'a>,
    /// Nodes on which previous tasks failed repeatedly. In each leaf they come after the other nodes.
    avoided: &'a BTreeSet<NodeId>,
    neighbours: Neighbours,
    companions: Companions,
    uses_volumes_or_networks: bool,
    root: Branch,
}

/// Nodes that have the same values of all preferences above this branch.
enum Branch {
    /// Nodes by rank, below the last preference.
    Leaf(BinaryHeap<Reverse<(Rank, usize)>>),
    /// One branch for each value of the next preference. `order` has the number of the service's tasks and
    /// the index of each branch, the fewest tasks first.
    Inner { branches: Vec<Branch>, order: BinaryHeap<Reverse<(u64, usize)>> },
}

impl<'a> NodeQueue<'a> {
    /// Creates the queue of the nodes in `view` that can run `task`.
    pub(super) fn new(view: &ClusterView<'_>, task: Candidate<'a>, avoided: &'a BTreeSet<NodeId>) -> Self {
        let all: Vec<usize> = (0..view.entries().len()).collect();
        let preferences = &task.template.placement.preferences;
        let container = &task.template.container;
        let uses_volumes_or_networks =
            container.volume_names().next().is_some() || container.network_names().next().is_some();
        let neighbours = Neighbours::new(view.state(), task);
        let mut queue = NodeQueue {
            task,
            avoided,
            neighbours,
            companions: Companions::new(view, task.service),
            uses_volumes_or_networks,
            root: Branch::Leaf(BinaryHeap::new()),
        };
        queue.root = queue.build_branch(view, &all, preferences);
        queue
    }

    /// Places the task `id` of the group on the best node and returns this node; `None` if no node can run
    /// the task.
    pub(super) fn place_task(&mut self, view: &mut ClusterView<'_>, id: TaskId) -> Option<NodeId> {
        let mut position = self.root.pop()?;
        // An earlier task may have put a volume on its node, which excludes all others, or may have used the
        // last subnet of a network. Nodes that cannot run the task any more leave the queue.
        while self.uses_volumes_or_networks && view.check(position, self.task).is_err() {
            let no_rank = None;
            let placed_tasks = 0;
            self.root.reinsert(position, no_rank, placed_tasks);
            position = self.root.pop()?;
        }
        let node = view.place_task(position, id, self.task);
        let new_rank = view.check(position, self.task).is_ok().then(|| self.rank(view, position));
        let placed_tasks = 1;
        self.root.reinsert(position, new_rank, placed_tasks);
        Some(node)
    }

    fn rank(&self, view: &ClusterView<'_>, position: usize) -> Rank {
        let entry = &view.entries()[position];
        let strategy = self.task.template.placement.strategy;
        let device_fit = view.rate_device_fit(position, self.task);
        Rank {
            port_distance: self.companions.find_distance(view, position),
            is_avoided: self.avoided.contains(&entry.node.id),
            missed_affinities: self.neighbours.count_missed(&entry.load),
            by_strategy: rate_by_strategy(strategy, self.task.service, entry, device_fit),
            position,
        }
    }

    /// Builds the branch of the nodes at `positions`, which has a level for each of the remaining
    /// `preferences`.
    fn build_branch(
        &self,
        view: &ClusterView<'_>,
        positions: &[usize],
        preferences: &[Preference],
    ) -> Branch {
        let Some((first, rest)) = preferences.split_first() else {
            let fitting = positions.iter().filter(|position| view.check(**position, self.task).is_ok());
            return Branch::Leaf(
                fitting.map(|position| Reverse((self.rank(view, *position), *position))).collect(),
            );
        };
        let mut values: BTreeMap<Cow<'_, str>, Vec<usize>> = BTreeMap::new();
        for position in positions {
            values
                .entry(get_property(&first.spread, view.entries()[*position].node))
                .or_default()
                .push(*position);
        }
        let mut branches = Vec::with_capacity(values.len());
        let mut order = BinaryHeap::with_capacity(values.len());
        for members in values.values() {
            // Tasks on nodes that cannot run another task count too. Otherwise this value would get more than
            // its share.
            let tasks = members
                .iter()
                .map(|position| view.entries()[*position].load.count_wanted_tasks(self.task.service));
            let tasks = tasks.map(u64::from).sum();
            let branch = self.build_branch(view, members, rest);
            if !branch.is_empty() {
                order.push(Reverse((tasks, branches.len())));
                branches.push(branch);
            }
        }
        Branch::Inner { branches, order }
    }
}

impl Branch {
    fn is_empty(&self) -> bool {
        match self {
            Branch::Leaf(nodes) => nodes.is_empty(),
            Branch::Inner { order, .. } => order.is_empty(),
        }
    }

    /// Removes the best node. The order of the branches does not change until [`Branch::reinsert`] is called.
    fn pop(&mut self) -> Option<usize> {
        match self {
            Branch::Leaf(nodes) => nodes.pop().map(|Reverse((_, position))| position),
            Branch::Inner { branches, order } => {
                let Reverse((_, first)) = order.peek()?;
                branches[*first].pop()
            }
        }
    }

    /// Completes [`Branch::pop`]: reinserts the node with its new rank, or leaves it out if `new_rank` is
    /// `None` because it cannot run another task. `placed_tasks` is the number of tasks that the node got.
    fn reinsert(&mut self, position: usize, new_rank: Option<Rank>, placed_tasks: u64) {
        match self {
            Branch::Leaf(nodes) => {
                if let Some(rank) = new_rank {
                    nodes.push(Reverse((rank, position)));
                }
            }
            Branch::Inner { branches, order } => {
                // `pop` has taken the node from the first branch, and has left that branch on top of `order`.
                let Some(Reverse((tasks, first))) = order.pop() else { return };
                branches[first].reinsert(position, new_rank, placed_tasks);
                if !branches[first].is_empty() {
                    order.push(Reverse((tasks + placed_tasks, first)));
                }
            }
        }
    }
}
