//! Decides whether a commit works that has been deployed from a *source*, a Git repository. Until that is
//! known, the stack is on *trial*, and the leader calls `judge_trial` repeatedly. Only the state is read, so
//! every leader comes to the same verdict.
//!
//! 1. Each service that the commit has changed must have working tasks in all slots. If one fails, or none
//!    makes progress within the source's timeout, the stack is rolled back if that is possible.
//! 2. Then the whole stack must be available (`availability`). An outage here ends the deployment as failed,
//!    but rolls nothing back.
//!
//! Step 1 only applies in the phase `Applied`. The other phases follow a commit that has changed nothing, or
//! a rollback, and only wait for step 2.

use super::availability::list_statuses;
use crate::{
    canary,
    command::{DeploymentStep, SourceChange},
    current_tasks::CurrentTasks,
    diff::list_changed_settings,
    handlers::{check_command, check_quotas},
    ids::Timestamp,
    model::{
        DeploymentState, DesiredState, FailureAction, Mode, NodeState, RestartCondition, RolloutState,
        Service, ServiceName, ServiceSpec, Source, SourceStack, Task, TaskState, Trial, TrialPhase,
    },
    state::State,
};
use std::{sync::Arc, time::Duration};

/// Number of failures of one slot after which further attempts are expected to fail as well.
const MAX_SLOT_FAILURES: usize = 3;

/// State of a service during a trial.
pub(super) enum Status {
    Works,
    /// The service may still come to work. The timeout counts from `progress`, the last time at which it has
    /// made progress.
    Pending {
        progress: Timestamp,
    },
    Failed(String),
}

/// Returns the change that ends the trial of a stack, once its result is known. Time counts from
/// `leading_since` at the earliest, because tasks make no progress without a leader.
#[must_use]
pub fn judge_trial(
    state: &State,
    source: &Source,
    name: &str,
    now: Timestamp,
    leading_since: Timestamp,
) -> Option<SourceChange> {
    let stack = source.stacks.get(name)?;
    let trial = stack.trial.as_ref()?;
    let deployment = stack.find_in_state(DeploymentState::Deploying)?;
    let advance = |step: DeploymentStep| SourceChange::Advance {
        stack: name.to_owned(),
        number: deployment.number,
        step: Box::new(step),
    };
    let limit = TimeLimit {
        start: deployment.since.max(trial.since).max(leading_since),
        timeout: source.spec.timeout.to_duration(),
        now,
    };
    if trial.phase == TrialPhase::Applied {
        let JudgedChanges { statuses, is_changed_by_hand } = judge_changes(state, name, stack, trial, now);
        match summarize(state, statuses.into_iter(), limit) {
            Status::Works => {}
            Status::Pending { .. } => return None,
            Status::Failed(message) => {
                return Some(advance(plan_failure(state, source, name, trial, message, is_changed_by_hand)));
            }
        }
    }
    Some(advance(match summarize(state, list_statuses(state, name, trial.since, now), limit) {
        Status::Works if trial.phase == TrialPhase::Applied => DeploymentStep::Succeed,
        Status::Works => DeploymentStep::Conclude { outage: None },
        Status::Pending { .. } => return None,
        Status::Failed(reason) => DeploymentStep::Conclude { outage: Some(reason) },
    }))
}

/// Time that services have without making progress.
#[derive(Clone, Copy)]
struct TimeLimit {
    start: Timestamp,
    timeout: Duration,
    now: Timestamp,
}

/// Combines the statuses of several services. The result is `Failed` if one has failed, or if some are
/// pending and none of these has made progress within the time limit.
fn summarize<'a>(
    state: &State,
    statuses: impl Iterator<Item = (&'a Service, Status)>,
    limit: TimeLimit,
) -> Status {
    let mut pending = Vec::new();
    let mut last_progress = limit.start;
    for (service, status) in statuses {
        match status {
            Status::Works => {}
            Status::Pending { progress } => {
                last_progress = last_progress.max(progress);
                pending.push(service);
            }
            Status::Failed(reason) => {
                return Status::Failed(format!("service {}: {reason}", service.name.service));
            }
        }
    }
    match pending.first() {
        None => Status::Works,
        Some(_) if limit.now < last_progress.plus(limit.timeout) => {
            Status::Pending { progress: last_progress }
        }
        Some(first) => {
            // The other services may only wait for one whose health check fails.
            let unhealthy = pending.iter().find_map(|service| {
                let mut tasks = state.tasks_of(service.id);
                let task = tasks.find(|task| task.is_wanted() && task.status.has_unhealthy_start())?;
                Some((*service, Some(&task.status.message)))
            });
            let (service, reason) =
                unhealthy.unwrap_or((*first, first.unplaced.get(&first.template_version)));
            let reason = reason.map(|reason| format!(": {reason}"));
            let short_name = &service.name.service;
            let seconds = limit.timeout.as_secs();
            Status::Failed(format!(
                "service {short_name} has made no progress for {seconds}s{}",
                reason.unwrap_or_default()
            ))
        }
    }
}

/// Result of `judge_changes`.
struct JudgedChanges<'a> {
    statuses: Vec<(&'a Service, Status)>,
    /// True if somebody has changed the stack since the source has applied it.
    is_changed_by_hand: bool,
}

/// Judges the services that the commits of a trial have changed.
///
/// Three specs of each service are compared: `earlier` from before the trial, `applied` from the source, and
/// the service's present spec.
fn judge_changes<'a>(
    state: &'a State,
    name: &str,
    stack: &SourceStack,
    trial: &Trial,
    now: Timestamp,
) -> JudgedChanges<'a> {
    let mut statuses = Vec::new();
    let mut is_changed_by_hand = state.stack(name).is_none();
    for (short_name, applied) in stack.services.iter().flatten() {
        let earlier = trial.fallback.as_ref().and_then(|fallback| fallback.services.get(short_name));
        let Some(service) =
            state.service_named(&ServiceName::new(name, short_name)).map(|service| &**service)
        else {
            // A new service is removed automatically if a service that it waits for is rolled back. So a
            // missing service only shows a change by hand if it existed before the trial.
            is_changed_by_hand |= earlier.is_some();
            continue;
        };
        // The mode contains the number of replicas. It is left out of the comparison, so that scaling does
        // not count as a change by hand.
        let as_applied = ServiceSpec { mode: service.spec.mode, ..(**applied).clone() };
        let is_as_applied = list_changed_settings(service, &as_applied).is_empty();
        is_changed_by_hand |= !is_as_applied;
        // A service that the commit has not changed may have had its trouble before, so it is not judged.
        if earlier.is_some_and(|earlier| earlier.template == applied.template && earlier.mode == applied.mode)
        {
            continue;
        }
        if is_as_applied {
            statuses.push((service, judge_service(state, service, trial.since, now)));
        } else if earlier.is_some_and(|earlier| {
            earlier.template == service.spec.template && earlier.template != applied.template
        }) {
            statuses.push((service, Status::Failed("its update was undone by hand".to_owned())));
        }
    }
    JudgedChanges { statuses, is_changed_by_hand }
}

/// Returns the step for a commit that does not work. The stack is rolled back (`returns_from` is set) if
/// there is an earlier version, nobody has changed the stack by hand, and the permissions and quotas of the
/// source's author allow the rollback.
fn plan_failure(
    state: &State,
    source: &Source,
    name: &str,
    trial: &Trial,
    message: String,
    is_changed_by_hand: bool,
) -> DeploymentStep {
    let obstacle = match &trial.fallback {
        None => "there is no earlier version to return to".to_owned(),
        Some(_) if is_changed_by_hand => {
            "it is not rolled back, because somebody has changed the stack".to_owned()
        }
        Some(fallback) => {
            let command = state.plan_return(fallback);
            let checked = check_command(state, &source.find_rights(state, name), &command);
            match checked.and_then(|()| check_quotas(state, &command)) {
                Ok(()) => {
                    return DeploymentStep::Fail {
                        message,
                        returns_from: state.stack(name).map(|stack| stack.version),
                    };
                }
                Err(refusal) => format!("it can't go back: {refusal}"),
            }
        }
    };
    DeploymentStep::Fail { message: format!("{message}; {obstacle}"), returns_from: None }
}

/// Judges a service that was changed at `since`. It works when each slot has a task of the new version that
/// has run for the `monitor` time, or has completed. It has failed if its rollout has stopped, or a slot
/// keeps failing.
fn judge_service(state: &State, service: &Service, since: Timestamp, now: Timestamp) -> Status {
    let spec = &service.spec;
    // A job that runs by a schedule or on request has no tasks that a deployment could wait for.
    if spec.has_runs() {
        return Status::Works;
    }
    let rollout = service.rollout.as_ref().filter(|rollout| rollout.started >= since);
    if let Some(failed) = rollout.filter(|rollout| service.is_paused() || rollout.is_automatic_rollback()) {
        return Status::Failed(failed.message.to_string());
    }
    // A canary that is ready may wait for requests or for a person for any time, so it never times out.
    if canary::is_ready(state, service) {
        return Status::Pending { progress: now };
    }
    let is_updating = rollout.is_some_and(|rollout| rollout.state == RolloutState::Updating);
    // A running rollout detects failures itself, and then pauses or rolls back. So failures are only counted
    // here if there is no such rollout, or if it continues after failures.
    let counts_failures = !is_updating || spec.update.failure_action == FailureAction::Continue;
    let may_end = spec.mode.is_job() || spec.template.restart.condition != RestartCondition::Any;
    let current = CurrentTasks::new(state, service);
    let works = |task: &Task| match task.status.state {
        TaskState::Complete => may_end && current.is_equivalent_version(task.template_version),
        TaskState::Running if !spec.mode.is_job() && task.is_wanted() && current.contains(task) => {
            task.status.running.is_some_and(|running| running.plus(spec.update.monitor) <= now)
        }
        _ => false,
    };
    // A canary may have waited for long, so the time counts from its promotion.
    let mut progress = match rollout {
        Some(rollout) if is_updating && spec.canary.is_some() => rollout.since,
        _ => since,
    };
    let mut working_slots = 0;
    // True if a slot does not work yet, and still has a task that should run.
    let mut has_open_slots = false;
    for (_, tasks) in state.slots_of(service.id) {
        for task in &tasks {
            progress = progress.max(find_progress(state, spec, task, now));
        }
        if tasks.iter().any(|task| works(task)) {
            working_slots += 1;
            continue;
        }
        if counts_failures && let Some(reason) = explain_slot_failure(state, service, &tasks, since) {
            return Status::Failed(reason);
        }
        // Such a task was not asked to stop, and has not lost its slot with its node.
        has_open_slots |= tasks.iter().any(|task| task.desired <= DesiredState::Running && !task.lost);
    }
    // Preempted slots are empty because of other services, so they count as working. A job that a rollback
    // has restored does not run again (`skips_run`).
    let preempted_slots = state.count_preempted_slots(service);
    let is_complete = match spec.mode {
        Mode::Replicated { replicas: wanted } | Mode::ReplicatedJob { completions: wanted, .. } => {
            working_slots + preempted_slots >= wanted || service.skips_run()
        }
        Mode::Global | Mode::GlobalJob => (working_slots > 0 && !has_open_slots) || service.skips_run(),
    };
    // The rollout has to end too. But it cannot end while a preempted slot has no node, so it is not awaited
    // then.
    if is_complete && (!is_updating || preempted_slots > 0) {
        Status::Works
    } else {
        Status::Pending { progress }
    }
}

/// Returns the last failure among the `tasks` of one slot, if the current template has failed so often since
/// `since` that further attempts are expected to fail as well, or are not made.
fn explain_slot_failure(
    state: &State,
    service: &Service,
    tasks: &[&Arc<Task>],
    since: Timestamp,
) -> Option<String> {
    let restart = &service.spec.template.restart;
    let max_failures = match (restart.condition, restart.max_attempts) {
        (RestartCondition::None, _) => 1,
        (_, Some(restarts)) => MAX_SLOT_FAILURES.min((restarts as usize).saturating_add(1)),
        (_, None) => MAX_SLOT_FAILURES,
    };
    // The caller has found no working task in the slot, so a completed task was not meant to end. A failure
    // that the node has caused says nothing about the commit.
    let has_failed = |task: &Task| {
        matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
            && task.template_version == service.template_version
            && task.created >= since
            && !task.status.node_trouble
    };
    let failed: Vec<_> = tasks.iter().filter(|task| has_failed(task)).collect();
    if failed.len() < max_failures {
        return None;
    }
    let last = failed.last()?;
    let reason = if last.status.message.is_empty() { "its program has ended" } else { &*last.status.message };
    Some(format!("{} {}: {reason}", state.task_name(last), last.status.state))
}

/// Returns the last time at which a task has made progress, from which the deployment's timeout counts. That
/// is the latest of:
///
/// * the end of the time for which a rollout watches its first start
/// * its completion, if it belongs to a job
/// * the last change of its node's state
pub(super) fn find_progress(state: &State, spec: &ServiceSpec, task: &Task, now: Timestamp) -> Timestamp {
    let node = task.node.and_then(|node| state.node(node)).map(|node| &node.status);
    // The timeout is suspended in two cases. A node that is not ready says nothing about the commit, and a
    // running job, such as a migration, must not be cut off.
    let waits_for_node = !task.is_final() && node.is_some_and(|node| node.state != NodeState::Ready);
    if waits_for_node || (spec.mode.is_job() && task.is_wanted() && task.status.state == TaskState::Running) {
        return now;
    }
    // Restarts do not count as progress, or a crash loop would never time out.
    let first_start = if task.restarts == 0 { task.status.running } else { None };
    let watched = first_start.map(|running| running.plus(spec.update.monitor.max(spec.update.delay)));
    let completed =
        (task.status.state == TaskState::Complete && spec.mode.is_job()).then_some(task.status.since);
    let node_change = node.map(|node| node.since);
    [watched, completed, node_change].into_iter().flatten().max().unwrap_or_default()
}
