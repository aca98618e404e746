//! Applies the events about stacks and services, and keeps the records that follow from them.
//!
//! * `events`: stacks, specs, templates and rollouts; `canaries`: which versions are canaries
//! * `baseline`: what each service was before its last changes; `skipped_runs`: jobs that a rollback restored
//! * `failed_task`: the task that explains a failed update
//! * `image_updates`, `scaling`: the histories of automatic image updates and of autoscaling
//! * `run_queue`: which queued runs of a job can start

pub(crate) mod baseline;
pub mod canaries;
pub(crate) mod events;
pub(crate) mod failed_task;
pub(super) mod image_updates;
mod run_queue;
pub(super) mod scaling;
pub(crate) mod skipped_runs;

use super::State;
use std::sync::Arc;
use wharf_model::{Service, find_service_owner, ids::ServiceId};

/// Returns the stack that owns a container of `wharf run` or `docker run`. Returns `None` for other services,
/// whose names contain their stack.
pub(super) fn find_run_owner(state: &State, id: ServiceId) -> Option<&str> {
    let run = state.service(id).filter(|service| service.is_run());
    run.map(|run| find_service_owner(&run.name, &run.spec))
}

/// Restores a service of a snapshot and its entries in the indexes.
pub(super) fn restore(state: &mut State, service: Arc<Service>) {
    // A service that is being removed is not in the index of names, because a new service may already have
    // its name.
    if service.removing {
        state.removing_services.insert((service.name.clone(), service.id));
    } else {
        state.add_dependencies(&service.name, &service.spec);
        state.add_placement_rules(service.id, &service.name, &service.spec);
        state.add_declared_ports(service.id, &service.spec);
        state.service_names.insert(service.name.clone(), service.id);
    }
    let id = service.id;
    state.services.insert(id, service);
    state.index_remounts(id);
}
