//! Restores the agent's packet filter, and keeps the packet filters of other programs open for containers.

use std::time::Duration;

use tokio::time::Instant;

use super::Router;
use super::damage::Part;
use super::ticks::wait_for_tick;

/// Interval between checks. It leaves a second for a repair, which is then complete 5 s after a change.
const CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// Pause after a comparison of the agent's whole table, as a multiple of its duration. It limits the cost on
/// a large node on which another program changes its own rules all the time.
const PAUSE_FACTOR: u32 = 20;
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// Interval between comparisons while no other program changes anything. They find mistakes in the agent's
/// own changes.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(600);

impl Router {
    /// Returns why containers lack their network or names: a firewall blocks them, or the DNS server cannot
    /// start.
    pub fn find_firewall_or_dns_trouble(&self) -> Option<String> {
        self.firewalls.trouble().or_else(|| self.dns_server.get()?.trouble())
    }

    /// Repairs all packet filters periodically. This does not wait for changes of the networks, which can
    /// take long. Never returns.
    pub(super) async fn maintain_packet_filters(&self) {
        let mut compared_at = Instant::now();
        let mut pause = Duration::ZERO;
        loop {
            wait_for_tick(CHECK_INTERVAL).await;
            self.packet_filter.check_guard_chain().await;
            let restored = self.apply_firewall_rules().await;
            self.record_repair(Part::PacketFilter, restored.as_ref().err()).await;
            self.update_firewalls().await;
            let due = if self.packet_filter.has_foreign_changes() { pause } else { COMPARISON_INTERVAL };
            if restored.is_ok() && compared_at.elapsed() >= due {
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
