//! Decides whether a stack of a Git source is available, that is, whether all its services run.
//!
//! `verdict` only judges the services that a commit has changed. But a deployment is not reported as
//! deployed, unchanged or rolled back while any service of the stack is down, whichever commit has brought
//! that service.

use super::verdict::{Status, find_progress};
use crate::{
    command::{DeploymentStep, Preparation},
    ids::Timestamp,
    level::Level,
    model::{Activity, DesiredState, RestartCondition, RolloutState, Service, Task, TaskState},
    orchestrator::explain_lasting_failure,
    state::{State, dependency::is_one_shot},
};
use std::time::Duration;

/// Longest time for which a task must have run. A service that keeps failing runs for moments.
const MAX_PROOF_TIME: Duration = Duration::from_secs(5);

/// Returns the step for a commit that means the same as the running one.
#[must_use]
pub fn plan_skip(state: &State, stack: &str, prepared: Preparation, now: Timestamp) -> DeploymentStep {
    let runs = list_statuses(state, stack, now, now).all(|(_, status)| matches!(status, Status::Works));
    if runs { DeploymentStep::Skip { prepared } } else { DeploymentStep::Recheck { prepared } }
}

/// Returns the services of a stack with their availability. A rollback that has stopped counts from the time
/// `since`.
pub(super) fn list_statuses<'a>(
    state: &'a State,
    stack: &str,
    since: Timestamp,
    now: Timestamp,
) -> impl Iterator<Item = (&'a Service, Status)> + use<'a> {
    // Below feature level 7, no service is listed, because controllers do not know the steps `Recheck` and
    // `Conclude`.
    let services = state.services_of(stack).take_while(move |_| state.level() >= Level::SEVENTH);
    services.map(move |service| (&**service, judge_availability(state, service, since, now)))
}

/// Judges a service less strictly than a new version: one task is enough, and jobs do not count.
fn judge_availability(state: &State, service: &Service, since: Timestamp, now: Timestamp) -> Status {
    let spec = &service.spec;
    let tasks = || state.tasks_of(service.id);
    let is_job = spec.has_runs() || service.skips_run() || is_one_shot(state, service);
    let is_idle = || {
        matches!(state.activity(service), Activity::Stopped | Activity::Asleep)
            || (spec.mode.is_global() && !tasks().any(|task| task.desired <= DesiredState::Running))
    };
    if is_job || is_idle() || state.count_preempted_slots(service) > 0 {
        return Status::Works;
    }
    let rollout = service.rollout.as_ref();
    if let Some(stopped) =
        rollout.filter(|rollout| rollout.state == RolloutState::RollbackPaused && rollout.since >= since)
    {
        return Status::Failed(stopped.message.to_string());
    }
    let works = |task: &Task| match task.status.state {
        TaskState::Complete => spec.template.restart.condition != RestartCondition::Any,
        TaskState::Running if task.is_wanted() => {
            let proof_time = spec.update.monitor.to_duration().min(MAX_PROOF_TIME);
            task.status.running.is_some_and(|running| running.plus(proof_time) <= now)
        }
        _ => false,
    };
    if !service.is_rolling_back() && tasks().any(|task| works(task)) {
        return Status::Works;
    }
    if let Some(reason) = explain_lasting_failure(state, service) {
        return Status::Failed(reason);
    }
    let times = tasks().map(|task| find_progress(state, spec, task, now).max(task.created));
    Status::Pending { progress: times.max().unwrap_or_default() }
}
