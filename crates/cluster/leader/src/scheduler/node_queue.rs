//! Priority queue of the nodes that can run the tasks of one group: the tasks of the same service and
//! template version. [`crate::ranking`] gives the order. A node is identified by its position in
//! [`ClusterView::entries`].

use super::{
    cluster_view::ClusterView,
    port_node::{Companions, PortDistance},
};
use crate::ranking::{Rank, Ranking, SpreadTree};
use std::collections::BTreeSet;
use wharf_model::{
    Availability,
    ids::{NodeId, TaskId},
};
use wharf_replicated::feasibility::{Candidate, spares_reserve};

/// Rank of a node in the queue. The ports come first, because the clients of a port at an address do not find
/// it on another node. The position comes last, so that every run decides the same.
type QueueRank = (PortDistance, Rank, usize);

/// Nodes that can run tasks of one group, the best first.
pub(super) struct NodeQueue<'a> {
    /// Any task of the group: the same nodes can run all of them. If the possible nodes depend on the slot,
    /// for example because each slot has its own volume, each task has its own queue.
    task: Candidate<'a>,
    ranking: Ranking,
    companions: Companions,
    uses_volumes_or_networks: bool,
    tree: SpreadTree<QueueRank>,
}

impl<'a> NodeQueue<'a> {
    /// Creates the queue of the nodes in `view` that can run `task` outside of their system reserves.
    pub(super) fn new(view: &ClusterView<'_>, task: Candidate<'a>) -> Self {
        NodeQueue::of_nodes(view, task, &|position| is_open(view, position, task))
    }

    /// Creates the queue of the nodes that can run `task` with their system reserves. It serves only this
    /// task, because the right to a reserve depends on the slot.
    pub(super) fn with_reserves(view: &ClusterView<'_>, task: Candidate<'a>) -> Self {
        NodeQueue::of_nodes(view, task, &|position| accepts(view, position, task))
    }

    /// Creates the queue without the `avoided` nodes. Of the others, it has only those that suit the stack's
    /// ports as well as any node does.
    pub(super) fn without(view: &ClusterView<'_>, task: Candidate<'a>, avoided: &BTreeSet<NodeId>) -> Self {
        let companions = Companions::new(view, task.service);
        let find_distance =
            |position: usize| is_open(view, position, task).then(|| companions.find_distance(view, position));
        let distances = Vec::from_iter((0..view.entries().len()).map(find_distance));
        let nearest = distances.iter().flatten().min().copied();
        NodeQueue::of_nodes(view, task, &|position| {
            nearest.is_some()
                && distances[position] == nearest
                && !avoided.contains(&view.entries()[position].node.id)
        })
    }

    fn of_nodes(view: &ClusterView<'_>, task: Candidate<'a>, is_member: &dyn Fn(usize) -> bool) -> Self {
        let container = &task.template.container;
        let mut queue = NodeQueue {
            task,
            ranking: Ranking::new(view.state(), task),
            companions: Companions::new(view, task.service),
            uses_volumes_or_networks: container.volume_names().next().is_some()
                || container.network_names().next().is_some(),
            tree: SpreadTree::Leaf([].into()),
        };
        let describe = |position: usize| {
            let entry = &view.entries()[position];
            (entry.node, entry.load.count_wanted_tasks(task.service))
        };
        let rank = |position: usize| is_member(position).then(|| queue.rank(view, position));
        let all = Vec::from_iter(0..view.entries().len());
        let tree = SpreadTree::new(&all, &task.template.placement.preferences, &describe, &rank);
        queue.tree = tree;
        queue
    }

    /// Places the task `id` of the group on the best node and returns this node; `None` if no node can run
    /// the task.
    pub(super) fn place_task(&mut self, view: &mut ClusterView<'_>, id: TaskId) -> Option<NodeId> {
        let mut position = self.tree.pop()?;
        // An earlier task may have put a volume on its node, which excludes all others, or may have used the
        // last subnet of a network. Nodes that cannot run the task any more leave the queue.
        while self.uses_volumes_or_networks && view.check(position, self.task).is_err() {
            self.tree.reinsert(position, /* new_rank */ None, /* added_tasks */ 0);
            position = self.tree.pop()?;
        }
        let node = view.place_task(position, id, self.task);
        let new_rank = is_open(view, position, self.task).then(|| self.rank(view, position));
        self.tree.reinsert(position, new_rank, /* added_tasks */ 1);
        Some(node)
    }

    fn rank(&self, view: &ClusterView<'_>, position: usize) -> QueueRank {
        let entry = &view.entries()[position];
        let device_fit = view.rate_device_fit(position, self.task);
        let rank = self.ranking.rank(entry.node, &entry.load, entry.reserved(), device_fit);
        (self.companions.find_distance(view, position), rank, position)
    }
}

/// Returns whether a node can run `task` and the other tasks of its group.
fn is_open(view: &ClusterView<'_>, position: usize, task: Candidate<'_>) -> bool {
    let entry = &view.entries()[position];
    spares_reserve(task.template.resources.reservations, entry.node, &entry.load)
        && accepts(view, position, task)
}

/// Returns whether a node can run `task`. A cordoned node accepts commands in its containers, but other tasks
/// only from certain slots, and as their last resort.
fn accepts(view: &ClusterView<'_>, position: usize, task: Candidate<'_>) -> bool {
    let is_active = view.entries()[position].node.availability == Availability::Active;
    (is_active || task.template.container.exec_in.is_some()) && view.check(position, task).is_ok()
}
