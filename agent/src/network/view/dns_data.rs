//! Data of the DNS server: the view, and the containers of this node that may query it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use wharf_model::ids::ServiceId;

use super::ClusterView;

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
/// may query them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsData {
    /// Networks, services and tasks of the cluster. The server gets their changes separately.
    #[serde(skip)]
    pub view: ClusterView,
    /// VNIs of the networks of this node's containers, by each address of a container. If several of these
    /// networks contain a queried name, the first one determines the addresses. A container without networks
    /// resolves external names only; queries from other addresses are refused.
    pub client_networks: BTreeMap<IpAddr, Vec<u32>>,
    /// Tasks of the containers that follow Docker Compose, by the same addresses.
    pub client_tasks: BTreeMap<IpAddr, ClientTask>,
    /// Stacks of this node's containers, by the same addresses. Names in a container's own stack are found
    /// first, in whichever of its networks they are.
    pub client_stacks: BTreeMap<IpAddr, String>,
    /// Names that only one container can look up, and the names that they stand for, by the same addresses.
    pub client_links: BTreeMap<IpAddr, BTreeMap<String, String>>,
    /// Name servers from the `dns` key of a container, by the same addresses. They replace the node's name
    /// servers for external names.
    pub client_name_servers: BTreeMap<IpAddr, Vec<IpAddr>>,
    /// Domains from the `dns_search` key of a container, by the same addresses. External names without a dot
    /// are searched there.
    pub client_search_domains: BTreeMap<IpAddr, Vec<String>>,
}

impl DnsData {
    /// Returns whether both are equal except for their views.
    pub(in crate::network) fn has_same_clients(&self, other: &DnsData) -> bool {
        let DnsData {
            view: _,
            client_networks,
            client_tasks,
            client_stacks,
            client_links,
            client_name_servers,
            client_search_domains,
        } = other;
        self.client_networks == *client_networks
            && self.client_tasks == *client_tasks
            && self.client_stacks == *client_stacks
            && self.client_links == *client_links
            && self.client_name_servers == *client_name_servers
            && self.client_search_domains == *client_search_domains
    }
}
