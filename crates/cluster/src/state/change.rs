//! Finds the `Baseline` of a service. Empty slots and dependents use it while a change is unfinished.
//!
//! An update is *open* until it has completed or is rolled back. A *one-shot* runs to completion once for
//! each version, such as a migration. A job that *has runs* is started by a schedule or on request.

use super::{
    State,
    dependency::{has_finished, is_one_shot},
    find_eligible_slots,
};
use crate::model::{Baseline, Mode, Service, Slot, Task};

/// Returns the present state of a service as the baseline of its next change; `None` while its last change is
/// unfinished.
pub(crate) fn find_baseline(state: &State, service: &Service) -> Option<Baseline> {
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
pub(crate) fn is_ahead_of_its_change(state: &State, job: &Service) -> bool {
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

/// Returns the slots of a job that count as completed, because a rollback has skipped their run.
#[must_use]
pub fn list_skipped_slots(state: &State, service: &Service) -> Vec<Slot> {
    if !service.skips_run() {
        return Vec::new();
    }
    match service.spec.mode {
        Mode::Replicated { replicas: count } | Mode::ReplicatedJob { completions: count, .. } => {
            (1..=count).map(Slot::Replica).collect()
        }
        Mode::Global | Mode::GlobalJob => {
            let is_skipped = |slot: &Slot| match slot {
                Slot::Node(id) => state.node(*id).is_some_and(|node| service.skips_run_on(node)),
                Slot::Replica(_) => false,
            };
            find_eligible_slots(state, service).filter(is_skipped).collect()
        }
    }
}
