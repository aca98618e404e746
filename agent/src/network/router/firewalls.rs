//! Restores the agent's packet filter, and keeps the packet filters of other programs open for containers.

use std::time::Duration;

use tokio::time::sleep;

use super::Router;
use super::damage::Part;

/// Interval between checks. A repair runs several programs, and should be complete 5 s after the change.
const CHECK_INTERVAL: Duration = Duration::from_millis(3500);

impl Router {
    /// Returns why containers lack their network or names: a firewall blocks them, or the DNS server cannot start.
    pub fn find_firewall_or_dns_trouble(&self) -> Option<String> {
        self.firewalls.trouble().or_else(|| self.dns_server.get()?.trouble())
    }

    /// Repairs all packet filters periodically. This does not wait for changes of the networks, which can take long. Never
    /// returns.
    pub(super) async fn maintain_packet_filters(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.packet_filter.check_guard_chain().await;
            let restored = self.apply_firewall_rules().await;
            self.record_repair(Part::PacketFilter, restored.as_ref().err()).await;
            self.update_firewalls().await;
        }
    }

    /// Makes the packet filters of other programs accept the containers' packets.
    pub(super) async fn update_firewalls(&self) {
        let ipv6 = self.state.lock().view().has_ipv6();
        self.firewalls.accept_containers(ipv6).await;
    }
}
