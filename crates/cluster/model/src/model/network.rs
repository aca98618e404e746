//! Networks that connect tasks, on one node or across nodes, and the layout of their addresses.
//!
//! ```text
//! 10.1.0.0/16   virtual IPs of services   addresses of tasks
//! overlay, CNI  10.1.0.0/20               10.1.16.0/24 on node 0, 10.1.17.0/24 on node 1, ...
//! bridge        10.1.240.0/20             10.1.0.0/17 on every node
//! ```

use super::{Subnet, is_default};
use crate::error::InvalidValue;
use crate::ids::{NodeId, ServiceId, Timestamp};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

/// Network that carries connections to published ports, from the node that accepted them to the node of the
/// task. It includes every node as soon as a service publishes a port on all nodes.
pub const INGRESS_NETWORK: &str = "ingress";

/// Beginning of a running task's message if its node cannot connect it to one of its networks. Clients
/// recognize it.
pub const NETWORK_PROBLEM: &str = "cannot connect it to all of its networks";

/// Declared settings of a network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkSpec {
    /// Driver, which decides whether the network connects tasks on one node or on all nodes.
    pub driver: NetworkDriver,
    /// True if containers cannot connect to the outside, and cannot be reached from there.
    pub internal: bool,
    /// True if containers of `wharf run` may join, and users may connect running tasks of other stacks.
    pub attachable: bool,
    /// True if containers also have IPv6 addresses.
    pub ipv6: bool,
    /// True if traffic between nodes is encrypted.
    pub encrypted: bool,
    /// Subnet of the whole network; `None` uses a free one.
    pub subnet: Option<Subnet>,
    /// True if the stack neither creates nor removes the network.
    pub external: bool,
    /// Labels of the network.
    pub labels: BTreeMap<String, String>,
    /// Name of the CNI plugin list that creates the network; if empty, the list with the network's name.
    #[serde(skip_serializing_if = "is_default")]
    pub conf_list: String,
    /// Largest MTU of its containers; `None` for the largest that fits between the nodes.
    #[serde(skip_serializing_if = "is_default")]
    pub mtu: Option<u16>,
}

/// Docker's name for the option of a network that sets its MTU.
pub const MTU_OPTION: &str = "com.docker.network.driver.mtu";
/// Smallest MTU of a network: the packet size that every IPv4 host accepts (RFC 791).
const MIN_MTU: u16 = 576;

/// Parses the MTU of a network. As in Docker, 0 means that it has none.
///
/// # Errors
/// If the text is not a number, or no valid MTU.
pub fn parse_mtu(text: &str) -> Result<Option<u16>, InvalidValue> {
    match text.parse() {
        Ok(0) => Ok(None),
        Ok(mtu) if mtu >= MIN_MTU => Ok(Some(mtu)),
        _ => Err(InvalidValue(format!("must be a number from {MIN_MTU} to {}", u16::MAX))),
    }
}

/// Network driver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkDriver {
    /// Connects tasks across all nodes.
    #[default]
    Overlay,
    /// Connects tasks on the same node only.
    Bridge,
    /// Created by CNI plugins on each node. The plugins decide which nodes the network connects.
    Cni,
}

impl NetworkDriver {
    /// Returns the part of a network's `subnet` that service addresses come from: its first sixteenth. A
    /// bridge network uses its last sixteenth, because users choose task addresses from the beginning.
    #[must_use]
    pub fn service_subnet(self, subnet: Subnet) -> Subnet {
        // `Subnet::new` returns the subnet that contains this address.
        let edge = match self {
            NetworkDriver::Overlay | NetworkDriver::Cni => subnet.network_address(),
            NetworkDriver::Bridge => subnet.last_address(),
        };
        Subnet::new(edge, subnet.prefix() + SERVICE_PREFIX_BITS)
    }

    /// Returns the subnet of a network for the node with this number, counted from 0: a `/24`, or a sixteenth
    /// of the network if that is smaller. A bridge network has the same subnet on each node: its first half.
    /// Returns `None` if the network is too small for that many nodes.
    #[must_use]
    pub fn node_subnet(self, subnet: Subnet, number: u32) -> Option<Subnet> {
        if number >= self.max_nodes(subnet) {
            return None;
        }
        Some(match self {
            NetworkDriver::Overlay | NetworkDriver::Cni => {
                let first = self.service_subnet(subnet).last_address().to_bits() + 1;
                let prefix = node_subnet_prefix(subnet);
                // This stays within the subnet, because the number is below the maximum.
                Subnet::new(Ipv4Addr::from_bits(first + (number << (32 - prefix))), prefix)
            }
            NetworkDriver::Bridge => Subnet::new(subnet.network_address(), subnet.prefix() + 1),
        })
    }

    /// Returns how many nodes a network with this subnet can include.
    #[must_use]
    pub fn max_nodes(self, subnet: Subnet) -> u32 {
        match self {
            NetworkDriver::Overlay | NetworkDriver::Cni => {
                let all = 1 << (node_subnet_prefix(subnet) - subnet.prefix());
                // The first sixteenth is for service addresses.
                all - (all >> SERVICE_PREFIX_BITS)
            }
            NetworkDriver::Bridge => u32::MAX,
        }
    }
}

/// Number of bits by which the prefix for service addresses is longer than the prefix of the network, so that
/// services have a sixteenth of its addresses.
const SERVICE_PREFIX_BITS: u8 = 4;
/// Longest prefix of a network. Each node then has addresses for five tasks.
pub const MAX_NETWORK_PREFIX: u8 = 25;

/// Returns the prefix length of each node's subnet in a network that spans nodes.
fn node_subnet_prefix(subnet: Subnet) -> u8 {
    (subnet.prefix() + SERVICE_PREFIX_BITS).max(24)
}

/// Network as stored by the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Full name (`shop_back`).
    pub name: Arc<str>,
    /// Declared settings of the network.
    pub spec: NetworkSpec,
    /// Stack that first declared the network; `None` if a user created the network directly.
    pub stack: Option<Arc<str>>,
    /// Identifier on the wire (the VNI of RFC 7348) and in agents' reports: 24 bits, unique in the cluster.
    pub vni: u32,
    /// Subnet of the whole network: service addresses ([`NetworkDriver::service_subnet`]) and node subnets
    /// ([`NetworkDriver::node_subnet`]).
    pub subnet: Subnet,
    /// Nodes in the network, each with its own subnet. The node's agent assigns the addresses of this subnet
    /// to tasks.
    pub nodes: OrdMap<NodeId, Subnet>,
    /// Services in the network, each with its virtual IP, whether or not the address is used.
    pub services: OrdMap<ServiceId, Ipv4Addr>,
    /// True if the network is removed together with its last service.
    pub removing: bool,
    /// Creation time.
    pub created: Timestamp,
}

impl Network {
    /// Returns the name of the CNI plugin list that creates the network; `None` if the driver is not `Cni`.
    #[must_use]
    pub fn conf_list(&self) -> Option<&str> {
        if self.spec.driver != NetworkDriver::Cni {
            return None;
        }
        Some(if self.spec.conf_list.is_empty() { &*self.name } else { &self.spec.conf_list })
    }
}

/// Settings of a service in one network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkUse {
    /// Additional names of the service in the network.
    #[serde(skip_serializing_if = "is_default")]
    pub aliases: Vec<String>,
    /// Fixed address. In a bridge network, an address in the range for tasks belongs to the task. Any other
    /// address is the virtual IP of the service.
    #[serde(skip_serializing_if = "is_default")]
    pub address: Option<Ipv4Addr>,
    /// Priority of the network. Outgoing connections of a task use its network with the highest priority.
    #[serde(skip_serializing_if = "is_default")]
    pub priority: i32,
}
