//! Trials up to feature level 7. The source keeps the previous spec of its stack as the *fallback*, and
//! applies it again if the commit fails. Old logs are replayed with these rules, so they must not change.

use super::rollbacks::convert_to_rollback;
use crate::{
    command::Command,
    diff::list_changes_by_hand,
    handlers::{
        derive_events,
        rules::EventsResult,
        sources::{
            Draft,
            deployments::{begin_watch, refuse_outdated},
        },
    },
    state::State,
};
use std::sync::Arc;
use wharf_model::{
    Deployment, DeploymentState, FileKind, SourceStack, StackSpec, Trial, TrialPhase, level::Level,
};

impl State {
    /// Returns the command with which a stack returns to an earlier spec.
    fn plan_return(&self, fallback: &StackSpec) -> Command {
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

/// Returns a new trial, with the present stack as its fallback.
pub(crate) fn create_trial(state: &State, name: &str, stack: &SourceStack) -> Trial {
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
        first_release: None,
    }
}

/// Ends the trial of a commit that does not work, and returns the events of the rollback, if there is one.
/// `returns_from` is `Some` if the leader wants a rollback, and holds the version that the stack must still
/// have.
///
/// * With a rollback, `deployment` stays `Deploying` until the stack runs again. Below feature level 7, it is
///   `RolledBack` at once.
/// * If no rollback is wanted, there is no fallback, or the fallback is rejected, `deployment` is `Failed`.
pub(crate) fn end_failed_trial(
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
