//! Decides whether a service has reached its desired state, is still changing, or has failed. Commands that
//! change services wait for this.
//!
//! If a release replaces the tasks of a service, `released_status` follows the leader's verdict. For other
//! changes, such as scaling, `service_status` checks, in this order:
//!
//! 1. The service is being removed: pending.
//! 2. No node can ever run the service: failed.
//! 3. The state of its rollout, if that decides the outcome.
//! 4. A slot has used up its restart attempts: failed.
//! 5. Enough tasks have reached their desired state, and no old task remains: done.
//! 6. A slot keeps failing: failed. The cluster may retry for ever, so the client gives up by itself.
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

use super::legacy::{continues_on_failure, decide_by_rollout};
use std::{collections::BTreeMap, time::Duration};
use wharf_cluster::{
    keywords::Keyword,
    model::{ExecutionState, NodeState, RestartCondition, RolloutState, TaskState},
};
use wharf_proto::v1::{Rollout, Service, Task};

/// Number of failures of one slot after which further attempts are expected to fail as well.
const MAX_SLOT_FAILURES: u32 = 3;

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
    if let Some(status) = find_obstacle(service).or_else(|| decide_by_rollout(service)) {
        return status;
    }
    if let Some(reason) = explain_exhausted_attempts(service, tasks) {
        return ServiceStatus::Failed(reason);
    }
    if count_settled(service, tasks) < service.desired
        && let Some(reason) = explain_repeated_failures(service, tasks, is_old)
    {
        return ServiceStatus::Failed(reason);
    }
    compare_counts(service, tasks)
}

/// Returns the status of a service whose tasks a release replaces. Only the leader decides that they have
/// failed. `is_pending` is true until it has decided that they work.
pub fn released_status(service: &Service, tasks: &[&Task], is_pending: bool) -> ServiceStatus {
    if let Some(status) = find_obstacle(service) {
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

/// Returns the reason for giving up on a slot that keeps failing after the leader has accepted its service.
/// No further verdict comes. Jobs and services without restarts end by their exhausted attempts instead.
pub(super) fn explain_later_failures(
    service: &Service,
    tasks: &[&Task],
    is_old: impl Fn(&Task) -> bool,
) -> Option<String> {
    let is_retried = !service.is_job() && restart_policy(service).0 != Some(RestartCondition::None);
    if !is_retried || count_settled(service, tasks) >= service.desired {
        return None;
    }
    explain_repeated_failures(service, tasks, is_old)
}

/// Returns the status of a service that is being removed, or that no node can run. The cluster would wait for
/// a suitable node for ever.
fn find_obstacle(service: &Service) -> Option<ServiceStatus> {
    if service.removing {
        return Some(ServiceStatus::Pending("removing".to_owned()));
    }
    explain_no_matching_node(service).map(ServiceStatus::Failed)
}

/// Returns the number of slots that a command need not wait for.
fn count_settled(service: &Service, tasks: &[&Task]) -> u32 {
    // Tasks that more important tasks of their stack have preempted count as reached. The plan has announced
    // the preemption, so the command does not wait for them.
    count_reached_with_fallback(service, tasks).saturating_add(service.preempted)
}

/// Returns whether a service has its desired tasks and no others, or else what it waits for.
fn compare_counts(service: &Service, tasks: &[&Task]) -> ServiceStatus {
    let stopping = tasks.iter().filter(|task| is_stopping(task)).count();
    let reached = count_settled(service, tasks);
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

/// Returns `count_reached`, with a fallback for controllers of Wharf 0.1.0. They do not count completed tasks
/// in `finished`, so the client also derives that number from `tasks`, and uses the larger result.
fn count_reached_with_fallback(service: &Service, tasks: &[&Task]) -> u32 {
    // The count of a job is `completed`, which does not depend on `finished`.
    if service.is_job() {
        return count_reached(service);
    }
    count_reached(service).max(service.up_to_date + count_finished_tasks(service, tasks))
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
    if service.waits_only_for_dependency() {
        reason.to_owned()
    } else {
        format!("no suitable node: {reason}")
    }
}

fn is_global(service: &Service) -> bool {
    service.mode.starts_with("global")
}

/// Returns the time for which the client has to check that new tasks stay up. Returns `None`:
///
/// * for a job, whose tasks end
/// * for an update, because the cluster monitors it. The exception is an update that continues after
///   failures: the cluster never reports it as failed, so the client has to monitor it.
/// * if the service sets no such time
pub fn monitor_time(service: &Service) -> Option<Duration> {
    let is_monitored_by_cluster = service.rollout.is_some() && !continues_on_failure(service);
    if is_monitored_by_cluster || service.is_job() {
        return None;
    }
    let update = service.spec.as_ref()?.update.as_ref()?;
    (update.monitor > 0).then(|| Duration::from_millis(update.monitor))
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
    // Controllers of version 0.1.0 do not send `unplaceable`. With them, a global service without any tasks
    // shows that no node matches.
    let is_global_without_tasks = is_global(service) && service.desired == 0 && service.running == 0;
    if !service.unplaceable && !is_global_without_tasks {
        return None;
    }
    let reason = unplaced_reason(service)?;
    Some(format!("no node matches: {reason}"))
}

/// Returns the state of a rollout, followed by its message or the reason why tasks have no node. While the
/// rollout is updating, it has both.
pub(super) fn describe_rollout(service: &Service, rollout: &Rollout) -> String {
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
        _ => format!("is {}", task.state),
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

/// Place of a task in its service: the slot number, or the node ID for a global service.
type Slot<'a> = (u32, &'a str);

fn slot(task: &Task) -> Slot<'_> {
    // The tasks of a global service have no slot number. Each one has its own node instead.
    (task.slot, if task.slot == 0 { &task.node_id } else { "" })
}

/// Returns the condition of the restart policy, and the maximum number of restarts.
fn restart_policy(service: &Service) -> (Option<RestartCondition>, Option<u32>) {
    let template = service.spec.as_ref().and_then(|spec| spec.template.as_ref());
    match template.and_then(|template| template.restart.as_ref()) {
        Some(restart) => (RestartCondition::from_keyword(&restart.condition), restart.max_attempts),
        None => (Some(RestartCondition::Any), None),
    }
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

/// Returns the reason for giving up, if a slot has failed so often that further attempts are expected to fail
/// as well.
fn explain_repeated_failures(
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
    let times = if count == 1 { String::new() } else { format!(" {count} times") };
    let reason = match last.message.as_str() {
        "" if last.state() == Some(TaskState::Complete) => {
            "exit code 0; use the restart policy on-failure if the task may exit"
        }
        "" => "unknown reason",
        message => message,
    };
    let state = if last.state() == Some(TaskState::Complete) { "ended" } else { &last.state };
    let has_no_restarts_left =
        condition == Some(RestartCondition::None) || max_restarts.is_some_and(|restarts| count > restarts);
    // A task that has not started may have failed because of its node. The cluster then tries again anyway.
    let has_started = last.started.is_some() || last.exit_code.is_some();
    let hint = if has_no_restarts_left && has_started { restart_hint(&service.name) } else { String::new() };
    Some(format!("{} {state}{times}: {reason}{hint}", last.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::{RestartPolicy, ServiceSpec, UpdateConfig};

    /// Time of the change that the tests follow. Tasks that ended earlier do not count as failures of the
    /// change.
    const CHANGED_AT: u64 = 10;

    /// Returns a service with three replicas in version 2. `rollout` is the state of its rollout, or empty
    /// without one.
    fn service(rollout: &str, up_to_date: u32) -> Service {
        let rollout = Rollout { state: rollout.to_owned(), ..Rollout::default() };
        Service {
            name: "shop/web".to_owned(),
            mode: "replicated".to_owned(),
            template: 2,
            rollout: Some(rollout).filter(|rollout| !rollout.state.is_empty()),
            running: up_to_date,
            desired: 3,
            up_to_date,
            ..Service::default()
        }
    }

    fn with_restart(mut service: Service, condition: &str, max_attempts: Option<u32>) -> Service {
        let restart = RestartPolicy { condition: condition.to_owned(), max_attempts, ..Default::default() };
        let template = wharf_proto::v1::TaskTemplate { restart: Some(restart), ..Default::default() };
        service.spec = Some(ServiceSpec { template: Some(template), ..Default::default() });
        service
    }

    /// Returns a task of version 2 that entered its state at the time `since`.
    fn task(slot: u32, state: &str, since: u64) -> Task {
        Task {
            id: format!("{slot}-{since}"),
            name: format!("shop/web.{slot}"),
            slot,
            template: 2,
            state: state.to_owned(),
            desired: "running".to_owned(),
            message: format!("reason {since}"),
            since,
            ..Task::default()
        }
    }

    fn status(service: &Service, tasks: &[Task]) -> ServiceStatus {
        service_status(service, &tasks.iter().collect::<Vec<_>>(), |task| task.since < CHANGED_AT)
    }

    #[test]
    fn the_status_follows_the_rollout() {
        let pending = ServiceStatus::Pending("updating".to_owned());
        assert_eq!(status(&service("updating", 3), &[]), pending);
        assert_eq!(status(&service("completed", 2), &[]), ServiceStatus::Pending(String::new()));
        assert_eq!(status(&service("completed", 3), &[]), ServiceStatus::Done);
        assert_eq!(status(&service("of a newer controller", 3), &[]), ServiceStatus::Done);
        assert!(matches!(status(&service("rolled back", 3), &[]), ServiceStatus::Failed(_)));
        assert!(matches!(status(&service("paused", 1), &[]), ServiceStatus::Failed(_)));
        assert!(matches!(status(&service("rollback paused", 1), &[]), ServiceStatus::Failed(_)));
    }

    #[test]
    fn slots_that_their_own_stack_has_preempted_are_not_awaited() {
        for rollout in ["", "updating"] {
            assert_eq!(status(&Service { preempted: 1, ..service(rollout, 2) }, &[]), ServiceStatus::Done);
            assert!(matches!(
                status(&Service { preempted: 1, ..service(rollout, 1) }, &[]),
                ServiceStatus::Pending(_)
            ));
        }
    }

    #[test]
    fn only_the_leader_decides_about_the_tasks_of_a_release() {
        let failures = [task(1, "failed", 11), task(1, "failed", 12), task(1, "failed", 13)];
        let never = with_restart(service("", 2), "none", None);
        let pending = released_status(&never, &Vec::from_iter(&failures), true);
        assert_eq!(pending, ServiceStatus::Pending(String::new()));
        assert!(matches!(released_status(&service("", 3), &[], true), ServiceStatus::Pending(_)));
        assert_eq!(released_status(&service("rolled back", 3), &[], false), ServiceStatus::Done);
    }

    #[test]
    fn a_job_is_done_when_its_tasks_are_complete() {
        let job = Service { mode: "replicated-job".to_owned(), ..service("", 3) };
        assert_eq!(status(&job, &[]), ServiceStatus::Pending(String::new()), "its tasks are still running");
        assert_eq!(status(&Service { completed: 3, ..job }, &[]), ServiceStatus::Done);
    }

    #[test]
    fn repeated_failures_of_a_slot_are_final() {
        let twice = [task(1, "failed", 11), task(1, "failed", 12), task(2, "failed", 11)];
        assert_eq!(status(&service("", 1), &twice), ServiceStatus::Pending(String::new()));
        let thrice = [&twice[..], &[task(1, "rejected", 13)]].concat();
        let ServiceStatus::Failed(reason) = status(&service("", 1), &thrice) else {
            panic!("the slot failed three times")
        };
        assert_eq!(reason, "shop/web.1 rejected 3 times: reason 13");
        // During an update, the cluster decides whether the update has failed.
        assert_eq!(status(&service("updating", 1), &thrice), ServiceStatus::Pending("updating".to_owned()));
    }

    #[test]
    fn failures_count_during_updates_that_continue_on_failure() {
        let mut service = service("updating", 1);
        let update = UpdateConfig { failure_action: "continue".to_owned(), ..Default::default() };
        service.spec = Some(ServiceSpec { update: Some(update), ..Default::default() });
        let tasks = [task(1, "failed", 11), task(1, "failed", 12), task(1, "failed", 13)];
        assert!(matches!(status(&service, &tasks), ServiceStatus::Failed(_)));
    }

    #[test]
    fn earlier_failures_and_other_versions_do_not_count() {
        // The first task failed before the change, and the last one has an older version. The other two are
        // not enough.
        let mut tasks =
            [task(1, "failed", 7), task(1, "failed", 11), task(1, "failed", 12), task(1, "failed", 13)];
        tasks[3].template = 1;
        assert_eq!(status(&service("", 1), &tasks), ServiceStatus::Pending(String::new()));
    }

    #[test]
    fn the_restart_policy_limits_the_number_of_failures() {
        let one = [task(1, "failed", 11)];
        assert!(matches!(
            status(&with_restart(service("", 1), "none", None), &one),
            ServiceStatus::Failed(_)
        ));
        // Without restarts, a failure before the change counts as well, because no further attempt follows.
        let never = with_restart(service("", 1), "none", None);
        assert!(matches!(status(&never, &[task(1, "failed", 7)]), ServiceStatus::Failed(_)));
        // One restart allows two attempts.
        let once = with_restart(service("", 1), "any", Some(1));
        assert!(matches!(status(&once, &one), ServiceStatus::Pending(_)));
        assert!(matches!(
            status(&once, &[task(1, "failed", 11), task(1, "failed", 12)]),
            ServiceStatus::Failed(_)
        ));
    }

    #[test]
    fn a_task_that_waits_for_another_service_needs_no_other_node() {
        let mut service = service("", 1);
        service.unplaced.insert(2, "waiting for db to be healthy".to_owned());
        let pending = ServiceStatus::Pending("waiting for db to be healthy".to_owned());
        assert_eq!(status(&service, &[]), pending);
    }

    #[test]
    fn a_service_without_a_matching_node_fails_at_once() {
        // The update would wait for ever, while the previous tasks run.
        let mut service = service("updating", 0);
        service.unplaced.insert(2, "3 of 3 nodes: constraint node.labels.disk==ssd".to_owned());
        assert!(matches!(status(&service, &[]), ServiceStatus::Pending(_)));
        service.unplaceable = true;
        let reason = "no node matches: 3 of 3 nodes: constraint node.labels.disk==ssd";
        assert_eq!(status(&service, &[]), ServiceStatus::Failed(reason.to_owned()));
    }

    #[test]
    fn a_completed_task_without_restart_has_reached_its_state() {
        let service = with_restart(service("", 2), "on-failure", None);
        assert_eq!(status(&service, &[task(3, "complete", 11)]), ServiceStatus::Done);
        assert_eq!(count_reached(&Service { finished: 1, ..service }), 3);
    }

    #[test]
    fn stopping_tasks_are_pending_unless_their_node_is_down() {
        let mut stopping = task(4, "running", 11);
        stopping.desired = "shutdown".to_owned();
        let pending = ServiceStatus::Pending("1 task is stopping".to_owned());
        assert_eq!(status(&service("", 3), std::slice::from_ref(&stopping)), pending);
        stopping.node_state = "down".to_owned();
        assert_eq!(status(&service("", 3), &[stopping]), ServiceStatus::Done);
    }

    #[test]
    fn the_status_has_the_reason_for_waiting() {
        let mut service = service("", 1);
        service.unplaced.insert(2, "3 of 3 nodes: not enough memory".to_owned());
        let pending = ServiceStatus::Pending("no suitable node: 3 of 3 nodes: not enough memory".to_owned());
        assert_eq!(status(&service, &[]), pending);
    }

    #[test]
    fn a_job_is_done_when_it_has_completed() {
        let mut service = service("", 0);
        service.mode = "replicated-job".to_owned();
        assert_eq!(status(&service, &[]), ServiceStatus::Pending(String::new()));
        service.completed = 3;
        assert_eq!(status(&service, &[]), ServiceStatus::Done);
    }

    #[test]
    fn exhausted_attempts_and_global_services_without_nodes_fail_immediately() {
        let mut service = with_restart(service("", 2), "on-failure", Some(1));
        let old = [task(1, "failed", 7)];
        assert_eq!(status(&service, &old), ServiceStatus::Pending(String::new()));
        // ID of the failed task.
        service.given_up = vec!["1-7".to_owned()];
        let reason = "shop/web.1 failed: reason 7; no restart attempts are left; to start it again, use: wharf restart shop/web";
        assert_eq!(status(&service, &old), ServiceStatus::Failed(reason.to_owned()));

        let mut global = Service { mode: "global".to_owned(), desired: 0, ..self::service("", 0) };
        assert_eq!(status(&global, &[]), ServiceStatus::Done);
        global.waiting = "waiting for a node: 3 of 3 nodes: not ready".to_owned();
        assert_eq!(status(&global, &[]), ServiceStatus::Pending(global.waiting.clone()));
        global.waiting.clear();
        global.unplaced.insert(2, "3 of 3 nodes: constraint node.labels.disk==ssd".to_owned());
        let reason = "no node matches: 3 of 3 nodes: constraint node.labels.disk==ssd";
        assert_eq!(status(&global, &[]), ServiceStatus::Failed(reason.to_owned()));
    }

    #[test]
    fn a_permanent_task_that_exits_repeatedly_has_failed() {
        let ended = |since| Task { message: String::new(), ..task(1, "complete", since) };
        let tasks = [ended(11), ended(12), ended(13)];
        let ServiceStatus::Failed(reason) = status(&service("", 2), &tasks) else {
            panic!("the task exits repeatedly")
        };
        assert_eq!(
            reason,
            "shop/web.1 ended 3 times: exit code 0; use the restart policy on-failure if the task may exit"
        );
    }

    #[test]
    fn new_tasks_are_monitored_unless_the_cluster_does_it() {
        let mut service = service("", 3);
        let update = UpdateConfig { monitor: 5_000, ..Default::default() };
        service.spec = Some(ServiceSpec { update: Some(update), ..Default::default() });
        assert_eq!(monitor_time(&service), Some(Duration::from_secs(5)));
        let job = Service { mode: "replicated-job".to_owned(), ..service.clone() };
        assert_eq!(monitor_time(&job), None);
        service.rollout = Some(Rollout { state: "completed".to_owned(), ..Rollout::default() });
        assert_eq!(monitor_time(&service), None);
    }
}
