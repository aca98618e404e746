//! Detects drift of the node's networks, such as a route that another program has deleted, and repairs it.
//!
//! A loop reads the kernel's configuration, compares it with what the agent has set up (`expected.rs`), and
//! repairs the differences. It then sleeps until the kernel sends a notification. An idle node only polls
//! some sysctls, which change without a notification.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock};
use tokio::time::{Instant, sleep};
use wharf_model::ids::TaskId;

use super::damage::Part;
use super::ticks::wait_for_tick;
use super::{LINK_PREFIX, Router};
use crate::network::encryption::Encryption;
use crate::network::expected::{Comparison, ContainerEnd, Difference, Findings, LinkRole};
use crate::network::netlink::{KernelConfig, Netlink, Notifications, derive_mac_address};
use crate::network::network_config::NetworkConfigs;
use crate::network::sysctl::Sysctl;
use crate::network::{Attachment, Network, NetworkError};

/// Time from a notification to the comparison. Most changes consist of several steps.
const SETTLE_TIME: Duration = Duration::from_millis(100);
/// Pause after a comparison, as a multiple of its duration. It limits the cost on a large node that changes
/// all the time.
const PAUSE_FACTOR: u32 = 20;
/// Shortest pause after a comparison.
const MIN_PAUSE: Duration = Duration::from_millis(250);
/// Longest pause after a comparison, and the pause after a failed repair.
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// Interval between checks of the sysctls, most of which change without a notification. With a second for the
/// repair, a change is repaired within 5 s.
const SYSCTL_INTERVAL: Duration = Duration::from_secs(4);
/// Number of checks of the sysctls after which everything is compared, in case the kernel has not reported a
/// change.
const CHECKS_PER_COMPARISON: u32 = 75;
/// Largest number of rounds of a repair. One round is not always enough, because the entries of a link are
/// compared only after the link exists, and a tunnel may need another link.
const ROUNDS: u32 = 4;
/// Number of differences that a line of the log names.
const LOGGED_DIFFERENCES: usize = 5;

/// State of the comparisons with the kernel.
pub(super) struct KernelWatch {
    /// Connection that reads the kernel's tables.
    netlink: Netlink,
    notifications: Notifications,
    /// Notified after a change of the agent's own state that needs a comparison.
    pub(super) requested: Notify,
    /// Keeps a repair from bringing back the addresses or the link that a container is just losing. Changes
    /// of containers lock it for reading, and a repair locks it for writing.
    pub(super) containers: RwLock<()>,
    /// Hardware addresses of the containers' interfaces.
    pub(super) mac_addresses: Mutex<BTreeMap<TaskId, [u8; 6]>>,
}

impl KernelWatch {
    /// Subscribes to the kernel's notifications, and reads the hardware addresses of a previous agent's
    /// containers.
    pub(super) async fn open(attached: &BTreeMap<TaskId, Attachment>) -> io::Result<Self> {
        let netlink = Netlink::open_filtering()?;
        let mut mac_addresses = BTreeMap::new();
        for (task, attached) in attached {
            // This fails if the container's link was deleted. `find_mac_address` then returns the default
            // address.
            if let Ok(mac_address) = netlink.read_container_mac_address(&attached.netns).await {
                mac_addresses.insert(*task, mac_address);
            }
        }
        Ok(KernelWatch {
            netlink,
            notifications: Notifications::open()?,
            requested: Notify::new(),
            containers: RwLock::default(),
            mac_addresses: Mutex::new(mac_addresses),
        })
    }

    fn find_mac_address(&self, task: TaskId, attached: &Attachment) -> [u8; 6] {
        self.mac_addresses.lock().get(&task).copied().unwrap_or_else(|| derive_mac_address(attached.address))
    }

    /// Waits until a comparison may have another result than `last`.
    async fn wait_for_change(&self, last: &Findings) {
        let poll_sysctls = async {
            for _ in 0..CHECKS_PER_COMPARISON {
                wait_for_tick(SYSCTL_INTERVAL).await;
                if !last.sysctls.iter().all(Sysctl::is_set) {
                    break;
                }
            }
        };
        tokio::select! {
            () = self.notifications.wait_for_change(&last.filter) => {}
            () = self.requested.notified() => {}
            () = poll_sysctls => {}
        }
        sleep(SETTLE_TIME).await;
    }
}

impl Router {
    /// Repairs the networks after each change in the kernel. Never returns.
    pub(super) async fn follow_kernel(&self) {
        loop {
            // A running reconciliation causes more notifications, which would need another comparison.
            drop(self.configured_networks.lock().await);
            let start = Instant::now();
            // The following comparison covers every change that has been notified so far.
            self.kernel_watch.notifications.discard();
            let repaired = self.repair_networks().await;
            let pause = (start.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
            self.record_repair(Part::Routing, repaired.as_ref().err()).await;
            match repaired {
                Ok(findings) => {
                    tokio::join!(sleep(pause), self.kernel_watch.wait_for_change(&findings));
                }
                Err(_) => sleep(MAX_PAUSE).await,
            }
        }
    }

    /// Makes the kernel have everything that the agent has set up. Returns the last comparison, which has no
    /// differences.
    pub(super) async fn repair_networks(&self) -> Result<Findings, NetworkError> {
        // The MTUs come first, because the kernel refuses IPv6 entries on a link whose MTU is too small for
        // IPv6.
        if let Err(error) = self.update_mtus().await {
            tracing::warn!(%error, "cannot change the MTU of the node's networks");
        }
        let networks = self.configured_networks.lock().await.clone();
        let (_, findings) = self.compare_with_kernel(&networks).await?;
        if findings.differences.is_empty() {
            return Ok(findings);
        }
        // The first comparison held no locks, so its differences may be the agent's own changes in progress.
        // The comparisons from here on exclude such changes.
        let _containers = self.kernel_watch.containers.write().await;
        let mut networks = self.configured_networks.lock().await;
        let mut round = 0;
        let mut last_round: Result<(), NetworkError> = Ok(());
        loop {
            let (kernel, findings) = self.compare_with_kernel(&networks).await?;
            let Some(first_difference) = findings.differences.first() else { return Ok(findings) };
            if round == ROUNDS {
                // Only the error of the last round counts, because a round can repair what an earlier one
                // could not.
                last_round?;
                // Every repair of the last round has succeeded, but a difference is still there.
                let difference = first_difference.describe(&kernel);
                return Err(NetworkError::Other(format!("{difference}, also after each repair")));
            }
            // While repairs keep failing, the same differences are not logged again and again.
            if round == 0 && !self.damage.has_failed(Part::Routing) {
                log_differences(&findings.differences, &kernel);
            }
            round += 1;
            last_round = self.repair_differences(&findings.differences, &kernel, &mut networks).await;
        }
    }

    /// Tries to repair all differences, even if one fails. Returns the first error.
    async fn repair_differences(
        &self,
        differences: &[Difference],
        kernel: &KernelConfig,
        networks: &mut NetworkConfigs,
    ) -> Result<(), NetworkError> {
        let mut result = Ok(());
        for difference in differences {
            let repaired = self.repair_difference(difference, networks).await;
            if let Err(error) = repaired
                && result.is_ok()
            {
                result = Err(NetworkError::Other(format!("{}: {error}", difference.describe(kernel))));
            }
        }
        result
    }

    /// Reads the kernel's configuration, and compares it with the bridge, tunnels and containers that the
    /// agent has set up.
    async fn compare_with_kernel(
        &self,
        networks: &NetworkConfigs,
    ) -> Result<(KernelConfig, Findings), NetworkError> {
        // No lock keeps tasks from being attached. A task that is attached while the kernel's tables are read
        // may be missing in some of them, so only the earlier containers are expected.
        let containers = self.list_container_ends();
        let kernel = self.kernel_watch.netlink.read_config().await?;
        let mut comparison = Comparison::new(&kernel, &self.bridge, self.forwards_ipv6());
        let node_address = self.underlay.lock().address;
        if let Some(address) = node_address {
            comparison.add_uplink(address.into());
        }
        if let Some(device) = self.encryption.as_ref().and_then(Encryption::device) {
            comparison.add_wireguard(device);
        }
        for (vni, network) in networks {
            comparison.add_network(*vni, network, |tunnel| self.choose_transport(tunnel));
        }
        for container in &containers {
            comparison.add_container(container);
        }
        let findings = comparison.finish(Sysctl::is_set);
        Ok((kernel, findings))
    }

    fn list_container_ends(&self) -> Vec<ContainerEnd> {
        let (attachments, view) = {
            let state = self.state.lock();
            (state.attached().clone(), state.view().clone())
        };
        let ends = attachments.iter().map(|(task, attached)| ContainerEnd {
            task: *task,
            name: format!("{LINK_PREFIX}{task}"),
            addresses: attached.routes_with_source(&view).iter().map(|route| route.source).collect(),
            mac_address: self.kernel_watch.find_mac_address(*task, attached),
            accepts_connections: attached.accepts_connections(),
        });
        ends.collect()
    }

    async fn repair_difference(
        &self,
        difference: &Difference,
        networks: &mut NetworkConfigs,
    ) -> Result<(), NetworkError> {
        match difference {
            // The kernel's list may skip a link while other links change. So look again before replacing a
            // link that may work.
            Difference::MissingLink(name, _) if self.netlink.find_link(name).await?.is_some() => Ok(()),
            Difference::MissingLink(_, role) | Difference::OutdatedTunnel(_, role) => {
                self.create_link(role, networks).await
            }
            Difference::ChangedLink(link, settings) => self.netlink.restore_link(link, *settings).await,
            Difference::ChangedSysctl(sysctl) => sysctl.set(),
            Difference::MissingEntry(entry) => self.netlink.add_entry(*entry).await,
        }
    }

    /// Creates a link again. The next round adds its entries.
    async fn create_link(&self, role: &LinkRole, networks: &mut NetworkConfigs) -> Result<(), NetworkError> {
        match role {
            LinkRole::Bridge => self.netlink.add_bridge(&self.bridge.name, self.bridge.subnet).await,
            LinkRole::Wireguard => self.reconcile_encryption(networks).await,
            LinkRole::Tunnel(vni, network, transport) => {
                self.create_tunnel(*vni, network, *transport).await.map(drop)
            }
            LinkRole::Container(task) => self.reconnect_container(*task).await,
        }
    }

    /// Creates the link of an attached container again, with its addresses and routes.
    async fn reconnect_container(&self, task: TaskId) -> Result<(), NetworkError> {
        let Some(attached) = self.attachments().remove(&task) else { return Ok(()) };
        let name = format!("{LINK_PREFIX}{task}");
        let link = self.container_link(&name, &attached, self.kernel_watch.find_mac_address(task, &attached));
        let routes = attached.routes_with_source(self.state.lock().view());
        let connected = self.netlink.connect_container(&link, &routes).await;
        if connected.is_err() {
            // Comparisons examine only the node's end, and would not notice that the container's end is
            // incomplete. Without the link, the next repair starts over.
            self.netlink.delete_link(&name).await?;
        }
        connected
    }
}

fn log_differences(differences: &[Difference], kernel: &KernelConfig) {
    let named = differences.iter().take(LOGGED_DIFFERENCES).map(|difference| difference.describe(kernel));
    tracing::warn!(
        found = named.collect::<Vec<_>>().join("; "),
        count = differences.len(),
        "the node's network has changed: repairing it"
    );
}
