//! Keeps the logs of ended tasks until the tasks are removed, up to a limit for the node.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use wharf_model::ids::{TaskId, Timestamp};

use super::Worker;

/// Maximum number of logs of ended tasks that are kept.
const MAX_LOGS: usize = 500;

/// Ended tasks, ordered by the time of their end.
#[derive(Debug, Default)]
pub(super) struct EndedLogs(Mutex<BTreeSet<(Timestamp, TaskId)>>);

impl EndedLogs {
    /// Adds a task that has ended. Returns the tasks whose logs exceed the limit.
    fn add(&self, task: TaskId, ended_at: Timestamp) -> Vec<TaskId> {
        let mut logs = self.0.lock();
        if !logs.iter().any(|(_, known)| *known == task) {
            logs.insert((ended_at, task));
        }
        let mut too_many = Vec::new();
        while logs.len() > MAX_LOGS {
            if let Some((_, oldest)) = logs.pop_first() {
                too_many.push(oldest);
            }
        }
        too_many
    }

    pub(super) fn remove(&self, task: TaskId) {
        self.0.lock().retain(|(_, known)| *known != task);
    }
}

impl Worker {
    /// Keeps the log of a task that has ended, and deletes the oldest logs above the limit.
    pub(super) async fn retain_log(&self, task: TaskId, ended_at: Timestamp) {
        for oldest in self.ended_logs.add(task, ended_at) {
            if let Err(error) = self.components.runtime.remove_logs(&oldest.to_string()).await {
                tracing::warn!(task = %oldest, %error, "cannot delete an old log");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_logs_are_removed_first() {
        let logs = EndedLogs::default();
        for n in 0..MAX_LOGS as u64 {
            // The task with the highest id ended first.
            assert!(logs.add(TaskId(n), Timestamp(1000 - n)).is_empty());
        }
        assert!(logs.add(TaskId(3), Timestamp(0)).is_empty(), "the task was added before");
        assert_eq!(logs.add(TaskId(9999), Timestamp(5000)), [TaskId(MAX_LOGS as u64 - 1)]);
        logs.remove(TaskId(0));
        assert!(logs.add(TaskId(8888), Timestamp(5000)).is_empty());
    }
}
