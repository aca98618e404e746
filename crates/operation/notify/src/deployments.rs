//! Creates the notifications about deployments and about available image updates.
//!
//! For each target (a notification channel), the replicated map `NotifyTarget::deployed` stores the time of
//! the last change that was reported: one entry for each stack, and one for the new images of each service. A
//! stack that was updated after that time is reported when all its rollouts have ended, in a single message
//! however many services have changed.
//!
//! The functions return a `TargetUpdate`, which contains the message and the changes to that map. A change
//! with the time `None` deletes its entry.

use std::time::Duration;

use crate::texts::{create_deployment_message, create_new_images_message};
use wharf_leader::image_updates::{Stage, assess};
use wharf_model::{
    ChangeSubject, Deployment, DeploymentState, DesiredState, NotifyTarget, RUN_STACK, RolloutState, Service,
    Stack, TargetUpdate, TaskState, ids::Timestamp,
};
use wharf_proto::display::strip_digest;
use wharf_replicated::{access::find_service_owner, state::State};

/// Time for which the tasks of a new service must run before the service is reported as created.
const STABLE_TIME: Duration = Duration::from_secs(3);
/// Time after which a new service whose tasks still do not run is reported as failed.
const START_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Largest number of new images in a message. The others follow in later ones.
const MAX_IMAGES: usize = 8;

/// Result of a change of one service.
enum Outcome {
    /// The service has no new template.
    Unchanged,
    InProgress,
    /// Success, with the end of a sentence about the service, such as "was updated".
    Done(&'static str),
    /// Failure, with the end of a sentence about the service.
    Failed(String),
}

/// Description of a deployment that has ended.
struct Summary {
    /// Lines of the message.
    lines: Vec<String>,
    has_failed: bool,
}

/// Returns the update for the first stack that was removed, or else for the first stack whose deployment has
/// ended. `is_subscribed_to` returns whether the target receives messages about a stack.
pub(crate) fn decide(
    state: &State,
    target: &NotifyTarget,
    is_subscribed_to: &dyn Fn(&str) -> bool,
    now: Timestamp,
) -> Option<TargetUpdate> {
    let removed = target.deployed.keys().find_map(|subject| match subject {
        ChangeSubject::Stack(name) => state.stack(name).is_none().then_some(name),
        ChangeSubject::Images(_) => None,
    });
    if let Some(name) = removed {
        let message = is_subscribed_to(name)
            .then(|| create_deployment_message(format!("Removed: stack {name}"), &[], now, now));
        return Some(TargetUpdate {
            deployed: vec![(ChangeSubject::Stack(name.clone()), None)],
            message,
            ..TargetUpdate::default()
        });
    }
    state.stacks().find_map(|stack| {
        let reported =
            target.deployed.get(&ChangeSubject::Stack(stack.name.clone())).copied().unwrap_or_default();
        // `RUN_STACK` holds the containers of `wharf run` and `docker run`, which are not deployments.
        let is_due = stack.updated > reported && stack.name != RUN_STACK && is_subscribed_to(&stack.name);
        if is_due { describe_stack(state, stack, reported, now) } else { None }
    })
}

/// Returns the update about new images that are available, but are not installed automatically. It also
/// deletes the entries of removed services.
pub(crate) fn report_images(
    state: &State,
    target: &NotifyTarget,
    is_subscribed_to: &dyn Fn(&str) -> bool,
    now: Timestamp,
) -> Option<TargetUpdate> {
    let is_removed_service = |subject: &&ChangeSubject| match subject {
        ChangeSubject::Images(name) => state.service_named(name).is_none(),
        ChangeSubject::Stack(_) => false,
    };
    let mut deployed: Vec<_> =
        target.deployed.keys().filter(is_removed_service).map(|subject| (subject.clone(), None)).collect();
    // Pairs of a service's name and the command that installs its new image.
    let mut images = Vec::new();
    for service in state.services().filter(|service| !service.image_history.candidates.is_empty()) {
        // `assess` returns the progress of the service's image update. At the stage `Available`, there is a
        // new image that the cluster only reports.
        let Some(available) = assess(state, service, now).filter(|update| update.stage == Stage::Available)
        else {
            continue;
        };
        let subject = ChangeSubject::Images(service.name.clone());
        let is_unreported = target.deployed.get(&subject).is_none_or(|reported| available.since > *reported);
        if is_unreported
            && images.len() < MAX_IMAGES
            && is_subscribed_to(find_service_owner(&service.name, &service.spec))
        {
            deployed.push((subject, Some(available.since)));
            images.push((
                service.name.to_string(),
                available.remedy.map(|advice| advice.to_string()).unwrap_or_default(),
            ));
        }
    }
    (!deployed.is_empty()).then(|| TargetUpdate {
        deployed,
        message: create_new_images_message(&images, now),
        ..TargetUpdate::default()
    })
}

/// Describes what has happened in a stack after the time `reported`. Returns `None` while its deployment is
/// in progress.
fn describe_stack(state: &State, stack: &Stack, reported: Timestamp, now: Timestamp) -> Option<TargetUpdate> {
    let Summary { mut lines, mut has_failed } = describe_services(state, stack, reported, now)?;
    // If the stack is deployed from Git, the result of the whole commit overrides the results of the
    // services.
    if let Some(Deployment { commit, state: result, message, .. }) =
        find_git_deployment(state, stack, reported)
    {
        // Only the first line is used, because further lines can quote files that not all readers may see.
        let reason = message.lines().next().unwrap_or_default();
        match result {
            DeploymentState::Deploying => return None,
            // The services' own lines would describe the rollback as a successful update.
            DeploymentState::RolledBack => {
                lines = vec![format!("It was rolled back: {reason}")];
                has_failed = true;
            }
            DeploymentState::Failed => {
                lines = vec![format!("It does not work: {reason}")];
                has_failed = true;
            }
            _ => {}
        }
        lines.insert(0, format!("From {}: {}", commit.describe(), commit.subject));
    }
    let title =
        format!("{}: stack {}", if has_failed { "Deployment failed" } else { "Deployed" }, stack.name);
    // Without lines, no service has a new template, as after scaling. The change is then recorded without a
    // message.
    let message = (!lines.is_empty()).then(|| create_deployment_message(title, &lines, stack.updated, now));
    Some(TargetUpdate {
        deployed: vec![(ChangeSubject::Stack(stack.name.clone()), Some(stack.updated))],
        message,
        ..TargetUpdate::default()
    })
}

/// Returns the last deployment of a Git commit that has changed a stack after the time `reported`. A source
/// is a Git repository that the cluster follows.
fn find_git_deployment<'a>(state: &'a State, stack: &Stack, reported: Timestamp) -> Option<&'a Deployment> {
    let source_stack = state.find_source_of(&stack.name)?.stacks.get(stack.name.as_str())?;
    source_stack
        .deployments
        .iter()
        .rev()
        .find(|deployment| deployment.applied.is_some_and(|applied| applied > reported))
        .map(|found| &**found)
}

/// Describes each changed service in a line, the failed services first. Returns `None` while the change of
/// any service is in progress.
fn describe_services(state: &State, stack: &Stack, reported: Timestamp, now: Timestamp) -> Option<Summary> {
    let mut lines = Vec::new();
    let mut has_failed = false;
    for service in state.services_of(&stack.name) {
        let name = &service.name.service;
        let image = strip_digest(&service.spec.template.container.image);
        match find_outcome(state, service, reported, now) {
            Outcome::Unchanged => {}
            Outcome::InProgress => return None,
            Outcome::Done(verb) => lines.push(format!("Service {name} {verb}: {image}")),
            Outcome::Failed(text) => {
                lines.insert(0, format!("Service {name} {text}"));
                has_failed = true;
            }
        }
    }
    Some(Summary { lines, has_failed })
}

/// Returns what has happened to a service after the time `reported`.
fn find_outcome(state: &State, service: &Service, reported: Timestamp, now: Timestamp) -> Outcome {
    if let Some(rollout) = service.rollout.as_ref().filter(|rollout| rollout.started > reported) {
        let fail = |text: &str| Outcome::Failed(format!("{text}: {}", rollout.message));
        return match rollout.state {
            // A job that runs on a schedule or on request uses its new template only in its next run, so
            // there is no result to wait for.
            _ if service.spec.has_runs() => Outcome::Done("was updated"),
            RolloutState::Updating | RolloutState::RollingBack => Outcome::InProgress,
            RolloutState::Completed => Outcome::Done("was updated"),
            RolloutState::RolledBack if rollout.is_automatic_rollback() => {
                fail("has failed and was rolled back")
            }
            RolloutState::RolledBack => Outcome::Done("was rolled back"),
            RolloutState::Paused | RolloutState::RollbackPaused => {
                fail("has failed, and its rollout is paused")
            }
        };
    }
    if service.created <= reported {
        return Outcome::Unchanged;
    }
    find_outcome_of_creation(state, service, now)
}

/// Decides whether a new service has started. It has no rollout, so its tasks are examined. The first
/// matching case applies:
///
/// 1. The service is younger than [`STABLE_TIME`]: in progress.
/// 2. It is a job, or all its current tasks have been running or complete for that time: done.
/// 3. Its failed tasks are no longer replaced, or [`START_TIMEOUT`] has passed: failed.
/// 4. Otherwise: in progress.
fn find_outcome_of_creation(state: &State, service: &Service, now: Timestamp) -> Outcome {
    let is_stable = |since| now.duration_since(since) >= STABLE_TIME;
    // Former tasks were told to stop, or were lost together with their node.
    let (current_tasks, former_tasks): (Vec<_>, Vec<_>) = state
        .tasks_of(service.id)
        .partition(|task| matches!(task.desired, DesiredState::Ready | DesiredState::Running) && !task.lost);
    let are_running = current_tasks.iter().all(|task| {
        matches!(task.status.state, TaskState::Running | TaskState::Complete) && is_stable(task.status.since)
    });
    // Without current tasks, `are_running` is true. That is right for a service with zero replicas, but not
    // if the restart policy has given up.
    let is_given_up = current_tasks.is_empty()
        && former_tasks
            .iter()
            .any(|task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected));
    if !is_stable(service.created) {
        Outcome::InProgress
    } else if service.spec.mode.is_job() || (are_running && !is_given_up) {
        Outcome::Done("was created")
    } else if is_given_up || now.duration_since(service.created) >= START_TIMEOUT {
        Outcome::Failed("was created, but does not run: wharf status".to_owned())
    } else {
        Outcome::InProgress
    }
}
