//! The `Router` implements [`Network`] with the kernel's routing, in the network namespace that the agent
//! runs in. Every container has a veth link to the node, which routes packets between its containers, through
//! VXLAN tunnels to other nodes, and to the outside (docs/adr/0012-networks-are-routed.md).
//!
//! The desired state has two sources: the *attachments* of this node's tasks, and the *view*, which is the
//! controllers' description of the cluster's networks, services and tasks. The router applies both to the
//! kernel's links and routes, to the packet filter, and to the DNS server.
//!
//! This file has the type and its start. The submodules add its methods: `attach` for tasks, `reconcile` for
//! updates of the view, `repair` for drift in the kernel, and `paths` for probes of other nodes.

mod attach;
mod change_networks;
mod damage;
mod firewalls;
mod lasting_view;
mod moving;
mod paths;
mod reconcile;
mod repair;
mod script;
mod state;
mod taken_ports;
mod ticks;
mod tunnel_trials;
mod underlay;
mod view_file;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use wharf_model::{
    AddressRange, AllowedSources, Protocol,
    ids::{NodeId, TaskId},
};
use wharf_proto::v1::NetworkNews;

use super::address::{Subnet, subnet_candidates};
use super::attachment::AttachmentStore;
use super::cni::{CniOptions, CniRunner};
use super::conntrack::{ConntrackCleaner, StoppedTasks};
use super::dns_supervisor::{self, Supervisor};
use super::encryption::{self, Encryption, EncryptionOptions};
use super::filter::{Nftables, PacketFilter};
use super::firewalls::Firewalls;
use super::firewalls::incoming::IncomingRules;
use super::mtu::DEFAULT_MTU;
use super::netlink::{Netlink, derive_mac_address};
use super::netns::{NetworkNamespaces, is_network_namespace};
use super::network_config::NetworkConfigs;
use super::ports::NodePort;
use super::rules::{BridgeConfig, UdpTargets, list_ingress_ports};
use super::sysctl::Sysctl;
use super::view::{ClusterView, DnsData};
use super::wireguard::{self, KEY_LIFETIME, Keys, derive_tunnel_address};
use super::{AttachOptions, Attachment, Network, NetworkError, RequestedNetwork};
use crate::error::format_error;
use damage::Damage;
use repair::KernelWatch;
pub use script::create_network_script;
use state::State;
use underlay::Underlay;
use view_file::ViewFile;

/// Options of a [`Router`].
#[derive(Debug, Clone, Default)]
pub struct RouterOptions {
    /// Name of the bridge that has the node's address, and of the packet filter's table.
    pub name: String,
    /// Subnet for containers that are in no network of the cluster. If this is `None`, a free subnet is
    /// chosen.
    pub subnet: Option<Subnet>,
    /// Directory for namespaces and records. It must be empty after a restart of the machine.
    pub run_dir: PathBuf,
    /// Id of this node.
    pub node: Option<NodeId>,
    /// Address at which other nodes reach this node.
    pub node_address: Option<Ipv4Addr>,
    /// MTU for packets to other nodes; by default the MTU of the link that has the node's address.
    pub mtu: Option<u32>,
    /// Set if the agent has a network namespace of its own, in which it does not see the sockets of the
    /// machine's other processes.
    pub is_rootless: bool,
    /// File that remembers the *taken ports*, also across a restart of the machine. These are ports that
    /// every node should publish, but on which another process of this node listens.
    pub taken_ports_file: Option<PathBuf>,
    /// File that remembers for which published ports the machine's firewall holds.
    pub firewall_file: Option<PathBuf>,
    /// File that keeps the networks of a node without peers across a restart of the machine.
    pub lasting_view_file: Option<PathBuf>,
    /// Ports of the node that its containers must not reach.
    pub guarded_ports: Vec<u16>,
    /// Lifetime of this node's key for encrypted networks; a day by default.
    pub key_lifetime: Option<Duration>,
    /// Program `wharf-agent`, which runs the DNS server and the encryption process. By default it is the
    /// program of this process.
    pub program: Option<PathBuf>,
    /// Directories for CNI plugins.
    pub cni: CniOptions,
}

/// Routes packets between the node's containers, other nodes and the outside.
pub struct Router {
    bridge: BridgeConfig,
    /// Set while the bridge has an IPv6 address, and the node forwards IPv6.
    has_ipv6: AtomicBool,
    /// Detects changes that other programs make to the node's networks.
    kernel_watch: KernelWatch,
    /// Repairs of the kernel's configuration that have failed.
    damage: Damage,
    node: Option<NodeId>,
    /// Address and MTU that the tunnels use.
    underlay: Mutex<Underlay>,
    /// Set if the MTU for packets to other nodes does not follow the MTU of a link.
    has_fixed_mtu: bool,
    /// Published ports that this node leaves to other processes, as they were last reported and stored.
    taken_ports: watch::Sender<BTreeSet<NodePort>>,
    taken_ports_file: Option<PathBuf>,
    netlink: Netlink,
    /// Encryption of traffic to other nodes. `None` if the node has no known address.
    encryption: Option<Encryption>,
    /// Nodes that are in encrypted networks but have reported no key, each with the number of checks in a row
    /// that found no key.
    missing_keys: Mutex<BTreeMap<NodeId, u8>>,
    namespaces: NetworkNamespaces,
    attachment_store: AttachmentStore,
    /// The agent's own rules.
    packet_filter: PacketFilter,
    /// Packet filters of other programs. They may drop the packets of containers, so the agent adds rules
    /// that accept these packets.
    firewalls: Firewalls,
    incoming_rules: IncomingRules,
    cni: CniRunner,
    conntrack: Arc<ConntrackCleaner>,
    state: Mutex<State>,
    /// Notified when a task has released its addresses and ports.
    released: Notify,
    /// Networks of the cluster as they are configured in the kernel.
    configured_networks: tokio::sync::Mutex<NetworkConfigs>,
    /// View that `configured_networks` matches, or `None` after a failure. It changes only while
    /// `configured_networks` is locked.
    configured_view: Mutex<Option<ClusterView>>,
    /// Data that names are resolved from.
    dns_data: watch::Sender<Arc<DnsData>>,
    /// DNS server, once it is started.
    dns_server: OnceLock<Arc<Supervisor>>,
    program: Option<PathBuf>,
    run_dir: PathBuf,
    /// File with the latest update from the controllers, for the next agent process.
    view_file: Mutex<ViewFile>,
    lasting_view: lasting_view::LastingView,
    /// Socket that reserves the bridge for this process.
    _reservation: UnixDatagram,
}

/// Longest wait for the deletion of outdated conntrack entries, which still lead clients to former targets.
const CONNTRACK_TIMEOUT: Duration = Duration::from_secs(1);
/// Prefix of the names of the links to containers, which is followed by the id of the task. A task id has at
/// most 13 characters, so both fit into a link name.
const LINK_PREFIX: &str = "wh";

impl Router {
    /// Sets up the node's networks, or takes over the networks and attached tasks of a previous agent
    /// process.
    ///
    /// # Errors
    /// If the kernel refuses an operation, for example because the process isn't root.
    pub async fn open(options: RouterOptions) -> Result<Self, NetworkError> {
        let reservation = reserve_bridge(&options.name).await?;
        let namespaces = NetworkNamespaces::open(&options.run_dir.join("netns"))?;
        let attachment_store = AttachmentStore::open(&options.run_dir.join("network"))?;
        let socket_error = || NetworkError::io("open a netlink socket for", &options.run_dir);
        let netlink = Netlink::open().map_err(socket_error())?;
        let name = options.name;

        // Load the tasks of the previous agent process, and set up the bridge.
        let mut attached = attachment_store.load()?;
        // Drops tasks whose namespace is gone, such as one that a killed agent process was detaching.
        // `remove_leftovers` removes their records.
        attached.retain(|_, attached| is_network_namespace(&attached.netns));
        let subnet = set_up_bridge(&netlink, &name, options.subnet, &attached).await?;
        let kernel_watch = KernelWatch::open(&attached).await.map_err(socket_error())?;
        let dns_port = dns_supervisor::choose_port(&options.run_dir, &name, subnet.gateway()).await;
        let bridge = BridgeConfig {
            group: link_group(&name),
            name,
            subnet,
            dns_port,
            guarded_ports: options.guarded_ports,
        };

        // Restore the state in memory, and create the components.
        let view_file = ViewFile::new(&options.run_dir);
        let cni_connections = attached
            .iter()
            .flat_map(|(task, attached)| attached.cni_addresses.keys().map(|vni| (*task, *vni)));
        let cni = CniRunner::new(options.cni, cni_connections);
        let taken_ports =
            options.taken_ports_file.as_deref().map(taken_ports::load_taken_ports).unwrap_or_default();
        let view = ClusterView { taken_ports: taken_ports.clone(), ..view_file.load() };
        let mut state = State::new(subnet, attached, view, options.is_rootless);
        let mtu = find_underlay_mtu(&netlink, options.mtu, options.node_address).await?;
        let nftables = Arc::new(Nftables::open(&bridge.name).map_err(socket_error())?);
        let conntrack = Arc::new(ConntrackCleaner::open().map_err(socket_error())?);
        let filter_inputs = state.collect_inputs(options.node);
        let key_directory = options.run_dir.join("wireguard");
        let encryption = match (options.node_address, options.node) {
            (Some(_), Some(node)) => Some(Encryption::new(EncryptionOptions {
                program: options.program.clone(),
                directory: key_directory,
                tunnel_address: derive_tunnel_address(node),
                key_lifetime: options.key_lifetime.unwrap_or(KEY_LIFETIME),
            })),
            // The address or the id is missing, for example because this process was only started to remove
            // the node's networks. A previous agent process may have left its encryption process running.
            _ => {
                encryption::stop(&netlink, &key_directory).await?;
                None
            }
        };
        let published = firewalls::list_published_ports(&state);
        let router = Router {
            incoming_rules: IncomingRules::new(bridge.clone(), options.firewall_file, &published),
            packet_filter: PacketFilter::open(bridge.clone(), nftables.clone(), filter_inputs).await?,
            dns_data: watch::Sender::new(Arc::new(state.dns_data())),
            dns_server: OnceLock::new(),
            program: options.program,
            run_dir: options.run_dir,
            firewalls: Firewalls::new(&bridge.name, SocketAddrV4::new(subnet.gateway(), dns_port), nftables),
            cni,
            conntrack,
            bridge,
            has_ipv6: AtomicBool::default(),
            kernel_watch,
            damage: Damage::default(),
            node: options.node,
            underlay: Mutex::new(Underlay { address: options.node_address, mtu }),
            has_fixed_mtu: options.mtu.is_some(),
            taken_ports: watch::Sender::new(taken_ports),
            taken_ports_file: options.taken_ports_file,
            netlink,
            encryption,
            missing_keys: Mutex::default(),
            namespaces,
            attachment_store,
            configured_networks: tokio::sync::Mutex::default(),
            configured_view: Mutex::default(),
            state: Mutex::new(state),
            released: Notify::new(),
            view_file: Mutex::new(view_file),
            lasting_view: lasting_view::LastingView::new(options.lasting_view_file),
            _reservation: reservation,
        };
        // Bring the kernel in line with the restored state.
        router.restore_networks().await?;
        router.remove_leftovers().await?;
        router.update_firewalls().await;
        router.update_incoming_rules().await;
        Ok(router)
    }

    /// Returns the subnet for containers that are in no network of the cluster.
    pub fn subnet(&self) -> Subnet {
        self.bridge.subnet
    }

    /// Returns the data that names are resolved from.
    pub fn dns_data(&self) -> watch::Receiver<Arc<DnsData>> {
        self.dns_data.subscribe()
    }

    /// Starts the DNS server for the node's containers, in a process that outlives the agent, and returns its
    /// address. External names are forwarded to the name servers in the file `upstream`. If the process
    /// cannot be started, the node has the state `troubled` and gets no new tasks, until
    /// [`Router::run_maintenance`] succeeds in starting it.
    pub async fn start_dns_server(&self, upstream: PathBuf) -> IpAddr {
        let address = IpAddr::V4(self.gateway());
        let options = dns_supervisor::DnsServerOptions {
            program: self.program.clone(),
            directory: self.run_dir.join(dns_supervisor::DIRECTORY),
            address: (address, self.bridge.dns_port).into(),
            upstream,
        };
        self.dns_server.get_or_init(|| Supervisor::new(options, self.dns_data())).update().await;
        address
    }

    /// Returns this node's public keys for encrypted networks. There are none while the node is in no such
    /// network. Returns `None` if the node has no known address, so that it cannot be in such a network.
    pub fn public_keys(&self) -> Option<watch::Receiver<Option<Keys>>> {
        self.encryption.as_ref().map(Encryption::keys)
    }

    /// Returns the source addresses that other machines may see on connections of this node and its
    /// containers.
    ///
    /// # Errors
    /// If the kernel refuses to list them.
    pub async fn source_addresses(&self) -> Result<BTreeSet<IpAddr>, NetworkError> {
        // Exclude the agent's links ("vx" is the prefix of its tunnels) and Docker's bridges. No connection
        // to another machine has the address of such a link.
        let excluded_prefixes: [&str; 6] =
            [&self.bridge.name, "vx", LINK_PREFIX, wireguard::WIREGUARD_DEVICE, "docker0", "br-"];
        self.netlink.source_addresses(&excluded_prefixes).await
    }

    /// Removes the node's networks, the DNS server and all packet filter rules. No task may be attached any
    /// more.
    ///
    /// # Errors
    /// If the kernel refuses an operation.
    pub async fn remove(&self) -> Result<(), NetworkError> {
        if let Some(server) = self.dns_server.get() {
            server.stop().await;
        }
        self.remove_networks().await?;
        if let Some(encryption) = &self.encryption {
            encryption.stop(&self.netlink).await?;
        }
        self.packet_filter.delete_table().await?;
        // Removes the separate table with which a damaged node makes other nodes avoid it
        // (`router/damage.rs`).
        self.set_fence(false).await?;
        let removed = self.firewalls.remove().await.and(self.incoming_rules.remove().await);
        removed.map_err(|error| NetworkError::Other(format_error(&error)))?;
        self.netlink.delete_link(&self.bridge.name).await?;
        Ok(())
    }

    /// Removes namespaces, records and links of tasks that a killed agent process hadn't finished attaching.
    async fn remove_leftovers(&self) -> Result<(), NetworkError> {
        let attached = self.attachments();
        let namespaces = self.namespaces.list_tasks()?;
        let files = self.attachment_store.list_tasks()?;
        for task in namespaces.into_iter().chain(files).filter(|task| !attached.contains_key(task)) {
            self.namespaces.remove(task)?;
            self.attachment_store.remove(task)?;
        }
        for link in self.netlink.links_in_group(self.bridge.group).await? {
            let task = link.name.strip_prefix(LINK_PREFIX).and_then(|id| id.parse::<TaskId>().ok());
            if task.is_some_and(|task| !attached.contains_key(&task)) {
                self.netlink.delete_link(&link.name).await?;
            }
        }
        Ok(())
    }

    /// Applies the current state to the packet filter.
    async fn apply_firewall_rules(&self) -> Result<(), NetworkError> {
        let changed_targets =
            self.packet_filter.apply(|| self.state.lock().collect_inputs(self.node)).await?;
        if !changed_targets.is_empty() {
            self.delete_outdated_connections(changed_targets, StoppedTasks::new()).await;
        }
        Ok(())
    }

    /// Deletes the conntrack entries that lead to `stopped` tasks, or from published UDP ports to former
    /// targets.
    ///
    /// Waits up to `CONNTRACK_TIMEOUT` for the deletion. A task is stopped as soon as all nodes have
    /// confirmed that they no longer use it, so this node must not confirm an update earlier.
    ///
    /// The wait includes the deletions that other callers have requested, because the start or end of a local
    /// task may have applied the new targets first.
    async fn delete_outdated_connections(&self, changed_targets: UdpTargets, stopped: StoppedTasks) {
        self.conntrack.add_changes(changed_targets, stopped);
        if self.conntrack.has_work() {
            let conntrack = self.conntrack.clone();
            let deletion = tokio::task::spawn_blocking(move || conntrack.delete_outdated_entries());
            // Reading a large table takes long, so the rest may happen in the background.
            let _ = timeout(CONNTRACK_TIMEOUT, deletion).await;
        }
    }

    /// Sends the current state to the DNS server. Once this returns, no answer is based on an earlier state.
    async fn publish_dns_data(&self) {
        {
            // The state stays locked, so that no caller replaces newer data by its older one.
            let mut state = self.state.lock();
            let dns_data = state.dns_data();
            self.dns_data.send_if_modified(|current| {
                let is_changed = **current != dns_data;
                if is_changed {
                    *current = Arc::new(dns_data);
                }
                is_changed
            });
        }
        self.update_dns_server().await;
    }

    async fn update_dns_server(&self) {
        if let Some(server) = self.dns_server.get() {
            server.update().await;
        }
    }
}

#[async_trait]
impl Network for Router {
    async fn attach(&self, task: TaskId, options: AttachOptions<'_>) -> Result<Attachment, NetworkError> {
        self.attach_task(task, options).await
    }

    async fn set_networks(
        &self,
        task: TaskId,
        networks: &[RequestedNetwork<'_>],
    ) -> Result<Attachment, NetworkError> {
        self.set_task_networks(task, networks).await
    }

    async fn set_links(&self, task: TaskId, links: &[(&str, &str)]) -> Result<(), NetworkError> {
        self.set_task_links(task, links).await
    }

    async fn set_allowed_sources(&self, task: TaskId, allowed: &AllowedSources) -> Result<(), NetworkError> {
        self.set_task_sources(task, allowed).await
    }

    async fn await_admission(&self, task: TaskId) -> Result<(), NetworkError> {
        self.close_task_to_nodes(task).await
    }

    async fn set_ports_closed(&self, task: TaskId, are_closed: bool) -> Result<(), NetworkError> {
        self.set_task_ports_closed(task, are_closed).await
    }

    async fn announce(&self, task: TaskId) -> Result<(), NetworkError> {
        if self.state.lock().restore_endpoint(task) {
            self.apply_firewall_rules().await?;
            self.publish_dns_data().await;
        }
        Ok(())
    }

    async fn restore_after_reboot(&self) -> Result<(), NetworkError> {
        self.restore_lasting_view().await
    }

    fn awaits_announcement(&self, task: TaskId) -> bool {
        let state = self.state.lock();
        let compose = state.attached().get(&task).and_then(|attached| attached.compose);
        compose.is_some_and(|compose| state.view().lacks_fixed_source(compose.service, task))
    }

    async fn detach(&self, task: TaskId) -> Result<(), NetworkError> {
        self.detach_task(task).await
    }

    async fn apply_update(&self, update: NetworkNews) -> Result<(), NetworkError> {
        self.apply_network_update(update).await
    }

    fn set_connected(&self, is_connected: bool) {
        if let Some(encryption) = &self.encryption {
            encryption.set_connected(is_connected);
        }
    }

    fn moving(&self) -> Option<&dyn super::moving::MovingNetwork> {
        Some(self)
    }

    fn ingress_ports(&self) -> BTreeSet<(Protocol, u16)> {
        list_ingress_ports(self.state.lock().view())
    }

    fn ingress_limits(&self) -> BTreeMap<NodePort, Vec<AddressRange>> {
        super::rules::list_ingress_limits(self.state.lock().view())
    }

    fn watch_taken_ports(&self) -> Option<watch::Receiver<BTreeSet<NodePort>>> {
        Some(self.taken_ports.subscribe())
    }

    fn adopt_ports(&self, ports: &BTreeSet<NodePort>) {
        self.state.lock().release_taken_ports(ports);
        self.incoming_rules.inherit(ports);
    }

    fn node_addresses(&self) -> BTreeSet<Ipv4Addr> {
        self.state.lock().view().list_node_addresses()
    }

    fn attachments(&self) -> BTreeMap<TaskId, Attachment> {
        self.state.lock().attached().iter().map(|(task, attached)| (*task, attached.clone())).collect()
    }

    fn gateway(&self) -> Ipv4Addr {
        self.bridge.subnet.gateway()
    }
}

/// Creates or updates the bridge, and turns on forwarding. Returns the bridge's subnet.
async fn set_up_bridge(
    netlink: &Netlink,
    name: &str,
    requested: Option<Subnet>,
    attached: &BTreeMap<TaskId, Attachment>,
) -> Result<Subnet, NetworkError> {
    let SubnetChoice { subnet, replaces_current } = choose_subnet(netlink, name, requested, attached).await?;
    if replaces_current {
        netlink.delete_link(name).await?;
    }
    netlink.add_bridge(name, subnet).await?;
    Sysctl::forward_ipv4().set()?;
    Sysctl::route_localnet(name).set()?;
    Ok(subnet)
}

/// Subnet that the bridge should have.
struct SubnetChoice {
    subnet: Subnet,
    /// Set if the bridge exists with another subnet, and must be created again.
    replaces_current: bool,
}

/// Chooses the subnet of the bridge: the requested, the current or a free one. The current subnet stays as
/// long as tasks are attached.
async fn choose_subnet(
    netlink: &Netlink,
    name: &str,
    requested: Option<Subnet>,
    attached: &BTreeMap<TaskId, Attachment>,
) -> Result<SubnetChoice, NetworkError> {
    let current = match netlink.find_link(name).await? {
        // Skip addresses with a prefix of 32 bits. They are the node's addresses in networks of the cluster.
        Some(index) => netlink.subnets(index).await?.into_iter().find(|subnet| subnet.prefix() < 32),
        None => None,
    };
    let subnet = match (requested, current) {
        (Some(requested), Some(current)) if requested != current => {
            if attached.is_empty() {
                return Ok(SubnetChoice { subnet: requested, replaces_current: true });
            }
            tracing::warn!(
                %requested, %current,
                "containers use the bridge's current subnet: keeping it instead of the requested one"
            );
            current
        }
        (_, Some(current)) => current,
        (Some(requested), None) => requested,
        (None, None) => choose_default_subnet(netlink, name).await?,
    };
    Ok(SubnetChoice { subnet, replaces_current: false })
}

/// Chooses the subnet if the bridge has none and none is requested: the subnet that existing containers use,
/// or else a free one.
async fn choose_default_subnet(netlink: &Netlink, bridge: &str) -> Result<Subnet, NetworkError> {
    // The bridge may have been deleted while containers use it as their gateway. The node's end of each
    // container's link has a hardware address that is derived from that gateway, which reveals the subnet.
    let links = netlink.links_in_group(link_group(bridge)).await?;
    let is_used = |candidate: &Subnet| {
        links.iter().any(|link| link.mac_address == Some(derive_mac_address(candidate.gateway())))
    };
    if let Some(used) = subnet_candidates().find(is_used) {
        return Ok(used);
    }
    let routed = netlink.routed_subnets().await?;
    let is_free = |candidate: &Subnet| !routed.iter().any(|other| other.overlaps(*candidate));
    let in_use =
        "every subnet that the agent could choose is in use on this node; choose one with --bridge-subnet";
    subnet_candidates().find(is_free).ok_or_else(|| NetworkError::Other(in_use.to_owned()))
}

/// Returns the MTU for packets to other nodes.
async fn find_underlay_mtu(
    netlink: &Netlink,
    mtu: Option<u32>,
    node_address: Option<Ipv4Addr>,
) -> Result<u32, NetworkError> {
    match (mtu, node_address) {
        (Some(mtu), _) => Ok(mtu),
        (None, Some(node_address)) => Ok(netlink.link_mtu(node_address).await?.unwrap_or(DEFAULT_MTU)),
        (None, None) => Ok(DEFAULT_MTU),
    }
}

/// Longest wait for a previous agent process to release the bridge. Even after that process has ended, a
/// child process that it has just started holds a copy of the socket until the child calls exec.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(2);

/// Reserves the bridge for this process by binding an abstract Unix socket, which only one process can do at
/// a time. Abstract socket names belong to a network namespace, as the bridge does.
async fn reserve_bridge(bridge: &str) -> Result<UnixDatagram, NetworkError> {
    let message =
        format!("another agent uses bridge {bridge}; give each agent of a machine its own with --bridge");
    let in_use = |_| NetworkError::Other(message.clone());
    let name = SocketAddr::from_abstract_name(format!("wharf-bridge/{bridge}")).map_err(in_use)?;
    let deadline = Instant::now() + RESERVATION_TIMEOUT;
    loop {
        match UnixDatagram::bind_addr(&name) {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(10)).await,
            socket => return socket.map_err(in_use),
        }
    }
}

/// Returns the link group of the links to containers. Its first byte is "W" in ASCII. The rest is a hash of
/// the name of the bridge, so that the agents of a machine have different groups. The number is even, because
/// the next number is the group of tunnels.
fn link_group(bridge: &str) -> u32 {
    let sum = bridge.bytes().fold(0u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(byte)));
    0x5700_0000 | (sum & 0xff_fffe)
}
