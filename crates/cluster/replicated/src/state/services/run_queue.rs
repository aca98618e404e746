//! Finds the waiting runs of a job with parameters that can start now. Such a job queues its runs (the type
//! `Execution`). Each run needs one of the job's slots, so the number of slots limits how many run at once.

use crate::state::State;
use std::collections::BTreeSet;
use wharf_model::{Execution, ExecutionState, Mode, NodeState, Service, Slot, Task};

impl State {
    /// Returns the waiting executions of a job that can start now, oldest first, each with a free slot.
    pub fn list_startable_runs<'a>(&self, job: &'a Service) -> Vec<(&'a Execution, u32)> {
        let mut waiting = job.executions.iter().filter(|run| run.state == ExecutionState::Waiting).peekable();
        // For such a job, `completions` is the number of its slots.
        let Mode::ReplicatedJob { completions: limit, .. } = job.spec.mode else { return Vec::new() };
        if job.removing || waiting.peek().is_none() {
            return Vec::new();
        }
        // The task of a cancelled execution counts until it has stopped, unless its node is down.
        let is_reachable = |task: &Task| {
            task.node
                .and_then(|node| self.node(node))
                .is_some_and(|node| node.status.state != NodeState::Down)
        };
        let active =
            self.tasks_of(job.id).filter(|task| task.is_wanted() || (!task.is_final() && is_reachable(task)));
        let running = job.executions.iter().filter(|run| run.state == ExecutionState::Running);
        let taken_slots: BTreeSet<Slot> = active
            .map(|task| task.slot)
            .chain(running.filter_map(|run| run.slot.map(Slot::Replica)))
            .collect();
        let free_slots = (1..=limit).filter(|slot| !taken_slots.contains(&Slot::Replica(*slot)));
        // After the limit was lowered, slots above it may still be taken. They count against the limit too.
        let startable_count = (limit as usize).saturating_sub(taken_slots.len());
        waiting.zip(free_slots.take(startable_count)).collect()
    }
}
