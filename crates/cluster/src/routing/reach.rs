//! Chooses how the proxies reach the tasks of a service: through one of its networks, or at the addresses of
//! its nodes if it uses the host network. A service without a suitable overlay network is added to the
//! network `ingress`.

use super::{Input, Routing, read_declarations};
use crate::{
    access::find_service_owner,
    level::Level,
    model::{
        Activity, INGRESS_NETWORK, Network, NetworkDriver, NetworkMode, NetworkSpec, NodeState, Service,
        ServiceName, ServiceSpec, TaskState,
    },
    state::State,
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_routes::labels::Unusable;
use wharf_routes::table::Reach;

/// Returns whether a service has routes, but no network that all nodes can join. `declared` are the networks
/// that its stack is about to create or change.
#[must_use]
pub fn needs_ingress(state: &State, spec: &ServiceSpec, declared: &BTreeMap<String, NetworkSpec>) -> bool {
    let container = &spec.template.container;
    let is_overlay = |name: &String| {
        let known =
            declared.get(name).filter(|spec| !spec.external).or_else(|| Some(&state.network(name)?.spec));
        // The proxies would take all subnets of a small network, and leave none for the nodes of its tasks.
        let is_too_small = |spec: &NetworkSpec| {
            spec.subnet.is_some_and(|subnet| (spec.driver.max_nodes(subnet) as usize) < state.nodes().count())
        };
        known.is_none_or(|spec| {
            spec.driver == NetworkDriver::Overlay && (spec.encrypted || !is_too_small(spec))
        })
    };
    let reads_traefik = !state.proxy_settings().ignores_traefik_labels;
    let has_own_network =
        container.network_mode == NetworkMode::Bridge && container.shared_namespaces.network.is_none();
    if state.level() < Level::FIFTH || !has_own_network {
        return false;
    }
    !container.networks.keys().any(is_overlay)
        && read_declarations("", spec, reads_traefik).is_some_and(|found| found.gets_requests())
}

impl Routing {
    /// Adds the way to the tasks of a service. Returns the id under which proxies know them. `preferred`
    /// names a network.
    pub(super) fn add_reach(
        &mut self,
        state: &State,
        service: &Arc<Service>,
        preferred: Option<&str>,
    ) -> Result<u64, Unusable> {
        // The address belongs to the task whose network is shared.
        let owner = service.spec.template.container.shared_namespaces.network.as_ref();
        let owner = owner.and_then(|name| state.service_named(&ServiceName::new(&service.name.stack, name)));
        // Standalone containers of all users share their names, so the name may belong to somebody else by
        // now.
        let stack = find_service_owner(&service.name, &service.spec);
        let service =
            owner.filter(|owner| find_service_owner(&owner.name, &owner.spec) == stack).unwrap_or(service);
        let uses_nodes = service.spec.template.container.network_mode == NetworkMode::Host;
        let input = self.inputs.entry(service.id).or_default();
        if uses_nodes || service.is_standalone() {
            *input = Input::SpecAndTasks;
        }
        if self.table.services.contains_key(&service.id.0) {
            return Ok(service.id.0);
        }
        let reach = if uses_nodes {
            let running = state
                .tasks_of(service.id)
                .filter(|task| task.is_wanted() && task.status.visible_state() == TaskState::Running);
            // A global service keeps its tasks on nodes that are down.
            let nodes = running.filter_map(|task| state.node(task.node?));
            let nodes = nodes.filter(|node| node.status.state != NodeState::Down);
            Reach::Nodes(nodes.filter_map(|node| node.description.address.parse().ok()).collect())
        } else {
            let network = choose_network(state, service, preferred);
            let network = network.ok_or_else(|| {
                let step = if service.is_run() { "create" } else { "apply" };
                Unusable(format!(
                    "service {} is in no network that proxies can reach; {step} it again",
                    service.name
                ))
            })?;
            if network.spec.driver == NetworkDriver::Overlay {
                self.networks.insert(network.name.clone());
            }
            Reach::Network(network.vni)
        };
        self.table.services.insert(service.id.0, reach);
        self.table.sleepers.extend(service.spec.can_sleep().then_some(service.id.0));
        self.table.stopped.extend((state.activity(service) == Activity::Stopped).then_some(service.id.0));
        Ok(service.id.0)
    }
}

/// Returns the best network for proxies. The criteria are, in this order: it spans all nodes, the labels name
/// it, it is not `ingress`, it is encrypted, and it is not internal.
fn choose_network<'a>(
    state: &'a State,
    service: &Service,
    preferred: Option<&str>,
) -> Option<&'a Arc<Network>> {
    let container = &service.spec.template.container;
    // Users can connect a standalone container to other networks.
    let task = if service.is_standalone() { state.tasks_of(service.id).next() } else { None };
    let names: Vec<&str> = task
        .map_or_else(|| container.network_names().collect(), |task| task.network_names(container).collect());
    let networks = names
        .into_iter()
        .filter_map(|name| state.network(name))
        .filter(|network| network.spec.driver != NetworkDriver::Cni);
    networks.min_by_key(|network| {
        let is_preferred = preferred.is_some_and(|name| {
            *network.name == *name || *network.name == format!("{}_{name}", service.name.stack)
        });
        let is_local = network.spec.driver != NetworkDriver::Overlay
            || (container.joins_ingress && *network.name != *INGRESS_NETWORK);
        (
            is_local,
            !is_preferred,
            *network.name == *INGRESS_NETWORK,
            !network.spec.encrypted,
            network.spec.internal,
        )
    })
}
