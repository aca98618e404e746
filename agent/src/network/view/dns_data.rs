//! Data of the DNS server: the view, and the containers of this node that may query it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use wharf_model::ids::ServiceId;

use super::ClusterView;
use super::change::{Entries, apply_changes, list_changes};

/// Task of this node that behaves as a container of Docker Compose. Its own names lead to itself, and what it
/// listens on by these names is reached through its published ports and its routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComposeTask {
    /// Service of the task.
    pub service: ServiceId,
    /// Slot of the task in its service, or 0 for a global service.
    pub slot: u32,
    /// Set if the task has a health check, which may call it by the name of its service.
    pub has_health_check: bool,
}

/// Task that looks up its own names. It may do so before the controllers have announced it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientTask {
    /// Its service and its slot.
    pub task: ComposeTask,
    /// Its addresses, by the VNI of the network.
    pub addresses: BTreeMap<u32, Vec<IpAddr>>,
}

/// Data that the DNS server answers from: the cluster's services and tasks, and this node's containers, which
/// may query them. Copies share the maps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DnsData {
    /// Networks, services and tasks of the cluster. The server gets their changes separately.
    pub view: ClusterView,
    /// VNIs of the networks of this node's containers, by each address of a container. If several of these
    /// networks contain a queried name, the first one determines the addresses. A container without networks
    /// resolves external names only; queries from other addresses are refused.
    pub client_networks: OrdMap<IpAddr, Vec<u32>>,
    /// Tasks of the containers that follow Docker Compose, by the same addresses.
    pub client_tasks: OrdMap<IpAddr, ClientTask>,
    /// Stacks of this node's containers, by the same addresses. Names in a container's own stack are found
    /// first, in whichever of its networks they are.
    pub client_stacks: OrdMap<IpAddr, String>,
    /// Names that only one container can look up, and the names that they stand for, by the same addresses.
    pub client_links: OrdMap<IpAddr, BTreeMap<String, String>>,
    /// Name servers from the `dns` key of a container, by the same addresses. They replace the node's name
    /// servers for external names.
    pub client_name_servers: OrdMap<IpAddr, Vec<IpAddr>>,
    /// Domains from the `dns_search` key of a container, by the same addresses. External names without a dot
    /// are searched there.
    pub client_search_domains: OrdMap<IpAddr, Vec<String>>,
}

impl DnsData {
    /// Removes all entries for an address of a container.
    pub(in crate::network) fn remove_client(&mut self, address: IpAddr) {
        self.client_networks.remove(&address);
        self.client_tasks.remove(&address);
        self.client_stacks.remove(&address);
        self.client_links.remove(&address);
        self.client_name_servers.remove(&address);
        self.client_search_domains.remove(&address);
    }
}

/// Change of everything in [`DnsData`] except its view.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::network) struct ClientChange {
    networks: Entries<IpAddr, Vec<u32>>,
    tasks: Entries<IpAddr, ClientTask>,
    stacks: Entries<IpAddr, String>,
    links: Entries<IpAddr, BTreeMap<String, String>>,
    name_servers: Entries<IpAddr, Vec<IpAddr>>,
    search_domains: Entries<IpAddr, Vec<String>>,
}

impl ClientChange {
    /// Returns the change that turns `old` into `new`.
    pub(in crate::network) fn between(old: &DnsData, new: &DnsData) -> Self {
        let DnsData {
            view: _,
            client_networks,
            client_tasks,
            client_stacks,
            client_links,
            client_name_servers,
            client_search_domains,
        } = new;
        ClientChange {
            networks: list_changes(&old.client_networks, client_networks),
            tasks: list_changes(&old.client_tasks, client_tasks),
            stacks: list_changes(&old.client_stacks, client_stacks),
            links: list_changes(&old.client_links, client_links),
            name_servers: list_changes(&old.client_name_servers, client_name_servers),
            search_domains: list_changes(&old.client_search_domains, client_search_domains),
        }
    }

    pub(in crate::network) fn apply_to(self, data: &mut DnsData) {
        apply_changes(&mut data.client_networks, self.networks);
        apply_changes(&mut data.client_tasks, self.tasks);
        apply_changes(&mut data.client_stacks, self.stacks);
        apply_changes(&mut data.client_links, self.links);
        apply_changes(&mut data.client_name_servers, self.name_servers);
        apply_changes(&mut data.client_search_domains, self.search_domains);
    }
}
