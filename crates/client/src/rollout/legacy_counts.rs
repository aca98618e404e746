//! Counts tasks for older controllers. Those that do not support feature level 9 send no `Service::verdict`.

use super::status::{count_reached, describe_failures, restart_hint, restart_policy};
use std::collections::BTreeMap;
use wharf_cluster::model::{RestartCondition, TaskState};
use wharf_proto::v1::{Service, Task};

/// Number of failures of one slot after which further attempts are expected to fail as well.
const MAX_SLOT_FAILURES: u32 = 3;

/// Place of a task in its service: the slot number, or the node ID for a global service.
type Slot<'a> = (u32, &'a str);

fn slot(task: &Task) -> Slot<'_> {
    // The tasks of a global service have no slot number. Each one has its own node instead.
    (task.slot, if task.slot == 0 { &task.node_id } else { "" })
}

/// Returns the reason for giving up, if a slot has failed so often that further attempts are expected to fail
/// as well.
pub(super) fn explain_repeated_failures(
    service: &Service,
    tasks: &[&Task],
    is_old: impl Fn(&Task) -> bool,
) -> Option<String> {
    let (condition, max_restarts) = restart_policy(service);
    let max_failures = match (condition, max_restarts) {
        (Some(RestartCondition::None), _) => 1,
        // The first start is not a restart.
        (_, Some(restarts)) => MAX_SLOT_FAILURES.min(restarts.saturating_add(1)),
        (_, None) => MAX_SLOT_FAILURES,
    };
    // Only failures of the current version count. Even if only the placement differs, new tasks may run on
    // other nodes and succeed. Failures from before the change count only if the policy never restarts tasks.
    let is_counted = |task: &&&Task| {
        task.template == service.template && (condition == Some(RestartCondition::None) || !is_old(task))
    };
    // Number of failures and the latest failed task of each slot.
    let mut failures: BTreeMap<Slot<'_>, (u32, &Task)> = BTreeMap::new();
    for task in tasks.iter().filter(is_counted) {
        // A task that must run permanently has failed if it exits, even with code 0.
        let ends_early = task.state() == Some(TaskState::Complete)
            && condition == Some(RestartCondition::Any)
            && !service.is_job();
        if matches!(task.state(), Some(TaskState::Failed | TaskState::Rejected)) || ends_early {
            let (count, latest) = failures.entry(slot(task)).or_insert((0, task));
            *count += 1;
            if task.since >= latest.since {
                *latest = task;
            }
        }
    }
    let (count, last) = failures.into_values().find(|(count, _)| *count >= max_failures)?;
    let has_no_restarts_left =
        condition == Some(RestartCondition::None) || max_restarts.is_some_and(|restarts| count > restarts);
    // A task that has not started may have failed because of its node. The cluster then tries again anyway.
    let has_started = last.started.is_some() || last.exit_code.is_some();
    let hint = if has_no_restarts_left && has_started { restart_hint(&service.name) } else { String::new() };
    Some(describe_failures(last, count as usize) + &hint)
}

/// Returns `count_reached`, with a fallback for controllers of Wharf 0.1.0. They do not count completed tasks
/// in `finished`, so the client also derives that number from `tasks`, and uses the larger result.
pub(super) fn count_reached_with_fallback(service: &Service, tasks: &[&Task]) -> u32 {
    // The count of a job is `completed`, which does not depend on `finished`.
    if service.is_job() {
        return count_reached(service);
    }
    count_reached(service).max(service.up_to_date + count_finished_tasks(service, tasks))
}

/// Derives `Service::finished` from the tasks of a service that is not a job: counts the completed tasks that
/// the restart policy does not restart.
fn count_finished_tasks(service: &Service, tasks: &[&Task]) -> u32 {
    let (condition, _) = restart_policy(service);
    if condition == Some(RestartCondition::Any) {
        return 0;
    }
    // Versions that differ only in their placement count as current, because such an update does not replace
    // completed tasks.
    let is_current = |task: &&&Task| service.is_equivalent_version(task.template);
    let ended =
        tasks.iter().filter(is_current).filter(|task| task.state() == Some(TaskState::Complete)).count();
    u32::try_from(ended).unwrap_or(u32::MAX)
}
