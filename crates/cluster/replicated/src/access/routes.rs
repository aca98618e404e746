//! Decides which HTTP routes a non-admin user may have. A route receives the requests, and so the cookies and
//! passwords, of all visitors of its host name.
//!
//! Labels of a service declare routers and middlewares, as in Traefik. A user's stack needs a permit for each
//! host name, for each middleware that it borrows from another stack, and for publishing a port of the
//! proxies.
//!
//! The permits that a route needs can change without a request of its user. So the leader marks a user's
//! service with a label ("limited routes"), and checks its permits each time it derives the routes. The check
//! of a command only gives the user an early error.

mod rollbacks;

use super::{
    Privilege, Refusal, Rights, find_service_owner,
    permits::{check_privileges, is_permitted},
    would_be_asked,
};
use crate::state::{State, list_declaring_services, read_declarations, route_labels::list_routers};
use std::collections::BTreeSet;
use wharf_model::{
    ContainerSpec, PortRange, Protocol, ProxySettings, ServiceName, ServiceSpec, find_preview_label,
    format_host_prefix, ids::ServiceId,
};
use wharf_routes::labels::{
    Declarations, LIMITED_LABEL, ROUTE_LABEL, Router, has_route_labels, is_traefik_label, split_reference,
};

/// Returns whether a label is a setting of routes.
#[must_use]
pub fn is_route_label(label: &str) -> bool {
    label.starts_with(ROUTE_LABEL) || is_traefik_label(label)
}

/// Returns whether a label contains hashes of passwords. The option `usersfile` only names a file, so it is
/// excluded.
pub(super) fn is_password_label(label: &str) -> bool {
    let label = label.to_ascii_lowercase();
    is_traefik_label(&label)
        && [".basicauth.users", ".digestauth.users"].iter().any(|option| label.contains(option))
        && !label.ends_with("file")
}

/// Marks a spec if it has routes, so that they need permits.
pub fn limit_routes(spec: &mut ServiceSpec) {
    if has_route_labels([&spec.template.container.labels, &spec.labels]) {
        spec.labels.insert(LIMITED_LABEL.to_owned(), "true".to_owned());
    }
}

/// Returns whether the routes of a spec need permits.
pub fn has_limited_routes(spec: &ServiceSpec) -> bool {
    spec.labels.contains_key(LIMITED_LABEL)
}

/// Returns whether a stack has the permits for the hosts of a router.
pub fn may_have_router(state: &State, stack: &str, router: &Router) -> bool {
    list_host_privileges(state, stack, router).all(|privilege| is_permitted(state, stack, &privilege))
}

/// Returns whether a stack has the permit for a middleware of another stack.
pub fn may_borrow_middleware(state: &State, stack: &str, name: &str) -> bool {
    is_permitted(state, stack, &Privilege::new("middleware", name))
}

/// Returns the permits that the host names of a router need. A rule that matches any host needs `host:*`.
fn list_host_privileges(state: &State, stack: &str, router: &Router) -> impl Iterator<Item = Privilege> {
    let mut hosts = BTreeSet::from_iter(router.rule.find_host_limit().unwrap_or_else(|| vec!["*"]));
    // The cluster requests certificates for these hosts, so they need permits, too.
    hosts.extend(router.list_certificate_hosts());
    let granted = list_granted_hosts(state, stack);
    hosts.retain(|host| !granted.contains(*host));
    hosts.into_iter().map(|host| Privilege::new("host", host))
}

/// Checks that a stack has the permits for the routes of new specs: for their host names, for middlewares of
/// other stacks, and for ports of the proxies. Each spec comes with its name within the stack.
pub(super) fn check_routes(
    state: &State,
    stack: &str,
    specs: &[(&str, &ServiceSpec)],
) -> Result<(), Refusal> {
    rollbacks::check_rollback(specs)?;
    check_privileges(state, stack, "a route or published port", &list_route_privileges(state, stack, specs))
}

/// Returns the privileges that `check_routes` checks.
pub(super) fn list_route_privileges(
    state: &State,
    stack: &str,
    specs: &[(&str, &ServiceSpec)],
) -> Vec<Privilege> {
    let settings = state.proxy_settings();
    let mut needed = list_label_privileges(state, stack, specs);
    // Whoever has a port of the proxies gets the requests for all routes.
    let ports = [settings.options.http_port, settings.options.https_port].into_iter();
    let taken =
        ports.filter(|port| specs.iter().any(|(_, spec)| may_publish(&spec.template.container, *port)));
    needed.extend(taken.map(|port| Privilege::new("port", port.to_string())));
    needed
}

/// Returns the privileges for the host names and borrowed middlewares of specs.
fn list_label_privileges(state: &State, stack: &str, specs: &[(&str, &ServiceSpec)]) -> Vec<Privilege> {
    let declarations: Vec<Declarations> =
        specs.iter().filter_map(|(name, spec)| read_route_labels(state, name, spec)).collect();
    let routers = declarations.iter().flat_map(|found| &found.routers);
    let mut needed: Vec<Privilege> =
        routers.flat_map(|router| list_host_privileges(state, stack, router)).collect();
    let borrowed = list_borrowed_middlewares(state, stack, &declarations);
    needed.extend(borrowed.into_iter().map(|name| Privilege::new("middleware", name)));
    needed
}

/// Returns the missing permits that close the routes of a service, and that its `wanted` spec does not need,
/// because an admin has written it.
#[must_use]
pub fn list_waived_permits(state: &State, name: &ServiceName, wanted: &ServiceSpec) -> Vec<Privilege> {
    let is_limited = state.service_named(name).is_some_and(|service| has_limited_routes(&service.spec));
    if !is_limited || has_limited_routes(wanted) {
        return Vec::new();
    }
    let stack = find_service_owner(name, wanted);
    let mut needed = list_label_privileges(state, stack, &[(&*name.service, wanted)]);
    needed.retain(|privilege| !is_permitted(state, stack, privilege));
    needed
}

/// Returns the routers and middlewares that the labels of a spec declare.
fn read_route_labels(state: &State, name: &str, spec: &ServiceSpec) -> Option<Declarations> {
    read_declarations(name, spec, !state.proxy_settings().ignores_traefik_labels)
}

/// Returns the names of the middlewares that `new` uses, but that neither `new` nor the existing services of
/// the stack declare.
fn list_borrowed_middlewares<'a>(state: &State, stack: &str, new: &'a [Declarations]) -> BTreeSet<&'a str> {
    // A reference has the form `NAME` or `NAME@file`.
    let references = new.iter().flat_map(Declarations::list_used_middlewares);
    let mut borrowed: BTreeSet<&str> = references.map(|reference| split_reference(reference).0).collect();
    borrowed.retain(|name| !new.iter().any(|found| found.middlewares.contains_key(*name)));
    if !borrowed.is_empty() {
        let services = list_declaring_services(state)
            .filter(|service| find_service_owner(&service.name, &service.spec) == stack);
        let existing: Vec<Declarations> = services
            .filter_map(|service| read_route_labels(state, &service.name.service, &service.spec))
            .collect();
        borrowed.retain(|name| !existing.iter().any(|found| found.middlewares.contains_key(*name)));
    }
    borrowed
}

/// Checks that a user does not rename an admin's container to the host name that a forward-auth middleware
/// calls. The user may be able to enter the container, and would then decide which requests pass other
/// routes.
pub(crate) fn check_rename(state: &State, service: ServiceId, name: &str) -> Result<(), Refusal> {
    if state.service(service).is_some_and(|container| would_be_asked(state, container, name)) {
        Err(Refusal::new(format!(
            "a middleware asks {name}, so only an admin can give this name to an admin's container"
        )))
    } else {
        Ok(())
    }
}

/// Returns whether a container has a TCP port, or may get it from a range.
fn may_publish(container: &ContainerSpec, number: u16) -> bool {
    let ports = container.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
    let mut ranges = ports.filter_map(|port| port.published.map(PortRange::from).or(port.published_range));
    ranges.any(|range| range.numbers().contains(&number))
}

/// Checks that an admin does not move the proxies to a port that a user publishes. That user would get the
/// requests for all routes.
pub(crate) fn check_proxy_ports(state: &State, wanted: &ProxySettings) -> Result<(), Refusal> {
    let old = &state.proxy_settings().options;
    let new = &wanted.options;
    let is_new = |port: &u16| *port != 0 && ![old.http_port, old.https_port].contains(port);
    for port in [new.http_port, new.https_port].into_iter().filter(is_new) {
        for service in state.services().filter(|service| !service.removing) {
            let stack = find_service_owner(&service.name, &service.spec);
            let template = service.templates.get(&service.template_version);
            if template.is_some_and(|template| {
                !template.author.is_admin() && may_publish(&template.spec.container, port)
            }) {
                // The error continues with "needs port:80, ...".
                let purpose = format!(
                    "{} would get the requests for all routes at its published port, so it",
                    service.name
                );
                check_privileges(state, stack, &purpose, &[Privilege::new("port", port.to_string())])?;
            }
        }
    }
    Ok(())
}

/// Returns the host names that a stack may use without a permit.
///
/// Only a preview has any: a stack that is deployed from another branch of a main stack's Git repository (its
/// source). If an admin has set up the source, a preview may use the host names of the main stack, with a
/// prefix that is derived from its branch.
pub(crate) fn list_granted_hosts(state: &State, stack: &str) -> BTreeSet<String> {
    let Some(source) = state.find_source_of_preview(stack) else { return BTreeSet::new() };
    if !Rights::of_delegate(state, &source.author).is_admin() {
        return BTreeSet::new();
    }
    // The label is the part of the preview's name that stands for its branch.
    let Some(label) = find_preview_label(&source.name, stack) else { return BTreeSet::new() };
    // Only the services that an admin has written count. The hosts of a user's service depend on permits.
    let services = state.services_of(&source.name).filter(|service| service.spec.author.is_admin());
    let routers: Vec<Router> =
        services.flat_map(|service| list_routers(&service.name.service, &service.spec)).collect();
    let prefix = format_host_prefix(label);
    let add_prefix = |host: &str| match host.strip_prefix("*.") {
        Some(domain) => format!("*.{prefix}{domain}"),
        None => format!("{prefix}{host}"),
    };
    let rule_hosts = routers.iter().filter_map(|router| router.rule.find_host_limit()).flatten();
    rule_hosts.chain(routers.iter().flat_map(Router::list_certificate_hosts)).map(add_prefix).collect()
}
