//! Decides who may enter a container. Whoever runs a command in it has all its privileges.

use super::{
    Action, Refusal, Rights, Subject, find_service_owner, find_socket_rights, permits::check_privileges,
    privileges::list_container_privileges,
};
use crate::{
    model::{ContainerSpec, Service, ServiceName},
    state::State,
};
use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

/// Checks that a user may run commands in a container of a service, or reach its files. An admin may have
/// given the container more than the stack's users may have.
///
/// # Errors
/// When the user lacks the role, or would gain rights.
pub fn check_entry(
    state: &State,
    rights: &Rights,
    service: &Service,
    container: &ContainerSpec,
) -> Result<(), Refusal> {
    if rights.is_admin() {
        return Ok(());
    }
    let mut waiting = vec![(service, container)];
    let mut seen = BTreeSet::from([service.id]);
    while let Some((service, container)) = waiting.pop() {
        check_one(state, rights, service, container)?;
        let others = container.shared_namespaces.services().chain(container.exec_in.as_deref());
        let others =
            others.filter_map(|other| state.service_named(&ServiceName::new(&service.name.stack, other)));
        // Namespaces are shared in both directions.
        let uses_it = |other: &&Arc<Service>| {
            other
                .spec
                .template
                .container
                .shared_namespaces
                .services()
                .any(|name| *name == *service.name.service)
        };
        let users = state.services_of(&service.name.stack).filter(uses_it);
        for other in others.chain(users).filter(|other| seen.insert(other.id)) {
            waiting.push((other, &other.spec.template.container));
        }
    }
    Ok(())
}

fn check_one(
    state: &State,
    rights: &Rights,
    service: &Service,
    container: &ContainerSpec,
) -> Result<(), Refusal> {
    let name = &service.name;
    let stack = find_service_owner(&service.name, &service.spec);
    rights.check(Action::Exec, stack)?;
    let user = format!("entering {name}");
    check_privileges(state, stack, &user, &list_container_privileges(container))?;
    let declared = container.volume_names().map(Cow::Borrowed);
    let volumes: BTreeSet<Cow<'_, str>> =
        state.tasks_of(service.id).flat_map(|task| state.volumes_of(task)).chain(declared).collect();
    let files = container.files.iter().map(|file| Subject::File(file.kind, &file.source));
    let networks = container.networks.keys().map(|name| Subject::Network(name));
    let mut subjects = volumes.iter().map(|name| Subject::Volume(name)).chain(files).chain(networks);
    subjects.try_for_each(|subject| subject.check_access(state, rights, Action::Exec, stack, &user))?;
    match find_socket_rights(state, container) {
        Some(gained) if !rights.includes(&gained) => Err(Refusal(format!(
            "you may not enter {name}: it has {gained} through Docker's socket, and you have {rights}"
        ))),
        _ => Ok(()),
    }
}
