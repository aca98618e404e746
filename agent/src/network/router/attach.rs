//! Attaches tasks to the node's networks, and detaches them.
//!
//! Attaching allocates addresses and ports, creates the namespace and its link, runs CNI plugins, updates the
//! packet filter and the DNS server, and finally stores the attachment. Detaching first withdraws the rules
//! and names, then removes the namespace, and releases the addresses and ports last, so that no other task
//! gets them while they are still in use.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};
use wharf_model::ids::TaskId;

use super::{LINK_PREFIX, Router};
use crate::network::mtu::calculate_container_mtu;
use crate::network::netlink::{ContainerLink, derive_mac_address};
use crate::network::sysctl::Sysctl;
use crate::network::view::CniNetwork;
use crate::network::{AttachOptions, Attachment, Network, NetworkError, RequestedNetwork};

/// Longest wait for the description of a task's networks. It usually arrives before the task, unless the
/// agent has just started.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest wait for another task of the node to release an address or a port.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time that the kernel gets to delete a link with its namespace.
const LINK_REMOVAL_DELAY: Duration = Duration::from_secs(2);

/// Number of attempts to bind a port. A port that was released just now may still seem to be in use, because
/// a process that the agent has just started holds copies of the agent's sockets until it calls exec.
const BIND_ATTEMPTS: u32 = 20;
/// Time between two of these attempts.
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(25);

impl Router {
    /// Attaches a task, as [`Network::attach`] describes.
    pub(super) async fn attach_task(
        &self,
        task: TaskId,
        options: AttachOptions<'_>,
    ) -> Result<Attachment, NetworkError> {
        self.wait_until_networks_are_known(options.networks).await;
        if let Some(attached) = self.state.lock().attached().get(&task) {
            return Ok(attached.clone());
        }
        // An earlier attempt may have failed, and the clean-up after it too.
        self.detach_task(task).await?;
        let (routed, cni_networks) = self.state.lock().view().split_by_driver(options.networks);
        let mut attached = self.allocate(task, &AttachOptions { networks: &routed, ..options }).await?;
        let mac_address = options.mac_address.unwrap_or_else(|| derive_mac_address(attached.address));
        // `arriving` is set for a task that is being moved here by live migration.
        let is_blocked = options.arriving.is_some();
        if let Err(error) =
            self.connect_task(task, &mut attached, mac_address, &cni_networks, is_blocked).await
        {
            // Store the CNI networks that the task has joined so far, so that `detach_task` disconnects it
            // from them.
            self.state.lock().insert(task, attached);
            if let Err(cleanup_error) = self.detach_task(task).await {
                tracing::warn!(
                    %task, error = %cleanup_error,
                    "cannot clean up after a failed attachment; the removal of the task retries"
                );
            }
            return Err(error);
        }
        Ok(attached)
    }

    /// Waits until the controllers have described these networks. If some are still unknown after the
    /// timeout, the caller reports them.
    pub(super) async fn wait_until_networks_are_known(&self, networks: &[RequestedNetwork<'_>]) {
        let mut dns_data = self.dns_data();
        let known =
            dns_data.wait_for(|dns_data| networks.iter().all(|(name, _)| dns_data.view.has_network(name)));
        let _ = timeout(NETWORK_TIMEOUT, known).await;
    }

    /// Detaches a task, even if it was only partly attached. After a failure, its addresses and ports stay
    /// allocated, because they may still be in use, and the next call tries again.
    pub(super) async fn detach_task(&self, task: TaskId) -> Result<(), NetworkError> {
        // Wait for a running repair. It still regards the task as attached, and would create its link again.
        let containers = self.kernel_watch.containers.read().await;
        let Some(attached) = self.state.lock().begin_removal(task, self.node) else { return Ok(()) };
        drop(containers);
        self.kernel_watch.mac_addresses.lock().remove(&task);
        // During a live migration, the task also exists on another node. Restore the routes to that node
        // before the link is removed. Otherwise, packets to the task would be rejected for lack of a route.
        self.restore_peer_routes(&attached).await;
        if self.state.lock().view().tasks.contains_key(&task) {
            // `begin_removal` has left the task in the view, so the task runs on another node. Its closed
            // sockets here keep the namespace alive for a while, and with it the link and the routes to that
            // link. Delete the link now, so that no packets for the task end here.
            self.netlink.delete_link(&format!("{LINK_PREFIX}{task}")).await?;
        }
        self.disconnect_task(task, &attached).await?;
        self.state.lock().release(task);
        self.released.notify_waiters();
        Ok(())
    }

    /// Allocates ports and addresses for a task. It retries in two cases:
    ///
    /// * A port cannot be bound. This often passes quickly, so it tries `BIND_ATTEMPTS` more times.
    /// * Another task holds the port or address, for example the task that this one replaces. It waits until
    ///   a task releases something, at most until the deadline.
    async fn allocate(&self, task: TaskId, options: &AttachOptions<'_>) -> Result<Attachment, NetworkError> {
        let deadline = Instant::now() + options.release_timeout.unwrap_or(RELEASE_TIMEOUT);
        let mut attempts = 0;
        loop {
            // Subscribe before the attempt, so that a release right after the attempt is not missed.
            let mut released = pin!(self.released.notified());
            released.as_mut().enable();
            let allocated = self.state.lock().allocate(task, self.namespaces.path(task), options);
            match allocated {
                Err(NetworkError::PortInUse { .. } | NetworkError::NoFreePort { .. })
                    if attempts < BIND_ATTEMPTS =>
                {
                    attempts += 1;
                    sleep(BIND_RETRY_INTERVAL).await;
                }
                Err(error) if error.is_held_by_task() => {
                    if timeout_at(deadline, released).await.is_err() {
                        return Err(error);
                    }
                    attempts = 0;
                }
                allocated => return allocated,
            }
        }
    }

    /// Creates a task's namespace and its link to the node, connects it to its CNI networks, and makes its
    /// names and ports available. `mac_address` is the hardware address of the container's interface.
    async fn connect_task(
        &self,
        task: TaskId,
        attached: &mut Attachment,
        mac_address: [u8; 6],
        cni_networks: &BTreeMap<u32, CniNetwork>,
        is_blocked: bool,
    ) -> Result<(), NetworkError> {
        // An earlier failed attempt may have left a namespace.
        self.namespaces.remove(task)?;
        let namespaces = self.namespaces.clone();
        tokio::task::spawn_blocking(move || namespaces.create(task))
            .await
            .map_err(|_| NetworkError::Stopped)??;
        if is_blocked {
            // The task is moving here, and its sockets are not restored yet. The kernel would reset their
            // connections.
            super::moving::set_blocked(&attached.netns, true).await?;
        }
        let name = format!("{LINK_PREFIX}{task}");
        let link = self.container_link(&name, attached, mac_address);
        let routes = attached.routes_with_source(self.state.lock().view());
        self.netlink.connect_container(&link, &routes).await?;
        allow_ports_on_localhost(&name, attached)?;
        self.set_cni_networks(task, attached, cni_networks).await?;
        self.kernel_watch.mac_addresses.lock().insert(task, mac_address);
        self.state.lock().insert(task, attached.clone());
        // Makes the repair loop compare again, so that it also watches the new link.
        self.kernel_watch.requested.notify_one();
        self.apply_firewall_rules().await?;
        self.publish_dns_data().await;
        self.save_attachment(task)
    }

    /// Connects a container to exactly these CNI networks, whose keys are their VNIs.
    pub(super) async fn set_cni_networks(
        &self,
        task: TaskId,
        attached: &mut Attachment,
        wanted: &BTreeMap<u32, CniNetwork>,
    ) -> Result<(), NetworkError> {
        let removed: Vec<u32> =
            attached.cni_addresses.keys().filter(|vni| !wanted.contains_key(vni)).copied().collect();
        for vni in removed {
            self.cni.disconnect(task, &attached.netns, vni).await;
            attached.cni_addresses.remove(&vni);
        }
        for (vni, network) in wanted {
            if !attached.cni_addresses.contains_key(vni) {
                let connected = self.cni.connect(task, &attached.netns, *vni, network).await;
                let address = connected
                    .map_err(|cause| NetworkError::Plugin { network: network.name.clone(), cause })?;
                attached.cni_addresses.insert(*vni, address);
            }
        }
        Ok(())
    }

    /// Returns the configuration of a container's link.
    pub(super) fn container_link<'a>(
        &self,
        name: &'a str,
        attached: &'a Attachment,
        mac_address: [u8; 6],
    ) -> ContainerLink<'a> {
        let mtu = self.underlay.lock().mtu;
        ContainerLink {
            name,
            group: self.bridge.group,
            namespace: &attached.netns,
            mac_address,
            gateway: self.gateway(),
            mtu: calculate_container_mtu(attached, mtu, self.state.lock().view()),
        }
    }

    /// Removes the namespace, rules and records of a task, even if the task was only partly attached.
    async fn disconnect_task(&self, task: TaskId, attached: &Attachment) -> Result<(), NetworkError> {
        // `begin_removal` has taken the task out of the attached tasks, so the new rules and names do not
        // include it.
        self.apply_firewall_rules().await?;
        self.publish_dns_data().await;
        for vni in attached.cni_addresses.keys() {
            self.cni.disconnect(task, &attached.netns, *vni).await;
        }
        // Remove only the namespace, and leave the link and its routes to the kernel, which deletes them in
        // batches. Deleting a single link takes 30 ms, during which no other link can be created on the
        // machine. But other programs can keep the namespace alive, for example by a connection that the
        // container made to their Unix socket. The link's routes would then hide the next owners of its
        // addresses.
        self.netlink.delete_link_later(format!("{LINK_PREFIX}{task}"), LINK_REMOVAL_DELAY).await?;
        let namespaces = self.namespaces.clone();
        tokio::task::spawn_blocking(move || namespaces.remove(task))
            .await
            .map_err(|_| NetworkError::Stopped)??;
        self.attachment_store.remove(task)
    }
}

/// Makes the published ports of a container reachable at the node's `localhost`. Such connections have a
/// loopback address, and by default the kernel drops packets with such an address on other links.
pub(super) fn allow_ports_on_localhost(link: &str, attached: &Attachment) -> Result<(), NetworkError> {
    if !attached.accepts_connections() {
        return Ok(());
    }
    Sysctl::route_localnet(link).set()
}
