//! Selects the steps of the orchestrators that depend on the feature level, and has their older forms. Up to
//! level 7, the cluster stores no releases, and the state machine computes each rollback.

use super::{
    context::{Context, SlotTasks},
    last_good,
    reconciliation::ReconciliationBuilder,
    rollout::{self, ReconciledSlot},
    stop_order::{self, StopDelay},
    unreplaced_tasks::explain_lasting_failure,
    verdict,
};
use crate::{
    level::Level,
    model::{DesiredState, FailureAction, RolloutState, Service, Task},
    replay::rollbacks::check_automatic_rollback,
    state::{State, dependency::is_one_shot},
};

/// Steps that an older level replaces. Each is documented at the function that [`Steps::NEWEST`] names.
pub(super) struct Steps {
    pub(super) judge_release: fn(&Context<'_>, &mut ReconciliationBuilder) -> bool,
    pub(super) handle_failure: fn(&Context<'_>, &str, &mut ReconciliationBuilder) -> bool,
    pub(super) complete_repaired_rollout: fn(&Context<'_>, &[ReconciledSlot<'_>], &mut ReconciliationBuilder),
    pub(super) may_return: fn(&State, &Service, u64) -> bool,
    pub(super) start_replacement: fn(&Context<'_>, &SlotTasks<'_>, &mut ReconciliationBuilder),
    pub(super) find_drain_delay: fn(&Context<'_>, &Task) -> Option<StopDelay>,
    pub(super) find_removal_delay: fn(&Context<'_>) -> Option<StopDelay>,
}

impl Steps {
    const NEWEST: Steps = Steps {
        judge_release: verdict::judge_release,
        handle_failure: rollout::handle_failure,
        complete_repaired_rollout: rollout::complete_repaired_rollout,
        may_return: last_good::may_return,
        start_replacement: rollout::start_replacement,
        find_drain_delay: stop_order::find_drain_delay,
        find_removal_delay: stop_order::find_removal_delay,
    };

    pub(super) fn select(level: Level) -> Steps {
        let mut steps = Steps::NEWEST;
        if level < Level::RELEASES {
            steps.judge_release = roll_back_failed_image;
            steps.handle_failure = handle_failure;
            steps.complete_repaired_rollout = |_, _, _| {};
            // No rollback can be planned yet. A service that has slept would otherwise have no task at all.
            steps.may_return = |_, service, _| service.scaling.has_slept;
        }
        if level < Level::EXCLUSIVE_DATA {
            steps.start_replacement = start_replacement;
        }
        // The state lacks the time at which a task was asked to stop, so no delay would have an end.
        if level < Level::STOP_TIMES {
            steps.find_drain_delay = |_, _| None;
            steps.find_removal_delay = |_| None;
        }
        steps
    }
}

/// Also stops an old task that waits, because two waiting tasks of a slot would wait for each other for ever.
fn start_replacement(context: &Context<'_>, slot: &SlotTasks<'_>, changes: &mut ReconciliationBuilder) {
    rollout::start_replacement(context, slot, changes);
    // The less advanced tasks are stopped already.
    let most_advanced = slot.wanted().max_by_key(|task| (task.status.state, task.id));
    if let Some(old) = most_advanced.filter(|old| old.desired == DesiredState::Ready) {
        changes.set_desired(old, DesiredState::Shutdown);
    }
}

/// Reacts to too many failed tasks: pauses the rollout, rolls it back, or ignores them. Returns whether the
/// rollout stops.
fn handle_failure(context: &Context<'_>, message: &str, changes: &mut ReconciliationBuilder) -> bool {
    let Some(rollout) = &context.service.rollout else { return false };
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
fn roll_back_failed_image(context: &Context<'_>, changes: &mut ReconciliationBuilder) -> bool {
    let state = context.state;
    let job = context.service;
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
