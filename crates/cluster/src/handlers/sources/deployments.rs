//! The state machine of a deployment, which brings one Git commit to the stack of a source.
//!
//! A source is a Git repository from which the cluster deploys a main stack, and a *preview* stack for each
//! chosen branch. Once a commit is applied, the stack is on *trial*: the leader watches whether the new tasks
//! work, and the source keeps the previous spec as the *fallback* for a rollback. An *outage* means that the
//! stack as a whole is not available; unlike a failure of the new tasks, it causes no rollback. A step that
//! changes a stack records that change in the same command, so a new leader neither repeats nor loses it.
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
    diff::list_changes_by_hand,
    handlers::{
        derive_events,
        rules::{EventsResult, Handler, Rules},
        services::changes::convert_to_rollback,
    },
    level::Level,
    model::{
        AuditEntry, Deployment, DeploymentState, FileKind, ServiceSpecs, Source, SourceStack, StackSpec,
        Trial, TrialPhase,
    },
    state::{Rejection, State, apply},
};
use std::sync::Arc;

impl State {
    /// Returns the command with which a stack returns to an earlier spec.
    pub(crate) fn plan_return(&self, fallback: &StackSpec) -> Command {
        let mut spec = fallback.clone();
        // A version of a secret or config that no service has used may be deleted by now. The current version
        // then replaces it. If no version is left, the file is dropped from the spec.
        for kind in [FileKind::Secret, FileKind::Config] {
            spec.files_mut(kind).retain(|name, file| {
                if file.external || self.file_version(kind, name, &file.version).is_some() {
                    return true;
                }
                let Some(stored) = self.file(kind, name) else { return false };
                file.version = stored.current.to_string();
                true
            });
        }
        Command::ApplyStack { spec, expected_version: None }
    }
}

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
pub(super) fn request(name: &str) -> Handler<'_> {
    let check = move |user: User| user.rights.check(Action::Deploy, name);
    let audit = move |state: &State| create_audit_entry(state, "source.deploy", name);
    Rules::for_users(Level::SIXTH, check, audit).with_effects(move |state| {
        let (source, stack) = find_stack(state, name)?;
        let (Some(wanted), None) = (&stack.wanted, &source.error) else {
            return Err(refuse_unknown_commit(source));
        };
        let mut draft = Draft::new(state, source);
        draft.begin(name, wanted, /* is_requested */ true);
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
        match step {
            DeploymentStep::Delay { commit, message } => {
                updated.commit = commit.clone();
                updated.message = message.clone();
            }
            DeploymentStep::Refuse { commit, message } => {
                updated.state = DeploymentState::Failed;
                updated.commit = commit.clone();
                updated.message = message.clone();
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
                record_preparation(&mut updated, prepared, DeploymentState::Deploying);
                updated.applied = Some(state.now());
            }
            DeploymentStep::Succeed => {
                updated.state = DeploymentState::Deployed;
                draft.edit_stack(name).trial = None;
            }
            DeploymentStep::Fail { message, returns_from } => {
                updated.message.clone_from(message);
                events = end_failed_trial(&mut draft, name, &mut updated, *returns_from)?;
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

/// Returns a trial without a fallback, which only waits until the stack runs.
fn begin_watch(state: &State, phase: TrialPhase) -> Trial {
    Trial { since: state.now(), fallback: None, earlier_services: None, phase }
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
    let Preparation { commit, fingerprint, builds, changes } = prepared.clone();
    *deployment = Deployment { commit, state, changes, fingerprint, builds, ..std::mem::take(deployment) };
}

fn refuse_outdated(name: &str) -> Rejection {
    Rejection::Conflict(format!("the deployment of stack {name} has changed in the meantime"))
}

/// Returns the events of `command`, which applies a commit to the stack `name`. Stores the trial, with its
/// fallback, and the resulting services in the draft.
fn begin_trial(draft: &mut Draft<'_>, name: &str, stack: &SourceStack, command: &Command) -> EventsResult {
    let state = draft.state;
    if !matches!(command, Command::ApplyStack { spec, .. } if spec.name == name) {
        return Err(Rejection::Invalid(format!("a deployment of stack {name} can only apply this stack")));
    }
    let is_preview = *draft.source.name != *name;
    if is_preview && state.stack(name).is_some_and(|current| Some(current.created) != stack.stack_created) {
        return Err(Rejection::Precondition(format!(
            "somebody else has created a stack {name}; rename the branch"
        )));
    }
    // If the previous commit is still on trial, its fallback remains the last spec that is known to work.
    let trial = match &stack.trial {
        Some(trial) if trial.phase == TrialPhase::Applied => trial.clone(),
        _ => create_trial(state, name, stack),
    };
    draft.supersede(name, &[DeploymentState::Deploying]);
    draft.edit_stack(name).trial = Some(trial);
    // The events are derived from a state that already has the trial, so that they delete no secret or config
    // that the fallback needs.
    let mut after = state.with_source(draft.source.clone());
    let events = derive_events(&after, command)?;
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

/// Returns a new trial, with the present stack as its fallback.
fn create_trial(state: &State, name: &str, stack: &SourceStack) -> Trial {
    // The source has applied a commit (`services`), that commit has failed (no `running`), and nobody has
    // repaired the stack by hand. Such a stack is not a useful fallback.
    let is_broken = stack.running.is_none()
        && stack.services.is_some()
        && list_changes_by_hand(state, name, stack).is_empty();
    let fallback = match state.stack(name) {
        Some(current) if !is_broken => {
            Some(Arc::new(state.complete_spec(current, state.list_declared_specs(name))))
        }
        _ => None,
    };
    Trial {
        since: state.now(),
        fallback,
        earlier_services: stack.services.clone(),
        phase: TrialPhase::Applied,
    }
}

/// Ends the trial of a commit that does not work, and returns the events of the rollback, if there is one.
/// `returns_from` is `Some` if the leader wants a rollback, and holds the version that the stack must still
/// have.
///
/// * With a rollback, `deployment` stays `Deploying` until the stack runs again. Below feature level 7, it is
///   `RolledBack` at once.
/// * If no rollback is wanted, there is no fallback, or the fallback is rejected, `deployment` is `Failed`.
fn end_failed_trial(
    draft: &mut Draft<'_>,
    name: &str,
    deployment: &mut Deployment,
    returns_from: Option<u64>,
) -> EventsResult {
    let state = draft.state;
    if returns_from.is_some() && returns_from != state.stack(name).map(|stack| stack.version) {
        return Err(refuse_outdated(name));
    }
    let stack = draft.edit_stack(name);
    if let Some(Trial { fallback: Some(fallback), earlier_services, .. }) = stack.trial.take()
        && returns_from.is_some()
    {
        match derive_events(state, &state.plan_return(&fallback)) {
            Ok(events) if state.level() >= Level::DEPLOYMENT_AVAILABILITY => {
                stack.services = earlier_services;
                stack.trial = Some(begin_watch(state, TrialPhase::RollingBack));
                return Ok(convert_to_rollback(state, events));
            }
            Ok(events) => {
                deployment.state = DeploymentState::RolledBack;
                stack.services = earlier_services;
                return Ok(events);
            }
            Err(reason) => deployment.message = format!("{}; it can't go back: {reason}", deployment.message),
        }
    }
    deployment.state = DeploymentState::Failed;
    stack.running = None;
    Ok(Vec::new())
}
