//! Keeps the logs of tasks that are no longer assigned, so that users can still read them, up to a limit of
//! age, number and size.
//!
//! Such a log stays in its directory. `record_removals` adds a record that names the task, just before the
//! assignment with these names is lost. When the task is finally removed, `keep_or_delete_log` measures the
//! complete log, which from then on counts towards the limits.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use wharf_files::{Durability, write_atomically};
use wharf_model::ids::{TaskId, Timestamp};
use wharf_proto::v1::RemovedLog;
use wharf_runtime::logs::{Cursor, Start};

use super::Worker;
use crate::host::disk::is_disk_full;
use crate::tasks::task::{TaskAssignment, now};

/// Name of the record in the directory of a log. The number is the version of its format.
const RECORD_FILE: &str = "removed.1";
/// Limits for the logs of a node: their age, their number, and their size.
const MAX_AGE: Duration = Duration::from_secs(7 * 24 * 3600);
const MAX_LOGS: usize = 500;
const MAX_BYTES: u64 = 256 << 20;

/// Logs of removed tasks.
#[derive(Debug, Default)]
pub(super) struct RemovedLogs {
    logs: Mutex<BTreeMap<TaskId, KeptLog>>,
    /// Notified when logs are added.
    added: Notify,
}

#[derive(Debug)]
struct KeptLog {
    record: RemovedLog,
    /// Size of the complete log; `None` while the task's container may still write.
    bytes: Option<u64>,
}

impl RemovedLogs {
    /// Finds the logs that earlier agents have kept in `directory`. `exists` tells whether something of a
    /// task is still on the node. Its log may then still grow, and is not measured yet.
    pub(super) fn load(directory: &Path, exists: impl Fn(TaskId) -> bool) -> Self {
        let mut logs = BTreeMap::new();
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let Some(id) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            let Ok(content) = fs::read(entry.path().join(RECORD_FILE)) else { continue };
            // A power loss can damage a record. Without its time, the log counts as expired.
            let record = RemovedLog::decode(&content[..]).unwrap_or_default();
            logs.insert(id, KeptLog { record, bytes: (!exists(id)).then(|| measure_files(&entry.path())) });
        }
        RemovedLogs { logs: Mutex::new(logs), added: Notify::new() }
    }

    pub(super) fn contains(&self, task: TaskId) -> bool {
        self.logs.lock().contains_key(&task)
    }
}

/// Returns the size of a directory's files in bytes. Each counts with its length or its allocated blocks,
/// whichever is more.
fn measure_files(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len().max(file.blocks() * 512)).sum()
}

/// Returns the size of a log, or `None` if it has no lines on this node.
fn measure_log(directory: &Path) -> Option<u64> {
    let first_lines = Cursor::open(directory, Start::default()).ok()?.read().ok()?;
    (!first_lines.is_empty()).then(|| measure_files(directory))
}

/// Returns the record for the log of a task, or `None` if the log is not to be kept.
fn create_record(task: &TaskAssignment) -> Option<RemovedLog> {
    // The log of a task in a live migration is kept on the other node.
    if task.moving.is_some() {
        return None;
    }
    // An old stored assignment has no origin, which names the stack. Without it, nobody could tell who may
    // read the log.
    let origin = task.origin.as_ref()?;
    Some(RemovedLog {
        task_id: task.id.to_string(),
        task: task.name.clone(),
        service: task.service.clone(),
        stack: origin.stack.clone(),
        service_created: origin.service_created,
        removed: now().0,
        node_id: String::new(),
    })
}

/// Log that no longer grows, and counts towards the limits.
struct CompleteLog<'a> {
    id: TaskId,
    record: &'a RemovedLog,
    bytes: u64,
}

/// Returns the logs to evict: the expired ones, and then further logs until the limits of size and number are
/// kept.
fn select_surplus(logs: &BTreeMap<TaskId, KeptLog>, now: Timestamp, max_bytes: u64) -> Vec<TaskId> {
    let complete = logs
        .iter()
        .filter_map(|(id, log)| Some(CompleteLog { id: *id, record: &log.record, bytes: log.bytes? }));
    let (expired, mut kept): (Vec<_>, Vec<_>) =
        complete.partition(|log| now.duration_since(Timestamp(log.record.removed)) > MAX_AGE);
    let mut surplus: Vec<TaskId> = expired.into_iter().map(|log| log.id).collect();
    loop {
        let is_too_large = kept.iter().map(|log| log.bytes).sum::<u64>() > max_bytes;
        if !is_too_large && kept.len() <= MAX_LOGS {
            return surplus;
        }
        let Some(index) = choose_evicted(&kept, is_too_large) else { return surplus };
        surplus.push(kept.swap_remove(index).id);
    }
}

/// Returns the index of the next log to evict. It takes the stack with the largest share, in it the service
/// with the largest share, and of that service the oldest log. So a service that fails again and again does
/// not evict the logs of other services.
///
/// Shares are measured in bytes if `by_size` is set, and otherwise by the number of logs.
fn choose_evicted(logs: &[CompleteLog<'_>], by_size: bool) -> Option<usize> {
    let mut stacks: BTreeMap<&str, u64> = BTreeMap::new();
    let mut services: BTreeMap<&str, u64> = BTreeMap::new();
    for log in logs {
        let share = if by_size { log.bytes } else { 1 };
        *stacks.entry(log.record.stack.as_str()).or_default() += share;
        *services.entry(log.record.service.as_str()).or_default() += share;
    }
    (0..logs.len()).max_by_key(|index| {
        let record = logs[*index].record;
        (stacks[record.stack.as_str()], services[record.service.as_str()], Reverse(record.removed))
    })
}

impl Worker {
    /// Writes the records for the logs of tasks that are about to lose their assignment.
    pub(super) async fn record_removals(&self, tasks: &[TaskId]) {
        let mut records: Vec<(TaskId, PathBuf, RemovedLog)> = Vec::new();
        for &id in tasks {
            if let Some(record) = self.assignment(id).and_then(|task| create_record(&task)) {
                records.push((id, self.log_dir(id), record));
            }
        }
        if records.is_empty() {
            return;
        }
        let written = spawn_blocking(move || {
            // This fails if the task has never had a log, or the disk is full. The log is then deleted with
            // its task.
            records.retain(|(_, directory, record)| {
                let file = directory.join(RECORD_FILE);
                let content = record.encode_to_vec();
                write_atomically(&file, &content, 0o600, Durability::None).is_ok()
            });
            records
        });
        let written = written.await.unwrap_or_default().into_iter();
        let kept = written.map(|(id, _, record)| (id, KeptLog { record, bytes: None }));
        self.removed_logs.logs.lock().extend(kept);
        self.removed_logs.added.notify_one();
    }

    /// Takes back the removal of a task whose id is assigned again.
    ///
    /// If the worker still has the task, the log stays its log. Otherwise the log is deleted: after the
    /// restore of a cluster, the id can belong to another task, which must not get the old lines.
    pub(super) async fn forget_removal(&self, id: TaskId) {
        if self.removed_logs.logs.lock().remove(&id).is_none() {
            return;
        }
        let is_known = self.tasks.lock().contains_key(&id);
        if is_known {
            // If the record stays, the next agent finds it, and the next assignment removes it.
            let _ = fs::remove_file(self.log_dir(id).join(RECORD_FILE));
        } else {
            self.delete_log(id).await;
        }
    }

    /// Keeps the complete log of a removed task if it has a record and lines, and else deletes it.
    pub(super) async fn keep_or_delete_log(&self, id: TaskId) -> Result<()> {
        let directory = self.log_dir(id);
        let bytes = if self.removed_logs.contains(id) {
            spawn_blocking(move || measure_log(&directory)).await?
        } else {
            None
        };
        if bytes.is_none() {
            self.removed_logs.logs.lock().remove(&id);
            return Ok(self.components.runtime.remove_logs(&id.to_string()).await?);
        }
        self.removed_logs.logs.lock().entry(id).and_modify(|log| log.bytes = bytes);
        self.prune_removed_logs().await;
        Ok(())
    }

    /// Deletes the logs of removed tasks that exceed a limit, or all of them if the disk is full.
    pub(crate) async fn prune_removed_logs(&self) {
        let max_bytes = if is_disk_full(&self.components.node_config.data_dir).await { 0 } else { MAX_BYTES };
        let surplus = {
            let mut logs = self.removed_logs.logs.lock();
            let surplus = select_surplus(&logs, now(), max_bytes);
            logs.retain(|id, _| !surplus.contains(id));
            surplus
        };
        for id in surplus {
            self.delete_log(id).await;
        }
    }

    async fn delete_log(&self, task: TaskId) {
        if let Err(error) = self.components.runtime.remove_logs(&task.to_string()).await {
            tracing::warn!(%task, %error, "cannot delete the log of a removed task");
        }
    }

    /// Calls `visit` with the record of each log of a removed task.
    pub(crate) fn visit_removed_logs(&self, mut visit: impl FnMut(&RemovedLog)) {
        for log in self.removed_logs.logs.lock().values() {
            visit(&log.record);
        }
    }

    /// Waits until logs have been added since the last call.
    pub(crate) async fn wait_for_removed_logs(&self) {
        self.removed_logs.added.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::history::DAY;

    const NOW: Timestamp = Timestamp(100 * DAY);

    /// Returns logs with the ids from 0 on. Each has a service, an age and a size.
    fn create_logs<'a>(
        logs: impl IntoIterator<Item = (&'a str, u64, Option<u64>)>,
    ) -> BTreeMap<TaskId, KeptLog> {
        let create = |(service, age, bytes): (&str, u64, Option<u64>)| {
            let stack = service.split('/').next().unwrap().to_owned();
            let service = service.to_owned();
            let removed = NOW.0 - age;
            KeptLog { record: RemovedLog { stack, service, removed, ..RemovedLog::default() }, bytes }
        };
        (0..).map(TaskId).zip(logs.into_iter().map(create)).collect()
    }

    #[test]
    fn logs_expire_after_a_week() {
        let logs =
            create_logs([("a/b", 7 * DAY, Some(1)), ("a/b", 7 * DAY + 1, Some(1)), ("a/b", 9 * DAY, None)]);
        assert_eq!(select_surplus(&logs, NOW, MAX_BYTES), [TaskId(1)]);
        assert_eq!(select_surplus(&logs, NOW, 0), [TaskId(1), TaskId(0)], "the last one is still written");
    }

    #[test]
    fn the_service_with_the_largest_share_loses_its_oldest_logs() {
        let quiet = ("shop/db", DAY, Some(1));
        let crashes = (0..500).map(|number| ("shop/web", 1000 - number, Some(1)));
        assert_eq!(
            select_surplus(&create_logs([quiet].into_iter().chain(crashes)), NOW, MAX_BYTES),
            [TaskId(1)]
        );
        let logs = create_logs([quiet, ("shop/web", 1, Some(128 << 20)), ("shop/web", 2, Some(128 << 20))]);
        assert_eq!(select_surplus(&logs, NOW, MAX_BYTES), [TaskId(2)]);
        let logs = create_logs([("shop/db", DAY, Some(3)), ("blog/a", 2, Some(2)), ("blog/b", 1, Some(2))]);
        assert_eq!(select_surplus(&logs, NOW, 6), [TaskId(1)], "the share of the stack comes first");
    }

    #[test]
    fn a_log_with_a_damaged_record_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let whole = RemovedLog { removed: NOW.0, ..RemovedLog::default() }.encode_to_vec();
        for (id, content) in [("1", &whole[..]), ("2", &[0, 0, 0]), ("3", &[])] {
            fs::create_dir(directory.path().join(id)).unwrap();
            fs::write(directory.path().join(id).join(RECORD_FILE), content).unwrap();
        }
        fs::create_dir(directory.path().join("4")).unwrap();
        let logs = RemovedLogs::load(directory.path(), |_| false).logs.into_inner();
        assert_eq!(logs.len(), 3);
        assert_eq!(select_surplus(&logs, NOW, MAX_BYTES), [TaskId(2), TaskId(3)]);
    }
}
