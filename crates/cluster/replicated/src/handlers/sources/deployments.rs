//! The state machine of a deployment, which brings one Git commit to the stack of a source.
//!
//! A source is a Git repository from which the cluster deploys a main stack, and a *preview* stack for each
//! chosen branch. Once a commit is applied, the stack is on *trial*: the source waits for the verdict on the
//! commit's release, which the cluster rolls back if it fails. An *outage* means that the stack as a whole is
//! not available; unlike a failure of the new tasks, it causes no rollback. A step that changes a stack
//! records that change in the same command, so a new leader neither repeats nor loses it.
//!
//! # States
//!
//! ```text
//!                      Waiting
//!                 Wait  ^   |  Approve
//!                       |   v
//!  new commit -----> Preparing --+-- Skip ----> Unchanged
//!                       |        +-- Refuse --> Failed
//!        Apply, Recheck |        +-- Delay ---> Preparing
//!                       v
//!                    Deploying, in a phase of its trial:
//!
//!    Applied (after Apply) --+-- Succeed -------------------> Deployed
//!                            +-- Conclude ------------------> Deployed, or Failed after an outage
//!                            +-- Fail, cannot roll back ----> Failed
//!                            +-- Fail ----------------------> phase RollingBack
//!    RollingBack --------------- Conclude ------------------> RolledBack, or Failed after an outage
//!    Unchanged (after Recheck) - Conclude ------------------> Unchanged, or Failed after an outage
//! ```
//!
//! A user approves; the other arrows are the leader's [`DeploymentStep`]s. A new commit makes a deployment
//! `Superseded` at once if it is `Preparing` or `Waiting`. A deployment that is `Deploying` continues until
//! the new commit is applied. Below feature level 7, `Fail` leads directly to `RolledBack`.

use super::{Draft, redact_command};
use crate::{
    access::{Action, User},
    command::{Command, DeploymentStep, Preparation},
    event::Event,
    handlers::{
        derive_events,
        rules::{EventsResult, Handler, Rules},
    },
    replay,
    state::{Rejection, State, apply},
};
use std::sync::Arc;
use wharf_model::{
    AuditEntry, Deployment, DeploymentState, Release, ReleaseOrigin, ReleaseOutcome, ServiceSpecs, Source,
    SourceStack, Trial, TrialPhase, level::Level,
};

/// Returns the source that deploys the stack `name`, and the source's record of that stack.
fn find_stack<'a>(
    state: &'a State,
    name: &str,
) -> Result<(&'a Arc<Source>, &'a Arc<SourceStack>), Rejection> {
    let source = state.find_source_of(name).ok_or_else(|| Rejection::missing("source", name))?;
    Ok((source, source.stacks.get(name).ok_or_else(|| refuse_unknown_commit(source))?))
}

/// Returns the rejection for a source whose repository has not been polled yet, or whose last poll has
/// failed.
fn refuse_unknown_commit(source: &Source) -> Rejection {
    let reason = source.error.as_ref().map_or("try again in a moment", |error| &error.message);
    Rejection::Precondition(format!("source {} does not know its newest commit: {reason}", source.name))
}

fn create_audit_entry(state: &State, action: &str, name: &str) -> AuditEntry {
    let last = find_stack(state, name).ok().and_then(|(_, stack)| stack.deployments.last());
    let detail = last.map(|last| last.commit.describe()).unwrap_or_default();
    AuditEntry::new(action, name).in_stack(name).with_detail(detail)
}

/// Deploys the commit that the last poll has found again, even if it has failed before or changes nothing.
pub(super) fn request(name: &str, accepts_loss: bool) -> Handler<'_> {
    let check = move |user: User| user.rights.check(Action::Deploy, name);
    let audit = move |state: &State| create_audit_entry(state, "source.deploy", name);
    let level = if accepts_loss { Level::DEPLOYMENT_LOSSES } else { Level::SIXTH };
    Rules::for_users(level, check, audit).with_effects(move |state| {
        let (source, stack) = find_stack(state, name)?;
        let (Some(wanted), None) = (&stack.wanted, &source.error) else {
            return Err(refuse_unknown_commit(source));
        };
        let mut draft = Draft::new(state, source);
        draft.begin(name, wanted, super::Trigger::Request { accepts_loss });
        Ok(draft.finish())
    })
}

/// Approves the plan of the deployment `number` of the stack `name`. The deployment keeps the plan and
/// returns to `Preparing`, where the leader picks it up again.
pub(super) fn approve(name: &str, number: u64) -> Handler<'_> {
    let check = move |user: User| user.rights.check(Action::Deploy, name);
    let audit = move |state: &State| create_audit_entry(state, "source.approve", name);
    Rules::for_users(Level::SIXTH, check, audit).with_effects(move |state| {
        let (source, stack) = find_stack(state, name)?;
        let waiting =
            stack.find_in_state(DeploymentState::Waiting).filter(|waiting| waiting.number == number);
        let waiting = waiting.ok_or_else(|| {
            Rejection::Conflict(format!(
                "this plan no longer waits for approval; see: wharf source show {name}"
            ))
        })?;
        let mut draft = Draft::new(state, source);
        let approved =
            Deployment { state: DeploymentState::Preparing, message: String::new(), ..(**waiting).clone() };
        draft.store(name, number, approved);
        Ok(draft.finish())
    })
}

/// Follows one arrow of the module's diagram for the deployment `number` of the stack `name`. The step is
/// rejected if the deployment is no longer where the arrow begins.
pub(super) fn advance<'a>(name: &'a str, number: u64, step: &'a DeploymentStep) -> Handler<'a> {
    let level = match step {
        DeploymentStep::Skip { prepared }
        | DeploymentStep::Recheck { prepared }
        | DeploymentStep::Wait { prepared, .. }
        | DeploymentStep::Apply { prepared, .. }
            if !prepared.warnings.is_empty() =>
        {
            Level::DEPLOYMENT_WARNINGS
        }
        DeploymentStep::Delay { details: Some(_), .. } | DeploymentStep::Refuse { details: Some(_), .. } => {
            Level::DEPLOYMENT_DETAILS
        }
        DeploymentStep::Recheck { .. } | DeploymentStep::Conclude { .. } => Level::SEVENTH,
        _ => Level::SIXTH,
    };
    Rules::for_controllers(level).with_secrets(redact_command).with_effects(move |state| {
        let (source, stack) = find_stack(state, name)?;
        let phase = stack.trial.as_ref().map(|trial| trial.phase).unwrap_or_default();
        let current = find_deployment_for_step(stack, phase, step)
            .filter(|deployment| deployment.number == number)
            .ok_or_else(|| refuse_outdated(name))?;
        let mut draft = Draft::new(state, source);
        let mut updated = (**current).clone();
        let mut events = Vec::new();
        updated.message.clear();
        updated.is_repetition = false;
        // Only a preparation quotes files and builds.
        updated.details = Some(String::new());
        match step {
            DeploymentStep::Delay { commit, message, details, is_repetition } => {
                updated.commit = commit.clone();
                updated.message = message.clone();
                updated.details.clone_from(details);
                updated.is_repetition = *is_repetition;
            }
            DeploymentStep::Refuse { commit, message, details, is_repetition } => {
                updated.state = DeploymentState::Failed;
                updated.commit = commit.clone();
                updated.message = message.clone();
                updated.details.clone_from(details);
                updated.is_repetition = *is_repetition;
            }
            // Both steps assume that the commit gives the same stack as the running commit.
            DeploymentStep::Skip { prepared } | DeploymentStep::Recheck { prepared }
                if !stack.is_unchanged_by(current, &prepared.fingerprint) =>
            {
                return Err(refuse_outdated(name));
            }
            DeploymentStep::Skip { prepared } => {
                record_preparation(&mut updated, prepared, DeploymentState::Unchanged);
            }
            DeploymentStep::Recheck { prepared } => {
                record_preparation(&mut updated, prepared, DeploymentState::Deploying);
                draft.edit_stack(name).trial = Some(begin_watch(state, TrialPhase::Unchanged));
            }
            DeploymentStep::Wait { prepared, plan } => {
                // A deployment that is `Preparing` has a plan only if a user has approved that plan.
                let approved_plan = updated.plan.replace(plan.clone());
                if approved_plan.is_some() {
                    "the plan has changed since it was approved".clone_into(&mut updated.message);
                }
                // An approval names the deployment's number. With a new number, an approval of an earlier
                // plan cannot approve this one.
                updated.number = draft.take_number();
                record_preparation(&mut updated, prepared, DeploymentState::Waiting);
            }
            DeploymentStep::Apply { prepared, command } => {
                events = begin_trial(&mut draft, name, stack, command)?;
                for event in &mut events {
                    if let Event::ReleaseBegan { release, .. } = event {
                        let release = Arc::make_mut(release);
                        release.origin = ReleaseOrigin::Commit;
                        release.commit = Some((prepared.commit.clone(), number));
                    }
                }
                record_preparation(&mut updated, prepared, DeploymentState::Deploying);
                updated.applied = Some(state.now());
            }
            DeploymentStep::Succeed => {
                updated.state = DeploymentState::Deployed;
                draft.edit_stack(name).trial = None;
            }
            DeploymentStep::Fail { message, returns_from } => {
                updated.message.clone_from(message);
                if stack.trial.as_ref().is_some_and(|trial| trial.first_release.is_some()) {
                    end_failed_trial(&mut draft, name, &mut updated, *returns_from);
                } else {
                    events = replay::trials::end_failed_trial(&mut draft, name, &mut updated, *returns_from)?;
                }
            }
            DeploymentStep::Conclude { outage } => {
                (updated.state, updated.message) = conclude(name, phase, &current.message, outage.as_deref());
                draft.edit_stack(name).trial = None;
            }
        }
        let stored = draft.store(name, number, updated);
        // Unless the stack was rolled back, `Conclude` leaves the commit in place, even after an outage: the
        // commit has not caused it. So the commit counts as running, and a later rollback can return to it.
        let keeps_commit =
            matches!(step, DeploymentStep::Conclude { .. }) && phase != TrialPhase::RollingBack;
        if keeps_commit || matches!(stored.state, DeploymentState::Deployed | DeploymentState::Unchanged) {
            draft.edit_stack(name).running = Some(stored);
        }
        // The source is stored first, so that the stack's events delete no secret or config that the fallback
        // needs.
        Ok(draft.finish().into_iter().chain(events).collect())
    })
}

/// Returns the deployment that `step` can apply to. `phase` is the phase of the stack's trial.
fn find_deployment_for_step<'a>(
    stack: &'a SourceStack,
    phase: TrialPhase,
    step: &DeploymentStep,
) -> Option<&'a Arc<Deployment>> {
    match step {
        // The other phases end only with `Conclude`.
        DeploymentStep::Succeed | DeploymentStep::Fail { .. } if phase != TrialPhase::Applied => None,
        DeploymentStep::Succeed | DeploymentStep::Fail { .. } | DeploymentStep::Conclude { .. } => {
            stack.find_in_state(DeploymentState::Deploying)
        }
        // All other steps begin in the state `Preparing`.
        _ => stack.find_preparation(),
    }
}

/// Returns a trial that only waits until the stack runs.
pub(crate) fn begin_watch(state: &State, phase: TrialPhase) -> Trial {
    Trial { since: state.now(), fallback: None, earlier_services: None, phase, first_release: None }
}

/// Returns the final state and message of a deployment whose trial ends in `phase`. In the phase
/// `RollingBack`, `failure` is the reason for the rollback. `outage` is the reason why the stack does not
/// run, if it does not.
fn conclude(name: &str, phase: TrialPhase, failure: &str, outage: Option<&str>) -> (DeploymentState, String) {
    match (phase, outage) {
        (TrialPhase::Applied, None) => (DeploymentState::Deployed, String::new()),
        (TrialPhase::Unchanged, None) => (DeploymentState::Unchanged, String::new()),
        (TrialPhase::RollingBack, None) => (DeploymentState::RolledBack, failure.to_owned()),
        (TrialPhase::RollingBack, Some(outage)) => (
            DeploymentState::Failed,
            format!("{failure}; the stack does not run after its rollback: {outage}"),
        ),
        (TrialPhase::Applied | TrialPhase::Unchanged, Some(outage)) => (
            DeploymentState::Failed,
            format!(
                "{outage}; the commit has not changed this service; after a repair: wharf source deploy {name}"
            ),
        ),
    }
}

fn record_preparation(deployment: &mut Deployment, prepared: &Preparation, state: DeploymentState) {
    let Preparation { commit, fingerprint, builds, changes, warnings } = prepared.clone();
    *deployment =
        Deployment { commit, state, changes, warnings, fingerprint, builds, ..std::mem::take(deployment) };
}

pub(crate) fn refuse_outdated(name: &str) -> Rejection {
    Rejection::Conflict(format!("the deployment of stack {name} has changed in the meantime"))
}

/// Returns the events of `command`, which applies a commit to the stack `name`. Stores the trial and the
/// resulting services in the draft.
fn begin_trial(draft: &mut Draft<'_>, name: &str, stack: &SourceStack, command: &Command) -> EventsResult {
    let state = draft.state;
    if !matches!(command, Command::ApplyStack { spec, .. } if spec.name == name) {
        return Err(Rejection::Invalid(format!("a deployment of stack {name} can only apply this stack")));
    }
    if let Some(reason) = state.explain_stop(name) {
        return Err(Rejection::Conflict(reason));
    }
    let is_preview = *draft.source.name != *name;
    if is_preview && state.stack(name).is_some_and(|current| Some(current.created) != stack.stack_created) {
        return Err(Rejection::Precondition(format!(
            "somebody else has created a stack {name}; rename the branch"
        )));
    }
    // If the previous commit is not known to work, a failure takes both back.
    let open = stack.trial.as_ref().filter(|trial| trial.phase == TrialPhase::Applied);
    let trial = if state.level() < Level::RELEASES {
        open.cloned().unwrap_or_else(|| replay::trials::create_trial(state, name, stack))
    } else {
        let continued = open.filter(|trial| can_continue(state, name, trial));
        continued.cloned().unwrap_or_else(|| create_trial(state, name, stack, command))
    };
    draft.supersede(name, &[DeploymentState::Deploying]);
    draft.edit_stack(name).trial = Some(trial);
    // The events are derived from a state that already has the trial, so that they delete no secret or config
    // that the fallback needs.
    let mut after = state.with_source(draft.source.clone());
    let events = command.find_handler().derive_events(&after)?;
    for event in &events {
        apply(&mut after, event);
    }
    let services: ServiceSpecs = after
        .services_of(name)
        .map(|service| (service.name.service.to_string(), service.spec.clone()))
        .collect();
    let changed = draft.edit_stack(name);
    changed.services = Some(services);
    changed.stack_created = after.stack(name).map(|current| current.created);
    Ok(events)
}

/// Returns whether the next commit joins a trial. It does not if the trial has no releases, or if one has
/// failed, which the source may not have read yet.
fn can_continue(state: &State, name: &str, trial: &Trial) -> bool {
    let has_failed =
        |release: &Release| release.outcome == ReleaseOutcome::Failed || release.outcome.is_taken_back();
    let is_intact = state.stack(name).is_none_or(|stack| !trial.list_releases(stack).any(has_failed));
    trial.first_release.is_some() && is_intact
}

/// Returns a trial that begins with the release which `command` makes.
fn create_trial(state: &State, name: &str, followed: &SourceStack, command: &Command) -> Trial {
    let stack = state.stack(name);
    // If the commit changes nothing, the verdict on the one before it counts, unless that is known to work.
    let unproven = stack.and_then(|stack| stack.releases.last()).filter(|last| {
        let makes_release =
            |events: Vec<Event>| events.iter().any(|event| matches!(event, Event::ReleaseBegan { .. }));
        last.commit.is_some() && last.is_watched() && !derive_events(state, command).is_ok_and(makes_release)
    });
    let first = unproven.map_or_else(|| state.find_next_release(name), |last| last.number);
    // After a rollback that the source has not read yet, the stack has the services from before that trial.
    let last = stack.and_then(|stack| stack.releases.last());
    let unread = followed.trial.as_ref().filter(|trial| {
        trial.phase == TrialPhase::Applied && last.is_some_and(|last| last.origin == ReleaseOrigin::Rollback)
    });
    Trial {
        earlier_services: unread.map_or(&followed.services, |trial| &trial.earlier_services).clone(),
        first_release: Some(first),
        ..begin_watch(state, TrialPhase::Applied)
    }
}

/// Ends the trial of a commit that does not work. If the release `rollback` has taken it back, `deployment`
/// stays `Deploying` until the stack runs again.
fn end_failed_trial(draft: &mut Draft<'_>, name: &str, deployment: &mut Deployment, rollback: Option<u64>) {
    let state = draft.state;
    let stack = draft.edit_stack(name);
    let trial = stack.trial.take();
    let Some(rollback) = rollback.and_then(|number| state.stack(name)?.release(number)) else {
        deployment.state = DeploymentState::Failed;
        stack.running = None;
        return;
    };
    let mut services = trial.and_then(|trial| trial.earlier_services);
    // A service that has stayed is no change by hand.
    if let Some(services) = &mut services {
        services.retain(|name, _| !rollback.kept.contains_key(name));
        let kept =
            state.services_of(name).filter(|service| rollback.kept.contains_key(&*service.name.service));
        services.extend(kept.map(|service| (service.name.service.to_string(), service.spec.clone())));
    }
    stack.services = services;
    stack.trial = Some(begin_watch(state, TrialPhase::RollingBack));
}
