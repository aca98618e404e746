//! Reactions to failures up to feature level 7, where the state machine computes the rollback.

use super::{
    context::Context, reconciliation::ReconciliationBuilder, unreplaced_tasks::explain_lasting_failure,
};
use crate::{
    handlers::check_automatic_rollback,
    level::Level,
    model::{FailureAction, Rollout, RolloutState},
    state::dependency::is_one_shot,
};

/// Reacts to too many failed tasks: pauses the rollout, rolls it back, or ignores them. Returns whether the
/// rollout stops.
pub(super) fn handle_failure(
    context: &Context<'_>,
    rollout: &Rollout,
    message: &str,
    changes: &mut ReconciliationBuilder,
) -> bool {
    let can_roll_back = rollout.from != rollout.to && context.service.templates.contains_key(&rollout.from);
    // Two kinds of updates always roll back: an automatic image update, because nobody watches it, and an
    // update with canaries, because canaries exist so that a failing version can be given up.
    let action = if context.service.is_installing_image() || context.service.runs_canary() {
        FailureAction::Rollback
    } else {
        context.update_config().failure_action
    };
    let next = match (rollout.state, action) {
        (_, FailureAction::Continue) => return false,
        (RolloutState::Updating, FailureAction::Rollback) if can_roll_back => RolloutState::RollingBack,
        (RolloutState::Updating, _) => RolloutState::Paused,
        _ => RolloutState::RollbackPaused,
    };
    // A rollback must stay within the rights of the user who made the update. Otherwise the update pauses.
    if next == RolloutState::RollingBack
        && let Err(refusal) = check_automatic_rollback(context.state, context.service, rollout.from)
    {
        let message = format!("{message}; it can't go back: {refusal}");
        changes.set_rollout(context.service.id, rollout.to, RolloutState::Paused, &message);
    } else {
        changes.set_rollout(context.service.id, rollout.to, next, message);
    }
    true
}

/// Begins the rollback of a job, because nobody watches an automatic image update. Returns whether it did,
/// which requires all of these:
///
/// * The job's last rollout has installed an image automatically.
/// * The job is one-shot: it runs once for each of its versions.
/// * Another service of the same change is still waiting for that image, or installing it.
/// * The job has used up its attempts, or keeps failing.
/// * The user who deployed the job may return to the previous template.
pub(super) fn roll_back_failed_image(context: &Context<'_>, changes: &mut ReconciliationBuilder) -> bool {
    let state = context.state;
    let job = context.service;
    if state.level() >= Level::RELEASES {
        return false;
    }
    let (Some(rollout), Some(installed)) = (&job.rollout, &job.image_history.installed) else { return false };
    // The rollout of a job completes at once, before its tasks have run.
    let has_installed_image = rollout.state == RolloutState::Completed
        && (rollout.to, rollout.started) == (installed.template_version, installed.at);
    if !has_installed_image || !is_one_shot(state, job) {
        return false;
    }
    let mut services = state.services_of(&job.name.stack);
    if !services.any(|other| other.is_installing_image() && other.change.overlaps(&job.change)) {
        return false;
    }
    let Some(message) = explain_lasting_failure(state, job) else { return false };
    if check_automatic_rollback(state, job, rollout.from).is_err() {
        return false;
    }
    changes.set_rollout(job.id, rollout.to, RolloutState::RollingBack, &message);
    true
}
