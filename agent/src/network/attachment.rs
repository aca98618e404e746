//! The attachment of a task: its network namespace, addresses and published ports, and the file that stores
//! them. Namespaces and links remain in the kernel when the agent stops, and the files tell the next agent
//! process which task each of them belongs to.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use wharf_files::{Durability, if_exists, write_atomically};
use wharf_model as model;
use wharf_model::{AllowedSources, INGRESS_NETWORK, Protocol, ids::TaskId};

use super::NetworkError;
use super::address::{Cidr, dual_stack_addresses, ipv6_of};
use super::view::{ClientTask, ClusterView, ComposeTask};

/// Network namespace, addresses and ports of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// Path of the network namespace.
    pub netns: PathBuf,
    /// *Main address* of the task: that of its host name, and the source of its connections to the outside.
    pub address: Ipv4Addr,
    /// Ports that the task publishes on this node.
    pub ports: Vec<PublishedPort>,
    /// Addresses that may connect to these ports.
    #[serde(default, skip_serializing_if = "AllowedSources::is_empty")]
    pub allowed_sources: AllowedSources,
    /// Set while these ports are only reserved, and admit nobody: not even programs of the node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub are_ports_closed: bool,
    /// Set while the published ports and the proxies of other nodes do not reach the task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_admission: bool,
    /// Addresses in the cluster's networks, by VNI (VXLAN network identifier).
    #[serde(default)]
    pub addresses: BTreeMap<u32, Ipv4Addr>,
    /// CNI networks by VNI, with the task's address there, if it has one. Stored as `plugged`.
    #[serde(default, rename = "plugged")]
    pub cni_addresses: BTreeMap<u32, Option<Ipv4Addr>>,
    /// VNIs of the networks where the task has an IPv6 address as well. The address in the first one is the
    /// source of its IPv6 connections to the outside.
    #[serde(default)]
    pub ipv6: Vec<u32>,
    /// Name servers from the `dns` key, for external names.
    #[serde(default)]
    pub dns: Vec<IpAddr>,
    /// Domains from the `dns_search` key, for external names without a dot.
    #[serde(default)]
    pub dns_search: Vec<String>,
    /// Names that only this task can look up, and the names that they stand for; all in lower case.
    #[serde(default)]
    pub links: BTreeMap<String, String>,
    /// Stack of the task; empty if an earlier version stored the file.
    #[serde(default)]
    pub stack: String,
    /// Set if the container must not reach the metadata service of the machine's cloud.
    #[serde(default)]
    pub blocks_metadata: bool,
    /// Present if the task behaves as a container of Docker Compose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compose: Option<ComposeTask>,
}

impl Attachment {
    /// Creates an attachment that has only a namespace and an address.
    pub fn new(netns: PathBuf, address: Ipv4Addr) -> Self {
        Attachment {
            netns,
            address,
            ports: Vec::new(),
            allowed_sources: AllowedSources::default(),
            are_ports_closed: false,
            awaits_admission: false,
            addresses: BTreeMap::new(),
            cni_addresses: BTreeMap::new(),
            ipv6: Vec::new(),
            dns: Vec::new(),
            dns_search: Vec::new(),
            links: BTreeMap::new(),
            stack: String::new(),
            blocks_metadata: false,
            compose: None,
        }
    }

    /// Sets the names that only this task can look up, and the names that they stand for.
    pub(super) fn set_links(&mut self, links: &[(&str, &str)]) {
        self.links = links.iter().map(|(link, name)| (link.to_lowercase(), name.to_lowercase())).collect();
    }

    /// Returns the source address of IPv6 connections to the outside, if the task has an IPv6 address.
    pub fn ipv6_address(&self) -> Option<Ipv6Addr> {
        self.ipv6.first().and_then(|vni| self.addresses.get(vni)).copied().map(ipv6_of)
    }

    /// Returns the address in each network, by VNI, including CNI networks.
    pub fn network_addresses(&self) -> BTreeMap<u32, Ipv4Addr> {
        let cni_addresses = self.cni_addresses.iter().filter_map(|(vni, address)| Some((*vni, (*address)?)));
        self.addresses.iter().map(|(vni, address)| (*vni, *address)).chain(cni_addresses).collect()
    }

    /// Returns the VNIs of the networks in which the container looks up names, in the order of the search.
    pub(super) fn list_name_networks(&self, view: &ClusterView) -> Vec<u32> {
        // Containers do not reach each other through the ingress network, so no names are resolved in it.
        let ingress = view.find_network(INGRESS_NETWORK).map(|(vni, _)| vni);
        let all = self.addresses.keys().chain(self.cni_addresses.keys()).copied();
        let mut networks: Vec<u32> = all.filter(|vni| Some(*vni) != ingress).collect();
        networks.sort_unstable();
        if self.compose.is_some() {
            // As in Docker, the network of the main address comes first. So two containers with the same
            // networks meet at the addresses of their host names. But traffic that could be encrypted is.
            networks.sort_by_key(|vni| {
                let network = view.networks.get(vni);
                let is_plain = network.is_none_or(|network| !network.encrypted);
                let is_secondary = self.addresses.get(vni) != Some(&self.address);
                (is_plain, is_secondary, network.is_some_and(|network| network.internal))
            });
        }
        networks
    }

    /// Returns what the DNS server needs to lead the task's own names to itself, if it follows Compose.
    pub(super) fn describe_client_task(&self) -> Option<ClientTask> {
        let task = self.compose?;
        let addresses = self.network_addresses().into_iter().map(|(vni, address)| {
            (vni, dual_stack_addresses(address, self.ipv6.contains(&vni)).collect::<Vec<_>>())
        });
        Some(ClientTask { task, addresses: addresses.collect() })
    }

    /// Returns all addresses that the container has on its link to the node.
    pub fn all_addresses(&self) -> BTreeSet<IpAddr> {
        let in_networks = self
            .addresses
            .iter()
            .flat_map(|(vni, address)| dual_stack_addresses(*address, self.ipv6.contains(vni)));
        in_networks.chain([self.address.into()]).collect()
    }

    /// Returns the container's routes, which select the source address for each destination:
    ///
    /// * a default route for its main IPv4 address, and one for its main IPv6 address if it has one;
    /// * for each other address, a route to the subnet of that address's network.
    pub(super) fn routes_with_source(&self, view: &ClusterView) -> Vec<SourceRoute> {
        let mut default_sources = vec![IpAddr::from(self.address)];
        if let Some(ipv6_address) = self.ipv6_address() {
            default_sources.push(IpAddr::from(ipv6_address));
        }
        let mut routes: Vec<SourceRoute> =
            default_sources.iter().copied().map(SourceRoute::default_route).collect();
        for (vni, address) in &self.addresses {
            let Some(network) = view.networks.get(vni) else { continue };
            for source in dual_stack_addresses(*address, self.ipv6.contains(vni)) {
                if !default_sources.contains(&source) {
                    routes.push(SourceRoute { source, destination: Cidr::of_subnet(network.subnet, source) });
                }
            }
        }
        routes
    }

    /// Returns whether other hosts may open connections to the task: it publishes a port, or is in a network
    /// of the cluster.
    pub(super) fn accepts_connections(&self) -> bool {
        !self.ports.is_empty() || !self.addresses.is_empty()
    }
}

/// Route of a container: the source address for connections to a range of destinations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SourceRoute {
    pub(super) source: IpAddr,
    pub(super) destination: Cidr,
}

impl SourceRoute {
    /// Creates the default route of an address.
    fn default_route(source: IpAddr) -> Self {
        SourceRoute { source, destination: Cidr::default_route(source) }
    }
}

/// Port of the node that is forwarded to a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedPort {
    /// Address on the node, or `None` for all addresses of the node. Stored as `host`.
    #[serde(rename = "host")]
    pub host_ip: Option<Ipv4Addr>,
    /// TCP or UDP.
    pub protocol: Protocol,
    /// Port on the node.
    pub published: u16,
    /// Port of the task.
    pub target: u16,
}

impl From<&PublishedPort> for model::PublishedPort {
    fn from(port: &PublishedPort) -> Self {
        let binding = model::PortBinding { protocol: port.protocol, host_ip: port.host_ip.map(IpAddr::V4) };
        model::PublishedPort { published: port.published, target: port.target, binding }
    }
}

/// Key under which the ports are stored instead of `ports`, if only some sources may connect to them. Stored
/// attachments have this key, and agents of feature level 9 read it after a downgrade.
const LIMITED_PORTS: &str = "limited_ports";

fn encode_attachment(attached: &Attachment) -> serde_json::Result<Vec<u8>> {
    let mut stored = serde_json::to_value(attached)?;
    if !attached.allowed_sources.is_empty() {
        let ports = std::mem::replace(&mut stored["ports"], serde_json::json!([]));
        stored[LIMITED_PORTS] = ports;
    }
    serde_json::to_vec(&stored)
}

fn decode_attachment(bytes: &[u8]) -> Option<Attachment> {
    let mut stored: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(bytes).ok()?;
    if let Some(ports) = stored.remove(LIMITED_PORTS) {
        stored.insert("ports".to_owned(), ports);
    }
    serde_json::from_value(stored.into()).ok()
}

/// Directory with one file per attached task.
#[derive(Debug)]
pub(super) struct AttachmentStore {
    directory: PathBuf,
    /// Tasks whose last save has failed.
    outdated: Mutex<BTreeSet<TaskId>>,
}

impl AttachmentStore {
    /// Creates the directory if needed, and removes temporary files from it.
    pub(super) fn open(directory: &Path) -> Result<Self, NetworkError> {
        fs::create_dir_all(directory).map_err(NetworkError::io("create", directory))?;
        // Temporary files are left by an agent that was killed while it wrote a record.
        let entries = fs::read_dir(directory).map_err(NetworkError::io("read", directory))?;
        for path in entries.flatten().map(|entry| entry.path()) {
            if path.extension().is_some_and(|extension| extension == "tmp") {
                fs::remove_file(&path).map_err(NetworkError::io("remove", &path))?;
            }
        }
        Ok(AttachmentStore::new(directory))
    }

    /// Returns the store for reading only: changes nothing in the directory, which may not exist.
    pub(super) fn new(directory: &Path) -> Self {
        AttachmentStore { directory: directory.to_owned(), outdated: Mutex::default() }
    }

    /// Loads all attachments. Files that cannot be parsed are skipped. The router later removes them, with
    /// what is left of their tasks.
    pub(super) fn load(&self) -> Result<BTreeMap<TaskId, Attachment>, NetworkError> {
        let mut attachments = BTreeMap::new();
        let Some(entries) =
            if_exists(fs::read_dir(&self.directory)).map_err(NetworkError::io("read", &self.directory))?
        else {
            return Ok(attachments);
        };
        for entry in entries {
            let path = entry.map_err(NetworkError::io("read", &self.directory))?.path();
            let id = path.file_stem().and_then(|name| name.to_str()).and_then(|name| name.parse().ok());
            let attached = fs::read(&path).ok().and_then(|bytes| decode_attachment(&bytes));
            if let (Some(id), Some(attached)) = (id, attached) {
                attachments.insert(id, attached);
            }
        }
        Ok(attachments)
    }

    /// Returns all tasks that have a file, even one that cannot be parsed.
    pub(super) fn list_tasks(&self) -> Result<Vec<TaskId>, NetworkError> {
        let entries = fs::read_dir(&self.directory).map_err(NetworkError::io("read", &self.directory))?;
        let names = entries.flatten().map(|entry| entry.path());
        Ok(names.filter_map(|path| path.file_stem()?.to_str()?.parse().ok()).collect())
    }

    pub(super) fn save(&self, task: TaskId, attached: &Attachment) -> Result<(), NetworkError> {
        let path = self.path(task);
        self.outdated.lock().insert(task);
        // The file needs no fsync, because a restart of the machine removes the namespace that it describes.
        let written = encode_attachment(attached).map_err(io::Error::from);
        written
            .and_then(|bytes| write_atomically(&path, &bytes, 0o600, Durability::None))
            .map_err(NetworkError::io("write", &path))?;
        self.outdated.lock().remove(&task);
        Ok(())
    }

    /// Returns whether the last save of a task's attachment has failed.
    pub(super) fn is_outdated(&self, task: TaskId) -> bool {
        self.outdated.lock().contains(&task)
    }

    pub(super) fn remove(&self, task: TaskId) -> Result<(), NetworkError> {
        self.outdated.lock().remove(&task);
        let path = self.path(task);
        if_exists(fs::remove_file(&path)).map(drop).map_err(NetworkError::io("remove", &path))
    }

    fn path(&self, task: TaskId) -> PathBuf {
        self.directory.join(format!("{task}.json"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::StoredNode;

    #[test]
    fn the_attachments_of_levels_8_and_9_are_read() {
        for node in [8, 9].map(StoredNode::unpack) {
            let loaded = AttachmentStore::new(&node.find("run/network")).load().unwrap();
            assert_eq!(loaded.len(), node.read_json::<Attachment>("run/network/*.json").len());
        }
    }
}
