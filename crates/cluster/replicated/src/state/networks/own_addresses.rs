//! Lets the container of a single replica have its fixed address (`ipv4_address`) itself.
//!
//! The fixed address of a service is its virtual IP. But programs such as Redis Cluster store the address of
//! their socket, and announce it to clients. So where one task runs at a time, it gets this very address, and
//! the other nodes get a route to it.
//!
//! A container keeps its addresses as long as it runs. So `list_own_addresses` only concerns containers that
//! are attached from now on, and the routes follow the addresses that nodes have reported.

use crate::state::State;
use std::net::Ipv4Addr;
use wharf_model::{Mode, Network, Order, Service, ServiceSpec, Slot, Task, ids::NodeId, level::Level};

/// The only slot whose tasks can have a fixed address themselves.
const OWNING_SLOT: Slot = Slot::Replica(1);

impl State {
    /// Returns whether no two tasks of a service with these settings run at the same time, so that each can
    /// have its fixed addresses itself.
    #[must_use]
    pub fn can_own_addresses(&self, spec: &ServiceSpec) -> bool {
        matches!(spec.mode, Mode::Replicated { replicas: 0 | 1 })
            && spec.scale.is_none()
            && (spec.update.order == Order::StopFirst || spec.template.container.writes_data())
    }

    /// Returns the fixed addresses that the container of a task gets, each with the name of its network.
    #[must_use]
    pub fn list_own_addresses(&self, service: &Service, task: &Task) -> Vec<(String, Ipv4Addr)> {
        let version = task.template_version;
        let is_owner = task.slot == OWNING_SLOT
            && self.can_own_addresses(&service.spec)
            && !service.starts_successor_first(version, version)
            && self.follows_compose(service);
        let Some(template) = self.template_of(task).filter(|_| is_owner) else { return Vec::new() };
        let networks = template.container.networks.keys().filter_map(|name| self.network(name));
        let addresses = networks
            .filter_map(|network| Some((network.name.to_string(), self.find_own_address(task, network)?)));
        addresses.collect()
    }

    /// Returns the address that a task declares in a network, unless another service or a node has it.
    /// After an update that changes the address, the previous task keeps its own until it ends.
    fn find_own_address(&self, task: &Task, network: &Network) -> Option<Ipv4Addr> {
        let address = self.template_of(task)?.container.networks.get(&*network.name)?.address?;
        let is_unused = || {
            !network.services.values().any(|other| *other == address)
                && !network.nodes.values().any(|part| part.contains(address))
        };
        let is_free = network.services.get(&task.service) == Some(&address) || is_unused();
        is_free.then_some(address)
    }

    /// Returns the node whose task of `service` has reported a fixed address, and this address. If a lost
    /// task and its successor both have it, the successor counts.
    pub(super) fn find_address_owner(
        &self,
        service: &Service,
        network: &Network,
    ) -> Option<(NodeId, Ipv4Addr)> {
        if self.level() < Level::OWN_FIXED_ADDRESSES {
            return None;
        }
        let tasks = self.slot_tasks(service.id, OWNING_SLOT).filter(|task| !task.is_final());
        let owners = tasks.filter_map(|task| {
            let address = self.find_own_address(task, network)?;
            let has_address = task.status.addresses.contains(&(network.vni, address));
            has_address.then_some(((task.is_wanted(), task.id), (task.node?, address)))
        });
        owners.max().map(|(_, owner)| owner)
    }
}
