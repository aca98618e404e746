//! Detects crash loops, and decides when they are over.
//!
//! A slot is in a crash loop if it was restarted repeatedly, and its last two failures with the current
//! template were within [`FAILURE_WINDOW`]. The loop is over when the current task has run twice as long as
//! its failed predecessor (and at least [`SETTLING_TIME`]), and at the latest [`MAX_SETTLING_TIME`] after the
//! last failure.

use std::collections::BTreeMap;
use std::time::Duration;

use wharf_cluster::ids::Timestamp;
use wharf_cluster::model::{self, ExecutionState, TaskState};
use wharf_proto::v1::{Service, Task};

use crate::services::SETTLING_TIME;

/// Number of consecutive restarts from which a slot can be in a crash loop.
pub(crate) const REPEATED_RESTARTS: u32 = 2;
/// Two failures belong to a crash loop if they are less than this time apart.
pub(crate) const FAILURE_WINDOW: Duration = Duration::from_secs(10 * 60);
/// A task has to run this many times as long as its failed predecessor. Otherwise, a program that crashes
/// late would seem to recover before each crash.
const LIFETIME_FACTOR: u64 = 2;
/// Longest time after the last failure for which a slot keeps failing.
const MAX_SETTLING_TIME: Duration = Duration::from_secs(LIFETIME_FACTOR * FAILURE_WINDOW.as_secs());

/// Returns whether a task is irrelevant for finding problems: it is a running task of a service, or it has
/// ended and cannot be part of a current crash loop.
#[must_use]
pub fn is_settled(task: &model::Task, now: Timestamp) -> bool {
    match task.status.state {
        TaskState::Failed | TaskState::Rejected | TaskState::Complete => {
            task.restarts == 0 || task.status.since.plus(MAX_SETTLING_TIME) < now
        }
        TaskState::Running => task.status.container.is_none(),
        state => state.is_final(),
    }
}

pub(crate) fn has_ended_by_itself(task: &Task) -> bool {
    matches!(task.state(), Some(TaskState::Failed | TaskState::Rejected | TaskState::Complete))
}

/// Returns whether a task has ended against the purpose of its service. The purpose of a job is to complete.
pub(crate) fn has_failed(service: &Service, task: &Task) -> bool {
    has_ended_by_itself(task) && !(service.is_job() && task.state() == Some(TaskState::Complete))
}

/// Returns, for each current task that is in a crash loop, the time at which the loop will be over unless the
/// task fails again.
pub(crate) fn list_crash_loop_ends(service: &Service, tasks: &[Task]) -> Vec<Timestamp> {
    // For a scheduled job, only failures of the current run count. Earlier failures are reported as the
    // results of their runs.
    let run = service.runs.iter().find(|run| run.state() == Some(ExecutionState::Running));
    let start = if service.schedule().is_some() { run.map_or(u64::MAX, |run| run.started) } else { 0 };
    // Failed tasks by slot name and template, the latest failure last.
    let mut failures = BTreeMap::<(&str, u64), Vec<&Task>>::new();
    for task in tasks.iter().filter(|task| has_failed(service, task) && task.created >= start) {
        failures.entry((&task.name, task.template)).or_default().push(task);
    }
    failures.values_mut().for_each(|ends| ends.sort_by_key(|task| task.since));

    // A task that has failed on a lost node is never told to stop. So it is recognised as replaced by a newer
    // task in its slot.
    let mut newest = BTreeMap::<&str, u64>::new();
    for task in tasks {
        let created = newest.entry(&task.name).or_default();
        *created = task.created.max(*created);
    }
    let is_replaced =
        |task: &Task| has_ended_by_itself(task) && newest.get(&*task.name) > Some(&task.created);
    let current = tasks
        .iter()
        .filter(|task| !task.must_stop() && task.state() != Some(TaskState::Complete) && !is_replaced(task));
    current
        .filter_map(|task| find_crash_loop_end(service, task, failures.get(&(&*task.name, task.template))?))
        .collect()
}

/// Returns the time at which the crash loop of a task's slot will be over, or `None` if there is no crash
/// loop. `failures` are the failed tasks of the slot, the latest last.
fn find_crash_loop_end(service: &Service, task: &Task, failures: &[&Task]) -> Option<Timestamp> {
    let [.., earlier, last] = failures else { return None };
    // The successor of a task that was lost or moved counts its restarts from 0 again, but runs the same
    // program.
    let restarts = if service.has_runs() { task.restarts } else { task.restarts.max(last.restarts) };
    // The number of restarts is not reset while a task runs, so two failures can be months apart.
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
