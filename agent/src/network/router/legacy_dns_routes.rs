//! Only for upgrades: completes the routes of containers that an older agent has connected.

use super::Router;
use crate::network::Network;
use crate::network::address::DOCKER_DNS_ADDRESS;
use crate::network::netlink::Netlink;

impl Router {
    /// Adds the route to the DNS server to containers that an older version of the agent connected without
    /// it.
    pub(super) async fn add_missing_dns_routes(&self) {
        for (task, attached) in self.attachments() {
            let result = match Netlink::has_dns_route(&attached.netns) {
                Ok(true) => continue,
                // This sets all routes of the container again, and removes no address.
                Ok(false) => self.update_addresses(task, &attached, &[]).await,
                Err(error) => Err(error),
            };
            if let Err(error) = result {
                tracing::warn!(
                    %task, %error,
                    "cannot add the route to the DNS server at {DOCKER_DNS_ADDRESS} to a container"
                );
            }
        }
    }
}
