//! Runs: services with a single task that gets no successor, whatever happens to it or its node. There are
//! two kinds: tasks of `wharf run`, and standalone containers, which Docker's API creates and their node
//! starts and restarts.

use super::{
    context::Context,
    lost_tasks,
    reconciliation::{AnonymousVolumes, ReconciliationBuilder},
    restart,
};
use wharf_model::{ContainerPhase, Run, Task};

/// Reconciles a run, and removes it after its end if the user requested that.
pub(super) fn reconcile(context: &Context<'_>, run: Run, changes: &mut ReconciliationBuilder) {
    if context.service.is_standalone() {
        // The container stays on its node, even if that is drained or down.
        if run.remove && context.state.tasks_of(context.service.id).all(|task| has_exited(task)) {
            changes.remove_service(&context.service.name, AnonymousVolumes::Remove);
        }
        return;
    }
    for slot in context.slots() {
        // If the node of a lost task has returned, the task continues, because a run has no successors.
        if lost_tasks::resolve_returned_tasks(context, &slot, changes) {
            continue;
        }
        for task in slot.wanted().filter(|task| context.cannot_stay(task)) {
            lost_tasks::release_slot(context, task, changes);
        }
        restart::run_waiting_tasks(context, &slot, changes);
    }
    if run.remove && context.state.tasks_of(context.service.id).all(|task| task.is_final()) {
        // The anonymous volumes stay, because `wharf run` also works below feature level 4, where some
        // controllers cannot remove them. Standalone containers exist only from that level on.
        changes.remove_service(&context.service.name, AnonymousVolumes::Keep);
    }
}

/// Returns whether a standalone container has exited and will not be restarted, or could not be started.
fn has_exited(task: &Task) -> bool {
    let container = task.status.container.as_ref();
    task.is_final()
        || container.is_some_and(|container| match container.phase {
            ContainerPhase::Created => !container.error.is_empty(),
            ContainerPhase::Exited => true,
            ContainerPhase::Running | ContainerPhase::Restarting => false,
        })
}
