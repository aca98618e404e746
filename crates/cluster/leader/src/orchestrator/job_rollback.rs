//! Jobs whose template a rollback has restored. They skip their run, because an older migration must not run
//! on newer data. A service in another mode is treated as such a job if other services wait for its
//! completion.

use super::{
    context::{Context, SlotTasks},
    job,
    reconciliation::ReconciliationBuilder,
};
use wharf_model::{DesiredState, TaskState};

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
                .is_none_or(|template| context.service.spec.always_restarts_with(template));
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
