//! Decides whether a commit works that has been deployed from a *source*, a Git repository. Until that is
//! known, the stack is on *trial*, and the leader calls `judge_trial` repeatedly. Only the state is read, so
//! every leader comes to the same verdict.
//!
//! 1. The commit's release must be good. The orchestrators judge it, and roll it back, like any other.
//!    The source adds only its timeout: the release fails if none of its services makes progress for so long.
//! 2. Then the whole stack must be available (`availability`). An outage here ends the deployment as failed,
//!    but rolls nothing back.
//!
//! Step 1 only applies in the phase `Applied`. The other phases follow a commit that has changed nothing, or
//! a rollback, and only wait for step 2.

use super::availability::list_statuses;
use crate::{
    canary,
    releases::{
        plan_failure,
        points::{Work, find_work},
    },
};
use std::time::Duration;
use wharf_model::{
    DeploymentState, NodeState, ReleaseOrigin, ReleaseOutcome, RolloutState, Service, ServiceName,
    ServiceSpec, Source, Stack, Task, TaskState, Trial, TrialPhase,
    ids::Timestamp,
    planted_bugs::{self, Bug},
};
use wharf_replicated::{
    command::{Command, DeploymentStep, SourceChange},
    state::State,
};

/// State of the commits of a trial.
enum CommitVerdict {
    Works,
    Pending,
    /// This step ends the trial.
    Failed(Box<DeploymentStep>),
    /// The timeout has passed, and this command fails the release.
    Overdue(Box<Command>),
}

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

/// Returns the command that ends the trial of a stack, once its result is known. Time counts from
/// `leading_since` at the earliest, because tasks make no progress without a leader.
#[must_use]
pub fn judge_trial(
    state: &State,
    source: &Source,
    name: &str,
    now: Timestamp,
    leading_since: Timestamp,
) -> Option<Command> {
    let stack = source.stacks.get(name)?;
    let trial = stack.trial.as_ref()?;
    let deployment = stack.find_in_state(DeploymentState::Deploying)?;
    if state.explain_stop(name).is_some() {
        return None;
    }
    // A start changes the stack, and its tasks need their time again.
    let changed = state.stack(name).map(|stack| stack.updated).unwrap_or_default();
    let advance = |step: DeploymentStep| {
        Command::from(SourceChange::Advance {
            stack: name.to_owned(),
            number: deployment.number,
            step: Box::new(step),
        })
    };
    let limit = TimeLimit {
        start: deployment.since.max(trial.since).max(leading_since).max(changed),
        timeout: if planted_bugs::is_active(Bug::CommitGetsNoTime) {
            Duration::ZERO
        } else {
            source.spec.timeout.to_duration()
        },
        now,
    };
    if trial.phase == TrialPhase::Applied {
        // A trial without releases ends with the upgrade (`migrate::trials`).
        trial.first_release?;
        let verdict = match state.stack(name) {
            Some(applied) => read_releases(state, applied, trial, limit),
            // Somebody has removed the stack.
            None => CommitVerdict::Works,
        };
        match verdict {
            CommitVerdict::Works => {}
            CommitVerdict::Pending => return None,
            CommitVerdict::Failed(step) => return Some(advance(*step)),
            CommitVerdict::Overdue(command) => return Some(*command),
        }
    }
    Some(advance(match summarize(state, list_statuses(state, name, trial.since, now), limit) {
        Status::Works if trial.phase == TrialPhase::Applied => DeploymentStep::Succeed,
        Status::Works => DeploymentStep::Conclude { outage: None },
        Status::Pending { .. } => return None,
        Status::Failed(reason) => DeploymentStep::Conclude { outage: Some(reason) },
    }))
}

/// Reads the verdicts on the releases of a trial.
fn read_releases(state: &State, stack: &Stack, trial: &Trial, limit: TimeLimit) -> CommitVerdict {
    let mut pending: Vec<&Service> = Vec::new();
    for release in trial.list_releases(stack) {
        let fail = |message: String, returns_from: Option<u64>| {
            CommitVerdict::Failed(Box::new(DeploymentStep::Fail { message, returns_from }))
        };
        match release.outcome {
            ReleaseOutcome::Good | ReleaseOutcome::Superseded => {}
            ReleaseOutcome::Open => {
                let names = release.services.iter().filter(|(_, change)| change.is_pending());
                let services =
                    names.filter_map(|(name, _)| state.service_named(&ServiceName::new(&stack.name, name)));
                pending.extend(services.map(|service| &**service));
            }
            ReleaseOutcome::Failed => return fail(release.reason.clone(), None),
            // The commit is still in place after the rollback of a mere restart.
            ReleaseOutcome::RolledBack | ReleaseOutcome::Undone
                if release.origin == ReleaseOrigin::Restart => {}
            ReleaseOutcome::RolledBack => {
                let rollback = stack.releases.iter().find(|later| later.undoes.contains(&release.number));
                return fail(release.reason.clone(), rollback.map(|rollback| rollback.number));
            }
            ReleaseOutcome::Undone => {
                return fail(format!("release {} was undone by hand", release.number), None);
            }
        }
    }
    if pending.is_empty() {
        return CommitVerdict::Works;
    }
    let progress = pending.iter().map(|service| find_service_progress(state, service, limit.now)).max();
    match explain_timeout(state, &pending, progress.unwrap_or_default(), limit) {
        Some((service, reason)) => {
            CommitVerdict::Overdue(Box::new(plan_failure(state, service, &format!("it {reason}"))))
        }
        None => CommitVerdict::Pending,
    }
}

/// Returns the last time at which a service of an open release has made progress.
fn find_service_progress(state: &State, service: &Service, now: Timestamp) -> Timestamp {
    let tasks = || state.tasks_of(service.id);
    // A canary that is ready may wait for requests or for a person for any time, and a start with a deadline
    // of its own may take longer than the source allows.
    let has_own_deadline = service.spec.update.start_deadline.is_some()
        && tasks().any(|task| task.is_wanted() && task.status.state == TaskState::Starting);
    // The restore point of a large volume takes as long as its copy or its backup.
    let stack = state.stack(&service.name.stack);
    let is_copying = stack.is_some_and(|stack| matches!(find_work(state, stack, now), Some(Work::Copy(_))));
    if has_own_deadline || is_copying || canary::is_ready(state, service) {
        return now;
    }
    let point_step = stack.and_then(|stack| stack.find_last_point()).map(|(_, point)| point.since);
    // A canary may have waited for long, so the time counts from its promotion.
    let promotion = service
        .rollout
        .as_ref()
        .filter(|rollout| rollout.state == RolloutState::Updating && service.spec.canary.is_some())
        .map(|rollout| rollout.since);
    tasks()
        .map(|task| find_progress(state, &service.spec, task, now))
        .chain(promotion)
        .chain(point_step)
        .max()
        .unwrap_or_default()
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
    match explain_timeout(state, &pending, last_progress, limit) {
        Some((service, reason)) => Status::Failed(format!("service {} {reason}", service.name.service)),
        None if pending.is_empty() => Status::Works,
        None => Status::Pending { progress: last_progress },
    }
}

/// Returns the service to blame and what it has done, if none of the `pending` ones has made progress within
/// the time limit.
fn explain_timeout<'a>(
    state: &State,
    pending: &[&'a Service],
    last_progress: Timestamp,
    limit: TimeLimit,
) -> Option<(&'a Service, String)> {
    let first = *pending.first()?;
    if limit.now < last_progress.max(limit.start).plus(limit.timeout) {
        return None;
    }
    // The other services may only wait for one whose health check fails.
    let unhealthy = pending.iter().find_map(|service| {
        let mut tasks = state.tasks_of(service.id);
        let task = tasks.find(|task| task.is_wanted() && task.status.has_unhealthy_start())?;
        Some((*service, Some(&task.status.message)))
    });
    let (service, reason) = unhealthy.unwrap_or((first, first.unplaced.get(&first.template_version)));
    let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
    Some((service, format!("has made no progress for {}s{reason}", limit.timeout.as_secs())))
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
