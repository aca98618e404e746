//! Delay before the next task of a slot, after a task has ended by itself. The delay doubles with each
//! failure. After a task has run for [`STABLE_RUN_TIME`], only the delay of the restart policy applies.

use super::{context::SlotTasks, restart::ended_by_itself};
use std::time::Duration;
use wharf_model::{STABLE_RUN_TIME, Task, calculate_restart_delay, ids::Timestamp};

/// Returns the time between the end of `ended` and the start of its successor. `policy_delay` is the delay of
/// the restart policy.
pub(super) fn find_restart_delay(slot: &SlotTasks<'_>, ended: &Task, policy_delay: Duration) -> Duration {
    let previous = slot.tasks.iter().rev().find(|task| task.id < ended.id && task.node.is_some());
    let has_failed_too = |previous: &Task| {
        previous.template_version == ended.template_version
            && ended_by_itself(previous)
            && !was_stable(previous)
    };
    // Delays are not stored, so the previous one is derived: it is the time from the end of the previous task
    // (`status.since`) to the attempt of `ended`.
    let previous_delay = previous
        .filter(|previous| has_failed_too(previous))
        .map(|previous| find_attempt_start(ended).duration_since(previous.status.since));
    calculate_restart_delay(policy_delay, find_run_time(ended), previous_delay)
}

/// Returns the earliest time for preparing a successor of `ended`; `None` if it can be prepared at once.
/// Usually a successor is prepared while it waits for its start. But if `ended` failed during its own
/// preparation, because of its image or its node, the successor would fail at once as well.
pub(super) fn find_next_preparation_time(slot: &SlotTasks<'_>, ended: &Task) -> Option<Timestamp> {
    // The delay of the restart policy applies to starts, not to preparations.
    const NO_POLICY_DELAY: Duration = Duration::ZERO;
    let failed_early = ended_by_itself(ended) && !ended.status.has_started();
    failed_early.then(|| ended.status.since.plus(find_restart_delay(slot, ended, NO_POLICY_DELAY)))
}

fn was_stable(task: &Task) -> bool {
    find_run_time(task) >= STABLE_RUN_TIME
}

/// Returns how long an ended task was in the state `Running`.
fn find_run_time(task: &Task) -> Duration {
    task.status.running.map_or(Duration::ZERO, |running| task.status.since.duration_since(running))
}

/// Returns when the failed attempt of `task` began. If the task failed during its preparation, that is its
/// creation. Otherwise it is the end of its restart delay (`hold_until`), for which only the start of the
/// container waits.
fn find_attempt_start(task: &Task) -> Timestamp {
    match task.hold_until {
        Some(until) if task.status.has_started() => task.created.max(until),
        _ => task.created,
    }
}
