//! Commands about networks. `network_allocator` and `ports` assign addresses and port numbers, and
//! `connections` connects tasks to networks.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

mod address_pool;
pub(super) mod connections;
pub(crate) mod encryption;
pub(super) mod network_allocator;
pub(crate) mod ports;
pub(super) mod subnet_pool;

use super::rules::{EventsResult, Handler, Rules, join_service_names};
use crate::{
    access::{Subject, User, check_network, find_owner},
    audit::entry_for_object,
    event::Event,
    state::{Rejection, State},
};
use network_allocator::NetworkAllocator;
use wharf_model::{
    INGRESS_NETWORK, Network, NetworkDriver, NetworkSpec, Service, ServiceSpec, ids::ServiceId, level::Level,
};

/// Creates a network that no stack declares. For the network `ingress`, changes its settings instead.
pub(crate) fn create<'a>(name: &'a str, spec: &'a NetworkSpec) -> Handler<'a> {
    let check = move |user: User| {
        // With `external`, `check_network` would only check the use of a network, but this command creates
        // one.
        let spec = NetworkSpec { external: false, ..spec.clone() };
        check_network(user.state, user.rights, find_owner(name, /* stack */ None, &spec.labels), name, &spec)
    };
    let audit = move |state: &State| {
        entry_for_object(state, "network.create", name, Subject::Network(name)).or_in_stack(find_owner(
            name,
            /* stack */ None,
            &spec.labels,
        ))
    };
    Rules::for_users(spec.level(), check, audit).with_effects(move |state| {
        if name == INGRESS_NETWORK {
            return set_ingress(state, spec);
        }
        if let Some(known) = state.network(name) {
            let owner =
                known.stack.as_ref().map(|stack| format!(", declared by stack {stack}")).unwrap_or_default();
            return Err(Rejection::Conflict(format!("there is already a network {name}{owner}")));
        }
        let mut allocator = NetworkAllocator::new(state);
        allocator.create_network(name, /* stack */ None, spec)?;
        Ok(allocator.events)
    })
}

/// Creates or changes the network of ports that are published on every node.
pub(super) fn set_ingress(state: &State, spec: &NetworkSpec) -> EventsResult {
    let allowed = NetworkSpec { encrypted: spec.encrypted, subnet: spec.subnet, ..NetworkSpec::default() };
    if *spec != allowed {
        return Err(Rejection::Invalid(format!(
            "network {INGRESS_NETWORK} is reserved for ports that are published on every node: only its subnet and encryption can \
             be changed"
        )));
    }
    let mut allocator = NetworkAllocator::new(state);
    match state.network(INGRESS_NETWORK) {
        Some(known) if known.spec == *spec => {}
        Some(known) => allocator.change_network(known, spec)?,
        None => allocator.create_network(INGRESS_NETWORK, /* stack */ None, spec)?,
    }
    Ok(allocator.events)
}

/// Removes a network, unless a service or a running container uses it.
pub(crate) fn remove(name: &str) -> Handler<'_> {
    let check = move |user: User| Subject::Network(name).check_change(user.state, user.rights);
    let audit = move |state: &State| entry_for_object(state, "network.remove", name, Subject::Network(name));
    Rules::for_users(Level::THIRD, check, audit).with_effects(move |state| {
        check_name(name)?;
        let network = state.network(name).ok_or_else(|| Rejection::missing("network", name))?;
        // As in Docker, a stopped container does not prevent the removal. It then cannot start until a user
        // disconnects it from the network.
        let mut users = state.services_using_network(name);
        users.retain(|user| {
            !state.service_named(user).is_some_and(|service| state.is_stopped_container(service))
        });
        if !users.is_empty() {
            let users = join_service_names(&users);
            return Err(Rejection::Precondition(format!(
                "network {name} is in use by {users}: remove them first"
            )));
        }
        Ok(derive_network_removal(network).collect())
    })
}

/// Rejects the name of the network that only published ports use.
pub(super) fn check_name(name: &str) -> Result<(), Rejection> {
    if name == INGRESS_NETWORK {
        return Err(Rejection::Invalid(format!(
            "network {INGRESS_NETWORK} is reserved for ports that are published on every node: choose another name"
        )));
    }
    Ok(())
}

/// Returns the events that remove a network. Updates do not remove services from networks, so services that
/// no longer use the network leave it only now.
pub(super) fn derive_network_removal(network: &Network) -> impl Iterator<Item = Event> {
    let name = network.name.clone();
    let leave = |service: &ServiceId| Event::NetworkLeft { name: network.name.clone(), service: *service };
    network.services.keys().map(leave).chain([Event::NetworkRemoved { name }])
}

/// Returns the events for a network that its stack no longer declares. The network is removed together with
/// the last service in it.
pub(super) fn derive_undeclared_network(state: &State, network: &Network) -> Vec<Event> {
    if state.services_using_network(&network.name).is_empty() {
        return derive_network_removal(network).collect();
    }
    let name = network.name.clone();
    if network.removing { Vec::new() } else { vec![Event::NetworkRemoving { name }] }
}

/// Returns the events that remove a stack's networks, each after the last service in it.
pub(super) fn derive_stack_removal(state: &State, stack: &str) -> Vec<Event> {
    let networks = state.networks().filter(|network| network.stack.as_deref() == Some(stack));
    networks.flat_map(|network| derive_undeclared_network(state, network)).collect()
}

/// Returns the events that remove a deleted service from its networks.
pub(super) fn derive_service_removal(state: &State, service: ServiceId) -> Vec<Event> {
    let mut events = Vec::new();
    for network in state.networks().filter(|network| network.services.contains_key(&service)) {
        if network.removing && network.services.len() == 1 {
            events.extend(derive_network_removal(network));
        } else {
            events.push(Event::NetworkLeft { name: network.name.clone(), service });
        }
    }
    events
}

/// Returns the events for the networks of a service that returns to the earlier `spec`. Fails if another
/// service has taken one of that spec's published ports in the meantime.
pub fn derive_rollback(state: &State, service: &Service, spec: &ServiceSpec) -> EventsResult {
    let wanted = [(&service.name, &spec.template.container)];
    let keeps_ports = |other: &Service| other.id != service.id;
    crate::state::networks::ports::check_conflicts(state, wanted.into_iter(), keeps_ports)?;
    let mut allocator = NetworkAllocator::new(state);
    allocator.add_service(service.id, &service.name, spec)?;
    Ok(allocator.events)
}

/// Checks whether a network accepts tasks that its stack does not declare. Every bridge network does, as in
/// Docker.
pub(super) fn check_attachable(network: &Network) -> Result<(), Rejection> {
    if network.spec.driver == NetworkDriver::Bridge || network.spec.attachable {
        return Ok(());
    }
    Err(Rejection::Precondition(format!(
        "network {} accepts only services of stacks: declare it with attachable: true, or create it with --attachable",
        network.name
    )))
}
