//! Chooses how the proxies reach the tasks of a service: through one of its networks, or at the addresses of
//! its nodes if it uses the host network. A service without a suitable overlay network is added to the
//! network `ingress`.

use super::{Input, Routing, read_declarations};
use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};
use wharf_model::{
    Activity, INGRESS_NETWORK, Mode, Network, NetworkDriver, NetworkMode, NetworkSpec, NodeState, Service,
    ServiceName, ServiceSpec, TaskState,
};
use wharf_replicated::{access::find_service_owner, state::State};
use wharf_routes::control::TaskLabel;
use wharf_routes::labels::Unusable;
use wharf_routes::table::Reach;

/// Returns whether a service has routes, but no network that all nodes can join. `declared` are the networks
/// that its stack is about to create or change.
#[must_use]
pub fn needs_ingress(state: &State, spec: &ServiceSpec, declared: &BTreeMap<String, NetworkSpec>) -> bool {
    let container = &spec.template.container;
    let suits_proxies = |name: &String| {
        let network = declared
            .get(name)
            .filter(|network| !network.external)
            .or_else(|| Some(&state.network(name)?.spec));
        // A network that is not known yet is assumed to suit.
        let Some(network) = network else { return true };
        // Each node in a network takes a subnet of it. The proxies would take all subnets of a small network,
        // and leave none for the nodes of its tasks. An encrypted network is used even so.
        let is_too_small = || {
            network
                .subnet
                .is_some_and(|subnet| (network.driver.max_nodes(subnet) as usize) < state.nodes().count())
        };
        network.driver == NetworkDriver::Overlay && (network.encrypted || !is_too_small())
    };
    let reads_traefik = !state.proxy_settings().ignores_traefik_labels;
    let has_own_network =
        container.network_mode == NetworkMode::Bridge && container.shared_namespaces.network.is_none();
    if !has_own_network {
        return false;
    }
    !container.networks.keys().any(suits_proxies)
        && read_declarations("", spec, reads_traefik).is_some_and(|found| found.gets_requests())
}

impl Routing {
    /// Records in the table how proxies reach the tasks of a service. Returns the id under which proxies know
    /// these tasks. `preferred` is the network that the service's labels name.
    pub(super) fn add_reach(
        &mut self,
        state: &State,
        service: &Arc<Service>,
        preferred: Option<&str>,
    ) -> Result<u64, Unusable> {
        // A service that shares the network namespace of another service has no address, so proxies reach it
        // at the tasks of that other service.
        let namespace_owner = service.spec.template.container.shared_namespaces.network.as_ref();
        let namespace_owner = namespace_owner
            .and_then(|name| state.service_named(&ServiceName::new(&service.name.stack, name)));
        // The standalone containers of all users share one set of names, so the name may belong to somebody
        // else by now. Only a service of the same stack is accepted.
        let stack = find_service_owner(&service.name, &service.spec);
        let service = namespace_owner
            .filter(|owner| find_service_owner(&owner.name, &owner.spec) == stack)
            .unwrap_or(service);
        let uses_host_network = service.spec.template.container.network_mode == NetworkMode::Host;
        let is_global = service.spec.mode == Mode::Global;
        // In these cases, the result depends on the tasks: on their nodes, or on the networks that they
        // have joined.
        let input = self.inputs.entry(service.id).or_default();
        if uses_host_network || is_global || service.is_standalone() {
            *input = Input::SpecAndTasks;
        }
        if self.table.services.contains_key(&service.id.0) {
            return Ok(service.id.0);
        }
        let is_held = state.holds_clients(service);
        let running = state
            .tasks_of(service.id)
            .filter(|task| !is_held && task.is_wanted() && task.status.visible_state() == TaskState::Running);
        let reach = if uses_host_network {
            // A global service keeps its tasks on nodes that are down, so these nodes are filtered out.
            let servers = running.filter_map(|task| {
                let node = state.node(task.node?).filter(|node| node.status.state != NodeState::Down)?;
                let label = TaskLabel {
                    id: task.id.to_string(),
                    name: state.task_name(task),
                    stack: stack.to_owned(),
                };
                let address = node.description.address.parse::<Ipv4Addr>().ok()?;
                Some((address, task.template_version, label, node.id.0))
            });
            let (addresses, versions, labels, nodes): (Vec<Ipv4Addr>, Vec<u64>, Vec<TaskLabel>, Vec<u64>) =
                servers.collect();
            if service.spec.near_traffic {
                self.table.near_hosts.insert(service.id.0, nodes);
            }
            self.table.host_tasks.insert(service.id.0, labels);
            self.table.host_versions.insert(service.id.0, versions);
            Reach::Nodes(addresses)
        } else {
            let network = choose_network(state, service, preferred);
            let network = network.ok_or_else(|| {
                let step = if service.is_run() { "create" } else { "apply" };
                Unusable(format!(
                    "service {} is in no network that proxies can reach; {step} it again",
                    service.name
                ))
            })?;
            if is_global {
                let nodes = running.filter_map(|task| task.node);
                self.table.node_names.extend(nodes.map(|node| (node.0, state.node_name(node))));
            }
            if stack != &*service.name.stack {
                self.table.owners.insert(service.id.0, stack.to_owned());
            }
            if network.spec.driver == NetworkDriver::Overlay {
                self.networks.insert(network.name.clone());
            }
            Reach::Network(network.vni)
        };
        self.table.services.insert(service.id.0, reach);
        // Sleepers are services that are scaled to zero when idle, and that a request wakes.
        if service.spec.can_sleep() {
            self.table.sleepers.push(service.id.0);
        }
        if is_held && service.stop.is_none() {
            self.table.held.insert(service.id.0);
        } else if state.activity(service) == Activity::Stopped {
            self.table.stopped.insert(service.id.0);
        }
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
        // A service only joins `ingress` if none of its networks can span all nodes (see `needs_ingress`), so
        // its other networks then count as local.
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
