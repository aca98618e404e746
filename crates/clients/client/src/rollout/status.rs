//! Decides whether a service has reached its desired state, is still changing, or has failed. Commands that
//! change services wait for this.
//!
//! If a release replaces the tasks of a service, `released_status` follows the leader's verdict. For other
//! changes, such as scaling, `service_status` checks, in this order:
//!
//! 1. The service is being removed: pending, or done if only tasks on nodes that are down remain.
//! 2. No node can ever run the service: failed.
//! 3. Its canary waits for a user: done, because waiting longer is useless.
//! 4. A slot has used up its restart attempts: failed.
//! 5. Enough tasks have reached their desired state, and no old task remains: done.
//! 6. The controller says that a slot keeps failing (`Service::verdict`): failed. It may retry for ever.
//! 7. Otherwise the service is pending.
//!
//! Each change of a service's template creates a numbered *version*. The fields `Service::template` and
//! `Task::template` hold such a number: that of the current version, and that of the task's version.
//!
//! The controller sends these counts in `Service`:
//!
//! | field | counts | overlap |
//! |---|---|---|
//! | `desired` | tasks that should run; for a job, slots that have to complete | |
//! | `running` | tasks of any version that run and need not stop | includes `up_to_date` |
//! | `up_to_date` | running tasks that match the current version | part of `running` |
//! | `finished` | slots whose task has completed and is not restarted | not in `running` |
//! | `completed` | slots of a job that have completed; 0 for other services | for a job, equal to `finished` |
//! | `preempted` | slots without a node, because a service of the same stack has preempted their tasks | not in `running` |
//!
//! Other fields say why tasks do not start:
//!
//! | field | meaning |
//! |---|---|
//! | `unplaced` | for each version, the reason why its tasks have no node at present |
//! | `unplaceable` | true if that reason lasts until a user changes the service or a node |
//! | `waiting` | text that names what the service waits for, such as a dependency or its first node; else empty |

use wharf_model::{ExecutionState, NodeState, RestartCondition, RolloutState, TaskState, keywords::Keyword};
use wharf_proto::{
    display::task_state,
    v1::{Rollout, Service, Task},
};

/// Status of a service that is being changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceStatus {
    /// The service has reached its desired state.
    Done,
    /// The service is still changing. The text says what it waits for, if that is known.
    Pending(String),
    /// The service will not reach its desired state without a change.
    Failed(String),
}

/// Returns the status of a service for which no release has a verdict, as after scaling. `is_old` returns
/// whether a task had already ended before the change.
pub fn service_status(service: &Service, tasks: &[&Task], is_old: impl Fn(&Task) -> bool) -> ServiceStatus {
    if let Some(status) = find_obstacle(service, tasks) {
        return status;
    }
    if service.rollout.as_ref().is_some_and(|rollout| rollout.awaits_promotion) {
        return ServiceStatus::Done;
    }
    if let Some(reason) = explain_exhausted_attempts(service, tasks) {
        return ServiceStatus::Failed(reason);
    }
    if count_settled(service) < service.desired
        && let Some(reason) = explain_repeated_failures(service, tasks, is_old)
    {
        return ServiceStatus::Failed(reason);
    }
    compare_counts(service, tasks)
}

/// Returns the status of a service whose tasks a release replaces. Only the leader decides that they have
/// failed. `is_pending` is true until it has decided that they work.
pub fn released_status(service: &Service, tasks: &[&Task], is_pending: bool) -> ServiceStatus {
    if let Some(status) = find_obstacle(service, tasks) {
        return status;
    }
    let rollout =
        service.rollout.as_ref().filter(|rollout| rollout.state().is_some_and(RolloutState::is_active));
    // A rollout never ends while the slot of a preempted task has no node.
    let awaits_verdict = service.preempted == 0 || rollout.is_some_and(|rollout| rollout.canary);
    match rollout {
        // Only a user can promote the canary, so waiting longer is useless.
        Some(rollout) if rollout.awaits_promotion => return ServiceStatus::Done,
        Some(rollout) if awaits_verdict => return ServiceStatus::Pending(describe_rollout(service, rollout)),
        _ => {}
    }
    if !is_pending && let Some(reason) = explain_exhausted_attempts(service, tasks) {
        return ServiceStatus::Failed(reason);
    }
    match compare_counts(service, tasks) {
        ServiceStatus::Done if is_pending && awaits_verdict => {
            ServiceStatus::Pending("monitoring new tasks".to_owned())
        }
        status => status,
    }
}

/// Returns the status of a service that a person has stopped. `is_pending` is true if a release waits for it.
pub(super) fn stopped_status(service: &Service, is_pending: bool) -> ServiceStatus {
    let name = &service.name;
    if is_pending {
        ServiceStatus::Failed(format!("it was stopped; to continue its update: wharf start {name}"))
    } else {
        ServiceStatus::Done
    }
}

/// Returns the reason for giving up on a slot that keeps failing after the leader has accepted its service.
/// Its release stays good. Jobs and services without restarts end by their exhausted attempts instead.
pub(super) fn explain_later_failures(
    service: &Service,
    tasks: &[&Task],
    is_old: impl Fn(&Task) -> bool,
) -> Option<String> {
    let is_retried = !service.is_job() && find_restart_condition(service) != Some(RestartCondition::None);
    if !is_retried || count_settled(service) >= service.desired {
        return None;
    }
    explain_repeated_failures(service, tasks, is_old)
}

/// Returns the status of a service that is being removed, or that no node can run. The cluster would wait for
/// a suitable node for ever.
fn find_obstacle(service: &Service, tasks: &[&Task]) -> Option<ServiceStatus> {
    if service.removing {
        // Its record stays until the node returns, while the rest of the change is complete.
        let waits_for_lost_node =
            tasks.iter().any(|task| !is_final(task)) && !tasks.iter().any(|task| is_active(task));
        return Some(if waits_for_lost_node {
            ServiceStatus::Done
        } else {
            ServiceStatus::Pending("removing".to_owned())
        });
    }
    explain_no_matching_node(service).map(ServiceStatus::Failed)
}

/// Returns the number of slots that a command need not wait for.
fn count_settled(service: &Service) -> u32 {
    // Tasks that more important tasks of their stack have preempted count as reached. The plan has announced
    // the preemption, so the command does not wait for them.
    count_reached(service).saturating_add(service.preempted)
}

/// Returns whether a service has its desired tasks and no others, or else what it waits for.
fn compare_counts(service: &Service, tasks: &[&Task]) -> ServiceStatus {
    let stopping = tasks.iter().filter(|task| is_stopping(task)).count();
    let reached = count_settled(service);
    let has_surplus = !service.is_job() && service.running > service.desired;
    // A global service without a suitable node has no desired tasks, but is not done. It is recognized by
    // `waiting`, which names what a service waits for: a dependency, or a node that may become suitable.
    let waits_for_first_node = service.desired == 0 && is_global(service) && !service.waiting.is_empty();
    if reached >= service.desired && !has_surplus && stopping == 0 && !waits_for_first_node {
        return ServiceStatus::Done;
    }
    if !service.waiting.is_empty() {
        // This comes before `unplaced_reason`, which would present the wait for a dependency as a lack of
        // nodes.
        return ServiceStatus::Pending(service.waiting.clone());
    }
    ServiceStatus::Pending(match unplaced_reason(service) {
        Some(reason) => explain_unplaced(service, reason),
        None if reached >= service.desired && stopping == 1 => "1 task is stopping".to_owned(),
        None if reached >= service.desired && stopping > 0 => format!("{stopping} tasks are stopping"),
        None => String::new(),
    })
}

/// Returns the status of a job that runs by a schedule or on request. `last_run` is the number of its last
/// run before the change.
///
/// A command waits only for a later run that a user has started. For a job with parameters, it waits for no
/// run at all, because other users start such runs at any time.
pub fn scheduled_job_status(job: &Service, last_run: u64) -> ServiceStatus {
    if !job.parameters().is_empty() {
        return ServiceStatus::Done;
    }
    // A run that a user has started has no due time.
    let Some(run) = job.runs.iter().find(|run| run.due == 0 && run.number > last_run) else {
        return ServiceStatus::Done;
    };
    match run.state() {
        Some(ExecutionState::Complete) => ServiceStatus::Done,
        Some(ExecutionState::Running) => match explain_no_matching_node(job) {
            Some(reason) => ServiceStatus::Failed(reason),
            None => ServiceStatus::Pending(
                unplaced_reason(job).map(|reason| explain_unplaced(job, reason)).unwrap_or_default(),
            ),
        },
        _ => ServiceStatus::Failed(format!("run {} {}: {}", run.number, run.state, run.message)),
    }
}

/// Returns the number of slots that have reached their desired state, to be compared with `desired`. A slot
/// of a job has to complete. A slot of another service has to run the current version, or to be `finished`.
pub fn count_reached(service: &Service) -> u32 {
    if service.is_job() { service.completed } else { service.up_to_date + service.finished }
}

/// Returns the message for tasks without a node. `reason` is their entry in `unplaced`. Tasks that wait for
/// another service also have such an entry, but nodes are then not the cause.
fn explain_unplaced(service: &Service, reason: &str) -> String {
    if service.awaits_dependency { reason.to_owned() } else { format!("no suitable node: {reason}") }
}

fn is_global(service: &Service) -> bool {
    service.mode.starts_with("global")
}

/// Returns the reason why the cluster starts no further task, if a slot has no restart attempts left.
pub(super) fn explain_exhausted_attempts(service: &Service, tasks: &[&Task]) -> Option<String> {
    // `given_up` contains the IDs of failed tasks that the cluster does not replace.
    let id = service.given_up.first()?;
    let name = &service.name;
    let ended = match tasks.iter().find(|task| task.id == *id) {
        // Services and tasks are watched separately, so the end of the task may not have been received yet.
        Some(task) if !is_final(task) => return None,
        // The message of an interrupted task names the next step.
        Some(task) if matches!(task.state(), Some(TaskState::Shutdown | TaskState::Orphaned)) => {
            return Some(format!("{} was interrupted: {}", task.name, task.message));
        }
        Some(task) if task.message.is_empty() => format!("{} is {}", task.name, task.state),
        Some(task) => format!("{} {}: {}", task.name, task.state, task.message),
        None => "a task failed".to_owned(),
    };
    Some(format!("{ended}{}", restart_hint(name)))
}

fn restart_hint(service: &str) -> String {
    format!("; no restart attempts are left; to start it again, use: wharf restart {service}")
}

/// Returns the reason why tasks of the current version have no node.
fn unplaced_reason(service: &Service) -> Option<&String> {
    service.unplaced.get(&service.template)
}

/// Returns the reason why no node can run a task of a service, if that does not change without a change of
/// the nodes or the service. For a global service for which a node may become suitable, `waiting` has the
/// reason instead.
fn explain_no_matching_node(service: &Service) -> Option<String> {
    if !service.unplaceable {
        return None;
    }
    let reason = unplaced_reason(service)?;
    Some(format!("no node matches: {reason}"))
}

/// Returns the state of a rollout, followed by its message or the reason why tasks have no node. While the
/// rollout is updating, it has both.
fn describe_rollout(service: &Service, rollout: &Rollout) -> String {
    let Rollout { state, message, .. } = rollout;
    match unplaced_reason(service) {
        Some(why) if !message.is_empty() && rollout.state() == Some(RolloutState::Updating) => {
            format!("{state}: {message}; {}", explain_unplaced(service, why))
        }
        _ if !message.is_empty() => format!("{state}: {message}"),
        Some(why) => format!("{state}: {}", explain_unplaced(service, why)),
        None => state.clone(),
    }
}

/// Returns whether a starting task fails its health check unexpectedly. A `start_period` announces failures,
/// so then only the agent's verdict counts.
pub(super) fn is_worth_a_warning(service: &Service, task: &Task) -> bool {
    let check = service
        .spec
        .as_ref()
        .and_then(|spec| spec.template.as_ref()?.container.as_ref()?.healthcheck.as_ref());
    task.unhealthy_start || (task.fails_first_checks() && check.is_none_or(|check| check.start_period == 0))
}

/// Describes the state of a task in a sentence about it: `failed`, or `is pending`.
pub(super) fn describe_state(task: &Task) -> String {
    match task.state() {
        Some(TaskState::Failed | TaskState::Rejected) => task.state.clone(),
        _ => format!("is {}", task_state(task)),
    }
}

/// Returns whether a task has ended.
pub fn is_final(task: &Task) -> bool {
    task.state().is_some_and(TaskState::is_final)
}

/// Returns whether a task is still active. Tasks on a node that is down do not count, as their end is not
/// reported.
fn is_active(task: &Task) -> bool {
    !is_final(task) && task.node_state() != Some(NodeState::Down)
}

fn is_stopping(task: &Task) -> bool {
    is_active(task) && task.must_stop()
}

/// Returns the condition of the restart policy.
fn find_restart_condition(service: &Service) -> Option<RestartCondition> {
    let template = service.spec.as_ref().and_then(|spec| spec.template.as_ref());
    match template.and_then(|template| template.restart.as_ref()) {
        Some(restart) => RestartCondition::from_keyword(&restart.condition),
        None => Some(RestartCondition::Any),
    }
}

/// Returns the reason for giving up, if the controller says that a slot keeps failing. A verdict that rests
/// on a failure from before the change is ignored, because the change may have removed the cause.
fn explain_repeated_failures(
    service: &Service,
    tasks: &[&Task],
    is_old: impl Fn(&Task) -> bool,
) -> Option<String> {
    let verdict = service.verdict.as_ref()?;
    // Services and tasks are watched separately, so the end of a task may not have been received yet.
    let find_failure =
        |id: &String| tasks.iter().copied().find(|task| task.id == *id && is_final(task) && !is_old(task));
    let failures: Vec<&Task> = verdict.repeated_failures.iter().map(find_failure).collect::<Option<_>>()?;
    Some(describe_failures(failures.last()?, failures.len()))
}

/// Describes a slot whose tasks have ended `count` times, by the `last` of them.
fn describe_failures(last: &Task, count: usize) -> String {
    let times = if count == 1 { String::new() } else { format!(" {count} times") };
    let reason = match last.message.as_str() {
        "" if last.state() == Some(TaskState::Complete) => {
            "exit code 0; use the restart policy on-failure if the task may exit"
        }
        "" => "unknown reason",
        message => message,
    };
    let state = if last.state() == Some(TaskState::Complete) { "ended" } else { &last.state };
    format!("{} {state}{times}: {reason}", last.name)
}

#[cfg(test)]
mod tests;
