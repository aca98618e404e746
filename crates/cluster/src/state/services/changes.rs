//! Records which change has given a service its template, and extends a rollback to the whole change. [`crate::change`] makes
//! the decisions.

use super::{derive_automatic_rollback, restore_template};
use crate::{
    change::{find_baseline, is_ahead_of_its_change, plan_joint_rollback},
    dependency::is_one_shot,
    event::{Event, NewRollout},
    level::Level,
    model::{
        Baseline, ChangeRecord, FinishedChange, RollbackCause, Rollout, RolloutState, Service, ServiceName,
        ServiceSpec, StackSpec, TaskState,
    },
    state::{State, apply},
};
use std::sync::Arc;

/// Largest number of unfinished changes, and of finished changes, that a service remembers.
const MAX_NUMBERS: usize = 16;

/// Cause of a rollback.
#[derive(Clone, Copy)]
pub(super) enum Cause<'a> {
    /// A user has undone the update.
    Request,
    /// The update has failed for this reason.
    Failure(&'a str),
}

/// Returns the number of the change whose events are being applied. The event of its stack comes first.
fn find_number(state: &State, name: &ServiceName) -> u64 {
    state.stack(&name.stack).map_or(0, |stack| stack.version)
}

/// Returns the record of a new service.
pub(super) fn record_creation(state: &State, name: &ServiceName, spec: &ServiceSpec) -> ChangeRecord {
    if state.level() < Level::SEVENTH || spec.run.is_some() {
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
    let has_same_work =
        spec.mode == service.spec.mode && !spec.has_runs() && spec.template.runs_like(&service.spec.template);
    record.skipped_since.take_if(|_| !has_same_work);
    match rollout.filter(|_| state.level() >= Level::SEVENTH) {
        None => {}
        Some(NewRollout::Update) => {
            if let Some(baseline) =
                find_baseline(state, service).filter(|_| !is_ahead_of_its_change(state, service))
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
pub(super) fn find_failed_task(state: &State, service: &Service) -> Option<RollbackCause> {
    let update = service.rollout.as_ref().filter(|_| state.level() >= Level::SEVENTH)?;
    let failed = state.tasks_of(service.id).filter(|task| {
        task.template_version == update.to
            && task.created >= update.started
            && task.status.state == TaskState::Failed
    });
    let last = failed.max_by_key(|task| task.status.since)?;
    Some(RollbackCause::Task(last.id, last.node?))
}

/// Returns the events that accept the automatic rollbacks whose versions `spec` declares. Such a service gets no new rollout,
/// so nothing else would show that it is what its user wants. `events` apply the spec.
pub(super) fn accept_rollbacks(state: &State, spec: &StackSpec, events: &[Event]) -> Vec<Event> {
    let has_new_rollout = |service: &Service| {
        events.iter().any(
            |event| matches!(event, Event::ServiceUpdated { id, rollout: Some(_), .. } if *id == service.id),
        )
    };
    let accepted = state.services_of(&spec.name).filter(|service| {
        state.level() >= Level::SEVENTH
            && service.rollout.as_ref().is_some_and(|rollout| rollout.is_automatic && !rollout.is_accepted)
            && spec.services.contains_key(&*service.name.service)
            && !has_new_rollout(service)
    });
    accepted.map(|service| Event::RollbackAccepted { id: service.id }).collect()
}

/// Adds the rest of the change to `events`, which roll `failed` back.
pub(super) fn extend_rollback(
    state: &State,
    failed: &Service,
    cause: Cause<'_>,
    mut events: Vec<Event>,
) -> Vec<Event> {
    if state.level() < Level::SEVENTH {
        return events;
    }
    // Each service sees the ports and networks that the earlier ones have taken.
    let mut after = state.clone();
    events.iter().for_each(|event| apply(&mut after, event));
    let plan = plan_joint_rollback(state, failed);
    for (service, to) in plan.restored {
        let next = restore_companion(&after, service, to, failed, cause);
        next.iter().for_each(|event| apply(&mut after, event));
        events.extend(next);
    }
    let is_removed = |service: &&Arc<Service>| {
        plan.removed.iter().any(|removed| removed.id == service.id || service.is_declared_by(removed))
    };
    let removed = state.services_of(&failed.name.stack).filter(is_removed);
    let removals = removed.map(|service| Event::ServiceRemoving { id: service.id, volumes: false });
    let skips = list_skipped_runs(&after, &events);
    events.into_iter().chain(skips).chain(removals).collect()
}

/// Returns the events with which a service returns because of `failed`. If it cannot, its update pauses.
fn restore_companion(
    state: &State,
    service: &Service,
    to: u64,
    failed: &Service,
    cause: Cause<'_>,
) -> Vec<Event> {
    let Some(rollout) = &service.rollout else { return Vec::new() };
    let restored = match cause {
        Cause::Request => restore_template(state, service, to, cause),
        Cause::Failure(reason) => {
            let message =
                format!("it was to change together with {}, which has failed: {reason}", failed.name);
            let cause = RollbackCause::Service(failed.name.to_string().into());
            derive_automatic_rollback(state, service, rollout, to, (message.into(), Some(cause)))
        }
    };
    restored.unwrap_or_else(|obstacle| {
        let message = format!("{} was rolled back, but it can't go back: {obstacle}", failed.name).into();
        let rollout = Rollout { state: RolloutState::Paused, since: state.now(), message, ..rollout.clone() };
        vec![Event::RolloutChanged { id: service.id, rollout }]
    })
}

/// Returns the events that keep jobs from running if `events`, which apply a stack, take an unfinished change back. Users also
/// roll back by applying the previous file.
pub(super) fn skip_reverted_jobs(state: &State, events: &[Event]) -> Vec<Event> {
    let reverted = events.iter().filter_map(|event| {
        let Event::ServiceUpdated { id, spec, template_version, rollout: Some(_) } = event else {
            return None;
        };
        state.service(*id).filter(|service| {
            service.change.baseline.version() == Some(*template_version)
                && spec.mode == service.spec.mode
                && !spec.has_runs()
        })
    });
    let (jobs, servers): (Vec<_>, Vec<_>) =
        reverted.partition(|service| matches!(service.change.baseline, Baseline::Completed(_)));
    let is_unfinished = |job: &Service| {
        servers.iter().any(|server| server.has_open_update() && server.change.overlaps(&job.change))
    };
    jobs.into_iter().filter(|job| is_unfinished(job)).map(|job| Event::RunSkipped { id: job.id }).collect()
}

/// Turns the events that apply an earlier spec of a stack into a rollback.
pub(in crate::state) fn convert_to_rollback(state: &State, mut events: Vec<Event>) -> Vec<Event> {
    let mut after = state.clone();
    events.retain(|event| !matches!(event, Event::RunSkipped { .. } | Event::RollbackAccepted { .. }));
    for event in &mut events {
        if let Event::ServiceUpdated { rollout: Some(kind), .. } = event {
            *kind = NewRollout::Rollback;
        }
        apply(&mut after, event);
    }
    let skips = list_skipped_runs(&after, &events);
    events.into_iter().chain(skips).collect()
}

/// Returns the events that keep the jobs from running which a rollback has restored. `after` is the state after its `events`.
/// The data has the schema of a later version now, so an earlier migration could fail, or destroy it.
fn list_skipped_runs(after: &State, events: &[Event]) -> Vec<Event> {
    let has_run_before = |service: &Service| match service.change.baseline {
        _ if service.spec.has_runs() => false,
        Baseline::Completed(version) => version == service.template_version || is_one_shot(after, service),
        Baseline::Unknown | Baseline::Absent | Baseline::Running(_) => false,
    };
    let jobs = events.iter().filter_map(|event| match event {
        Event::ServiceUpdated { id, rollout: Some(NewRollout::Rollback), .. } => {
            after.service(*id).filter(|service| has_run_before(service))
        }
        // The failed change had removed this job.
        Event::ServiceCreated { id, .. } => after.service(*id).filter(|service| is_one_shot(after, service)),
        _ => None,
    });
    jobs.map(|job| Event::RunSkipped { id: job.id }).collect()
}
