//! What services need of each other. This is calculated without the code under test.

use wharf_model::{Distance, Mode, Service, ServiceName};
use wharf_replicated::state::State;

/// Returns the services without which a service cannot work: its required dependencies and neighbours, and
/// its hosts.
pub(super) fn list_direct_needs<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = &'a Service> {
    let spec = &service.spec;
    let container = &service.spec.template.container;
    let dependencies = spec.depends_on.iter().filter(|(_, dependency)| dependency.required);
    let neighbours = spec.template.placement.affinities.iter().filter(|rule| rule.requires(Distance::Near));
    let names = (dependencies.map(|(name, _)| name.as_str()))
        .chain(neighbours.map(|rule| &*rule.service))
        .chain(container.shared_namespaces.services())
        .chain(container.exec_in.as_deref());
    names
        .filter_map(|name| state.service_named(&ServiceName::new(&service.name.stack, name)))
        .map(|other| &**other)
}

/// Returns a service and all that it needs through any chain.
pub(super) fn list_needs<'a>(state: &'a State, service: &'a Service) -> Vec<&'a Service> {
    collect(service, |next| list_direct_needs(state, next).collect())
}

/// Like [`list_needs`], with the optional dependencies. A service waits for these, too, until they have
/// failed.
pub(super) fn list_awaited<'a>(state: &'a State, service: &'a Service) -> Vec<&'a Service> {
    collect(service, |next| {
        let names = next.spec.depends_on.keys().map(|name| ServiceName::new(&next.name.stack, name));
        let dependencies = names.filter_map(|name| state.service_named(&name)).map(|other| &**other);
        dependencies.chain(list_direct_needs(state, next)).collect()
    })
}

fn collect<'a>(first: &'a Service, list_next: impl Fn(&'a Service) -> Vec<&'a Service>) -> Vec<&'a Service> {
    let mut found = vec![first];
    let mut position = 0;
    while let Some(service) = found.get(position).copied() {
        for other in list_next(service) {
            if found.iter().all(|known| known.id != other.id) {
                found.push(other);
            }
        }
        position += 1;
    }
    found
}

fn has_no_replicas(service: &Service) -> bool {
    matches!(service.spec.mode, Mode::Replicated { replicas: 0 })
}

pub(super) fn can_sleep(service: &Service) -> bool {
    service.spec.scale.as_ref().is_some_and(|policy| policy.min == 0 && !policy.suspended)
}

pub(super) fn is_asleep(service: &Service) -> bool {
    has_no_replicas(service) && can_sleep(service) && service.stop.is_none()
}

/// Returns whether a user has stopped a service.
pub(super) fn is_stopped(service: &Service) -> bool {
    service.stop.is_some() || (has_no_replicas(service) && !can_sleep(service))
}
