//! Connection draining: a task that has to stop keeps running until all nodes have confirmed that they send
//! it no new connections, so that no connection is lost. (Draining a node is something else: it moves the
//! node's tasks away.)
//!
//! The *senders* of a task are the nodes that may send to it. They are found from its *audiences*: all nodes
//! of each overlay network of the task, or only its own node for a bridge network. A task is *released* when
//! the last sender has confirmed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::{endpoints::is_draining, network_changes::Audience, networks::NetworkIndex};
use wharf_model::{
    NodeState,
    ids::{NodeId, TaskId},
};
use wharf_replicated::state::State;

/// Time that a task waits for each sender. Agents wait at least 3 seconds by themselves. That is too short
/// for thousands of nodes, because the leader informs one node after the other.
const TIMEOUT_PER_SENDER: Duration = Duration::from_millis(3);

/// Tasks that wait until no node sends them new connections.
#[derive(Debug, Default)]
pub(super) struct DrainingTasks {
    tasks: BTreeMap<TaskId, DrainingTask>,
    /// Audiences and senders of the task that was added last, as a cache. During a rollout, the next tasks
    /// have the same audiences.
    last_senders: Option<(Vec<Audience>, Arc<[NodeId]>)>,
}

/// Task that waits.
#[derive(Debug)]
struct DrainingTask {
    /// Node on which the task runs.
    node: NodeId,
    /// Nodes that may send to the task, sorted.
    senders: Arc<[NodeId]>,
    /// True for each of them that has confirmed that it sends no new connections.
    has_confirmed: Vec<bool>,
    /// Number of senders that have not confirmed yet.
    missing: usize,
}

impl DrainingTask {
    /// Returns the position of a sender that has not confirmed yet.
    fn find_missing(&self, node: NodeId) -> Option<usize> {
        self.senders.binary_search(&node).ok().filter(|position| !self.has_confirmed[*position])
    }
}

impl DrainingTasks {
    /// Returns an empty collection, as a constant.
    #[cfg(test)]
    pub(super) const fn none() -> Self {
        DrainingTasks { tasks: BTreeMap::new(), last_senders: None }
    }

    /// Finds the tasks that an earlier leader has stopped. Its confirmations are unknown, so all nodes have
    /// to confirm again.
    pub(super) fn from_state(state: &State, networks: &NetworkIndex) -> Self {
        let mut draining = DrainingTasks::default();
        // A task without an address gets no connections.
        for task in state.tasks().filter(|task| !task.status.addresses.is_empty()) {
            if let Some(node) = task.node
                && is_draining(state, task)
            {
                draining.add(state, networks, task.id, node);
            }
        }
        draining
    }

    /// Adds a task that has to stop. It waits for all nodes that may send to it, also for those without a
    /// session: they keep forwarding connections.
    pub(super) fn add(&mut self, state: &State, networks: &NetworkIndex, task: TaskId, node: NodeId) {
        let audiences = state.task(task).map(|task| networks.audiences_of(task)).unwrap_or_default();
        let senders = match self.last_senders.take() {
            Some((last, senders)) if last == audiences => senders,
            _ => list_senders(state, networks, &audiences),
        };
        self.last_senders = Some((audiences, senders.clone()));
        let missing = senders.len();
        if missing > 0 {
            self.tasks
                .insert(task, DrainingTask { node, senders, has_confirmed: vec![false; missing], missing });
        }
    }

    /// Invalidates the cached senders, because nodes have changed.
    pub(super) fn forget_senders(&mut self) {
        self.last_senders = None;
    }

    /// Returns whether a task has to keep running until it is released.
    pub(super) fn contains(&self, task: TaskId) -> bool {
        self.tasks.contains_key(&task)
    }

    /// Returns the time for which the agent of a task should wait for its release. It is zero if the task
    /// does not wait.
    pub(super) fn compute_timeout(&self, task: TaskId) -> Duration {
        let senders = self.tasks.get(&task).map_or(0, |waiting| waiting.senders.len());
        TIMEOUT_PER_SENDER.saturating_mul(u32::try_from(senders).unwrap_or(u32::MAX))
    }

    /// Returns the tasks that wait for a node.
    pub(super) fn waiting_for(&self, node: NodeId) -> impl Iterator<Item = TaskId> {
        self.tasks
            .iter()
            .filter(move |(_, waiting)| waiting.find_missing(node).is_some())
            .map(|(task, _)| *task)
    }

    /// Records that `node` sends no new connections to `tasks`. Returns the tasks that wait for no other
    /// node, with the nodes on which they run.
    pub(super) fn confirm(&mut self, node: NodeId, tasks: &[TaskId]) -> Vec<(TaskId, NodeId)> {
        let mut released = Vec::new();
        for task in tasks {
            let Some(waiting) = self.tasks.get_mut(task) else { continue };
            let Some(position) = waiting.find_missing(node) else { continue };
            waiting.has_confirmed[position] = true;
            waiting.missing -= 1;
            if waiting.missing == 0 {
                released.push((*task, waiting.node));
                self.tasks.remove(task);
            }
        }
        released
    }

    /// Records that a node is down or was removed, so that no task waits for it. Returns the same as
    /// [`DrainingTasks::confirm`].
    pub(super) fn remove_node(&mut self, node: NodeId) -> Vec<(TaskId, NodeId)> {
        let tasks: Vec<TaskId> = self.waiting_for(node).collect();
        self.confirm(node, &tasks)
    }

    /// Removes a task that has ended.
    pub(super) fn remove(&mut self, task: TaskId) {
        self.tasks.remove(&task);
    }
}

/// Returns the nodes of these audiences that are not down, sorted.
fn list_senders(state: &State, networks: &NetworkIndex, audiences: &[Audience]) -> Arc<[NodeId]> {
    let mut senders: BTreeSet<NodeId> = BTreeSet::new();
    for audience in audiences {
        match audience {
            Audience::Node(node) => _ = senders.insert(*node),
            Audience::Network(vni) => {
                senders.extend(networks.members(*vni).into_iter().flat_map(|members| &members.nodes));
            }
        }
    }
    let is_up = |id: &NodeId| state.node(*id).is_some_and(|node| node.status.state != NodeState::Down);
    senders.into_iter().filter(is_up).collect()
}
