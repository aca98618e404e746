//! Finds the services that forward-auth middlewares ask. Such a service decides who may pass, so a non-admin
//! user must not take its name.

use super::{find_service_owner, has_limited_routes};
use crate::{
    model::{Service, local_name::local_name},
    state::{State, list_declaring_services, read_declarations},
};
use wharf_routes::{
    labels::{FileDeclarations, Middleware},
    step::{ForwardAuth, Step},
};

pub(crate) fn is_of_admin(service: &Service) -> bool {
    service.spec.author.is_none() && !has_limited_routes(&service.spec)
}

/// Returns whether a new name would make an admin's container the service that a middleware asks.
pub(crate) fn would_be_asked(state: &State, container: &Service, new_name: &str) -> bool {
    if !is_of_admin(container) {
        return false;
    }
    let stack = find_service_owner(&container.name, &container.spec);
    let name = local_name(new_name);
    let names = list_host_names(name, name, stack);
    let in_stack = list_declaring_services(state)
        .filter(|service| find_service_owner(&service.name, &service.spec) == stack && is_of_admin(service))
        .filter_map(|service| read_declarations(&service.name.service, &service.spec, true))
        .flat_map(|found| found.middlewares);
    let mut steps = (FileDeclarations::read(&state.proxy_settings().traefik_file).middlewares.into_iter())
        .chain(in_stack)
        .flat_map(
            |(_, middleware)| if let Ok(Middleware::Steps(steps)) = middleware { steps } else { Vec::new() },
        );
    steps.any(|step| match step {
        Step::ForwardAuth(auth) => names.iter().any(|name| name.eq_ignore_ascii_case(find_host(&auth))),
        _ => false,
    })
}

pub(crate) fn find_host(auth: &ForwardAuth) -> &str {
    auth.authority.split(':').next().unwrap_or_default()
}

/// Returns the names by which a middleware can ask a service, without its aliases. `in_project` is its name
/// in Docker Compose.
pub(crate) fn list_host_names(name: &str, in_project: &str, stack: &str) -> [String; 3] {
    [name.to_owned(), format!("{in_project}.{stack}"), format!("{stack}_{name}")]
}
