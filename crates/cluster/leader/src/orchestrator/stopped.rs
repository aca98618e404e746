//! Stopped services: ends their tasks, dependents first. Everything else waits for the start, also rollouts
//! and verdicts.

use super::{context::Context, reconciliation::ReconciliationBuilder, restart, stop_order};
use std::collections::BTreeMap;
use wharf_model::{DesiredState, ExecutionState, Task, TaskState};
use wharf_replicated::command::Command;

/// Reconciles a service for which `State::is_stopped` holds.
pub(super) fn reconcile(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    let service = context.service;
    let delay = stop_order::find_stop_delay(context);
    if let Some(delay) = delay {
        delay.reconcile_afterwards(context, changes);
    }
    for slot in context.slots() {
        for task in slot.tasks.iter().filter(|task| !task.is_final()) {
            if delay.is_none() || !stop_order::is_needed_by_dependents(context, task) {
                changes.set_desired(task, choose_desired_state(context, task));
            }
        }
        if service.spec.mode.is_job() || service.is_run() {
            continue;
        }
        // These tasks count as stopped too, so that their slots start like the others. As with Docker, a
        // person's start also gives a container that has failed for good another attempt.
        for ended in slot.unreplaced() {
            let is_retried = service.stop.is_some() && ended.status.state != TaskState::Complete;
            if is_retried || restart::next_start_time(context, &slot, ended).is_some() {
                changes.set_desired(ended, DesiredState::Shutdown);
            }
        }
    }
    end_executions(context, changes);
}

fn choose_desired_state(context: &Context<'_>, task: &Task) -> DesiredState {
    // Only the desired state `Ready` proves that a job has not used its single attempt.
    let is_unused_attempt = context.service.spec.mode.is_job()
        && task.desired == DesiredState::Ready
        && context.state.is_single_attempt(task);
    if is_unused_attempt { DesiredState::Remove } else { DesiredState::Shutdown }
}

/// Ends the running executions whose tasks have ended. Those that wait in a queue stay there.
fn end_executions(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    let service = context.service;
    for run in service.executions.iter().filter(|run| run.state == ExecutionState::Running) {
        let tasks = Vec::from_iter(context.state.tasks_of(service.id).filter(|task| run.has_begun_for(task)));
        if tasks.iter().any(|task| task.is_wanted() || context.is_live(task)) {
            continue;
        }
        let mut slots = BTreeMap::new();
        for task in tasks {
            *slots.entry(task.slot).or_insert(false) |= task.status.state == TaskState::Complete;
        }
        let (state, message) = if !slots.is_empty() && slots.values().all(|is_complete| *is_complete) {
            (ExecutionState::Complete, "")
        } else {
            (ExecutionState::Cancelled, "the job was stopped")
        };
        let number = run.number;
        changes.change_execution(Command::EndExecution {
            service: service.id,
            number,
            state,
            message: message.into(),
        });
    }
}
