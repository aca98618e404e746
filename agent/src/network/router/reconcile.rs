//! Makes the kernel's tunnels and routes match the view, which is the controllers' description of the
//! networks. A *tunnel* is the VXLAN device of a network, and a *peer* is another node in that network.
//!
//! `network_config.rs` computes the desired configuration and the `Step`s that lead to it. This file runs the
//! steps, and records each successful one in `configured_networks`. A failed step stays unrecorded, so the
//! next reconciliation repeats it. Reconciliation runs after each update from the controllers, and
//! periodically.
//!
//! The comparison is with what the agent has recorded, not with the kernel. `repair.rs` detects the changes
//! of other programs.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::OnceCell;
use wharf_model::ids::NodeId;
use wharf_proto::v1::NetworkNews;

use super::ticks::wait_for_tick;
use super::{Router, Underlay};
use crate::network::address::{Cidr, dual_stack_addresses, ipv6_of};
use crate::network::expected::{
    list_fixed_address_routes, list_network_entries, list_peer_entries, list_tunnel_sysctls,
};
use crate::network::mtu::calculate_network_mtu;
use crate::network::netlink::{Entry, ReplyRule, RuleKind, Vxlan, VxlanTransport};
use crate::network::network_config::{
    NetworkConfig, NetworkConfigs, Step, calculate_position, choose_networks, find_changed_routes,
    find_nodes_without_keys, list_steps, list_wireguard_peers, needs_encryption,
};
use crate::network::rules::{UdpTargets, VXLAN_PORT};
use crate::network::sysctl::{Sysctl, enable_ipv6, supports_ipv6};
use crate::network::view::{ClusterView, PeerNode, TaskEndpoint};
use crate::network::{Attachment, NetworkError};

/// Interval between retries of failed updates, and between checks of the keys.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Number of peers whose routes are added at once. The kernel's answers must fit into the buffer of the
/// socket.
const PARALLEL_ROUTES: usize = 32;

impl Router {
    /// Applies an update from the controllers. If this function succeeds, the kernel's configuration matches
    /// the update.
    ///
    /// # Errors
    /// If the kernel refuses an operation. The rest of the update is applied nevertheless, and
    /// [`Router::run_maintenance`] tries again soon.
    pub(super) async fn apply_network_update(&self, update: NetworkNews) -> Result<(), NetworkError> {
        let may_change_mtus = update.full || !update.networks.is_empty() || !update.peer_changes.is_empty();
        let former = self.state.lock().apply_update(update);
        self.lasting_view.mark_outdated();
        // When a task stops, the conntrack entries that lead to it must be deleted. To avoid needless
        // searches, the packet filter records which tasks this node has connected to. It records only tasks
        // on other nodes, so assume that every local task has connections.
        let local_tasks = former.tasks.iter().filter(|task| self.node.is_none_or(|node| node == task.node));
        self.packet_filter.mark_unrecorded(local_tasks.flat_map(TaskEndpoint::list_addresses));
        self.publish_taken_ports();
        let applied = self.apply_view().await;
        if may_change_mtus {
            // Wakes the repair loop, which also updates the MTUs.
            self.kernel_watch.requested.notify_one();
        }
        let stopped_with_connections = self.packet_filter.take_reached_tasks(&former.unreachable);
        self.delete_outdated_connections(UdpTargets::new(), stopped_with_connections).await;
        applied
    }

    /// Makes the kernel, the DNS server and the file for the next agent match the view. Runs all parts even
    /// if one fails, and returns the first error.
    pub(super) async fn apply_view(&self) -> Result<(), NetworkError> {
        let reconciled = self.reconcile_changes().await;
        let filtered = self.apply_firewall_rules().await;
        self.publish_dns_data().await;
        let saved = self.save_view();
        reconciled.and(filtered).and(saved)
    }

    /// Repairs the networks and retries failed operations periodically. Never returns.
    pub async fn run_maintenance(&self) {
        // The loops are independent, so that a slow one, such as the one that calls CNI plugins, delays no
        // other.
        tokio::join!(
            self.follow_kernel(),
            self.maintain_networks(),
            self.maintain_ports(),
            self.maintain_packet_filters(),
            self.maintain_incoming_rules(),
            self.maintain_plugins(),
            self.maintain_lasting_view()
        );
    }

    async fn maintain_plugins(&self) {
        loop {
            self.cni.remove_leftovers().await;
            wait_for_tick(RETRY_INTERVAL).await;
        }
    }

    async fn maintain_networks(&self) {
        loop {
            wait_for_tick(RETRY_INTERVAL).await;
            self.log_missing_keys();
            let reconciled = self.reconcile_encryption(&mut *self.configured_networks.lock().await).await;
            // The error is only logged, unlike a failed repair, which stops the node from getting new tasks.
            // Otherwise one network that no node can set up would keep all nodes from running the other
            // stacks.
            if let Err(error) = reconciled {
                tracing::warn!(%error, "cannot configure the node's networks");
            }
            // Tries again if an earlier update has failed.
            self.update_dns_server().await;
        }
    }

    /// Like [`Router::reconcile_networks`], but also checks the WireGuard device with its keys and peers.
    pub(super) async fn reconcile_encryption(
        &self,
        current: &mut NetworkConfigs,
    ) -> Result<(), NetworkError> {
        if let Some(encryption) = &self.encryption {
            encryption.schedule_check().await;
        }
        self.reconcile_with(current).await
    }

    /// Stores the view for the next agent process.
    pub(super) fn save_view(&self) -> Result<(), NetworkError> {
        // The file is locked first, so that no caller replaces a newer view by its older one.
        let mut file = self.view_file.lock();
        let view = self.state.lock().view().clone();
        file.save(view)
    }

    /// Takes over the networks of a previous agent process. Devices are kept; the routes to their peers are
    /// added again.
    pub(super) async fn restore_networks(&self) -> Result<(), NetworkError> {
        let mut networks = choose_networks(self.state.lock().view(), supports_ipv6());
        let expected_names: Vec<String> =
            networks.iter().flat_map(|(vni, network)| list_device_names(*vni, network)).collect();
        let tunnels = self.netlink.links_in_group(self.bridge.tunnel_group()).await?;
        for tunnel in tunnels.iter().filter(|tunnel| !expected_names.contains(&tunnel.name)) {
            self.netlink.delete_link(&tunnel.name).await?;
        }
        // Record the networks that need no tunnel or still have one, but none of their peers. The
        // reconciliation at the end adds everything that is not recorded.
        let usable_tunnels = self.list_usable_tunnels().await?;
        networks
            .retain(|vni, network| network.is_local || usable_tunnels.contains(&network.device_name(*vni)));
        for network in networks.values_mut() {
            network.peers.clear();
        }
        *self.configured_networks.lock().await = networks;
        // Routes to peers can only be added to links that are up, so repair the links first. A process
        // without the node's address, such as one that resets the node, skips this. It has no peers, and the
        // repair would mistake the existing tunnels for faulty ones.
        let has_address = self.underlay.lock().address.is_some();
        if has_address {
            // An error is ignored, because `follow_kernel` repeats the repair and reports the error.
            let _ = self.repair_networks().await;
        }
        self.reconcile_networks().await
    }

    /// Routes the addresses of a task that is being detached to the other nodes that have them. This is
    /// needed after a failed live migration to this node, in which the routes to the task's link have
    /// replaced the routes to the old node.
    pub(super) async fn restore_peer_routes(&self, attached: &Attachment) {
        // Forget that these routes exist, so that the reconciliation adds them again.
        let mut has_forgotten_route = false;
        for (vni, network) in self.configured_networks.lock().await.iter_mut() {
            let Some(address) = attached.addresses.get(vni) else { continue };
            for peer in network.peers.values_mut() {
                has_forgotten_route |= peer.fixed_addresses.remove(address);
            }
        }
        if has_forgotten_route && let Err(error) = self.reconcile_networks().await {
            tracing::warn!(%error, "cannot configure the node's networks; retrying soon");
        }
    }

    /// Configures encryption for the nodes of encrypted networks. Returns whether the WireGuard device was
    /// created.
    async fn configure_encryption(&self) -> Result<bool, NetworkError> {
        let Underlay { address, mtu } = *self.underlay.lock();
        let (Some(encryption), Some(address)) = (&self.encryption, address) else { return Ok(false) };
        let peers = list_wireguard_peers(self.state.lock().view());
        match peers {
            Some(peers) => encryption.set_peers(&self.netlink, peers, address, mtu).await,
            None => encryption.stop(&self.netlink).await.map(|()| false),
        }
    }

    /// Logs each node that encrypted networks cannot reach because its key is missing. A node that has just
    /// joined such a network has no key for a moment, so it is only logged after the second check in a row.
    fn log_missing_keys(&self) {
        let nodes = find_nodes_without_keys(self.state.lock().view());
        let mut missing_keys = self.missing_keys.lock();
        missing_keys.retain(|node, _| nodes.contains(node));
        for node in nodes {
            let checks = missing_keys.entry(node).or_insert(0u8);
            *checks = checks.saturating_add(1);
            if *checks == 2 {
                tracing::warn!(
                    %node,
                    "encrypted packets do not reach this node, because its agent has reported no key. See the log of that \
                     agent, or upgrade it if its version does not support encryption"
                );
            }
        }
    }

    /// Changes the kernel's configuration to match the controllers' latest update.
    async fn reconcile_networks(&self) -> Result<(), NetworkError> {
        self.reconcile_with(&mut *self.configured_networks.lock().await).await
    }

    /// Reconciles all networks. `current` is the locked `configured_networks`.
    async fn reconcile_with(&self, current: &mut NetworkConfigs) -> Result<(), NetworkError> {
        *self.configured_view.lock() = None;
        let view = self.state.lock().view().clone();
        self.configure_networks(current, &view).await?;
        *self.configured_view.lock() = Some(view);
        Ok(())
    }

    /// Like [`Router::reconcile_networks`], but examines only the nodes that have changed, if that suffices.
    async fn reconcile_changes(&self) -> Result<(), NetworkError> {
        let mut current = self.configured_networks.lock().await;
        // After an error below, `configured_view` stays `None`, so the next call compares everything.
        let previous_view = self.configured_view.lock().take();
        let view = self.state.lock().view().clone();
        let changed_routes =
            previous_view.and_then(|previous| find_changed_routes(&previous, &view, &current));
        match changed_routes {
            Some(routes) => {
                self.run_steps(list_steps(&routes.desired, &routes.observed), &routes.desired, &mut current)
                    .await?;
            }
            None => self.configure_networks(&mut current, &view).await?,
        }
        *self.configured_view.lock() = Some(view);
        Ok(())
    }

    /// Configures IPv6, encryption and all networks for a view. It continues after a failure, and returns the
    /// last error.
    async fn configure_networks(
        &self,
        current: &mut NetworkConfigs,
        view: &ClusterView,
    ) -> Result<(), NetworkError> {
        let desired = choose_networks(view, supports_ipv6());
        let mut failure = self.configure_ipv6().await.err();
        match self.configure_encryption().await {
            // The WireGuard device is unchanged, or not needed.
            Ok(false) => {}
            // The WireGuard device is new.
            Ok(true) => forget_encrypted_tunnels(current, &desired),
            Err(error) if needs_encryption(view) => failure = Some(error),
            // The plain tunnels work without it, and the cluster reports that they are still in use.
            Err(error) => tracing::debug!(%error, "cannot try the encrypted tunnels"),
        }
        self.run_steps(list_steps(&desired, current), &desired, current).await?;
        failure.map_or(Ok(()), Err)
    }

    /// Runs all steps, also after a failed one, and records them in `current`.
    pub(super) async fn run_steps(
        &self,
        steps: Vec<Step>,
        desired: &NetworkConfigs,
        current: &mut NetworkConfigs,
    ) -> Result<(), NetworkError> {
        let mut failure = None;
        // Consecutive routes through the same device form a batch, and are added concurrently. Their requests
        // then share the wake-ups of threads, which cost more than the kernel's work. Any other step is a
        // batch of its own.
        for batch in steps.chunk_by(add_routes_to_same_device).flat_map(|group| group.chunks(PARALLEL_ROUTES))
        {
            let device_index = OnceCell::new();
            let results =
                join_all(batch.iter().map(|step| self.run_step(step, desired, &device_index))).await;
            for (step, result) in batch.iter().zip(results) {
                match result {
                    Ok(()) => record_step(current, desired, step.clone()),
                    Err(error) => {
                        self.undo_failed_step(step).await;
                        failure = Some(error);
                    }
                }
            }
        }
        failure.map_or(Ok(()), Err)
    }

    /// Removes a partly configured device. It is not recorded, so nothing would remove it later.
    async fn undo_failed_step(&self, step: &Step) {
        let removed = match step {
            Step::AddNetwork(vni, network) => self.remove_network(*vni, network).await,
            Step::AddSecondTunnel(vni, tunnel) => {
                self.netlink.delete_link(&tunnel.device_name(*vni)).await.map(drop)
            }
            _ => Ok(()),
        };
        if let Err(error) = removed {
            tracing::warn!(%error, "cannot remove a network that could not be created");
        }
    }

    /// Enables IPv6 on the node if any container has an IPv6 address.
    async fn configure_ipv6(&self) -> Result<(), NetworkError> {
        let has_ipv6 = self.state.lock().view().has_ipv6();
        if has_ipv6 && !self.forwards_ipv6() {
            enable_ipv6(&self.bridge.name)?;
            let bridge = self.netlink.link_index(&self.bridge.name).await?;
            self.netlink
                .add_entry(Entry::host_address(bridge, ipv6_of(self.bridge.subnet.gateway()).into()))
                .await?;
            Sysctl::forward_ipv6().set()?;
        }
        self.has_ipv6.store(has_ipv6, Ordering::Relaxed);
        Ok(())
    }

    /// Returns whether [`Router::configure_ipv6`] has enabled IPv6.
    pub(super) fn forwards_ipv6(&self) -> bool {
        self.has_ipv6.load(Ordering::Relaxed)
    }

    /// Runs a step. A route is skipped if its network has no VXLAN device. `device_index` caches the lookup
    /// of that device for the `AddRoute` steps of one batch.
    async fn run_step(
        &self,
        step: &Step,
        desired: &NetworkConfigs,
        device_index: &OnceCell<Option<u32>>,
    ) -> Result<(), NetworkError> {
        match step {
            // A later step replaces this route. If it were removed first, packets would be rejected for a
            // moment.
            _ if step.is_replaced_in(desired) => Ok(()),
            Step::AddNetwork(vni, network) => self.add_network(*vni, network).await,
            Step::RemoveNetwork(vni, network) => self.remove_network(*vni, network).await,
            Step::AddSecondTunnel(vni, tunnel) => {
                // The second tunnel is the encrypted one, so a node without encryption cannot
                // have it.
                if self.encryption.is_none()
                    || self.netlink.find_link(&tunnel.device_name(*vni)).await?.is_some()
                {
                    return Ok(());
                }
                self.add_network(*vni, tunnel).await
            }
            Step::AddRoute(vni, network, peer) => {
                let name = network.device_name(*vni);
                let Some(index) = *device_index.get_or_try_init(|| self.netlink.find_link(&name)).await?
                else {
                    return Ok(());
                };
                self.netlink.add_entries(list_peer_entries(network, index, peer)).await
            }
            Step::RemoveRoute(vni, network, peer) => {
                self.remove_reply_rules(network, peer).await?;
                let Some(index) = self.netlink.find_link(&network.device_name(*vni)).await? else {
                    return Ok(());
                };
                self.netlink.remove_peer_route(index, peer.address, peer.subnet).await
            }
            Step::AddAddress(vni, network, peer, address) => {
                match self.netlink.find_link(&network.device_name(*vni)).await? {
                    Some(index) => {
                        self.netlink
                            .add_entries(list_fixed_address_routes(network, index, peer.subnet, *address))
                            .await
                    }
                    None => Ok(()),
                }
            }
            Step::RemoveAddress(vni, network, peer, address) => {
                match self.netlink.find_link(&network.device_name(*vni)).await? {
                    Some(index) => self.netlink.remove_address_route(index, peer.subnet, *address).await,
                    None => Ok(()),
                }
            }
        }
    }

    /// Configures a network in the kernel, without the routes to its peers.
    async fn add_network(&self, vni: u32, network: &NetworkConfig) -> Result<(), NetworkError> {
        let tunnel = match self.choose_transport(network) {
            Some(transport) => Some(self.create_tunnel(vni, network, transport).await?),
            None => None,
        };
        if network.ipv6 {
            enable_ipv6(&self.bridge.name)?;
        }
        let bridge = self.netlink.link_index(&self.bridge.name).await?;
        self.netlink.add_entries(list_network_entries(network, bridge, tunnel)).await
    }

    /// Returns how a network's packets reach other nodes, or `None` if they cannot or must not reach any.
    pub(super) fn choose_transport(&self, network: &NetworkConfig) -> Option<VxlanTransport> {
        if network.is_local {
            None
        } else if network.encrypted {
            self.encryption.is_some().then_some(VxlanTransport::Wireguard)
        } else {
            self.underlay.lock().address.map(VxlanTransport::Direct)
        }
    }

    /// Creates the VXLAN device of a network, and returns its index.
    pub(super) async fn create_tunnel(
        &self,
        vni: u32,
        network: &NetworkConfig,
        transport: VxlanTransport,
    ) -> Result<u32, NetworkError> {
        let name = network.device_name(vni);
        let address = network.node_subnet.network_address();
        let mtu = calculate_network_mtu(self.underlay.lock().mtu, network.encrypted, network.ipv6);
        let device = Vxlan {
            name: &name,
            vni,
            transport,
            port: VXLAN_PORT,
            mtu,
            group: self.bridge.tunnel_group(),
            address,
        };
        let index = self.netlink.create_vxlan(device).await?;
        list_tunnel_sysctls(&name, network).iter().try_for_each(Sysctl::set)?;
        Ok(index)
    }

    /// Removes a network from the kernel. The routes to its peers disappear with its tunnels.
    async fn remove_network(&self, vni: u32, network: &NetworkConfig) -> Result<(), NetworkError> {
        for peer in network.peers.values() {
            self.remove_reply_rules(network, peer).await?;
        }
        let bridge = self.netlink.find_link(&self.bridge.name).await?;
        for address in dual_stack_addresses(network.node_subnet.network_address(), network.ipv6) {
            self.netlink.remove_route(Cidr::of_subnet(network.subnet, address)).await?;
            if let Some(bridge) = bridge {
                self.netlink.remove_address(bridge, address).await?;
            }
            if network.is_ingress {
                for rule in ReplyRule::list_skip_rules(address.is_ipv6()) {
                    self.netlink.remove_rule(rule).await?;
                }
            }
        }
        for name in list_device_names(vni, network) {
            self.netlink.delete_link(&name).await?;
        }
        Ok(())
    }

    /// Removes the routing rules that send replies back through a peer. Only the ingress network, which
    /// carries the connections to published ports, has such rules.
    async fn remove_reply_rules(&self, network: &NetworkConfig, peer: &PeerNode) -> Result<(), NetworkError> {
        if !network.is_ingress {
            return Ok(());
        }
        for node in dual_stack_addresses(peer.subnet.network_address(), network.ipv6) {
            let kind = RuleKind::Node(calculate_position(network.subnet, peer.subnet));
            self.netlink.remove_rule(ReplyRule { kind, ipv6: node.is_ipv6() }).await?;
        }
        Ok(())
    }

    /// Removes all networks from the kernel, when the node is reset.
    pub(super) async fn remove_networks(&self) -> Result<(), NetworkError> {
        let mut current = self.configured_networks.lock().await;
        while let Some((vni, network)) = current.pop_first() {
            self.remove_network(vni, &network).await?;
        }
        Ok(())
    }
}

/// Returns the names of the VXLAN devices that a network may have: its main tunnel, and the encrypted
/// one. For an encrypted network, both are the same.
fn list_device_names(vni: u32, network: &NetworkConfig) -> BTreeSet<String> {
    let encrypted = true;
    [network.device_name(vni), network.select_tunnel(encrypted).device_name(vni)].into()
}

/// Updates the record after the WireGuard device was created anew. The kernel has deleted all encrypted
/// tunnels together with the previous device, so they are forgotten here and the next steps create them
/// again.
fn forget_encrypted_tunnels(current: &mut NetworkConfigs, desired: &NetworkConfigs) {
    current.retain(|vni, network| {
        // An encrypted network that is no longer desired stays recorded, so that a step removes its routes.
        let must_be_created_again = network.encrypted && desired.contains_key(vni);
        !must_be_created_again
    });
    // A plain network only loses its second tunnel.
    for network in current.values_mut().filter(|network| !network.encrypted) {
        network.forget_encrypted_peers();
    }
}

/// Returns whether two steps both add a route, and through the same device.
fn add_routes_to_same_device(first: &Step, second: &Step) -> bool {
    match (first, second) {
        (Step::AddRoute(vni, device, _), Step::AddRoute(other_vni, other_device, _)) => {
            vni == other_vni && device == other_device
        }
        _ => false,
    }
}

/// Records a completed step. The `peer` of a step has no fixed addresses (addresses of its containers outside
/// of its subnet), because each of them has its own step.
fn record_step(current: &mut NetworkConfigs, desired: &NetworkConfigs, step: Step) {
    match step {
        // A second tunnel has no record of its own. The recorded routes through it imply that it exists.
        Step::AddSecondTunnel(..) => {}
        Step::RemoveNetwork(vni, _) => {
            current.remove(&vni);
        }
        Step::AddNetwork(vni, network) => {
            current.insert(vni, network);
        }
        Step::RemoveRoute(vni, _, peer) => {
            if let Some(network) = current.get_mut(&vni) {
                network.peers.retain(|_, existing| *existing != peer);
            }
        }
        Step::AddRoute(vni, _, peer) => {
            if let Some(id) = find_peer_id(desired, vni, &peer)
                && let Some(network) = current.get_mut(&vni)
            {
                network.peers.insert(id, peer);
            }
        }
        Step::RemoveAddress(vni, _, peer, address) => {
            if let Some(known) = find_peer(current, vni, &peer) {
                known.fixed_addresses.remove(&address);
            }
        }
        Step::AddAddress(vni, _, peer, address) => {
            if let Some(known) = find_peer(current, vni, &peer) {
                known.fixed_addresses.insert(address);
            }
        }
    }
}

/// Returns the id of the node to which the route in a step leads. Steps do not contain this id.
fn find_peer_id(networks: &NetworkConfigs, vni: u32, peer: &PeerNode) -> Option<NodeId> {
    let (id, _) = networks.get(&vni)?.peers.iter().find(|(_, candidate)| {
        // The subnet is compared first, because the full comparison needs a copy.
        candidate.subnet == peer.subnet && candidate.without_fixed_addresses() == *peer
    })?;
    Some(*id)
}

/// Returns the entry with the route to `peer`, whatever fixed addresses it has.
fn find_peer<'a>(networks: &'a mut NetworkConfigs, vni: u32, peer: &PeerNode) -> Option<&'a mut PeerNode> {
    networks.get_mut(&vni)?.peers.values_mut().find(|known| known.without_fixed_addresses() == *peer)
}
