//! Decides who may enter a container, that is, run a command in it or copy its files.
//!
//! Whoever enters a container gains its privileges, and reaches all containers that are linked to it by
//! shared namespaces or by `exec_in`. So the check walks over the linked services, and checks each of them.

use super::{
    Action, Privilege, Refusal, Rights, Subject, find_service_owner, find_socket_rights,
    permits::check_privileges, privileges::list_container_privileges,
};
use crate::state::State;
use std::{borrow::Cow, collections::BTreeSet};
use wharf_model::{ContainerSpec, Service, ServiceName};

/// Checks that a user may run commands in a container of a service, or reach its files. The role alone does
/// not suffice, because an admin may have given the container privileges that the stack's users may not have.
///
/// # Errors
/// When the user lacks the role, or would gain rights.
pub fn check_entry(
    state: &State,
    rights: &Rights,
    service: &Service,
    container: &ContainerSpec,
) -> Result<(), Refusal> {
    check_gains(state, rights, service, container, |_| true)
}

/// Like [`check_entry`], but ignores the privileges of the stack's own settings for which `counts` is false.
pub(super) fn check_gains(
    state: &State,
    rights: &Rights,
    service: &Service,
    container: &ContainerSpec,
    counts: fn(&Privilege) -> bool,
) -> Result<(), Refusal> {
    if rights.is_admin() {
        return Ok(());
    }
    let mut reachable = list_reachable(state, service, container).into_iter();
    reachable.try_for_each(|(service, container)| check_container(state, rights, service, container, counts))
}

/// Returns a container of a service, and the containers that are linked to it.
pub(super) fn list_reachable<'a>(
    state: &'a State,
    service: &'a Service,
    container: &'a ContainerSpec,
) -> Vec<(&'a Service, &'a ContainerSpec)> {
    let mut reachable = Vec::new();
    let mut waiting = vec![(service, container)];
    let mut seen = BTreeSet::from([service.id]);
    while let Some((service, container)) = waiting.pop() {
        reachable.push((service, container));
        let stack = &service.name.stack;
        let linked_names = container.shared_namespaces.services().chain(container.exec_in.as_deref());
        let linked = linked_names.filter_map(|name| state.service_named(&ServiceName::new(stack, name)));
        // Namespaces are shared in both directions, so services that join this one's namespaces are
        // reachable, too.
        let joining = state.services_of(stack).filter(|other| joins_namespace_of(other, service));
        for other in linked.chain(joining).filter(|other| seen.insert(other.id)) {
            waiting.push((other, &other.spec.template.container));
        }
    }
    reachable
}

fn joins_namespace_of(service: &Service, owner: &Service) -> bool {
    service.spec.template.container.shared_namespaces.services().any(|name| *name == *owner.name.service)
}

/// Checks a single container. It must have no privilege, no volume, file or network, and no rights through
/// Docker's socket that the user could not have given it.
fn check_container(
    state: &State,
    rights: &Rights,
    service: &Service,
    container: &ContainerSpec,
    counts: fn(&Privilege) -> bool,
) -> Result<(), Refusal> {
    let name = &service.name;
    let stack = find_service_owner(&service.name, &service.spec);
    rights.check_owner(Action::Exec, stack)?;
    let purpose = format!("entering {name}");
    let mut privileges = list_container_privileges(container);
    privileges.retain(counts);
    check_privileges(state, stack, &purpose, &privileges)?;
    // The names in the spec may have placeholders, so the volumes that the tasks really use are checked as
    // well.
    let declared = container.volume_names().map(Cow::Borrowed);
    let volumes: BTreeSet<Cow<'_, str>> =
        state.tasks_of(service.id).flat_map(|task| state.volumes_of(task)).chain(declared).collect();
    let files = container.files.iter().map(|file| Subject::File(file.kind, &file.source));
    let networks = container.networks.keys().map(|name| Subject::Network(name));
    for subject in volumes.iter().map(|name| Subject::Volume(name)).chain(files).chain(networks) {
        if subject.find_owner(state) != Some(stack) || subject.list_privileges(state).iter().any(counts) {
            subject.check_access(state, rights, Action::Exec, stack, &purpose)?;
        }
    }
    match find_socket_rights(state, container) {
        Some(gained) if !rights.includes(&gained) => Err(Refusal::new(format!(
            "you may not enter {name}: it has {gained} through Docker's socket, and you have {rights}"
        ))),
        _ => Ok(()),
    }
}
