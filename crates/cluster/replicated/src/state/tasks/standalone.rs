//! Applies events about standalone containers: their reports, names and ports. A standalone container is one
//! that was created with Docker's API, as by `docker run`. It is stored as a service with a single task, and
//! can be stopped, started again and renamed without getting a new task.

use crate::{
    command::TaskReport,
    state::{State, domain::get_mut},
};
use std::sync::Arc;
use wharf_model::{
    ContainerPhase, ContainerState, ServiceName, ServiceSpec, TaskStatus, TemplateVersion,
    ids::{ServiceId, TaskId},
    local_name::local_name,
};

/// Replaces a task's status by the status of a report about a standalone container. Unlike other tasks, these
/// containers can be started again, so no value of the previous start is kept.
pub(super) fn update_status(status: &mut TaskStatus, report: &TaskReport, container: &Arc<ContainerState>) {
    status.container = Some(container.clone());
    // After the first start, the time of each report is the time of the last start.
    status.started = (container.phase != ContainerPhase::Created).then_some(report.at);
    status.exit = report.exit;
    status.pid = report.pid;
    status.ports.clone_from(&report.ports);
    status.addresses.clone_from(&report.addresses);
}

/// Updates the ports that a standalone container occupies: those on its node, and those on every node. It
/// occupies them only while it runs or is being restarted.
pub(in crate::state) fn update_ports(state: &mut State, id: TaskId) {
    let Some(task) = state.tasks.get(&id).cloned() else { return };
    let Some(container) = &task.status.container else { return };
    let Some(service) = state.services.get(&task.service).cloned() else { return };
    if container.phase.is_active() && !task.is_final() && !service.removing {
        state.add_published_ports(service.id, &service.spec);
    } else {
        state.remove_published_ports(service.id, &service.spec);
    }
    if let Some(load) = task.node.and_then(|node| state.loads.get_mut(&node)) {
        load.set_ports(id, &task.status.ports);
    }
}

/// Gives a service another name, and a spec that contains the new name in place of the old one.
pub(in crate::state) fn rename(
    state: &mut State,
    id: ServiceId,
    name: &ServiceName,
    spec: &Arc<ServiceSpec>,
) {
    let tasks: Vec<TaskId> = state.tasks_of(id).map(|task| task.id).collect();
    let Some(service) = get_mut(&mut state.services, &id) else { return };
    state.service_names.remove(&service.name);
    state.service_names.insert(name.clone(), id);
    let before = std::mem::replace(&mut service.name, name.clone());
    service.version += 1;
    service.updated = state.now;
    service.spec = spec.clone();
    if let Some(template) = service.templates.get(&service.template_version) {
        let renamed = TemplateVersion { spec: Arc::new(spec.template.clone()), ..template.clone() };
        service.templates.insert(service.template_version, renamed);
    }
    // The container's name is also its DNS alias in the networks that it has joined since its creation.
    for task in &tasks {
        let Some(task) = get_mut(&mut state.tasks, task) else { continue };
        let connections = task.connections.iter().map(|(network, aliases)| {
            let mut aliases = aliases.clone();
            replace_alias(
                aliases.iter_mut().flatten(),
                local_name(&before.service),
                local_name(&name.service),
            );
            (network.clone(), aliases)
        });
        task.connections = connections.collect();
    }
}

/// Replaces `old_name` by `new_name` in a container's names in a network.
pub(crate) fn replace_alias<'a>(
    aliases: impl Iterator<Item = &'a mut String>,
    old_name: &str,
    new_name: &str,
) {
    for alias in aliases.filter(|alias| **alias == old_name) {
        new_name.clone_into(alias);
    }
}
