//! Networks of tasks. Attaching a task gives it a network namespace with an address in each of its networks.
//! The [`router`] implements this with the kernel's routing, according to the controllers' description of the
//! networks ([`view`]). A VNI (VXLAN network identifier) is the number of a network of the cluster.
//!
//! The modules form no import cycle. From the top:
//!
//! * `router` applies changes and repairs damage; `expected` and `paths` find the damage
//! * `filter`, `firewalls`, `conntrack`, `encryption` and `cni` each configure one facility of the machine
//! * `rules`, `network_config` and `mtu` compute the wanted configuration; `netlink` talks to the kernel
//! * `attachment` and `view` hold the state; `address`, `ports`, `path_fault` and `wireguard` have its types

pub mod address;
mod attachment;
mod canaries;
pub mod cni;
mod conntrack;
pub(crate) mod dns_supervisor;
mod encryption;
mod expected;
mod filter;
mod firewalls;
pub mod floating;
pub mod forward;
mod loopback;
pub mod machine_routes;
pub mod moving;
mod mtu;
mod netfilter;
mod netlink;
mod netns;
mod network_config;
pub mod path_fault;
pub mod paths;
pub mod ports;
pub mod router;
mod rules;
mod sysctl;
#[cfg(test)]
pub(crate) mod test_updates;
pub mod view;
pub mod wireguard;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use thiserror::Error;
use tokio::sync::watch;
use wharf_model::{AddressRange, AllowedSources, Port, PortRange, Protocol, ids::TaskId};
use wharf_proto::v1::NetworkNews;
use wharf_runtime::api::reports_full_disk;

use crate::error::is_full_disk_error;
pub use attachment::{Attachment, PublishedPort};
pub(crate) use netlink::{derive_mac_address, format_mac_address};
pub(crate) use netns::run_in_namespace;

/// Options for attaching a task to networks.
#[derive(Debug, Clone, Copy, Default)]
pub struct AttachOptions<'a> {
    /// Ports to publish on this node.
    pub ports: &'a [Port],
    /// Addresses that may connect to these ports.
    pub allowed_sources: Option<&'a AllowedSources>,
    /// Hardware address of the container's interface; derived from its IP address if `None`.
    pub mac_address: Option<[u8; 6]>,
    /// Networks of the cluster to join. The task's connections to the outside use its address in the first
    /// one. If the list is empty, the task gets only an address in the node's own subnet.
    pub networks: &'a [RequestedNetwork<'a>],
    /// Addresses for the networks in which none is requested, by their names. A task that has had addresses
    /// keeps those instead.
    pub own_addresses: Option<&'a BTreeMap<String, Ipv4Addr>>,
    /// Name servers to use instead of the node's for names outside the cluster.
    pub dns: &'a [String],
    /// Domains in which external names without a dot are searched.
    pub dns_search: &'a [String],
    /// Additional names of other services or tasks that only this task can look up, and the names that they
    /// stand for.
    pub links: &'a [(&'a str, &'a str)],
    /// Stack of the task. Its services take precedence when the task looks up a name.
    pub stack: &'a str,
    /// Present if the task behaves as a container of Docker Compose.
    pub compose: Option<view::ComposeTask>,
    /// Set if the task must not reach the metadata service of the machine's cloud.
    pub blocks_metadata: bool,
    /// Longest wait for another task to release a port or an address; a few seconds if `None`.
    pub release_timeout: Option<Duration>,
    /// For a task that is being moved to this node: the addresses that it keeps, by VNI. Its network starts
    /// blocked ([`moving::MovingNetwork::set_blocked`]).
    pub arriving: Option<&'a BTreeMap<u32, Ipv4Addr>>,
}

/// Full name of a network of the cluster to join, and the address requested there, if any.
pub type RequestedNetwork<'a> = (&'a str, Option<Ipv4Addr>);

/// Attaches tasks to networks.
#[async_trait]
pub trait Network: Send + Sync + 'static {
    /// Creates a network namespace with an address for a task and publishes its ports. Does nothing if the
    /// task is already attached.
    async fn attach(&self, task: TaskId, options: AttachOptions<'_>) -> Result<Attachment, NetworkError>;

    /// Connects an attached task to exactly these networks. The task keeps its addresses in networks that it
    /// stays in, and gets new ones in networks that it joins. Does nothing if the networks are the same.
    async fn set_networks(
        &self,
        task: TaskId,
        networks: &[RequestedNetwork<'_>],
    ) -> Result<Attachment, NetworkError>;

    /// Replaces the names that only this task can look up, as [`AttachOptions::links`] describes them. Does
    /// nothing if the task isn't attached.
    async fn set_links(&self, _task: TaskId, _links: &[(&str, &str)]) -> Result<(), NetworkError> {
        Ok(())
    }

    /// Replaces the addresses that may connect to the ports which a task publishes on this node. Does nothing
    /// if the task isn't attached.
    async fn set_allowed_sources(
        &self,
        _task: TaskId,
        _allowed: &AllowedSources,
    ) -> Result<(), NetworkError> {
        Ok(())
    }

    /// Keeps the clients of other nodes from a task that is about to start, until its ports are opened. A
    /// node that is cut off still leads them to the addresses of earlier tasks, which this one may have got.
    async fn await_admission(&self, _task: TaskId) -> Result<(), NetworkError> {
        Ok(())
    }

    /// Closes the ports which a task publishes on this node, or opens them again. Does nothing if the task
    /// isn't attached.
    async fn set_ports_closed(&self, _task: TaskId, _are_closed: bool) -> Result<(), NetworkError> {
        Ok(())
    }

    /// Makes an attached task reachable again by its names and through its services, after its program has
    /// been restarted.
    async fn announce(&self, _task: TaskId) -> Result<(), NetworkError> {
        Ok(())
    }

    /// Brings back the networks and the tasks' names from before the reboot, for tasks that start without
    /// controllers. It may be repeated.
    async fn restore_after_reboot(&self) -> Result<(), NetworkError> {
        Ok(())
    }

    /// Returns whether an attached task has a fixed address, and the controllers have yet to announce the
    /// task. Until then, its connections do not come from that address.
    fn awaits_announcement(&self, _task: TaskId) -> bool {
        false
    }

    /// Removes a task's network namespace, addresses and ports. Succeeds if the task isn't attached.
    async fn detach(&self, task: TaskId) -> Result<(), NetworkError>;

    /// Applies an update of networks, services and tasks from the controllers. The update is in effect when
    /// this function returns.
    async fn apply_update(&self, update: NetworkNews) -> Result<(), NetworkError>;

    /// Reports whether the agent is connected to a controller. Some changes, such as new encryption keys,
    /// have to wait until other nodes can be informed.
    fn set_connected(&self, _is_connected: bool) {}

    /// Returns the interface for moves of containers, if this network supports them.
    fn moving(&self) -> Option<&dyn moving::MovingNetwork> {
        None
    }

    /// Returns the ports that every node publishes, including this node.
    fn ingress_ports(&self) -> BTreeSet<(Protocol, u16)> {
        BTreeSet::new()
    }

    /// Returns the addresses that may connect, for those [`Network::ingress_ports`] that restrict their
    /// sources.
    fn ingress_limits(&self) -> BTreeMap<ports::NodePort, Vec<AddressRange>> {
        BTreeMap::new()
    }

    /// Returns the [`Network::ingress_ports`] that other processes on the node occupy; `None` if this network
    /// publishes no ports.
    fn watch_taken_ports(&self) -> Option<watch::Receiver<BTreeSet<ports::NodePort>>> {
        None
    }

    /// Takes over ports that Docker has published. Their grace period as taken ports ends, and the firewall
    /// does not close them.
    fn adopt_ports(&self, _ports: &BTreeSet<ports::NodePort>) {}

    /// Returns the addresses that nodes have in this node's networks.
    fn node_addresses(&self) -> BTreeSet<Ipv4Addr> {
        BTreeSet::new()
    }

    /// Returns the attachments of all tasks, including those made by a previous agent process.
    fn attachments(&self) -> BTreeMap<TaskId, Attachment>;

    /// Returns the node's address in the subnet of its containers.
    fn gateway(&self) -> Ipv4Addr;
}

/// Reasons why a task has no network, or a node's networks cannot be set up.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum NetworkError {
    /// No address is free in the node's own subnet.
    #[error("no address is free in the node's subnet {0}; start the agent with a larger --bridge-subnet")]
    NoFreeAddress(address::Subnet),
    /// No address is free in this node's part of a network.
    #[error(
        "network {network} has no address left on this node ({subnet}); run fewer tasks here (max_replicas_per_node), \
         or spread the service over more nodes"
    )]
    NetworkFull {
        /// Name of the network.
        network: String,
        /// This node's part of the network.
        subnet: address::Subnet,
    },
    /// The address is in use, or outside of this node's part of the network.
    #[error("address {0} is not available in network {1} on this node")]
    AddressUnavailable(Ipv4Addr, String),
    /// The task has no network namespace of its own, so that it cannot join a network.
    #[error("the task has no network namespace of its own")]
    NotAttached,
    /// The port is in use by something other than a task of this node.
    #[error("port {port}/{protocol} of the node is in use by {owner}")]
    PortInUse {
        /// Number of the port.
        port: u16,
        /// `tcp` or `udp`.
        protocol: &'static str,
        /// Description of the program or service that uses the port.
        owner: String,
    },
    /// The port is in use by another task of the node.
    #[error("port {port}/{protocol} of the node is in use by task {task}")]
    PortInUseByTask {
        /// Number of the port.
        port: u16,
        /// `tcp` or `udp`.
        protocol: &'static str,
        /// Task that uses the port.
        task: TaskId,
    },
    /// Every port of the range is in use.
    #[error("no port of the node in the range {range} is free to publish container port {target}")]
    NoFreePort {
        /// Port of the container.
        target: u16,
        /// Range to choose from.
        range: PortRange,
    },
    /// The port's host address is not an IPv4 address of this node.
    #[error("cannot publish a port on {0}: only IPv4 addresses of the node are supported")]
    UnsupportedAddress(String),
    /// A CNI network cannot be joined.
    #[error("network {network}: {cause}")]
    Plugin { network: String, cause: cni::CniError },
    /// A file operation failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: std::io::Error },
    /// The agent is rootless, and neither `pasta` nor `slirp4netns` is installed.
    #[error("this node has no network for containers: it runs only services with network_mode: host or none")]
    HostNetworkOnly,
    /// The agent is stopping.
    #[error("the agent is stopping")]
    Stopped,
    /// The node has no part of the network with this name yet.
    #[error("the controllers have not described network {0} to this node yet")]
    UnknownNetwork(String),
    /// Any other failure, such as one of the kernel or of a program. Callers only show it, and try again
    /// later.
    #[error("{0}")]
    Other(String),
}

impl NetworkError {
    /// Returns whether a network of CNI plugins has failed because a disk was full.
    pub(crate) fn is_plugin_disk_full(&self) -> bool {
        match self {
            // Plugins only print text.
            NetworkError::Plugin { cause: cni::CniError::PluginFailed { cause, .. }, .. } => {
                reports_full_disk(cause)
            }
            NetworkError::Plugin { cause: cni::CniError::Io { source, .. }, .. } => {
                is_full_disk_error(source)
            }
            _ => false,
        }
    }

    /// Returns a function that adds the attempted action and the path to an I/O error.
    pub(crate) fn io(action: &'static str, path: &std::path::Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.to_owned();
        move |source| NetworkError::Io { action, path, source }
    }

    /// Returns whether another task may have the requested port or address, or the last free one. The router
    /// then waits for a short time, because a task that has ended releases its ports and addresses soon.
    pub(crate) fn is_held_by_task(&self) -> bool {
        matches!(
            self,
            NetworkError::PortInUseByTask { .. }
                | NetworkError::NoFreePort { .. }
                | NetworkError::AddressUnavailable(..)
                | NetworkError::NetworkFull { .. }
                | NetworkError::NoFreeAddress(_)
        )
    }

    /// Returns whether a published port is in use.
    pub fn is_port_taken(&self) -> bool {
        matches!(
            self,
            NetworkError::PortInUse { .. }
                | NetworkError::PortInUseByTask { .. }
                | NetworkError::NoFreePort { .. }
        )
    }

    /// Returns whether a retry on this node is pointless.
    pub fn is_permanent(&self) -> bool {
        matches!(self, NetworkError::UnsupportedAddress(_) | NetworkError::HostNetworkOnly)
    }
}
