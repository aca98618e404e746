//! Simulated database of an agent. It contains the assignment, which is the list of tasks that the
//! controllers have given to the node, and the statuses of these tasks. Each change of the assignment has a
//! greater generation than the previous one. A crash can lose writes that were not flushed: those after a
//! random point.

use super::rng::Rng;
use std::collections::BTreeMap;
use wharf_agent::tasks::task::Status;
use wharf_model::ids::TaskId;
use wharf_proto::v1::{AssignedTask, Generation};

/// Content of the database.
#[derive(Clone, Debug, Default)]
pub struct AgentData {
    /// Assigned tasks.
    pub tasks: BTreeMap<TaskId, AssignedTask>,
    /// Status of each task.
    pub statuses: BTreeMap<TaskId, Status>,
    /// Generation of the latest stored assignment. The agent sends it to controllers as `held`.
    pub held: Generation,
}

/// Atomic write.
#[derive(Clone, Debug)]
pub enum Write {
    /// Change of the assignment.
    Assign {
        /// Generation of the change.
        generation: Generation,
        /// New and changed tasks.
        changed: Vec<(TaskId, AssignedTask)>,
        /// Tasks that are no longer assigned.
        removed: Vec<TaskId>,
    },
    /// Status of a task.
    Status(TaskId, Box<Status>),
    /// Removal of a task's status.
    Forget(TaskId),
}

impl AgentData {
    fn apply(&mut self, write: Write) {
        match write {
            Write::Assign { generation, changed, removed } => {
                self.held = generation;
                self.tasks.extend(changed);
                for id in removed {
                    self.tasks.remove(&id);
                }
            }
            Write::Status(id, status) => drop(self.statuses.insert(id, *status)),
            Write::Forget(id) => drop(self.statuses.remove(&id)),
        }
    }
}

/// Database of one agent.
#[derive(Debug, Default)]
pub struct AgentDisk {
    /// Content that survives a crash.
    durable: AgentData,
    /// Later writes, in order.
    unflushed: Vec<Write>,
}

impl AgentDisk {
    /// Writes to the database. The write is durable after a flush.
    pub fn write(&mut self, write: Write) {
        self.unflushed.push(write);
    }

    /// Returns the number of writes that a flush covers if it starts now.
    #[must_use]
    pub fn write_count(&self) -> usize {
        self.unflushed.len()
    }

    /// Completes a flush of the first `count` writes. Other flushes may have completed some of them already.
    pub fn mark_flushed(&mut self, count: usize) {
        let count = count.min(self.unflushed.len());
        for write in self.unflushed.drain(..count) {
            self.durable.apply(write);
        }
    }

    /// Simulates a crash of the process: a random number of the first unflushed writes survive.
    pub fn crash(&mut self, rng: &mut Rng) {
        let surviving = rng.index(self.unflushed.len() + 1);
        self.mark_flushed(surviving);
        self.unflushed.clear();
    }

    /// Returns the durable content.
    #[must_use]
    pub fn load(&self) -> &AgentData {
        &self.durable
    }
}
