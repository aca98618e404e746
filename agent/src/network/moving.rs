//! Interface for the network of a container that moves to another node. `router/moving.rs` implements it.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use wharf_cluster::ids::TaskId;

use super::NetworkError;

/// Keeps the connections of a container alive during its move. Calls do nothing for a task that is not
/// attached.
#[async_trait]
pub trait MovingNetwork: Send + Sync {
    /// Keeps all packets from entering or leaving a container, or lets them pass again. The kernel of a
    /// paused container would otherwise acknowledge data that its checkpoint lacks, and the kernel of a
    /// killed container would reset the connections.
    async fn set_blocked(&self, task: TaskId, is_blocked: bool) -> Result<(), NetworkError>;

    /// Returns the connections of a container to virtual IPs. Only its node knows which task each of them
    /// leads to.
    async fn list_connections(&self, task: TaskId) -> Result<Vec<ServiceConnection>, NetworkError>;

    /// Deletes the conntrack entries of these connections of a blocked container. Other entries stay, such as
    /// for connections to the outside.
    async fn forget_connections(&self, connections: &[ServiceConnection]) -> Result<(), NetworkError>;

    /// Makes the node translate these connections of a container, unless it does so already. Only the node on
    /// which the container continues may do that: on any other node, the entries would spoil the packets
    /// between the container and a server there.
    async fn add_connections(
        &self,
        task: TaskId,
        connections: &[ServiceConnection],
    ) -> Result<(), NetworkError>;

    /// Routes the addresses of a container that has arrived to it. An agent that starts during the move
    /// routes them to the old node.
    async fn claim_routes(&self, task: TaskId) -> Result<(), NetworkError>;

    /// Gives a container the `addresses` that it lacks, without routes, or takes them away again. A socket
    /// can be restored only while its address exists.
    async fn lend_addresses(
        &self,
        task: TaskId,
        addresses: &BTreeSet<IpAddr>,
        is_lent: bool,
    ) -> Result<(), NetworkError>;
}

/// TCP connection to the virtual IP of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceConnection {
    pub(super) client: SocketAddr,
    pub(super) service: SocketAddr,
    pub(super) task: IpAddr,
}
