//! Maintains the `ChangeRecord` of a service, which a rollback of a whole change needs.
//!
//! A *change* is one update of a stack, and its *number* is the version that the stack got by it. The record
//! has the numbers of the changes that the service has not finished yet, its latest finished changes, and its
//! `Baseline`. Records exist from feature level 7 on.

use crate::{
    event::NewRollout,
    level::Level,
    model::{
        Baseline, ChangeRecord, FinishedChange, RollbackCause, Service, ServiceName, ServiceSpec, TaskState,
    },
    state::{
        State,
        change::{find_baseline, is_ahead_of_its_change},
    },
};

/// Largest number of unfinished changes, and of finished changes, that a service remembers.
const MAX_NUMBERS: usize = 16;

/// Returns the number of the change whose events are being applied. That is the stack's present version,
/// because the stack's event is applied before the events of its services.
fn find_number(state: &State, name: &ServiceName) -> u64 {
    state.stack(&name.stack).map_or(0, |stack| stack.version)
}

/// Returns the record of a new service.
pub(super) fn record_creation(state: &State, name: &ServiceName, spec: &ServiceSpec) -> ChangeRecord {
    // A container of `wharf run` or `docker run` is not part of a stack's changes.
    if state.level() < Level::CHANGE_RECORDS || spec.run.is_some() {
        return ChangeRecord::default();
    }
    ChangeRecord {
        numbers: vec![find_number(state, name)],
        baseline: Baseline::Absent,
        ..ChangeRecord::default()
    }
}

/// Returns the record that `service` has after it gets `spec`, whose template has this version.
pub(super) fn record_update(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
    version: u64,
    rollout: Option<NewRollout>,
) -> ChangeRecord {
    let mut record = service.change.clone();
    // A job that a rollback has restored counts as completed without running (`skipped_since`). That ends
    // when the job gets other work.
    let has_same_work =
        spec.mode == service.spec.mode && !spec.has_runs() && spec.template.runs_like(&service.spec.template);
    if !has_same_work {
        record.skipped_since = None;
    }
    if state.level() < Level::CHANGE_RECORDS {
        return record;
    }
    match rollout {
        None => {}
        Some(NewRollout::Update) => {
            // If the service has finished its earlier changes, its present state becomes the baseline. A job
            // keeps its old baseline while other services have not finished these changes, so that it can
            // still be rolled back with them.
            if let Some(baseline) = find_baseline(state, service)
                && !is_ahead_of_its_change(state, service)
            {
                advance_baseline(&mut record, baseline);
            }
            if record.numbers.len() == MAX_NUMBERS {
                // The first number stays, because it tells since when the service is being changed.
                record.numbers.remove(1);
            }
            record.numbers.push(find_number(state, &service.name));
        }
        Some(NewRollout::Rollback) => {
            // A rollback to the baseline keeps it. Any other rollback is like a change from the present
            // state, if that is settled.
            if record.baseline.version() != Some(version) {
                record.baseline = find_baseline(state, service).unwrap_or(record.baseline);
            }
            record.numbers.clear();
            record.finished.clear();
        }
    }
    record
}

/// Records that a service has finished its changes, and has reached `baseline` with them.
fn advance_baseline(record: &mut ChangeRecord, baseline: Baseline) {
    // `finished` is an unbroken chain of changes that a rollback can undo. A baseline other than `Running`
    // breaks it.
    if let (Baseline::Running(previous_version), Some(&number)) = (record.baseline, record.numbers.last()) {
        record.finished.push(FinishedChange { number, previous_version });
        record.finished.drain(..record.finished.len().saturating_sub(MAX_NUMBERS));
    } else {
        record.finished.clear();
    }
    record.baseline = baseline;
    record.numbers.clear();
}

/// Returns the last task that has failed in the last update of a service.
pub(crate) fn find_failed_task(state: &State, service: &Service) -> Option<RollbackCause> {
    if state.level() < Level::ROLLBACK_CAUSES {
        return None;
    }
    let update = service.rollout.as_ref()?;
    let failed = state.tasks_of(service.id).filter(|task| {
        task.template_version == update.to
            && task.created >= update.started
            && task.status.state == TaskState::Failed
    });
    let last = failed.max_by_key(|task| task.status.since)?;
    Some(RollbackCause::Task(last.id, last.node?))
}
