//! The two special cases of jobs in rollbacks. The typical job is a database migration that a server waits
//! for.
//!
//! * A job whose template a rollback has restored skips its run, because the older migration must not run on
//!   newer data.
//! * A job that fails after an automatic image update starts the rollback of that update.
//!
//! A service in another mode is treated as such a job if other services wait for its completion.

use super::{
    context::{Context, SlotTasks},
    job,
    reconciliation::ReconciliationBuilder,
    unreplaced_tasks::explain_lasting_failure,
};
use crate::{
    handlers::check_automatic_rollback,
    model::{DesiredState, RestartCondition, RolloutState, TaskState},
    state::dependency::is_one_shot,
};

/// Reconciles a job that skips its run.
pub(super) fn reconcile_skipped(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    if context.service.spec.mode.is_global() {
        return job::reconcile_global(context, changes);
    }
    context.slots().for_each(|slot| settle_slot(context, &slot, changes));
    job::finish_rollout(context, changes);
}

/// Stops the tasks of a slot whose run is skipped. A process that may have started is left to finish its
/// work, because half a migration is the worst result.
pub(super) fn settle_slot(context: &Context<'_>, slot: &SlotTasks<'_>, changes: &mut ReconciliationBuilder) {
    let is_job_mode = context.service.spec.mode.is_job();
    for task in &slot.tasks {
        // A task that is always restarted would never finish, so it is stopped anyway.
        let is_server = !is_job_mode
            && context
                .template(task.template_version)
                .is_none_or(|template| template.restart.condition == RestartCondition::Any);
        let may_have_started =
            task.is_wanted() && task.desired == DesiredState::Running && task.node.is_some();
        if may_have_started && !context.cannot_stay(task) && !is_server {
            continue;
        }
        if !is_job_mode {
            // The record is removed too. Otherwise the next update would first restart the version of this
            // task.
            changes.set_desired(task, DesiredState::Remove);
        } else if task.status.state != TaskState::Complete {
            changes.set_desired(task, DesiredState::Shutdown);
        }
    }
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
