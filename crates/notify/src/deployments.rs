//! Creates the notifications about deployments and about available image updates.
//!
//! For each target (a notification channel), the replicated `NotifyTarget::deployed` stores up to which time
//! each stack, and the images of each service, were reported. A stack that was updated later is reported when
//! all its rollouts have ended, in a single message however many services have changed. The functions return
//! a `TargetUpdate` with the message and the new times, where `None` deletes an entry.

use std::time::Duration;

use crate::texts::{write_deployment, write_images};
use wharf_cluster::{
    access::find_service_owner,
    ids::Timestamp,
    image_updates::{Stage, assess},
    model::{
        ChangeSubject, Deployment, DeploymentState, DesiredState, NotifyTarget, RUN_STACK, RolloutState,
        Service, Stack, TargetUpdate, TaskState,
    },
    state::State,
};
use wharf_proto::display::strip_digest;

/// Time for which the tasks of a new service have to run.
const STABLE_TIME: Duration = Duration::from_secs(3);
/// Time after which a new service that does not run is reported as such.
const START_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Largest number of new images in a message. The others follow in later ones.
const MAX_IMAGES: usize = 8;

/// Result of a change of one service.
enum Outcome {
    /// The service has no new template.
    Unchanged,
    InProgress,
    Done(&'static str),
    Failed(String),
}

/// Returns the update for the first stack that was removed, or whose deployment has ended. `selects` returns
/// whether the target receives messages about a stack.
pub(crate) fn decide(
    state: &State,
    target: &NotifyTarget,
    selects: &dyn Fn(&str) -> bool,
    now: Timestamp,
) -> Option<TargetUpdate> {
    let removed = target.deployed.keys().find_map(|subject| match subject {
        ChangeSubject::Stack(name) => state.stack(name).is_none().then_some(name),
        ChangeSubject::Images(_) => None,
    });
    if let Some(name) = removed {
        let message =
            selects(name).then(|| write_deployment(format!("Removed: stack {name}"), &[], now, now));
        return Some(TargetUpdate {
            deployed: vec![(ChangeSubject::Stack(name.clone()), None)],
            message,
            ..TargetUpdate::default()
        });
    }
    state.stacks().find_map(|stack| {
        let reported =
            target.deployed.get(&ChangeSubject::Stack(stack.name.clone())).copied().unwrap_or_default();
        let is_due = stack.updated > reported && stack.name != RUN_STACK && selects(&stack.name);
        if is_due { describe_stack(state, stack, reported, now) } else { None }
    })
}

/// Returns the update about new images that are available, but are not installed automatically. It also
/// deletes the entries of removed services.
pub(crate) fn report_images(
    state: &State,
    target: &NotifyTarget,
    selects: &dyn Fn(&str) -> bool,
    now: Timestamp,
) -> Option<TargetUpdate> {
    let is_gone = |subject: &&ChangeSubject| match subject {
        ChangeSubject::Images(name) => state.service_named(name).is_none(),
        ChangeSubject::Stack(_) => false,
    };
    let mut deployed: Vec<_> =
        target.deployed.keys().filter(is_gone).map(|subject| (subject.clone(), None)).collect();
    let mut images = Vec::new();
    for service in state.services().filter(|service| !service.image_history.candidates.is_empty()) {
        let Some(found) = assess(state, service, now).filter(|found| found.stage == Stage::Available) else {
            continue;
        };
        let subject = ChangeSubject::Images(service.name.clone());
        let is_new = target.deployed.get(&subject).is_none_or(|reported| found.since > *reported);
        if is_new && images.len() < MAX_IMAGES && selects(find_service_owner(&service.name, &service.spec)) {
            deployed.push((subject, Some(found.since)));
            images.push((service.name.to_string(), found.remedy));
        }
    }
    (!deployed.is_empty()).then(|| TargetUpdate {
        deployed,
        message: write_images(&images, now),
        ..TargetUpdate::default()
    })
}

/// Describes what has happened in a stack after the time `reported`. Returns `None` while its deployment is
/// in progress.
fn describe_stack(state: &State, stack: &Stack, reported: Timestamp, now: Timestamp) -> Option<TargetUpdate> {
    let (mut lines, mut has_failed) = describe_services(state, stack, reported, now)?;
    if let Some(Deployment { commit, state: result, message, .. }) = find_commit(state, stack, reported) {
        // Further lines can quote files, which not all readers may see.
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
    let message = (!lines.is_empty()).then(|| write_deployment(title, &lines, stack.updated, now));
    Some(TargetUpdate {
        deployed: vec![(ChangeSubject::Stack(stack.name.clone()), Some(stack.updated))],
        message,
        ..TargetUpdate::default()
    })
}

/// Returns the last deployment that a Git source has applied to a stack after the time `reported`.
fn find_commit<'a>(state: &'a State, stack: &Stack, reported: Timestamp) -> Option<&'a Deployment> {
    let source_stack = state.find_source_of(&stack.name)?.stacks.get(stack.name.as_str())?;
    source_stack
        .deployments
        .iter()
        .rev()
        .find(|deployment| deployment.applied > Some(reported))
        .map(|found| &**found)
}

/// Returns a line for each changed service, and whether any service has failed. Returns `None` while any
/// rollout is in progress.
fn describe_services(
    state: &State,
    stack: &Stack,
    reported: Timestamp,
    now: Timestamp,
) -> Option<(Vec<String>, bool)> {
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
    Some((lines, has_failed))
}

/// Returns what has happened to a service after the time `reported`.
fn find_outcome(state: &State, service: &Service, reported: Timestamp, now: Timestamp) -> Outcome {
    if let Some(rollout) = service.rollout.as_ref().filter(|rollout| rollout.started > reported) {
        let fail = |text: &str| Outcome::Failed(format!("{text}: {}", rollout.message));
        return match rollout.state {
            // A job with a schedule uses its new template when it is due.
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

/// Decides whether a new service has started. It has no rollout, so its tasks are examined.
fn find_outcome_of_creation(state: &State, service: &Service, now: Timestamp) -> Outcome {
    let is_stable = |since| now.duration_since(since) >= STABLE_TIME;
    let (current_tasks, former_tasks): (Vec<_>, Vec<_>) =
        state.tasks_of(service.id).partition(|task| task.desired <= DesiredState::Running && !task.lost);
    let are_running = current_tasks.iter().all(|task| {
        matches!(task.status.state, TaskState::Running | TaskState::Complete) && is_stable(task.status.since)
    });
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
