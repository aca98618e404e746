//! Outbox for the statuses of the node's tasks. The worker sets them, and the session sends them to the
//! controller. Only the latest status of a task is kept:
//!
//! ```text
//! set --> unsent --take--> unacknowledged --mark_stored--> acknowledged
//!           ^                    |                              |
//!           +---- set, or mark_all_unsent for a new session ----+
//! ```
//!
//! While no controller is reachable, the node may restart an ended task by itself. The end is then *held
//! back*, because controllers must never see a task return from a final state.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use wharf_model::{TaskState, ids::TaskId};
use wharf_proto::v1::TaskReport;

use crate::tasks::task::Status;

/// Number of tasks that wait for their start, from which the node collects their statuses. The node's last
/// starts are reported at once, so a deployment ends no later.
const MANY_STARTS: usize = 8;
/// Shortest time between two batches while statuses are collected. Each batch costs a write on all
/// controllers, a round of the orchestrator, and an update for each watcher and for each node in its network.
const COLLECTION_TIME: Duration = Duration::from_millis(250);

/// Latest status of each task, and the set of tasks whose status must still be sent. Intermediate states need
/// not be sent: states only move forward, and a controller accepts a state that skips others.
#[derive(Debug, Default)]
pub struct Reports {
    state: Mutex<ReportState>,
    has_unsent: Notify,
    /// Notified when controllers have stored statuses, and when the session ends.
    stored: Notify,
}

#[derive(Debug, Default)]
struct ReportState {
    statuses: BTreeMap<TaskId, Status>,
    unsent: BTreeSet<TaskId>,
    /// Tasks whose status was sent, but not acknowledged yet.
    unacknowledged: BTreeSet<TaskId>,
    /// Tasks whose current status a controller may have received. Includes the statuses of an earlier agent.
    sent: BTreeSet<TaskId>,
    /// Tasks whose current status the controllers have stored.
    acknowledged: BTreeSet<TaskId>,
    /// Tasks that this node is about to start again without controllers. Their ends are not reported until
    /// that has failed.
    held_back: BTreeSet<TaskId>,
    /// Set once this agent sends nothing any more. The next one sends all stored statuses.
    withholds_all: bool,
    /// Set while there is a session with a controller.
    is_connected: bool,
    /// Tasks whose current status may wait for further statuses.
    collected: BTreeSet<TaskId>,
    /// Time of the session's last batch.
    last_taken: Option<Instant>,
}

impl ReportState {
    /// Returns until when the unsent statuses wait for further statuses, or `None` if they are due.
    fn find_end_of_collection(&self, now: Instant) -> Option<Instant> {
        let end = self.last_taken.map(|last| last + COLLECTION_TIME).filter(|end| *end > now)?;
        let statuses = self.collected.iter().rev().filter_map(|task| self.statuses.get(task));
        let mut waiting = statuses.filter(|status| status.state < TaskState::Starting);
        (self.unsent.is_subset(&self.collected) && waiting.nth(MANY_STARTS - 1).is_some()).then_some(end)
    }
}

impl Reports {
    /// Starts with the statuses that an earlier agent stored. All of them will be sent.
    pub fn new(statuses: impl IntoIterator<Item = (TaskId, Status)>) -> Self {
        let statuses: BTreeMap<TaskId, Status> = statuses.into_iter().collect();
        Reports {
            state: Mutex::new(ReportState {
                unsent: statuses.keys().copied().collect(),
                sent: statuses.keys().copied().collect(),
                statuses,
                ..ReportState::default()
            }),
            ..Reports::default()
        }
    }

    /// Returns a task's status, or `None` if the task has none.
    pub fn get(&self, task: TaskId) -> Option<Status> {
        self.state.lock().statuses.get(&task).cloned()
    }

    /// Sets a task's status, and marks it to be sent.
    pub fn set(&self, task: TaskId, status: Status) {
        self.insert(task, status, /* may_wait */ false);
    }

    /// Sets a task's status. With `may_wait`, it is collected with other statuses while many tasks start.
    pub(crate) fn insert(&self, task: TaskId, status: Status, may_wait: bool) {
        let mut state = self.state.lock();
        if may_wait {
            state.collected.insert(task);
        } else {
            state.collected.remove(&task);
        }
        state.statuses.insert(task, status);
        state.unsent.insert(task);
        state.sent.remove(&task);
        state.acknowledged.remove(&task);
        state.held_back.remove(&task);
        drop(state);
        self.has_unsent.notify_one();
    }

    /// Holds back the status of a task that this node starts again without controllers, until the next status
    /// or [`Reports::release`]. Returns false, and holds nothing back, in these cases:
    ///
    /// * There is a session with a controller.
    /// * The controllers have acknowledged the status.
    /// * A controller may have received the status, and `allows_received` is false.
    pub fn hold_back(&self, task: TaskId, allows_received: bool) -> bool {
        let mut state = self.state.lock();
        let is_allowed = !state.is_connected
            && !state.acknowledged.contains(&task)
            && (allows_received || !state.sent.contains(&task));
        if is_allowed {
            state.held_back.insert(task);
        }
        is_allowed
    }

    /// Marks the status of a task to be sent again, unless the task has ended.
    pub(crate) fn repeat(&self, task: TaskId) {
        let mut state = self.state.lock();
        if state.statuses.get(&task).is_some_and(|status| !status.state.is_final()) {
            state.unsent.insert(task);
        }
        drop(state);
        self.has_unsent.notify_one();
    }

    /// Leaves all further reports to the next agent.
    pub(crate) fn withhold_all(&self) {
        self.state.lock().withholds_all = true;
        self.stored.notify_waiters();
    }

    /// Lets a status that was held back be sent.
    pub fn release(&self, task: TaskId) {
        self.state.lock().held_back.remove(&task);
        self.has_unsent.notify_one();
    }

    /// Removes a task.
    pub fn remove(&self, task: TaskId) {
        let mut state = self.state.lock();
        state.statuses.remove(&task);
        state.collected.remove(&task);
        state.unsent.remove(&task);
        state.unacknowledged.remove(&task);
        state.sent.remove(&task);
        state.acknowledged.remove(&task);
        state.held_back.remove(&task);
        drop(state);
        self.stored.notify_waiters();
    }

    /// Marks all statuses to be sent, as the next controller may have none of them.
    pub fn mark_all_unsent(&self) {
        let mut state = self.state.lock();
        state.unsent = state.statuses.keys().copied().collect();
        state.unacknowledged.clear();
        state.last_taken = None;
        drop(state);
        self.has_unsent.notify_one();
    }

    /// Records that the controllers have stored all statuses that were taken. The session takes no further
    /// statuses until it has called this, so one acknowledgement covers all of them.
    pub fn mark_stored(&self) {
        let mut state = self.state.lock();
        let stored = std::mem::take(&mut state.unacknowledged);
        // A task whose status has changed since it was taken is unsent again, so its current status is not
        // acknowledged.
        let acknowledged: Vec<TaskId> = stored.difference(&state.unsent).copied().collect();
        state.acknowledged.extend(acknowledged);
        drop(state);
        self.stored.notify_waiters();
    }

    /// Records whether there is a session with a controller.
    pub fn set_connected(&self, is_connected: bool) {
        self.state.lock().is_connected = is_connected;
        self.stored.notify_waiters();
    }

    /// Returns the tasks whose current status the controllers may not have stored yet.
    pub fn unstored_tasks(&self) -> BTreeSet<TaskId> {
        let state = self.state.lock();
        state.unsent.union(&state.unacknowledged).copied().collect()
    }

    /// Waits until the controllers have stored the current status of a task. Returns at once without a
    /// controller.
    pub async fn wait_until_stored(&self, task: TaskId) {
        loop {
            // Subscribe before the check, so that no notification is lost between the check and `await`.
            let mut stored = pin!(self.stored.notified());
            stored.as_mut().enable();
            {
                let state = self.state.lock();
                let is_waiting = state.unsent.contains(&task) || state.unacknowledged.contains(&task);
                if !is_waiting || !state.is_connected || state.withholds_all {
                    return;
                }
            }
            stored.await;
        }
    }

    /// Waits until statuses are due, and takes up to `limit` of them.
    pub async fn take(&self, limit: usize) -> Vec<TaskReport> {
        loop {
            let end_of_collection = self.state.lock().find_end_of_collection(Instant::now());
            if let Some(end) = end_of_collection {
                // A new status may end the collection early.
                let _ = timeout_at(end, self.has_unsent.notified()).await;
                continue;
            }
            let reports = self.try_take(limit);
            if !reports.is_empty() {
                self.state.lock().last_taken = Some(Instant::now());
                return reports;
            }
            self.has_unsent.notified().await;
        }
    }

    /// Takes up to `limit` statuses to send, without waiting.
    pub fn try_take(&self, limit: usize) -> Vec<TaskReport> {
        let mut state = self.state.lock();
        if state.withholds_all {
            return Vec::new();
        }
        let due: Vec<TaskId> = state.unsent.difference(&state.held_back).take(limit).copied().collect();
        let mut reports = Vec::with_capacity(due.len());
        for task in due {
            if let Some(status) = state.statuses.get(&task) {
                reports.push(status.report(task));
            }
            state.unsent.remove(&task);
            state.unacknowledged.insert(task);
            state.sent.insert(task);
        }
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn only_the_latest_status_is_sent_and_all_are_sent_again_on_request() {
        let reports = Reports::default();
        for state in [TaskState::Accepted, TaskState::Preparing, TaskState::Running] {
            reports.set(TaskId(1), Status::new(state, ""));
        }
        reports.set(TaskId(2), Status::new(TaskState::Failed, "no"));
        let sent = reports.take(10).await;
        let states: Vec<&str> = sent.iter().map(|report| report.state.as_str()).collect();
        assert_eq!(states, ["running", "failed"]);
        assert!(reports.try_take(10).is_empty());
        reports.remove(TaskId(2));
        reports.mark_all_unsent();
        assert_eq!(reports.take(10).await.len(), 1);
    }

    /// Returns the outbox of a node that has reported the tasks 1 to `count` as preparing.
    async fn create_busy_outbox(count: u64) -> Reports {
        let reports = Reports::default();
        (1..=count).for_each(|id| reports.insert(TaskId(id), Status::new(TaskState::Preparing, ""), true));
        reports.take(100).await;
        reports
    }

    #[tokio::test]
    async fn starts_are_collected_for_a_limited_time_while_many_tasks_wait() {
        let start = Instant::now();
        let reports = create_busy_outbox(20).await;
        reports.insert(TaskId(1), Status::new(TaskState::Running, ""), true);
        assert_eq!(reports.take(100).await.len(), 1);
        assert!(start.elapsed() >= COLLECTION_TIME);
    }

    #[tokio::test]
    async fn an_urgent_status_or_the_last_starts_end_the_collection() {
        let running = Status::new(TaskState::Running, "");
        for (tasks, may_wait) in [(20, false), (9, true)] {
            let reports = create_busy_outbox(tasks).await;
            // The collection does not end by itself, however slow the machine is.
            reports.state.lock().last_taken = Some(Instant::now() + Duration::from_secs(3600));
            reports.insert(TaskId(1), running.clone(), true);
            let mut batch = pin!(reports.take(100));
            assert!(batch.as_mut().now_or_never().is_none());
            reports.insert(TaskId(2), running.clone(), may_wait);
            assert_eq!(batch.now_or_never().map(|batch| batch.len()), Some(2));
        }
    }

    #[tokio::test]
    async fn the_end_of_a_task_that_starts_again_without_controllers_is_not_sent() {
        let reports = Reports::default();
        let failed = || Status::new(TaskState::Failed, "exit code 1");
        reports.set(TaskId(1), failed());
        assert!(reports.hold_back(TaskId(1), false) && reports.try_take(10).is_empty());
        reports.set(TaskId(1), Status::new(TaskState::Running, ""));
        assert_eq!(reports.try_take(10).len(), 1);
        // A controller may know of this end, although it has not confirmed that.
        reports.set(TaskId(1), failed());
        assert_eq!(reports.try_take(10).len(), 1);
        reports.mark_all_unsent();
        assert!(!reports.hold_back(TaskId(1), false) && reports.hold_back(TaskId(1), true));
        reports.release(TaskId(1));
        assert_eq!(reports.try_take(10).len(), 1);
        reports.mark_stored();
        assert!(!reports.hold_back(TaskId(1), true), "the controllers replace the task");
        reports.set(TaskId(1), failed());
        reports.set_connected(true);
        assert!(!reports.hold_back(TaskId(1), true), "the controllers decide");
    }

    #[tokio::test]
    async fn a_status_counts_as_stored_when_it_was_acknowledged() {
        let reports = Reports::default();
        reports.set(TaskId(1), Status::new(TaskState::Running, ""));
        // Without a controller, nobody waits.
        reports.wait_until_stored(TaskId(1)).await;
        reports.set_connected(true);
        let is_stored = || reports.wait_until_stored(TaskId(1)).now_or_never().is_some();
        assert!(!is_stored());
        assert_eq!(reports.take(10).await.len(), 1);
        assert!(!is_stored());
        // The next change is not covered by the acknowledgement of the first one.
        reports.set(TaskId(1), Status::new(TaskState::Running, "again"));
        reports.mark_stored();
        assert!(!is_stored());
        assert_eq!(reports.unstored_tasks(), [TaskId(1)].into());
        reports.take(10).await;
        assert_eq!(reports.unstored_tasks(), [TaskId(1)].into());
        reports.mark_stored();
        assert!(is_stored() && reports.unstored_tasks().is_empty());
    }
}
