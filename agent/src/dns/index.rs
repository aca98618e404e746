//! Lookup tables for the DNS names of services and tasks. They are derived from the cluster view that the
//! controllers send, and [`answer`](super::answer::answer) searches them for each query.
//!
//! Each network has a `Zone`, and a container sees only the zones of its own networks. For the service `web`
//! of the stack `shop`, a zone resolves these names:
//!
//! | name | resolves to |
//! |---|---|
//! | `web`, `web.shop`, `shop_web`, an alias | the virtual IP, or as `tasks.web` if there is none |
//! | `tasks.web` | the ready tasks, or else the starting tasks that are fallbacks |
//! | a task's host name or alias | that task |
//! | `web.2`, `web-2`, `shop-web-2` | the task in slot 2 |
//!
//! For a task that follows Docker Compose, the names of its own service and of its own slot resolve to itself
//! first. So it can listen at these names, and its health check can call them.
//!
//! If a service without a virtual IP prefers near tasks, its names resolve only to the nearest ones.
//! `tasks.web` keeps all, because the members of a cluster find each other by it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use wharf_model::{
    Protocol,
    ids::{ServiceId, TaskId},
    local_name::local_name,
};
use wharf_routes::control::Proximity;

use crate::network::address::{dual_stack_addresses, ipv4_of};
use crate::network::view::{self, ClientTask, ClusterView, ComposeTask, DnsData, ViewChange};

/// Names of all networks.
#[derive(Debug, Default)]
pub struct NameIndex {
    /// The data that the tables were computed from.
    pub data: Arc<DnsData>,
    /// Names of each network, by its VNI (VXLAN network identifier).
    zones: HashMap<u32, Zone>,
}

/// Names of one network, in lower case.
#[derive(Debug, Default, PartialEq)]
struct Zone {
    /// Full name of the network, such as `shop_back`.
    network: String,
    /// Services in this network.
    members: HashMap<ServiceId, NamedService>,
    /// Services by name, alias, `NAME.STACK` and `STACK_NAME`. Several stacks may have services of the same
    /// name.
    services: HashMap<String, Vec<ServiceId>>,
    /// Tasks by host name and alias.
    hosts: HashMap<String, BTreeSet<(ServiceId, TaskId)>>,
    /// Names for reverse lookups: the host name of a task under `(address, Some(task))`, and the name of a
    /// service under `(virtual IP, None)`.
    names_by_address: BTreeMap<(IpAddr, Option<TaskId>), String>,
}

/// Service in one network, with the data that its names resolve to.
#[derive(Debug, PartialEq)]
struct NamedService {
    id: ServiceId,
    stack: String,
    /// Set if the stack is a preview: a temporary copy of another stack.
    is_preview: bool,
    /// Virtual IPs of the service; empty if its name resolves to the addresses of its tasks.
    addresses: Vec<IpAddr>,
    /// Published port, protocol and container port.
    ports: Vec<(u16, Protocol, u16)>,
    tasks: BTreeMap<TaskId, NamedTask>,
}

/// Task that can be reached.
#[derive(Debug, PartialEq)]
struct NamedTask {
    /// Set once the task has passed its health check.
    is_ready: bool,
    /// Set if the names of its service resolve to it while no task is ready.
    is_fallback: bool,
    /// Set if its service prefers near tasks.
    proximity: Option<Proximity>,
    /// Name that resolves to this task only, if there is one.
    name: String,
    /// Number of the task in its service, from 1; 0 for tasks of global services.
    slot: u32,
    addresses: Vec<IpAddr>,
    /// Its host name and its aliases.
    hosts: Vec<String>,
}

/// Container that sends a query.
#[derive(Debug, Clone, Copy)]
pub struct DnsClient<'a> {
    /// VNIs of the container's networks, in the order in which they are searched.
    pub networks: &'a [u32],
    /// Stack of the container, if known.
    pub stack: Option<&'a str>,
    /// Task of the container, if it follows Docker Compose.
    pub task: Option<&'a ClientTask>,
}

/// Task that sends a query, with its addresses in one network.
#[derive(Debug, Clone, Copy)]
struct OwnTask<'a> {
    task: ComposeTask,
    addresses: &'a [IpAddr],
}

impl<'a> DnsClient<'a> {
    fn find_own_task(&self, vni: u32) -> Option<OwnTask<'a>> {
        let client = self.task?;
        Some(OwnTask { task: client.task, addresses: client.addresses.get(&vni)? })
    }
}

impl<'a> OwnTask<'a> {
    /// Returns the task as a target. `service` is its service.
    fn into_target(self, service: &'a NamedService) -> NameTarget<'a> {
        NameTarget { addresses: self.addresses, name: None, is_client: true, is_ready: true, service }
    }
}

/// Service or task that a name resolves to.
#[derive(Debug, Clone, Copy)]
pub struct NameTarget<'a> {
    /// Its addresses: an IPv4 address, an IPv6 address, or both.
    pub addresses: &'a [IpAddr],
    /// Name of the task, if it was found by the name of its service. SRV records contain this name, or else
    /// the queried one.
    pub name: Option<&'a str>,
    /// Set if it is the task that sends the query.
    pub is_client: bool,
    is_ready: bool,
    service: &'a NamedService,
}

impl NameIndex {
    /// Computes the lookup tables for this data.
    pub fn new(data: Arc<DnsData>) -> Self {
        let view = &data.view.clone();
        let mut index = NameIndex { data, zones: HashMap::new() };
        for (id, service) in &view.services {
            for (vni, service_network) in &service.networks {
                let zone =
                    index.zones.entry(*vni).or_insert_with(|| Zone::named(find_network_name(view, *vni)));
                zone.add_service(view, *vni, *id, service, service_network);
            }
        }
        for id in view.tasks.keys().chain(view.starting_tasks.keys()) {
            index.add_task(view, *id);
        }
        index
    }

    /// Updates the tables for new data. If only tasks have changed, only their entries are replaced.
    /// Otherwise, the tables are rebuilt.
    pub fn update(&mut self, data: Arc<DnsData>) {
        // `between` returns `None` if something has changed that may concern every entry, such as a network.
        let change = ViewChange::between(&self.data.view, &data.view);
        let Some(change) = change.filter(|change| change.services.is_empty()) else {
            *self = NameIndex::new(data);
            return;
        };
        let mut changed = change.list_tasks();
        changed.extend(data.view.list_reranked_tasks(&self.data.view, &change));
        for id in changed {
            if let Some((old, _)) = find_task(&self.data.view, id) {
                for zone in self.zones.values_mut() {
                    zone.remove_task(old.service, id);
                }
            }
            self.add_task(&data.view, id);
        }
        self.data = data;
    }

    fn add_task(&mut self, view: &ClusterView, id: TaskId) {
        let Some((task, is_ready)) = find_task(view, id) else { return };
        for vni in task.addresses.keys() {
            if let Some(zone) = self.zones.get_mut(vni) {
                zone.add_task(view, *vni, id, task, is_ready);
            }
        }
    }

    /// Finds the services or tasks for a name in lower case. The first of these searches that knows the name
    /// wins:
    ///
    /// 1. the name, in the container's own stack;
    /// 2. the name, in all stacks;
    /// 3. `NAME.NETWORK` (as in Docker), in that network and the container's own stack;
    /// 4. `NAME.NETWORK`, in that network and all stacks.
    ///
    /// Each search visits the container's networks in their order. The result is empty if the name resolves
    /// to tasks of which none can be reached now, and `None` if no network has the name.
    pub fn find<'a>(&'a self, client: &DnsClient<'a>, name: &str) -> Option<Vec<NameTarget<'a>>> {
        let zones = || {
            client.networks.iter().filter_map(|vni| Some((self.zones.get(vni)?, client.find_own_task(*vni))))
        };
        let find = |stack| zones().find_map(|(zone, own)| zone.find(name, stack, own));
        let find_in_named_network = |stack| {
            zones().find_map(|(zone, own)| {
                let name = name.strip_suffix(&zone.network)?.strip_suffix('.')?;
                zone.find(name, stack, own)
            })
        };
        client
            .stack
            .and_then(|stack| find(Some(stack)))
            .or_else(|| find(/* stack */ None))
            .or_else(|| client.stack.and_then(|stack| find_in_named_network(Some(stack))))
            .or_else(|| find_in_named_network(/* stack */ None))
    }

    /// Returns the name of the service or task with this address in one of the networks, if there is one.
    pub fn find_name(&self, networks: &[u32], address: IpAddr) -> Option<&str> {
        let zones = networks.iter().filter_map(|vni| self.zones.get(vni));
        // The range has all entries of the address. If several tasks have it, the highest task id wins.
        let mut names = zones.filter_map(|zone| {
            zone.names_by_address.range((address, None)..=(address, Some(TaskId(u64::MAX)))).next_back()
        });
        names.next().map(|(_, name)| name.as_str())
    }

    /// Returns whether an address belongs to any network of the cluster on this node.
    pub fn is_cluster_address(&self, address: IpAddr) -> bool {
        // A container's IPv6 address is derived from its IPv4 address, and subnets are stored as IPv4.
        let address = match address {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(address) => ipv4_of(address),
        };
        let Some(address) = address else { return false };
        self.data.view.networks.values().any(|network| network.subnet.contains(address))
    }
}

/// Returns a task, and whether it has passed its health check.
fn find_task(view: &ClusterView, id: TaskId) -> Option<(&view::TaskEndpoint, bool)> {
    let ready = view.tasks.get(&id).map(|task| (task, true));
    ready.or_else(|| view.starting_tasks.get(&id).map(|task| (task, false)))
}

/// Returns the name of a network as users know it. If the network was created at the Docker socket of a node,
/// its stored name also contains that node, which `local_name` strips.
fn find_network_name(view: &ClusterView, vni: u32) -> &str {
    let routed = view.networks.get(&vni).map(|network| &network.name);
    let name = routed.or_else(|| view.cni_networks.get(&vni).map(|network| &network.name));
    name.map_or("", |name| local_name(name))
}

impl Zone {
    fn named(network: &str) -> Self {
        Zone { network: network.to_lowercase(), ..Zone::default() }
    }

    /// Adds the names of a service in the network `vni`. `service_network` contains its virtual IP and
    /// aliases there.
    fn add_service(
        &mut self,
        view: &ClusterView,
        vni: u32,
        id: ServiceId,
        service: &view::Service,
        service_network: &view::ServiceNetwork,
    ) {
        let name = service.name.to_lowercase();
        let stack = local_name(&service.stack).to_lowercase();
        let ipv6 = view.networks.get(&vni).is_some_and(|network| network.ipv6);
        // Services with the endpoint mode `dnsrr`, and all services in CNI networks, have no virtual IPs.
        let addresses: Vec<IpAddr> = if service.dnsrr || view.cni_networks.contains_key(&vni) {
            Vec::new()
        } else {
            dual_stack_addresses(service_network.address, ipv6).collect()
        };
        self.names_by_address.extend(addresses.iter().map(|address| ((*address, None), name.clone())));
        let member = NamedService {
            id,
            stack: service.stack.clone(),
            is_preview: service.is_preview,
            addresses,
            ports: service.list_ports().collect(),
            tasks: BTreeMap::new(),
        };
        self.members.insert(id, member);
        let mut names: BTreeSet<String> =
            service_network.aliases.iter().map(|alias| alias.to_lowercase()).collect();
        names.extend([format!("{name}.{stack}"), format!("{stack}_{name}"), name]);
        for name in names {
            self.services.entry(name).or_default().push(id);
        }
    }

    /// Adds the names of a task in the network `vni`, if its service is in that network.
    fn add_task(
        &mut self,
        view: &ClusterView,
        vni: u32,
        id: TaskId,
        task: &view::TaskEndpoint,
        is_ready: bool,
    ) {
        let (Some(member), Some(service)) =
            (self.members.get_mut(&task.service), view.services.get(&task.service))
        else {
            return;
        };
        let host = task.hostname.to_lowercase();
        let slot = task.slot;
        // Tasks of global services have slot 0, so that only their host name identifies them.
        let name = if slot > 0 { format!("{}.{slot}", service.name.to_lowercase()) } else { host.clone() };
        let addresses: Vec<IpAddr> = view.task_addresses(task, vni).collect();
        self.names_by_address.extend(addresses.iter().map(|address| ((*address, Some(id)), host.clone())));
        let aliases = task.aliases.iter().filter(|(network, _)| *network == vni);
        let hosts: Vec<String> = aliases.map(|(_, alias)| alias.to_lowercase()).chain([host]).collect();
        for host in &hosts {
            self.hosts.entry(host.clone()).or_default().insert((task.service, id));
        }
        let is_fallback = task.is_fallback;
        let proximity = view.rank_task(task);
        member.tasks.insert(id, NamedTask { is_ready, is_fallback, proximity, name, slot, addresses, hosts });
    }

    fn remove_task(&mut self, service: ServiceId, id: TaskId) {
        let Some(task) = self.members.get_mut(&service).and_then(|member| member.tasks.remove(&id)) else {
            return;
        };
        for address in task.addresses {
            self.names_by_address.remove(&(address, Some(id)));
        }
        for host in task.hosts {
            let Some(tasks) = self.hosts.get_mut(&host) else { continue };
            tasks.remove(&(service, id));
            if tasks.is_empty() {
                self.hosts.remove(&host);
            }
        }
    }

    /// Finds the services or tasks for a name, within `stack`, or in all stacks if that is `None`.
    fn find<'a>(
        &'a self,
        name: &str,
        stack: Option<&str>,
        own: Option<OwnTask<'a>>,
    ) -> Option<Vec<NameTarget<'a>>> {
        let is_visible = |service: &NamedService| match stack {
            Some(stack) => service.stack == stack,
            None => service.is_known_to_others_as(name),
        };

        // `web`: a service.
        if let Some(services) = self.find_services(name, &is_visible) {
            let mut targets: Vec<_> = services.into_iter().flat_map(|service| service.targets(own)).collect();
            targets.sort_by_key(|target| !target.is_client);
            return Some(targets);
        }

        // `tasks.web`: the tasks of a service.
        if let Some(service_name) = name.strip_prefix("tasks.")
            && let Some(services) = self.find_services(service_name, &is_visible)
        {
            return Some(services.into_iter().flat_map(NamedService::serving_tasks).collect());
        }

        // The host name or an alias of a task.
        let hosts = self.find_hosts(name, &is_visible);
        if !hosts.is_empty() {
            return Some(prefer_ready(hosts));
        }

        // `web.2` or `web-2`: the task in a slot. An empty slot gives an empty result instead of `None`, so
        // that such queries are not forwarded to external name servers.
        let (service_name, slot) = name.rsplit_once(['.', '-'])?;
        let slot: u32 = slot.parse().ok()?;
        let services = match self.find_services(service_name, &is_visible) {
            Some(services) => services,
            // `shop-web-2`, the name of a container in Docker Compose. Both names may contain hyphens.
            None => service_name.match_indices('-').find_map(|(at, _)| {
                let (owner, service) = (&service_name[..at], &service_name[at + 1..]);
                let is_named = |found: &NamedService| {
                    is_visible(found) && local_name(&found.stack).eq_ignore_ascii_case(owner)
                };
                self.find_services(service, &is_named)
            })?,
        };
        if let Some(own) = own
            && own.task.slot == slot
            && let Some(service) = services.iter().copied().find(|service| service.id == own.task.service)
        {
            return Some(vec![own.into_target(service)]);
        }
        Some(prefer_ready(services.into_iter().flat_map(|service| service.tasks_in_slot(slot)).collect()))
    }

    /// Returns the visible services with this name or alias, or `None` if there are none.
    fn find_services(
        &self,
        name: &str,
        is_visible: &dyn Fn(&NamedService) -> bool,
    ) -> Option<Vec<&NamedService>> {
        let named = self.services.get(name)?.iter().filter_map(|id| self.members.get(id));
        let services: Vec<&NamedService> = named.filter(|service| is_visible(service)).collect();
        if services.is_empty() { None } else { Some(services) }
    }

    /// Returns the tasks of visible services that have this host name or alias.
    fn find_hosts(&self, name: &str, is_visible: &dyn Fn(&NamedService) -> bool) -> Vec<NameTarget<'_>> {
        let targets = self.hosts.get(name).into_iter().flatten().filter_map(|(service_id, task_id)| {
            let service = self.members.get(service_id).filter(|service| is_visible(service))?;
            let task = service.tasks.get(task_id)?;
            Some(NameTarget {
                addresses: &task.addresses,
                name: None,
                is_client: false,
                is_ready: task.is_ready,
                service,
            })
        });
        targets.collect()
    }
}

/// Leaves out the tasks that are still starting, unless no task is ready. During a rollout, a slot can have
/// both a ready and a starting task.
fn prefer_ready(mut targets: Vec<NameTarget<'_>>) -> Vec<NameTarget<'_>> {
    if targets.iter().any(|target| target.is_ready) {
        targets.retain(|target| target.is_ready);
    }
    targets
}

impl NamedService {
    /// Returns whether containers of other stacks can find the service by `name`. A preview has the same
    /// service names and aliases as its main stack, and must not receive the clients of that stack. So other
    /// stacks find it only by a name that includes the preview's stack: `NAME.STACK` or `STACK_NAME`.
    fn is_known_to_others_as(&self, name: &str) -> bool {
        !self.is_preview
            || name.strip_suffix(&self.stack).is_some_and(|rest| rest.ends_with('.'))
            || name.strip_prefix(&self.stack).is_some_and(|rest| rest.starts_with('_'))
    }

    /// Returns what the service's own name resolves to: its virtual IPs, or else its tasks.
    fn targets<'a>(&'a self, own: Option<OwnTask<'a>>) -> Vec<NameTarget<'a>> {
        if let Some(own) = own.filter(|own| own.task.service == self.id) {
            return self.targets_for_own_task(own);
        }
        match self.addresses.as_slice() {
            [] => self.nearest_tasks(),
            addresses => {
                vec![NameTarget { addresses, name: None, is_client: false, is_ready: true, service: self }]
            }
        }
    }

    /// Returns what the service's name resolves to for one of its tasks: that task, and then the others,
    /// which Docker's answer has as well.
    fn targets_for_own_task<'a>(&'a self, own: OwnTask<'a>) -> Vec<NameTarget<'a>> {
        let is_own = |target: &NameTarget<'_>| target.addresses.first() == own.addresses.first();
        let mut targets = self.serving_tasks();
        let announced = targets.iter().copied().find(is_own);
        // Programs such as curl try all addresses, so another task could pass the first check for this one.
        // But a service without a virtual IP has asked for the addresses of its tasks.
        let awaits_health = own.task.has_health_check && announced.is_none_or(|target| !target.is_ready);
        if awaits_health && !self.addresses.is_empty() {
            targets.clear();
        }
        targets.retain(|target| !is_own(target));
        let name = announced.and_then(|target| target.name);
        targets.insert(0, NameTarget { name, ..own.into_target(self) });
        targets
    }

    /// Returns the ready tasks, or the fallbacks if no task is ready.
    fn serving_tasks(&self) -> Vec<NameTarget<'_>> {
        self.select_best_tasks(|task| task.is_ready)
    }

    /// Returns the nearest of the serving tasks, or all of them if the service does not prefer near tasks.
    fn nearest_tasks(&self) -> Vec<NameTarget<'_>> {
        self.select_best_tasks(|task| (task.is_ready, task.proximity))
    }

    /// Returns the ready tasks and fallbacks that have the greatest rank.
    fn select_best_tasks<R: Ord>(&self, rank: impl Fn(&NamedTask) -> R) -> Vec<NameTarget<'_>> {
        let tasks = || self.tasks.values().filter(|task| task.is_ready || task.is_fallback);
        let best = tasks().map(&rank).max();
        let targets = tasks().filter(|task| Some(rank(task)) == best).map(|task| NameTarget {
            addresses: &task.addresses,
            name: Some(&task.name),
            is_client: false,
            is_ready: task.is_ready,
            service: self,
        });
        targets.collect()
    }

    fn tasks_in_slot(&self, slot: u32) -> impl Iterator<Item = NameTarget<'_>> {
        let tasks = self.tasks.values().filter(move |task| task.slot == slot);
        tasks.map(|task| NameTarget {
            addresses: &task.addresses,
            name: None,
            is_client: false,
            is_ready: task.is_ready,
            service: self,
        })
    }
}

impl NameTarget<'_> {
    /// Returns the container port for the port in a query, which may be the container port itself or the
    /// published port. Any other port is returned unchanged, because a container port needn't be published.
    pub fn container_port(&self, queried: u16, protocol: Protocol) -> u16 {
        let mut ports = self.service.ports.iter().filter(|(_, port_protocol, _)| *port_protocol == protocol);
        if ports.clone().any(|(_, _, port)| *port == queried) {
            return queried;
        }
        ports.find(|(published, ..)| *published == queried).map_or(queried, |(_, _, port)| *port)
    }

    /// Returns the container ports that are published.
    pub fn published_ports(&self) -> BTreeSet<u16> {
        self.service.ports.iter().map(|(_, _, port)| *port).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::test_updates::RandomUpdates;

    #[test]
    fn updated_tables_are_like_new_ones() {
        let mut updates = RandomUpdates::new(2);
        let mut data = DnsData::default();
        let mut index = NameIndex::default();
        for step in 0..500 {
            data.view.apply_update(updates.create_update());
            index.update(Arc::new(data.clone()));
            assert_eq!(index.zones, NameIndex::new(Arc::new(data.clone())).zones, "step {step}");
        }
    }
}
