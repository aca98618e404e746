//! Restores the agent's packet filter, keeps the packet filters of other programs open for containers, and
//! applies their rules to published ports.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use wharf_model::AllowedSources;

use super::Router;
use super::damage::Part;
use super::state::State;
use super::ticks::wait_for_tick;
use crate::network::firewalls::incoming::{Audience, FirewallReport, PublishedPorts};

/// Interval between checks. With a second for the repair, a change is repaired within 5 s.
const CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// Pause after a comparison of the agent's whole table, as a multiple of its duration. It limits the cost on
/// a large node on which another program changes its own rules all the time.
const PAUSE_FACTOR: u32 = 20;
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// Interval between comparisons of the whole table while no other program changes anything. These comparisons
/// find mistakes in the agent's own incremental changes.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(600);
/// Interval at which changes of the firewall are looked for. Users apply a file right after they have allowed
/// its port. A look starts no process.
const FIREWALL_INTERVAL: Duration = Duration::from_millis(250);
/// The same for a machine without a firewall.
const NO_FIREWALL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after the firewall's rules were read, as a multiple of the time that this took.
const READING_PAUSE_FACTOR: u32 = 3;

/// Returns the ports that this node publishes to other machines.
pub(super) fn list_published_ports(state: &State) -> PublishedPorts {
    let find_audience = |allowed: &AllowedSources, target: u16| {
        if allowed.names_clients(target) { Audience::Named } else { Audience::Unspecified }
    };
    let view = state.view();
    let mut published = PublishedPorts::new();
    for service in view.services.values() {
        for (number, protocol, target) in service.list_ports() {
            if !view.taken_ports.contains(&(protocol, number)) {
                published.insert((protocol, number), find_audience(&service.allowed_sources, target));
            }
        }
    }
    for attached in state.attached().values() {
        for port in attached.ports.iter().filter(|port| port.host_ip.is_none_or(|own| !own.is_loopback())) {
            published.insert(
                (port.protocol, port.published),
                find_audience(&attached.allowed_sources, port.target),
            );
        }
    }
    published
}

impl Router {
    /// Returns what the machine's firewall means for published ports.
    pub(crate) fn watch_firewall(&self) -> watch::Receiver<FirewallReport> {
        self.incoming_rules.watch()
    }

    /// Keeps applying the machine's firewall to published ports. Never returns.
    pub(super) async fn maintain_incoming_rules(&self) {
        loop {
            let start = Instant::now();
            let has_firewall = self.update_incoming_rules().await;
            if start.elapsed() > FIREWALL_INTERVAL / 10 {
                sleep((start.elapsed() * READING_PAUSE_FACTOR).min(CHECK_INTERVAL)).await;
            }
            wait_for_tick(if has_firewall { FIREWALL_INTERVAL } else { NO_FIREWALL_INTERVAL }).await;
        }
    }

    /// Applies the machine's firewall to published ports. Returns whether there is one.
    pub(super) async fn update_incoming_rules(&self) -> bool {
        let version = self.firewalls.read_version(/* ipv6 */ false);
        self.incoming_rules.update(version, || list_published_ports(&self.state.lock())).await
    }

    /// Returns why containers have no network access or cannot resolve names, if that is so: a firewall
    /// blocks them, or the DNS server cannot start.
    pub fn find_firewall_or_dns_trouble(&self) -> Option<String> {
        self.firewalls.trouble().or_else(|| self.dns_server.get()?.trouble())
    }

    /// Repairs all packet filters periodically. This is a separate loop, so that it does not wait for changes
    /// of the networks, which can take long. Never returns.
    pub(super) async fn maintain_packet_filters(&self) {
        let mut compared_at = Instant::now();
        let mut pause = Duration::ZERO;
        loop {
            wait_for_tick(CHECK_INTERVAL).await;
            // A cheap check of one chain notices if the table was flushed or deleted. `apply_firewall_rules`
            // then writes the whole table again.
            self.packet_filter.check_guard_chain().await;
            let restored = self.apply_firewall_rules().await;
            self.record_repair(Part::PacketFilter, restored.as_ref().err()).await;
            self.update_firewalls().await;
            // Smaller changes by other programs only show in a comparison of the whole table, which is
            // expensive.
            let interval = if self.packet_filter.has_foreign_changes() { pause } else { COMPARISON_INTERVAL };
            if restored.is_ok() && compared_at.elapsed() >= interval {
                let start = Instant::now();
                if let Err(error) = self.packet_filter.repair_table().await {
                    tracing::warn!(%error, "cannot check the packet filter's table");
                }
                compared_at = Instant::now();
                pause = (start.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE);
            }
        }
    }

    /// Makes the packet filters of other programs accept the containers' packets.
    pub(super) async fn update_firewalls(&self) {
        let ipv6 = self.state.lock().view().has_ipv6();
        self.firewalls.accept_containers(ipv6).await;
    }
}
