//! Jobs that a rollback has restored. They count as completed without running, because an older migration
//! must not run on newer data.
//!
//! `skipped_since` stands for the completed tasks that such a job lacks. It is no progress of a change: it
//! holds until the job gets other work, also after the stack has dropped the release of that rollback. It is
//! stored in the service's `ChangeRecord`, because old snapshots have it there.

use crate::state::{State, find_eligible_slots};
use wharf_model::{Mode, Service, ServiceSpec, Slot};

/// Ends the skipping of a job's run if the spec `next` gives the job other work.
pub(super) fn note_change(service: &mut Service, next: &ServiceSpec) {
    let has_same_work =
        next.mode == service.spec.mode && !next.has_runs() && next.template.runs_like(&service.spec.template);
    if !has_same_work {
        service.change.skipped_since = None;
    }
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
