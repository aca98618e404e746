//! Decides whether an update may change the mode of a service.
//!
//! A server can change between replicated and global, unless it has data of its own: the tasks of both modes
//! run side by side for a while, and a replica could not tell which of the nodes' copies is its own. Mounts
//! that hold no data are no obstacle, and neither is a shared volume that several tasks write anyway.

use crate::{
    databases::runs_database_server,
    replay,
    state::{Candidate, Rejection, RejectionKind, State, check_placement_rules},
};
use wharf_model::{
    ContainerSpec, DesiredState, Mode, Mount, MountKind, Service, ServiceSpec, Slot, level::Level,
};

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
        " while it writes data, because the tasks of both modes would write it at once, or leave some behind"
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
    let shares =
        || !switches || [&*service.spec, wanted].iter().any(|spec| has_several_tasks(state, service, spec));
    let writes = |container: &ContainerSpec| {
        if runs_database_server(container) {
            return container.writes_data();
        }
        container.mounts.iter().any(|mount| holds_own_data(state, mount, shares))
    };
    // An earlier change of the mode may not have ended.
    let has_former_writer = || {
        state.tasks_of(service.id).any(|task| {
            let is_gone = task.is_final() && task.desired == DesiredState::Remove;
            !task.slot.fits(wanted.mode)
                && !is_gone
                && state.template_of(task).is_some_and(|template| writes(&template.container))
        })
    };
    writes(&next.container) && ((switches && writes(&present.container)) || has_former_writer())
}

/// Returns whether a mount writes data that is on one node, or that only one task may write.
fn holds_own_data(state: &State, mount: &Mount, may_share: impl FnOnce() -> bool) -> bool {
    if !mount.holds_writable_data() {
        return false;
    }
    match &mount.kind {
        MountKind::Bind { .. } => mount.find_writable_directory().is_some(),
        MountKind::Volume { name: Some(name), .. } => state.volume(name).is_none_or(|volume| {
            let is_shared = volume.spec.is_network_file_system();
            volume.spec.can_hold_data() && !(is_shared && may_share())
        }),
        _ => true,
    }
}

/// Returns whether a spec of the service asks for more than one task.
fn has_several_tasks(state: &State, service: &Service, spec: &ServiceSpec) -> bool {
    if let Mode::Replicated { replicas } = spec.mode {
        return replicas > 1;
    }
    let mut matching = state.nodes().filter(|node| {
        let candidate =
            Candidate { template: &spec.template, service: service.id, slot: Slot::Node(node.id) };
        check_placement_rules(candidate, node).is_ok()
    });
    matching.nth(1).is_some()
}
