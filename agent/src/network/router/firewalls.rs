//! Keeps the packet filters of other programs open for containers.

use std::time::Duration;

use tokio::time::sleep;

use super::Router;

/// Interval between checks. It leaves a second for a repair, which is then complete 5 s after a change.
const CHECK_INTERVAL: Duration = Duration::from_secs(4);

impl Router {
    /// Returns why containers lack their network or names: a firewall blocks them, or the DNS server cannot start.
    pub fn find_firewall_or_dns_trouble(&self) -> Option<String> {
        self.firewalls.trouble().or_else(|| self.dns_server.get()?.trouble())
    }

    /// Repeats [`Router::update_firewalls`]. Never returns.
    pub(super) async fn maintain_firewalls(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.update_firewalls().await;
        }
    }

    /// Makes the packet filters of other programs accept the containers' packets.
    pub(super) async fn update_firewalls(&self) {
        let ipv6 = self.state.lock().view().has_ipv6();
        self.firewalls.accept_containers(ipv6).await;
    }
}
