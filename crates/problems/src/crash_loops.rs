//! Decides whether the tasks of a slot keep failing, and when a task has run long enough to show that they no
//! longer do.

use std::collections::BTreeMap;
use std::time::Duration;

use wharf_cluster::ids::to_millis;
use wharf_cluster::model::{self, ExecutionState, TaskState};
use wharf_proto::v1::{Service, Task};

use crate::services::SETTLING_TIME;

/// Number of restarts in a row from which a task keeps failing, and the time within which as many tasks have
/// ended.
pub(crate) const REPEATED_RESTARTS: u32 = 2;
pub(crate) const FAILURE_WINDOW: Duration = Duration::from_secs(10 * 60);
/// A task has to run this many times as long as its failed predecessor. Otherwise each slow crash would end
/// the problem.
const LIFETIME_FACTOR: u64 = 2;
/// Longest time after the last failure for which a slot keeps failing.
const MAX_SETTLING_TIME: Duration = Duration::from_secs(LIFETIME_FACTOR * FAILURE_WINDOW.as_secs());

/// Returns whether a task explains no problem: it runs, or its end is not a recent one of several.
#[must_use]
pub fn is_settled(task: &model::Task, now: u64) -> bool {
    match task.status.state {
        TaskState::Failed | TaskState::Rejected | TaskState::Complete => {
            task.restarts == 0 || task.status.since.plus(MAX_SETTLING_TIME).0 < now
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

/// Returns, for each current task whose predecessors have kept failing, the last time at which that is a
/// problem.
pub(crate) fn list_crash_loop_ends(service: &Service, tasks: &[Task]) -> Vec<u64> {
    // Failures of earlier runs are the results of these runs.
    let run = service.runs.iter().find(|run| run.state() == Some(ExecutionState::Running));
    let start = if service.schedule().is_some() { run.map_or(u64::MAX, |run| run.started) } else { 0 };
    let mut failures = BTreeMap::<(&str, u64), Vec<&Task>>::new();
    for task in tasks.iter().filter(|task| has_failed(service, task) && task.created >= start) {
        failures.entry((&task.name, task.template)).or_default().push(task);
    }
    failures.values_mut().for_each(|ends| ends.sort_by_key(|task| task.since));
    let find_end = |task: &Task| {
        let [.., earlier, last] = failures.get(&(&*task.name, task.template))?[..] else { return None };
        // The successor of a task that was lost or moved counts from 0 again, but its program is the same.
        let restarts = if service.has_runs() { task.restarts } else { task.restarts.max(last.restarts) };
        // The number of restarts is not reset while a task runs, so two ends can be months apart.
        if restarts < REPEATED_RESTARTS || last.since - earlier.since >= to_millis(FAILURE_WINDOW) {
            return None;
        }
        let lifetime = last.started.map_or(0, |started| last.since.saturating_sub(started));
        let settled = match task.state() {
            Some(TaskState::Running) => task
                .since
                .saturating_add(lifetime.saturating_mul(LIFETIME_FACTOR).max(to_millis(SETTLING_TIME))),
            _ => u64::MAX,
        };
        Some(settled.min(last.since.saturating_add(to_millis(MAX_SETTLING_TIME))))
    };
    // A task that has failed on a lost node is never told to stop, although it has a successor.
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
    current.filter_map(find_end).collect()
}
