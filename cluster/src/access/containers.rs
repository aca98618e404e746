//! Decides who may enter a container. Whoever runs a command in it has all its privileges.

use super::{
    Action, Refusal, Rights, find_service_owner, find_socket_rights, permits::check_privileges,
    privileges::list_container_privileges,
};
use crate::{
    model::{ContainerSpec, Service, ServiceName},
    state::State,
};
use std::{collections::BTreeSet, sync::Arc};

/// Checks that a user may run commands in a container of a service, or reach its files. An admin may have given the container
/// more than the stack's users may have.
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
    let (mut waiting, mut seen) = (vec![(service, container)], BTreeSet::from([service.id]));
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
    let (name, stack) = (&service.name, find_service_owner(&service.name, &service.spec));
    rights.check(Action::Exec, stack)?;
    check_privileges(state, stack, &format!("entering {name}"), &list_container_privileges(container))?;
    match find_socket_rights(state, &service.spec, container) {
        Some(gained) if !rights.includes(&gained) => Err(Refusal(format!(
            "you may not enter {name}: it has {gained} through Docker's socket, and you have {rights}"
        ))),
        _ => Ok(()),
    }
}
