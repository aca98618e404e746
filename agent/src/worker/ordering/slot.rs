//! Ensures one writer per slot: a task that writes to volumes starts only after all processes of the slot's
//! previous task have ended. Controllers ensure this too, but only the node knows which processes are still
//! running.

use std::pin::pin;

use wharf_cluster::ids::TaskId;
use wharf_cluster::model::TaskState;

use crate::tasks::task::{Status, TaskAssignment};
use crate::worker::Worker;
use crate::worker::runner::Runner;
use crate::worker::slot_writer::SlotWriter;

/// Task that has a slot, because it may still have processes.
struct SlotHolder {
    id: TaskId,
    name: String,
}

impl Worker {
    /// Gives a task its slot, or returns the other task that holds it. It does not matter whether that task
    /// should stop: a slot has one writer, whatever a controller assigns.
    fn try_claim_slot(&self, task: TaskId, writer: &SlotWriter) -> Result<(), SlotHolder> {
        let mut tasks = self.tasks.lock();
        for (id, entry) in tasks.iter() {
            if let Some(other) = &entry.writer
                && other.is_same_slot(writer)
                && *id != task
            {
                return Err(SlotHolder { id: *id, name: other.name.clone() });
            }
        }
        if let Some(entry) = tasks.get_mut(&task) {
            entry.writer = Some(writer.clone());
        }
        Ok(())
    }

    /// Releases a task's slot, as none of its processes is running any more.
    pub(in crate::worker) fn release_slot(&self, task: TaskId) {
        if let Some(entry) = self.tasks.lock().get_mut(&task) {
            entry.writer = None;
        }
        self.task_changed.notify_waiters();
    }
}

impl Runner {
    /// Waits until the task may write to its volumes. Returns true at once if it already has its slot or
    /// needs none, and false if it has to stop before it gets the slot.
    pub(in crate::worker) async fn claim_slot(&mut self, task: &TaskAssignment) -> bool {
        let Some(writer) = SlotWriter::of(task) else { return true };
        let worker = self.worker.clone();
        let mut assignment = self.assignment.clone();
        let mut stopping = pin!(Self::wait_until_stopping(&mut assignment));
        let mut last_text = String::new();
        loop {
            // Listen before the attempt, so that a release right after it is not missed.
            let mut changed = pin!(worker.task_changed.notified());
            changed.as_mut().enable();
            let Err(SlotHolder { id: previous, name }) = worker.try_claim_slot(self.id, &writer) else {
                return true;
            };
            let reason = worker.status(previous).map(|status| status.message).unwrap_or_default();
            let mut text = format!(
                "waiting for {name} (task {previous}) to end: it may still write to the same volumes"
            );
            if !reason.is_empty() {
                text = format!("{text} ({reason})");
            }
            if text != last_text {
                // The permit limits how many tasks start at the same time. Release it, so that others can
                // start meanwhile.
                self.permit = None;
                last_text.clone_from(&text);
                self.set_status(Status::new(self.observed.state.unwrap_or(TaskState::Preparing), text));
            }
            tokio::select! {
                () = changed => {}
                () = &mut stopping => return false,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer(service: &str, slot: u32) -> SlotWriter {
        SlotWriter { name: String::new(), service: service.into(), slot }
    }

    #[test]
    fn only_tasks_of_one_slot_exclude_each_other() {
        let second = writer("shop/db", 2);
        assert!(second.is_same_slot(&writer("shop/db", 2)));
        assert!(!second.is_same_slot(&writer("shop/db", 1)));
        assert!(!second.is_same_slot(&writer("shop/backup", 2)));
        // A service may change from global to replicated, or back.
        assert!(second.is_same_slot(&writer("shop/db", 0)) && writer("shop/db", 0).is_same_slot(&second));
    }
}
