//! Protects the services that forward-auth middlewares call.
//!
//! A forward-auth middleware of a route asks a service, by its host name, whether a request may pass. A
//! non-admin user who controlled a container with that name could let anybody in. These functions find such
//! names.

use super::{find_service_owner, has_limited_routes};
use crate::state::{State, list_declaring_services, read_declarations};
use wharf_model::{Service, local_name::local_name};
use wharf_routes::{
    labels::{FileDeclarations, Middleware},
    step::{ForwardAuth, Step},
};

/// Returns whether an admin has written the spec of a service. A non-admin writer leaves a mark: its roles,
/// or the label that limits its routes.
pub fn is_of_admin(service: &Service) -> bool {
    service.spec.author.is_admin() && !has_limited_routes(&service.spec)
}

/// Returns whether a forward-auth middleware would call an admin's `container` if it were renamed to
/// `new_name`. Returns false for the containers of non-admin users.
///
/// Two kinds of middlewares are examined: those in the proxies' Traefik file, and those that admins have
/// declared with labels in the container's stack.
pub(crate) fn would_be_asked(state: &State, container: &Service, new_name: &str) -> bool {
    if !is_of_admin(container) {
        return false;
    }
    let stack = find_service_owner(&container.name, &container.spec);
    // A container that was created at a node's socket has the suffix `@NODE`, which is not part of its host
    // name.
    let name = local_name(new_name);
    let names = list_host_names(name, name, stack);
    let reads_traefik_labels = true;
    let in_stack = list_declaring_services(state)
        .filter(|service| find_service_owner(&service.name, &service.spec) == stack && is_of_admin(service))
        .filter_map(|service| read_declarations(&service.name.service, &service.spec, reads_traefik_labels))
        .flat_map(|found| found.middlewares);
    let in_file = FileDeclarations::read(&state.proxy_settings().traefik_file).middlewares;
    let calls_new_name = |step: &Step| match step {
        Step::ForwardAuth(auth) => names.iter().any(|name| name.eq_ignore_ascii_case(find_host(auth))),
        _ => false,
    };
    in_file.into_iter().chain(in_stack).any(|(_, middleware)| match middleware {
        Ok(Middleware::Steps(steps)) => steps.iter().any(calls_new_name),
        _ => false,
    })
}

/// Returns the host name, without the port, that a forward-auth middleware calls.
pub fn find_host(auth: &ForwardAuth) -> &str {
    auth.authority.split(':').next().unwrap_or_default()
}

/// Returns the host names by which a middleware can call a service, without its aliases: `auth`, `auth.shop`
/// and `shop_auth` for the service `auth` of the stack `shop`. `in_project` is the service's name in its
/// Compose file, which can differ from `name` for a container of Docker Compose.
pub fn list_host_names(name: &str, in_project: &str, stack: &str) -> [String; 3] {
    [name.to_owned(), format!("{in_project}.{stack}"), format!("{stack}_{name}")]
}
