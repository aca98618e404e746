//! Jobs with parameters. Each request of a user is one *execution* (a run) with a slot of its own. This
//! module follows the running executions, and starts waiting ones when there are free slots.

use super::{
    context::Context,
    execution::{self, Progress},
    job,
    reconciliation::ReconciliationBuilder,
};
use wharf_model::{DesiredState, ExecutionState};
use wharf_replicated::command::Command;

/// Reconciles a job with parameters. Changes of its template apply to executions that start later.
pub(super) fn reconcile(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    let job = context.service;
    job::finish_rollout(context, changes);
    if context.state.has_runs_of_original(context.service) {
        return;
    }
    let running = Vec::from_iter(job.executions.iter().filter(|run| run.state == ExecutionState::Running));
    for run in &running {
        let (state, message) = match execution::reconcile(context, run, changes) {
            Progress::Complete => (ExecutionState::Complete, String::new()),
            Progress::Failed(reason) => (ExecutionState::Failed, reason),
            // The program may still run on a lost node, so it keeps its slot.
            Progress::Active | Progress::Lost(_) => continue,
        };
        let service = job.id;
        let number = run.number;
        changes.change_execution(Command::EndExecution { service, number, state, message: message.into() });
    }
    // Tasks that belong to no running execution are left over, for example from a cancelled one.
    for task in context.state.tasks_of(job.id).filter(|task| !task.is_final()) {
        if !running.iter().any(|run| run.has_begun_for(task)) {
            changes.set_desired(task, DesiredState::Shutdown);
        }
    }
    // Executions that end now free their slots only later. Their end causes another reconciliation, which
    // gets here again.
    if !context.state.list_startable_runs(job).is_empty() {
        changes.change_execution(Command::StartWaitingRuns { service: job.id });
    }
}
