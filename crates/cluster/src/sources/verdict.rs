//! Decides whether an applied commit works. Only the state counts, so every leader comes to the same verdict.

use super::drift::list_changed_settings;
use crate::{
    access::{check_command, check_quotas},
    canary,
    command::{DeploymentStep, SourceChange},
    current_tasks::CurrentTasks,
    ids::Timestamp,
    model::{
        DeploymentState, DesiredState, FailureAction, Mode, NodeState, RestartCondition, RolloutState,
        Service, ServiceName, ServiceSpec, Source, Task, TaskState, Trial,
    },
    state::State,
};

/// Number of failures of one slot after which further attempts are expected to fail as well.
const MAX_SLOT_FAILURES: usize = 3;

/// State of a service that a commit has changed.
enum Status {
    Works,
    /// It may still work. `progress` is the last time at which something has happened that gives it more time.
    Pending {
        progress: Timestamp,
    },
    Failed(String),
}

/// Returns the change that ends the trial of a stack, once its result is known. Time counts from `leading_since` at the
/// earliest, because tasks make no progress without a leader.
#[must_use]
pub fn judge_trial(
    state: &State,
    source: &Source,
    name: &str,
    now: Timestamp,
    leading_since: Timestamp,
) -> Option<SourceChange> {
    let stack = source.stacks.get(name)?;
    let (trial, deployment) = (stack.trial.as_ref()?, stack.find_in_state(DeploymentState::Deploying)?);
    let (mut failure, mut pending) = (None, None);
    let (mut last_progress, mut is_changed_by_hand) =
        (deployment.since.max(leading_since), state.stack(name).is_none());
    for (short, applied) in stack.services.iter().flatten() {
        let is_as_applied = |service: &Service| {
            list_changed_settings(service, &ServiceSpec { mode: service.spec.mode, ..(**applied).clone() })
                .is_empty()
        };
        let found = state.service_named(&ServiceName::new(name, short));
        let Some(service) = found.filter(|service| is_as_applied(service)) else {
            is_changed_by_hand = true;
            continue;
        };
        // A service that the commit has not changed may have had its trouble before.
        let earlier = trial.fallback.as_ref().and_then(|fallback| fallback.services.get(short));
        if earlier.is_some_and(|earlier| earlier.template == applied.template && earlier.mode == applied.mode)
        {
            continue;
        }
        match judge_service(state, service, trial.since, now) {
            Status::Works => {}
            Status::Pending { progress } => {
                last_progress = last_progress.max(progress);
                pending = pending.or(Some(service));
            }
            Status::Failed(reason) => failure = failure.or(Some(format!("service {short}: {reason}"))),
        }
    }
    let step = match (failure, pending) {
        (Some(message), _) => plan_failure(state, source, name, trial, message, is_changed_by_hand),
        (None, None) => DeploymentStep::Succeed,
        (None, Some(_)) if now < last_progress.plus(source.spec.timeout) => return None,
        (None, Some(service)) => {
            let reason = service.unplaced.get(&service.template_version).map(|reason| format!(": {reason}"));
            let (short, seconds) = (&service.name.service, source.spec.timeout / 1000);
            let message =
                format!("service {short} has made no progress for {seconds}s{}", reason.unwrap_or_default());
            plan_failure(state, source, name, trial, message, is_changed_by_hand)
        }
    };
    Some(SourceChange::Advance { stack: name.to_owned(), number: deployment.number, step: Box::new(step) })
}

/// Returns the step for a commit that does not work. The stack returns only if the source's author could do that by hand.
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
            let checked = check_command(state, &source.author.find_rights(state), &command);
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
    let promoted = rollout.filter(|_| is_updating && spec.canary.is_some()).map(|rollout| rollout.since);
    let (mut working_slots, mut has_open_slots, mut progress) = (0, false, promoted.unwrap_or(since));
    for (_, tasks) in state.slots_of(service.id) {
        for task in &tasks {
            progress = progress.max(find_progress(state, spec, task, now));
        }
        if tasks.iter().any(|task| works(task)) {
            working_slots += 1;
            continue;
        }
        let failed: Vec<_> = tasks.iter().filter(|task| has_failed(task)).collect();
        if let Some(last) = failed.last().filter(|_| counts_failures && failed.len() >= max_failures) {
            let reason =
                if last.status.message.is_empty() { "its program has ended" } else { &*last.status.message };
            return Status::Failed(format!("{} {}: {reason}", state.task_name(last), last.status.state));
        }
        has_open_slots |= tasks.iter().any(|task| task.desired <= DesiredState::Running && !task.lost);
    }
    let is_complete = match spec.mode {
        Mode::Replicated { replicas: wanted } | Mode::ReplicatedJob { completions: wanted, .. } => {
            working_slots >= wanted
        }
        Mode::Global | Mode::GlobalJob => working_slots > 0 && !has_open_slots,
    };
    if is_complete && !is_updating { Status::Works } else { Status::Pending { progress } }
}

/// Returns the time from which a task gives its deployment more time.
fn find_progress(state: &State, spec: &ServiceSpec, task: &Task, now: Timestamp) -> Timestamp {
    let node = task.node.and_then(|node| state.node(node)).map(|node| &node.status);
    // A lost node says nothing about the commit. A job such as a migration must not be cut off.
    let is_held = !task.is_final() && node.is_some_and(|node| node.state != NodeState::Ready);
    if is_held || spec.mode.is_job() && task.is_wanted() && task.status.state == TaskState::Running {
        return now;
    }
    let watched = task.status.running.filter(|_| task.restarts == 0);
    let watched = watched.map(|running| running.plus(spec.update.monitor.max(spec.update.delay)));
    let completed =
        (task.status.state == TaskState::Complete && spec.mode.is_job()).then_some(task.status.since);
    watched.max(completed).max(node.map(|node| node.since)).unwrap_or_default()
}
