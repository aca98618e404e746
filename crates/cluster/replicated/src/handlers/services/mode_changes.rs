//! Decides whether an update may change the mode of a service.
//!
//! A server can change between replicated and global, unless it has data: the tasks of both modes run side by
//! side for a while, and a replica could not tell which of the nodes' copies is its own.

use crate::{
    replay,
    state::{Rejection, RejectionKind, State},
};
use wharf_model::{DesiredState, Service, ServiceSpec, level::Level};

/// Rejects a `wanted` spec whose mode the service cannot get.
pub(super) fn check(state: &State, service: &Service, wanted: &ServiceSpec) -> Result<(), Rejection> {
    let (old, new) = (service.spec.mode, wanted.mode);
    let may_switch = !old.is_job() && !new.is_job() && !replay::services::has_fixed_modes(state);
    // A service can become a job that has a schedule or parameters, which stops its tasks.
    let is_fixed = (new.is_global() != old.is_global() && !may_switch)
        || (new.is_job() != old.is_job() && !wanted.has_runs());
    let cause = if is_fixed {
        ""
    } else if may_switch && passes_data_on(state, service, wanted) {
        " while it writes data, because a global service has separate data on each node"
    } else {
        return Ok(());
    };
    // The name needs no quotes, so all levels have the same text.
    Err(RejectionKind::ModeChange.advise(
        Level::FIRST,
        [&["rm", "service", &service.name.to_string()]],
        |[command]| {
            format!("service {} cannot change its mode{cause}: remove it first ({command})", service.name)
        },
    ))
}

/// Returns whether tasks of `wanted` would follow writers of the other mode.
fn passes_data_on(state: &State, service: &Service, wanted: &ServiceSpec) -> bool {
    let (present, next) = (&service.spec.template, &wanted.template);
    let switches = wanted.mode.is_global() != service.spec.mode.is_global();
    // Image volumes belong to their slots. Only a return to an earlier template finds them again.
    let is_return = || next != present && service.templates.values().any(|earlier| *earlier.spec == *next);
    if switches && service.has_image_volumes(&next.container) && !is_return() {
        return true;
    }
    // An earlier change of the mode may not have ended.
    let has_former_writer = || {
        state.tasks_of(service.id).any(|task| {
            let is_gone = task.is_final() && task.desired == DesiredState::Remove;
            !task.slot.fits(wanted.mode)
                && !is_gone
                && state.template_of(task).is_some_and(|template| template.container.writes_data())
        })
    };
    next.container.writes_data() && ((switches && present.container.writes_data()) || has_former_writer())
}
