//! Decides whether a commit that a Git source has applied works. The leader calls `judge_trial` repeatedly
//! while the stack is on *trial*. Only the state is read, so every leader comes to the same verdict.
//!
//! 1. Each service that the commit has changed must have working tasks in all slots. If one fails, or none
//!    makes progress within the source's timeout, the stack is rolled back if that is possible.
//! 2. Then the whole stack must be available (`availability`). An outage here ends the deployment as failed,
//!    but rolls nothing back.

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
use std::time::Duration;

/// Number of failures of one slot after which further attempts are expected to fail as well.
const MAX_SLOT_FAILURES: usize = 3;

/// State of a service during a trial.
pub(super) enum Status {
    Works,
    /// It may still work. `progress` is the last time at which something has happened that gives it more
    /// time.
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
        let (statuses, is_changed_by_hand) = judge_changes(state, name, stack, trial, now);
        match summarize(statuses.into_iter(), limit) {
            Status::Works => {}
            Status::Pending { .. } => return None,
            Status::Failed(message) => {
                return Some(advance(plan_failure(state, source, name, trial, message, is_changed_by_hand)));
            }
        }
    }
    Some(advance(match summarize(list_statuses(state, name, trial.since, now), limit) {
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

/// Returns the status of several services together.
fn summarize<'a>(statuses: impl Iterator<Item = (&'a Service, Status)>, limit: TimeLimit) -> Status {
    let mut pending = None;
    let mut last_progress = limit.start;
    for (service, status) in statuses {
        match status {
            Status::Works => {}
            Status::Pending { progress } => {
                last_progress = last_progress.max(progress);
                pending = pending.or(Some(service));
            }
            Status::Failed(reason) => {
                return Status::Failed(format!("service {}: {reason}", service.name.service));
            }
        }
    }
    match pending {
        None => Status::Works,
        Some(_) if limit.now < last_progress.plus(limit.timeout) => {
            Status::Pending { progress: last_progress }
        }
        Some(service) => {
            let reason = service.unplaced.get(&service.template_version).map(|reason| format!(": {reason}"));
            let short_name = &service.name.service;
            let seconds = limit.timeout.as_secs();
            Status::Failed(format!(
                "service {short_name} has made no progress for {seconds}s{}",
                reason.unwrap_or_default()
            ))
        }
    }
}

/// Judges the services that the commits of a trial have changed. Also returns whether somebody has changed
/// the stack since.
fn judge_changes<'a>(
    state: &'a State,
    name: &str,
    stack: &SourceStack,
    trial: &Trial,
    now: Timestamp,
) -> (Vec<(&'a Service, Status)>, bool) {
    let mut statuses = Vec::new();
    let mut is_changed_by_hand = state.stack(name).is_none();
    for (short_name, applied) in stack.services.iter().flatten() {
        let earlier = trial.fallback.as_ref().and_then(|fallback| fallback.services.get(short_name));
        let Some(service) =
            state.service_named(&ServiceName::new(name, short_name)).map(|service| &**service)
        else {
            // The rollback of another service removes a new one that has waited for it.
            is_changed_by_hand |= earlier.is_some();
            continue;
        };
        let as_applied = ServiceSpec { mode: service.spec.mode, ..(**applied).clone() };
        let is_as_applied = list_changed_settings(service, &as_applied).is_empty();
        is_changed_by_hand |= !is_as_applied;
        // A service that the commit has not changed may have had its trouble before.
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
    (statuses, is_changed_by_hand)
}

/// Returns the step for a commit that does not work. The stack returns only if the source's author could do
/// that by hand.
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
    if spec.has_runs() {
        return Status::Works;
    }
    let rollout = service.rollout.as_ref().filter(|rollout| rollout.started >= since);
    if let Some(failed) = rollout.filter(|rollout| service.is_paused() || rollout.is_automatic_rollback()) {
        return Status::Failed(failed.message.to_string());
    }
    // A canary may wait for requests or for a person for any time.
    if canary::is_ready(state, service) {
        return Status::Pending { progress: now };
    }
    let is_updating = rollout.is_some_and(|rollout| rollout.state == RolloutState::Updating);
    // The cluster decides whether an update has failed, unless the update continues after failures.
    let counts_failures = !is_updating || spec.update.failure_action == FailureAction::Continue;
    let may_end = spec.mode.is_job() || spec.template.restart.condition != RestartCondition::Any;
    let max_failures = match (spec.template.restart.condition, spec.template.restart.max_attempts) {
        (RestartCondition::None, _) => 1,
        (_, Some(restarts)) => MAX_SLOT_FAILURES.min((restarts as usize).saturating_add(1)),
        (_, None) => MAX_SLOT_FAILURES,
    };
    let current = CurrentTasks::new(state, service);
    let works = |task: &Task| match task.status.state {
        TaskState::Complete => may_end && current.is_equivalent_version(task.template_version),
        TaskState::Running if !spec.mode.is_job() && task.is_wanted() && current.contains(task) => {
            task.status.running.is_some_and(|running| running.plus(spec.update.monitor) <= now)
        }
        _ => false,
    };
    let has_failed = |task: &Task| {
        matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
            && task.template_version == service.template_version
            && task.created >= since
            && !task.status.node_trouble
    };
    let promoted = match rollout {
        Some(rollout) if is_updating && spec.canary.is_some() => Some(rollout.since),
        _ => None,
    };
    let preempted_slots = state.count_preempted_slots(service);
    let mut working_slots = 0;
    let mut has_open_slots = false;
    let mut progress = promoted.unwrap_or(since);
    for (_, tasks) in state.slots_of(service.id) {
        for task in &tasks {
            progress = progress.max(find_progress(state, spec, task, now));
        }
        if tasks.iter().any(|task| works(task)) {
            working_slots += 1;
            continue;
        }
        let failed: Vec<_> = tasks.iter().filter(|task| has_failed(task)).collect();
        if let Some(last) = failed.last()
            && counts_failures
            && failed.len() >= max_failures
        {
            let reason =
                if last.status.message.is_empty() { "its program has ended" } else { &*last.status.message };
            return Status::Failed(format!("{} {}: {reason}", state.task_name(last), last.status.state));
        }
        has_open_slots |= tasks.iter().any(|task| task.desired <= DesiredState::Running && !task.lost);
    }
    let is_complete = match spec.mode {
        Mode::Replicated { replicas: wanted } | Mode::ReplicatedJob { completions: wanted, .. } => {
            working_slots + preempted_slots >= wanted || service.skips_run()
        }
        Mode::Global | Mode::GlobalJob => (working_slots > 0 && !has_open_slots) || service.skips_run(),
    };
    // An update stays open while a slot has no node.
    if is_complete && (!is_updating || preempted_slots > 0) {
        Status::Works
    } else {
        Status::Pending { progress }
    }
}

/// Returns the time from which a task gives its deployment more time.
pub(super) fn find_progress(state: &State, spec: &ServiceSpec, task: &Task, now: Timestamp) -> Timestamp {
    let node = task.node.and_then(|node| state.node(node)).map(|node| &node.status);
    // A lost node says nothing about the commit. A job such as a migration must not be cut off.
    let is_held = !task.is_final() && node.is_some_and(|node| node.state != NodeState::Ready);
    if is_held || (spec.mode.is_job() && task.is_wanted() && task.status.state == TaskState::Running) {
        return now;
    }
    // Restarts are no progress, or a crash loop would never time out.
    let first_start = if task.restarts == 0 { task.status.running } else { None };
    let watched = first_start.map(|running| running.plus(spec.update.monitor.max(spec.update.delay)));
    let completed =
        (task.status.state == TaskState::Complete && spec.mode.is_job()).then_some(task.status.since);
    watched.max(completed).max(node.map(|node| node.since)).unwrap_or_default()
}
