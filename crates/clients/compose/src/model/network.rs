//! Networks of the project, and the connections of containers to them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use indexmap::IndexMap;
use ipnet::Ipv4Net;
use wharf_model::{NetworkDriver, NetworkUse};

/// Network of the project.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Network {
    /// Name in the cluster: the value of `name:`, or `<project>_<key>`, or the key of an external network.
    pub name: String,
    /// Network driver. The drivers `host` and `none` become the [`NetworkMode`] of the services that use such
    /// a network.
    pub driver: NetworkDriver,
    /// Encrypt the traffic between nodes (`driver_opts: {encrypted: "true"}`).
    pub encrypted: bool,
    /// Name of the CNI configuration list (`driver_opts: {conflist: NAME}`). The default is the name of the
    /// network.
    pub conf_list: Option<String>,
    /// Largest MTU of its containers (`driver_opts: {com.docker.network.driver.mtu: 1300}`).
    pub mtu: Option<u16>,
    /// Set if the network is not managed by the project.
    pub external: bool,
    /// Isolate the containers from everything outside the network.
    pub internal: bool,
    /// Allow tasks that do not belong to a stack to join.
    pub attachable: bool,
    /// Assign IPv6 addresses too.
    pub enable_ipv6: bool,
    /// IPv4 subnet from `ipam`. The default is a free subnet.
    pub subnet: Option<Ipv4Net>,
    /// Part of the subnet for containers. The default is the whole subnet.
    pub ip_range: Option<Ipv4Net>,
    /// Address of the gateway. The default is the first address of the subnet.
    pub gateway: Option<Ipv4Addr>,
    /// Labels of the network.
    pub labels: BTreeMap<String, String>,
}

impl Network {
    /// Creates a network with default settings.
    pub(crate) fn named(name: String) -> Self {
        Network { name, ..Network::default() }
    }
}

/// Network namespace and networks of a service's containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkMode {
    /// Networks by key in [`Project::networks`](super::Project::networks). Containers have an address in each
    /// of them.
    Networks(IndexMap<String, NetworkUse>),
    /// Bridge of the node. Containers can only reach their node and external networks.
    Bridge,
    /// Network namespace of the node.
    Host,
    /// Only the loopback interface.
    None,
    /// Network namespace of another service's task on the same node.
    Service(String),
}

impl NetworkMode {
    /// Returns whether containers have a network interface of their own.
    #[must_use]
    pub fn has_interface(&self) -> bool {
        matches!(self, NetworkMode::Networks(_) | NetworkMode::Bridge)
    }

    /// Returns the project's networks that containers join, by key.
    pub fn networks(&self) -> impl Iterator<Item = (&str, &NetworkUse)> {
        let networks = match self {
            NetworkMode::Networks(networks) => Some(networks),
            NetworkMode::Bridge | NetworkMode::Host | NetworkMode::None | NetworkMode::Service(_) => None,
        };
        networks.into_iter().flatten().map(|(key, network)| (key.as_str(), network))
    }
}
