//! Restores the agent's packet filter, and keeps the packet filters of other programs open for containers.

use std::time::Duration;

use tokio::time::Instant;

use super::Router;
use super::damage::Part;
use super::ticks::wait_for_tick;

/// Interval between checks. With a second for the repair, a change is repaired within 5 s.
const CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// Pause after a comparison of the agent's whole table, as a multiple of its duration. It limits the cost on
/// a large node on which another program changes its own rules all the time.
const PAUSE_FACTOR: u32 = 20;
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// Interval between comparisons of the whole table while no other program changes anything. These comparisons
/// find mistakes in the agent's own incremental changes.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(600);

impl Router {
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
