//! Ports that a running task has published on its node.

use super::{container::Protocol, is_default};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Port of a node that leads to a port of a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredPort", into = "StoredPort")]
pub struct PublishedPort {
    /// Port on the node.
    pub published: u16,
    /// Port inside the container.
    pub target: u16,
    /// Address on the node that the port is bound to, and its protocol.
    pub binding: PortBinding,
}

/// Address and protocol of a published port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortBinding {
    /// Transport protocol.
    #[serde(skip_serializing_if = "is_default")]
    pub protocol: Protocol,
    /// Address on the node; `None` means all addresses.
    #[serde(skip_serializing_if = "is_default")]
    pub host_ip: Option<IpAddr>,
}

/// Stored form. Below feature level 4 it is a list of two numbers.
#[derive(Serialize, Deserialize)]
struct StoredPort(u16, u16, #[serde(default, skip_serializing_if = "is_default")] PortBinding);

impl From<StoredPort> for PublishedPort {
    fn from(StoredPort(published, target, binding): StoredPort) -> Self {
        PublishedPort { published, target, binding }
    }
}

impl From<PublishedPort> for StoredPort {
    fn from(port: PublishedPort) -> Self {
        StoredPort(port.published, port.target, port.binding)
    }
}
