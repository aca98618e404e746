//! Assignment of a simulated agent: the list of tasks that the controllers have given to its node. Each
//! change is stored before it is applied.

use super::SessionEnd;
use crate::{
    agent_disk::Write,
    node::FlushPurpose,
    node_task::NodeTask,
    world::{World, trace},
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_agent::tasks::{next_step::Observed, task::TaskAssignment};
use wharf_model::ids::TaskId;
use wharf_proto::v1::{AssignedTask, Generation};

/// Change of the assignment that is being stored.
#[derive(Debug)]
pub struct AssignmentChange {
    /// Position of the change in the order of all changes.
    generation: Generation,
    /// New and changed tasks.
    tasks: BTreeMap<TaskId, TaskAssignment>,
    /// Tasks that are no longer assigned to the node.
    removed: BTreeSet<TaskId>,
}

impl World {
    /// Stores a change before it is applied. If `is_complete` is true, `records` are all tasks of the node.
    /// Otherwise `records` are the new and changed tasks, and `removed` are the ids of tasks that are no
    /// longer assigned.
    pub(super) fn store_assignment(
        &mut self,
        node: usize,
        generation: Generation,
        is_complete: bool,
        records: Vec<AssignedTask>,
        removed: &[String],
    ) -> Result<(), SessionEnd> {
        let Some(agent) = self.nodes[node].agent.as_mut() else { return Ok(()) };
        let mut tasks = BTreeMap::new();
        let mut changed = Vec::with_capacity(records.len());
        for record in records {
            let task = TaskAssignment::try_from(record.clone()).map_err(|_| SessionEnd::Failed)?;
            changed.push((task.id, record));
            tasks.insert(task.id, task);
        }
        let mut removed: BTreeSet<TaskId> =
            removed.iter().map(|id| id.parse().expect("the leader sends ids of tasks")).collect();
        if is_complete {
            removed.extend(agent.tasks.keys().filter(|id| !tasks.contains_key(id)));
        }
        let write = Write::Assign { generation, changed, removed: removed.iter().copied().collect() };
        if let Some(session) = agent.session.as_mut() {
            session.pending_change = Some(AssignmentChange { generation, tasks, removed });
        }
        self.write(node, write);
        self.flush(node, FlushPurpose::Assignment);
        Ok(())
    }

    /// Applies a change after it was stored.
    pub fn apply_assignment(&mut self, node: usize) {
        let Some(agent) = self.nodes[node].agent.as_mut() else { return };
        let Some(change) = agent.session.as_mut().and_then(|session| session.pending_change.take()) else {
            // The session has ended meanwhile. The next one begins with the complete assignment.
            return;
        };
        for (id, mut task) in change.tasks {
            let node_task = agent.tasks.entry(id).or_insert_with(|| NodeTask {
                assignment: None,
                observed: Observed::EMPTY,
                work: None,
                exit_code: None,
            });
            // The desired state never goes back, whatever the controller sends.
            task.desired = node_task.desired().map_or(task.desired, |old| old.max(task.desired));
            node_task.assignment = Some(task);
            agent.due_tasks.insert(id);
        }
        for id in change.removed {
            if let Some(node_task) = agent.tasks.get_mut(&id) {
                node_task.assignment = None;
                agent.due_tasks.insert(id);
            }
        }
        agent.held = change.generation;
        // The first change of each session is the complete assignment.
        self.nodes[node].awaits_assignment = false;
        trace!(self, "agent {node} applies {:?}", change.generation);
        let checked = self.checks.agents.check_assignment(node, &change.generation);
        self.record_check(checked);
    }
}
