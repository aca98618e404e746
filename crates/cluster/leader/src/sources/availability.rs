//! Decides whether a stack that is deployed from a Git repository is available, that is, whether all its
//! services run.
//!
//! `verdict` only judges the services that a commit has changed. But a deployment is not reported as
//! deployed, unchanged or rolled back while any service of the stack is down, whichever commit has added that
//! service.

use super::verdict::{Status, find_progress};
use crate::orchestrator::explain_lasting_failure;
use std::time::Duration;
use wharf_model::{Activity, DesiredState, RolloutState, Service, Task, TaskState, ids::Timestamp};
use wharf_replicated::{
    command::{DeploymentStep, Preparation},
    state::{State, dependency::is_one_shot},
};

/// A task counts as working when it has run for its service's `monitor` time, but at most for this time. Some
/// time is needed, because a service in a crash loop also runs for moments.
const MAX_PROOF_TIME: Duration = Duration::from_secs(5);

/// Returns the step for a commit that would change nothing in the stack: `Skip` if all services are
/// available, and otherwise `Recheck`, which waits for them.
#[must_use]
pub fn plan_skip(state: &State, stack: &str, prepared: Preparation, now: Timestamp) -> DeploymentStep {
    let is_available =
        list_statuses(state, stack, now, now).all(|(_, status)| matches!(status, Status::Works));
    if is_available { DeploymentStep::Skip { prepared } } else { DeploymentStep::Recheck { prepared } }
}

/// Returns the services of a stack with their availability. A paused rollback only counts as a failure if its
/// time is `since` or later.
pub(super) fn list_statuses<'a>(
    state: &'a State,
    stack: &str,
    since: Timestamp,
    now: Timestamp,
) -> impl Iterator<Item = (&'a Service, Status)> + use<'a> {
    state.services_of(stack).map(move |service| (&**service, judge_availability(state, service, since, now)))
}

/// Judges a service less strictly than a new version: one task is enough, and jobs do not count.
fn judge_availability(state: &State, service: &Service, since: Timestamp, now: Timestamp) -> Status {
    let spec = &service.spec;
    let tasks = || state.tasks_of(service.id);
    let is_job = spec.has_runs() || service.skips_run() || is_one_shot(state, service);
    // The service is meant to have no task: it is scaled to zero, or is global and no node qualifies. The
    // latter shows in that none of its tasks has the desired state `Ready` or `Running`.
    let is_idle = || {
        matches!(state.activity(service), Activity::Stopped | Activity::Asleep)
            || (spec.mode.is_global() && !tasks().any(|task| task.desired <= DesiredState::Running))
    };
    // Preempted tasks are missing because of other services' priorities, not because of a commit.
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
        // A successful exit is the expected end, unless the program is meant to run for ever.
        TaskState::Complete => !spec.always_restarts(),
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
    // The service is still starting. The caller gives up if the time of its latest progress is too long ago.
    let times = tasks().map(|task| find_progress(state, spec, task, now).max(task.created));
    Status::Pending { progress: times.max().unwrap_or_default() }
}
