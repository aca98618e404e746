//! Jobs with a schedule: decides whether an execution (a run of the job) starts, waits or is skipped when it
//! is due.

use super::{
    context::Context,
    execution::{self, Progress},
    job,
    reconciliation::ReconciliationBuilder,
};
use std::time::Duration;
use wharf_model::{
    DesiredState, Execution, ExecutionState, Overlap, Schedule,
    ids::Timestamp,
    planted_bugs::{self, Bug},
    timetable::Timetable,
};
use wharf_replicated::command::Command;

/// Times of a schedule that have come and are not handled yet. There are several if earlier ones were missed.
#[derive(Clone, Copy)]
struct Due<'a> {
    schedule: &'a Schedule,
    first: Timestamp,
    last: Timestamp,
}

/// Reconciles a job with a schedule. Changes of its template apply to later executions.
pub(super) fn reconcile(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    job::finish_rollout(context, changes);
    if context.state.has_runs_of_original(context.service) {
        return;
    }
    let due = find_due_times(context, changes);
    match context.service.running_execution() {
        // The end of an execution causes another reconciliation, which starts the next one.
        Some(running) => reconcile_running(context, running, due, changes),
        None => {
            stop_tasks(context, changes);
            // A slot with a wanted task would get no new one. The stop causes another reconciliation.
            let is_free = !context.state.tasks_of(context.service.id).any(|task| task.is_wanted());
            if let Some(due) = due.filter(|_| is_free) {
                start(context, due, changes);
            }
        }
    }
}

/// Returns the due times that have come, and requests a reconciliation at the next one.
fn find_due_times<'a>(context: &Context<'a>, changes: &mut ReconciliationBuilder) -> Option<Due<'a>> {
    let service = context.service;
    let schedule = service.spec.active_schedule().filter(|_| !context.state.is_silent())?;
    // This does not fail, because the leader that accepted the schedule has checked it.
    let timetable = Timetable::parse(schedule).ok()?;
    if let Some(next) = timetable.find_next(context.now) {
        changes.reconcile_at(service.id, next);
    }
    // All times up to `handled_until` were started or skipped.
    let last = timetable.find_last(service.handled_until, context.now)?;
    // Tests activate this bug to prove that the simulation detects it.
    if planted_bugs::is_active(Bug::LateRunsDropped) {
        return (context.now.duration_since(last) < Duration::from_secs(1)).then_some(Due {
            schedule,
            first: last,
            last,
        });
    }
    Some(Due { schedule, first: timetable.find_next(service.handled_until)?, last })
}

/// Reconciles the running execution, and ends it once it has a result. If it is still active when the next
/// one is `due`, the schedule's `overlap` decides: the next one waits, replaces it, or is skipped.
fn reconcile_running(
    context: &Context<'_>,
    running: &Execution,
    due: Option<Due<'_>>,
    changes: &mut ReconciliationBuilder,
) {
    let (state, message) = match (execution::reconcile(context, running, changes), due) {
        (Progress::Complete, _) => (ExecutionState::Complete, String::new()),
        // A lost node may return with the result, but the next execution does not wait for it.
        (Progress::Failed(reason), _) | (Progress::Lost(reason), Some(_)) => (ExecutionState::Failed, reason),
        (Progress::Active | Progress::Lost(_), None) => return,
        (Progress::Active, Some(due)) => match due.schedule.overlap {
            Overlap::Wait => return,
            Overlap::Replace if !is_too_late(context, due) => {
                (ExecutionState::Replaced, "the next run was due".to_owned())
            }
            Overlap::Skip | Overlap::Replace => {
                return skip(context, due.last, "the previous run had not ended", changes);
            }
        },
    };
    let service = context.service.id;
    let number = running.number;
    changes.change_execution(Command::EndExecution { service, number, state, message: message.into() });
}

/// Starts the execution of the last due time. Earlier ones are skipped, so that missed executions do not pile
/// up.
fn start(context: &Context<'_>, due: Due<'_>, changes: &mut ReconciliationBuilder) {
    if is_too_late(context, due) {
        return skip(context, due.last, "it could not start within start_deadline", changes);
    }
    if due.first < due.last {
        skip(context, due.first, "a later run was due before it could start", changes);
    }
    changes.change_execution(Command::StartExecution { service: context.service.id, due: due.last });
}

/// Returns whether the schedule's `start_deadline` has passed for the last due time.
fn is_too_late(context: &Context<'_>, due: Due<'_>) -> bool {
    due.schedule
        .start_deadline
        .is_some_and(|deadline| context.now.duration_since(due.last) > deadline.to_duration())
}

/// Records that the execution of the time `due` does not start. This marks all times up to `due` as handled.
fn skip(context: &Context<'_>, due: Timestamp, reason: &str, changes: &mut ReconciliationBuilder) {
    changes.change_execution(Command::SkipExecution {
        service: context.service.id,
        due,
        message: reason.into(),
    });
}

/// Stops the tasks that are left of an ended execution, or of the time before the service got its schedule.
fn stop_tasks(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    for task in context.state.tasks_of(context.service.id).filter(|task| !task.is_final()) {
        changes.set_desired(task, DesiredState::Shutdown);
    }
}
