//! Rules of feature levels 7 and 8: maintains the `ChangeRecord` of each service.
//!
//! A *change* is one update of a stack, and its *number* is the version that the stack got by it. The record
//! has the numbers of the changes that the service has not finished yet, its latest finished changes, and its
//! `Baseline`. An update is *open* until it has completed or is rolled back. A *one-shot* runs to completion
//! once for each version, such as a migration. A job that *has runs* is started by a schedule or on request.

#![allow(clippy::disallowed_fields, reason = "replays old log entries")]

use crate::{
    event::{Event, NewRollout},
    state::{
        State,
        dependency::{has_finished, is_one_shot},
        domain::change,
        services::baseline::LastChanges,
    },
};
use std::collections::BTreeMap;
use wharf_model::{
    Baseline, ChangeRecord, FinishedChange, RolloutState, Service, ServiceName, ServiceSpec, Task,
    ids::ServiceId, level::Level,
};

/// Largest number of unfinished changes, and of finished changes, that a service remembers.
const MAX_NUMBERS: usize = 16;

fn keeps_records(state: &State) -> bool {
    (Level::CHANGE_RECORDS..Level::RELEASE_BASELINES).contains(&state.level())
}

/// Returns the number of the change whose events are being applied. That is the stack's present version,
/// because the stack's event is applied before the events of its services.
fn find_number(state: &State, name: &ServiceName) -> u64 {
    state.stack(&name.stack).map_or(0, |stack| stack.version)
}

/// Returns the record of a new service.
pub(crate) fn record_creation(state: &State, name: &ServiceName, spec: &ServiceSpec) -> ChangeRecord {
    // A container of `wharf run` or `docker run` is not part of a stack's changes.
    if !keeps_records(state) || spec.run.is_some() {
        return ChangeRecord::default();
    }
    ChangeRecord {
        numbers: vec![find_number(state, name)],
        baseline: Baseline::Absent,
        ..ChangeRecord::default()
    }
}

/// Returns the record that `service` has after it gets the template of this version.
pub(crate) fn record_update(
    state: &State,
    service: &Service,
    version: u64,
    rollout: Option<NewRollout>,
) -> ChangeRecord {
    let mut record = service.change.clone();
    if !keeps_records(state) {
        return ChangeRecord { skipped_since: record.skipped_since, ..ChangeRecord::default() };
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

/// Returns the present state of a service as the baseline of its next change; `None` while its last change is
/// unfinished.
pub(super) fn find_baseline(state: &State, service: &Service) -> Option<Baseline> {
    let version = service.template_version;
    // A job that a rollback has restored without running it (`skips_run`) counts as completed.
    if service.skips_run() || has_finished(state, service) {
        Some(Baseline::Completed(version))
    } else if service.spec.has_runs() {
        Some(Baseline::Running(version))
    } else if service.has_open_update() || is_one_shot(state, service) {
        None
    } else {
        // A new service that has never started has no baseline. A service that wakes from zero tasks looks
        // the same, because its earlier tasks are gone, so `has_slept` tells them apart.
        let has_never_started = service.change.baseline == Baseline::Absent
            && !service.scaling.has_slept
            && is_waiting(state, service);
        (!has_never_started).then_some(Baseline::Running(version))
    }
}

/// Returns whether a job has done its part of a change that other services have not finished. If they return,
/// the job returns as far as they do.
fn is_ahead_of_its_change(state: &State, job: &Service) -> bool {
    // The job needs a baseline to which it can return without being run again.
    let has_baseline = match job.change.baseline {
        Baseline::Completed(_) => true,
        Baseline::Running(_) => job.spec.has_runs(),
        Baseline::Unknown | Baseline::Absent => false,
    };
    has_baseline
        && state
            .services_of(&job.name.stack)
            .any(|other| other.has_open_update() && other.change.overlaps(&job.change))
}

/// Returns whether a service is about to start its current version, but no task of this version has got a
/// node yet.
pub(super) fn is_waiting(state: &State, service: &Service) -> bool {
    let started = service.rollout.as_ref().map(|rollout| rollout.started).unwrap_or_default();
    // Stopped tasks from before the rollout belong to an earlier use of the same template, and do not count.
    let is_current = |task: &Task| {
        service.has_equivalent_templates(task.template_version, service.template_version)
            && (task.is_wanted() || task.created >= started)
    };
    let tasks = || state.tasks_of(service.id).filter(|task| is_current(task));
    (service.has_open_update() || tasks().any(|task| task.is_wanted()))
        && tasks().all(|task| task.node.is_none())
}

/// Returns the version to which a new rollout to `to` would be rolled back. That is the service's present
/// version, or the one before it if the update to the present version was never completed. The earlier
/// version is not used if it is `to` itself, or a canary that was never promoted.
pub(super) fn find_rollback_version(service: &Service, to: u64) -> u64 {
    match &service.rollout {
        Some(rollout)
            if matches!(rollout.state, RolloutState::Updating | RolloutState::Paused)
                && rollout.from != to
                && !service.is_canary_version(rollout.from) =>
        {
            rollout.from
        }
        _ => service.template_version,
    }
}

/// Reads the last changes of a service from its record.
impl From<&ChangeRecord> for LastChanges {
    fn from(record: &ChangeRecord) -> Self {
        let numbers = record.numbers.first().zip(record.numbers.last());
        LastChanges { baseline: record.baseline, releases: numbers.map(|(first, last)| *first..=*last) }
    }
}

impl State {
    /// Updates `records` as `events` would at feature level 8, and adds the records of new services. The
    /// simulation compares them with what follows from the releases.
    pub fn replay_change_records(&self, records: &mut BTreeMap<ServiceId, ChangeRecord>, events: &[Event]) {
        let mut state = self.clone();
        state.level = Level::EIGHTH;
        for (id, record) in &*records {
            change(&mut state.services, id, |service| {
                service.change =
                    ChangeRecord { skipped_since: service.change.skipped_since, ..record.clone() };
            });
        }
        let after = state.with_events(events);
        *records = after.services().map(|service| (service.id, service.change.clone())).collect();
    }
}
