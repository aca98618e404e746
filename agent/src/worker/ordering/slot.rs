//! Lets a task that writes data start only after all processes of the tasks that it replaces have ended.
//! Controllers ensure this too, but only the node knows which processes are still running. A task replaces:
//!
//! * each other task of its slot
//! * under any name, a task that leaves the same data for good, unless their services have shared it

use std::collections::BTreeMap;
use std::pin::pin;

use wharf_model::{DesiredState, TaskState, ids::TaskId};

use crate::tasks::task::{Status, TaskAssignment};
use crate::worker::Worker;
use crate::worker::entry::TaskEntry;
use crate::worker::runner::Runner;
use crate::worker::slot_writer::SlotWriter;

/// Task that has a slot, because it may still have processes.
struct SlotHolder {
    id: TaskId,
    name: String,
}

type Entries = BTreeMap<TaskId, TaskEntry>;

/// Returns whether the task `id` gives up the data of `claim`: it has to stop, and no task of its slot is
/// going to continue with that data.
fn is_leaving(tasks: &Entries, (id, holder): (TaskId, &SlotWriter), claim: &SlotWriter) -> bool {
    !tasks.iter().any(|(other, entry)| {
        let assignment = entry.assignment.borrow();
        let wanted = assignment.task.as_deref().filter(|task| task.desired <= DesiredState::Running);
        let continues = |next: SlotWriter| next.is_same_slot(holder) && next.has_same_data(claim);
        wanted.is_some_and(|task| {
            *other == id || (task.service == holder.service && SlotWriter::of(task).is_some_and(continues))
        })
    })
}

/// Records that a task writes from now on, beside the other writers of its data.
pub(in crate::worker) fn add_writer(tasks: &mut Entries, task: TaskId, mut writer: SlotWriter) {
    let others =
        tasks.iter_mut().filter(|(id, _)| **id != task).filter_map(|(_, entry)| entry.writer.as_mut());
    for other in others {
        if other.has_same_data(&writer) {
            other.companions.insert(writer.service.clone());
            writer.companions.insert(other.service.clone());
        }
    }
    if let Some(entry) = tasks.get_mut(&task) {
        entry.writer = Some(writer);
    }
}

impl Worker {
    /// Gives a task its slot, or returns a task that it replaces. Within the slot, it does not matter whether
    /// that task should stop: a slot has one writer, whatever a controller assigns.
    fn try_claim_slot(&self, task: TaskId, writer: &SlotWriter) -> Result<(), SlotHolder> {
        let mut tasks = self.tasks.lock();
        for (id, entry) in tasks.iter().filter(|(id, _)| **id != task) {
            let Some(other) = &entry.writer else { continue };
            let is_stranger = other.has_same_data(writer) && !other.companions.contains(&writer.service);
            if other.is_same_slot(writer) || (is_stranger && is_leaving(&tasks, (*id, other), writer)) {
                return Err(SlotHolder { id: *id, name: other.name.clone() });
            }
        }
        add_writer(&mut tasks, task, writer.clone());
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
        SlotWriter { name: String::new(), service: service.into(), slot, ..SlotWriter::default() }
    }

    #[test]
    fn paths_within_each_other_are_the_same_data() {
        let with_path = |path: &str| SlotWriter { paths: [path.into()].into(), ..writer("shop/db", 1) };
        let own = with_path("/srv/db");
        assert!(["/srv", "/srv/db/", "/srv/db/wal"].iter().all(|path| own.has_same_data(&with_path(path))));
        assert!(!own.has_same_data(&with_path("/srv/db2")));
    }

    #[test]
    fn the_record_of_an_earlier_version_is_readable() {
        let read: SlotWriter = serde_json::from_str(r#"{"name":"","service":"shop/db","slot":1}"#).unwrap();
        assert_eq!(read, writer("shop/db", 1));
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
