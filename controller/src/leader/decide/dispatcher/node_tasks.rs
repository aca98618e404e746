//! Index of the tasks on each node, including tasks that have ended and are not removed yet. The state has no
//! such index.

use std::collections::{BTreeMap, BTreeSet};

use wharf_model::{
    ids::{NodeId, TaskId},
    planted_bugs::{self, Bug},
};
use wharf_replicated::{event::Event, state::State};

/// Tasks of each node.
#[derive(Debug, Default)]
pub(super) struct NodeTasks {
    by_node: BTreeMap<NodeId, BTreeSet<TaskId>>,
    node_of: BTreeMap<TaskId, NodeId>,
    /// New nodes of the tasks that are being moved. Such a task belongs to both nodes.
    destinations: BTreeMap<TaskId, NodeId>,
}

impl NodeTasks {
    /// Builds the index from the state.
    pub(super) fn from_state(state: &State) -> Self {
        let mut node_tasks = NodeTasks::default();
        // Deliberate bug, which only tests activate.
        if planted_bugs::is_active(Bug::HoldingsForgotten) {
            return node_tasks;
        }
        for task in state.tasks() {
            if let Some(node) = task.node {
                node_tasks.insert(task.id, node);
            }
            if let Some(moving) = &task.moving {
                node_tasks.add_destination(task.id, moving.to);
            }
        }
        node_tasks
    }

    fn insert(&mut self, task: TaskId, node: NodeId) {
        self.by_node.entry(node).or_default().insert(task);
        self.node_of.insert(task, node);
    }

    fn add_destination(&mut self, task: TaskId, node: NodeId) {
        self.by_node.entry(node).or_default().insert(task);
        self.destinations.insert(task, node);
    }

    fn remove_from(&mut self, task: TaskId, node: NodeId) {
        if let Some(tasks) = self.by_node.get_mut(&node) {
            tasks.remove(&task);
            if tasks.is_empty() {
                self.by_node.remove(&node);
            }
        }
    }

    /// Updates the index after an event that begins or ends the move of a task. Returns the task, and its old
    /// and new node, which both have to be notified.
    pub(super) fn apply_move(&mut self, event: &Event) -> Option<(TaskId, [NodeId; 2])> {
        match event {
            Event::TaskMoving { id, moving: Some(moving) } => {
                let from = *self.node_of.get(id)?;
                self.add_destination(*id, moving.to);
                Some((*id, [from, moving.to]))
            }
            // The move has ended without success, so the task leaves its destination.
            Event::TaskMoving { id, moving: None } | Event::TaskRemoved { id } => {
                let to = self.destinations.remove(id)?;
                self.remove_from(*id, to);
                Some((*id, [*self.node_of.get(id)?, to]))
            }
            Event::TaskMoved { id, node } => {
                let from = *self.node_of.get(id)?;
                self.destinations.remove(id);
                self.remove_from(*id, from);
                self.insert(*id, *node);
                Some((*id, [from, *node]))
            }
            _ => None,
        }
    }

    /// Returns the tasks of a node.
    pub(super) fn tasks_of(&self, node: NodeId) -> impl Iterator<Item = TaskId> {
        self.by_node.get(&node).into_iter().flatten().copied()
    }

    /// Updates the index after an event. Returns the node and the task that the event concerns, if the node
    /// has to be notified.
    pub(super) fn apply_event(&mut self, event: &Event) -> Option<(NodeId, TaskId)> {
        match event {
            Event::TaskPlaced { id, node, .. } => {
                self.insert(*id, *node);
                Some((*node, *id))
            }
            // These events change the task's assignment. `TaskEnded` means that the task has ended without a
            // report of its agent. `TaskReported` is not listed, because the agent knows what it has
            // reported.
            Event::TaskDesired { id, .. }
            | Event::TaskEnded { id, .. }
            | Event::TaskConnected { id, .. }
            | Event::TaskDisconnected { id, .. } => Some((*self.node_of.get(id)?, *id)),
            Event::TaskRemoved { id } => {
                let node = self.node_of.remove(id)?;
                self.remove_from(*id, node);
                Some((node, *id))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_notified_of_their_tasks_until_these_are_removed() {
        let node = NodeId(1);
        let task = TaskId(2);
        let mut node_tasks = NodeTasks::default();
        assert_eq!(node_tasks.apply_event(&Event::TaskRemoved { id: task }), None);
        assert_eq!(
            node_tasks.apply_event(&Event::TaskPlaced { id: task, node, allocation: None }),
            Some((node, task))
        );
        let ended = Event::TaskEnded { id: task, orphaned: true, message: "".into() };
        assert_eq!(node_tasks.apply_event(&ended), Some((node, task)));
        assert_eq!(node_tasks.tasks_of(node).collect::<Vec<_>>(), [task]);
        assert_eq!(node_tasks.apply_event(&Event::TaskRemoved { id: task }), Some((node, task)));
        assert_eq!(node_tasks.tasks_of(node).count(), 0);
        assert!(node_tasks.by_node.is_empty() && node_tasks.node_of.is_empty());
    }
}
