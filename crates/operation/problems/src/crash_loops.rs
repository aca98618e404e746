//! Detects crash loops, and decides when they are over.
//!
//! A slot is in a crash loop if it was restarted at least [`REPEATED_RESTARTS`] times in a row, and its last
//! two failures with the current template were less than [`FAILURE_WINDOW`] apart. A reboot of the node is
//! not a failure of the program.
//!
//! The loop is over at the earlier of these times:
//!
//! * when the current task has run twice as long as its failed predecessor, and at least [`SETTLING_TIME`];
//! * [`MAX_SETTLING_TIME`] after the last failure.
//!
//! In the API's `Task`, times are milliseconds since the Unix epoch, and `since` is the time at which the
//! task entered its present state. For a failed task, that is the time of the failure.

use std::collections::BTreeMap;
use std::time::Duration;

use wharf_model as model;
use wharf_model::{ExecutionState, TaskState, ids::Timestamp};
use wharf_proto::v1::{Service, Task};

use crate::services::SETTLING_TIME;

/// Number of consecutive restarts from which a slot can be in a crash loop.
pub(crate) const REPEATED_RESTARTS: u32 = 2;
/// Two failures belong to a crash loop if they are less than this time apart.
pub(crate) const FAILURE_WINDOW: Duration = Duration::from_secs(10 * 60);
/// A task has to run this many times as long as its failed predecessor. Otherwise, a program that crashes
/// late would seem to recover before each crash.
const LIFETIME_FACTOR: u64 = 2;
/// Longest time after its last failure for which a slot is considered to be in a crash loop.
const MAX_SETTLING_TIME: Duration = Duration::from_secs(LIFETIME_FACTOR * FAILURE_WINDOW.as_secs());

/// Returns whether a task is irrelevant for finding problems: it is a running task of a service with enough
/// memory, or it has ended and cannot be part of a current crash loop.
#[must_use]
pub fn is_settled(task: &model::Task, now: Timestamp) -> bool {
    match task.status.state {
        TaskState::Failed | TaskState::Rejected | TaskState::Complete => {
            task.restarts == 0 || task.status.since.plus(MAX_SETTLING_TIME) < now
        }
        // Only a standalone container has this status. It restarts within one task, so it can be in a crash
        // loop while its task is running.
        TaskState::Running => task.status.container.is_none() && !task.status.hindrances.lacks_memory,
        state => state.is_final(),
    }
}

pub(crate) fn has_ended_by_itself(task: &Task) -> bool {
    matches!(task.state(), Some(TaskState::Failed | TaskState::Rejected | TaskState::Complete))
}

/// Returns whether a task has ended by itself although it should not have. Even the exit code 0 is a failure,
/// except for a job.
pub(crate) fn has_failed(service: &Service, task: &Task) -> bool {
    has_ended_by_itself(task) && !(service.is_job() && task.state() == Some(TaskState::Complete))
}

/// Returns, for each current task that is in a crash loop, the time at which the loop will be over unless the
/// task fails again.
pub(crate) fn list_crash_loop_ends(service: &Service, tasks: &[Task]) -> Vec<Timestamp> {
    let failures = group_failures(service, tasks);

    // A failed task is usually told to stop when it is replaced, but that never happens on a lost node. So a
    // task also counts as replaced if its slot has a newer task.
    let mut newest_creation_by_slot = BTreeMap::<&str, u64>::new();
    for task in tasks {
        let newest = newest_creation_by_slot.entry(&task.name).or_default();
        *newest = task.created.max(*newest);
    }
    let is_replaced = |task: &Task| {
        has_ended_by_itself(task)
            && newest_creation_by_slot.get(&*task.name).is_some_and(|newest| *newest > task.created)
    };
    let current_tasks = tasks
        .iter()
        .filter(|task| !task.must_stop() && task.state() != Some(TaskState::Complete) && !is_replaced(task));
    current_tasks
        .filter_map(|task| find_crash_loop_end(service, task, failures.get(&(&*task.name, task.template))?))
        .collect()
}

/// Groups the failed tasks by their name, which identifies the slot, and their template version. In each
/// group, the latest failure comes last.
fn group_failures<'a>(service: &Service, tasks: &'a [Task]) -> BTreeMap<(&'a str, u64), Vec<&'a Task>> {
    // For a scheduled job, only the tasks of the current run count, and none between runs. Earlier failures
    // are reported as the results of their runs.
    let earliest_creation = if service.schedule().is_some() {
        let current_run = service.runs.iter().find(|run| run.state() == Some(ExecutionState::Running));
        current_run.map_or(u64::MAX, |run| run.started)
    } else {
        0
    };
    let mut failures = BTreeMap::<(&str, u64), Vec<&Task>>::new();
    for task in tasks.iter().filter(|task| {
        has_failed(service, task) && !task.ended_with_machine && task.created >= earliest_creation
    }) {
        failures.entry((&task.name, task.template)).or_default().push(task);
    }
    for group in failures.values_mut() {
        group.sort_by_key(|task| task.since);
    }
    failures
}

/// Returns the time at which the crash loop of a task's slot will be over, or `None` if there is no crash
/// loop. `failures` are the failed tasks of the slot, the latest last.
fn find_crash_loop_end(service: &Service, task: &Task, failures: &[&Task]) -> Option<Timestamp> {
    let [.., earlier, last] = failures else { return None };
    // The successor of a task that was lost or moved counts its restarts from 0 again, although it runs the
    // same program. So the count of the last failed task is used if it is higher. That does not apply to a
    // job with separate runs, where the failed task may belong to another run.
    let restarts = if service.has_runs() { task.restarts } else { task.restarts.max(last.restarts) };
    // The number of restarts alone proves no loop: it is not reset while a task runs, so the failures can be
    // months apart.
    if restarts < REPEATED_RESTARTS || Duration::from_millis(last.since - earlier.since) >= FAILURE_WINDOW {
        return None;
    }
    let latest_end = Timestamp(last.since).plus(MAX_SETTLING_TIME);
    if task.state() != Some(TaskState::Running) {
        return Some(latest_end);
    }
    let last_lifetime = last.started.map_or(0, |started| last.since.saturating_sub(started));
    let required_lifetime =
        Duration::from_millis(last_lifetime.saturating_mul(LIFETIME_FACTOR)).max(SETTLING_TIME);
    Some(Timestamp(task.since).plus(required_lifetime).min(latest_end))
}
