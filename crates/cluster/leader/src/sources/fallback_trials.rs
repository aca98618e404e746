//! Judges the commit of a trial that began below feature level 8, and so has no releases.
//!
//! Each service that the commit has changed must have working tasks in all slots. If one fails, or none makes
//! progress within the source's timeout, the stack returns to the trial's fallback if that is possible.

use super::verdict::{CommitVerdict, Status, TimeLimit, find_progress, summarize};
use crate::{canary, orchestrator::MAX_SLOT_FAILURES};
use std::sync::Arc;
use wharf_model::{
    DesiredState, FailureAction, Mode, RestartCondition, RolloutState, Service, ServiceName, ServiceSpec,
    Source, SourceStack, Task, TaskState, Trial, ids::Timestamp,
};
use wharf_replicated::{
    access::Rights,
    command::DeploymentStep,
    current_tasks::CurrentTasks,
    diff::list_changed_settings,
    handlers::{check_command, check_quotas},
    state::State,
};

/// Judges the services that the commits of a trial have changed.
pub(super) fn judge_commits(
    state: &State,
    source: &Source,
    (name, stack): (&str, &SourceStack),
    trial: &Trial,
    limit: TimeLimit,
) -> CommitVerdict {
    let JudgedChanges { statuses, is_changed_by_hand } = judge_changes(state, name, stack, trial, limit.now);
    match summarize(state, statuses.into_iter(), limit) {
        Status::Works => CommitVerdict::Works,
        Status::Pending { .. } => CommitVerdict::Pending,
        Status::Failed(message) => CommitVerdict::Failed(Box::new(plan_failure(
            state,
            source,
            name,
            trial,
            message,
            is_changed_by_hand,
        ))),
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
            let checked = check_command(state, &Rights::of_source(state, source, name), &command);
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
