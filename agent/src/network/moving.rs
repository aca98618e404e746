//! Interface for the network operations of a live migration: a container is checkpointed on one node and
//! restored on another, and keeps its addresses and TCP connections. `router/moving.rs` implements it.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use wharf_model::ids::TaskId;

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

    /// Creates the conntrack entries for these connections of a container, unless they exist. Only the node
    /// on which the container continues may call this: on any other node, the entries would wrongly translate
    /// packets between the container and a server on that node.
    async fn add_connections(
        &self,
        task: TaskId,
        connections: &[ServiceConnection],
    ) -> Result<(), NetworkError>;

    /// Routes the addresses of a container that has arrived on this node to the container. This is needed
    /// because an agent that starts during the move routes them to the old node.
    async fn claim_routes(&self, task: TaskId) -> Result<(), NetworkError>;

    /// Temporarily adds the `addresses` that a container lacks, without routes, or removes them again if
    /// `is_lent` is false. A socket can be restored only while its local address exists.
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
    /// Address of the task to which the virtual IP was translated.
    pub(super) task: IpAddr,
}
