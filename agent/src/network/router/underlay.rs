//! Adapts tunnels and containers to changes of the underlay, which is the physical network between the nodes:
//! a new address of the node, or a new MTU.

use std::net::Ipv4Addr;

use super::{LINK_PREFIX, Router};
use crate::network::mtu::{calculate_container_mtu, calculate_network_mtu};
use crate::network::netlink::Link;
use crate::network::network_config::NetworkConfigs;
use crate::network::{Network, NetworkError};

/// This node's end of the network between the nodes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Underlay {
    /// Local address from which tunnels send.
    pub(super) address: Option<Ipv4Addr>,
    /// MTU for packets to other nodes.
    pub(super) mtu: u32,
}

impl Router {
    /// Makes the tunnels to other nodes use this local address.
    pub async fn set_node_address(&self, address: Ipv4Addr) {
        let previous = self.underlay.lock().address.replace(address);
        if previous == Some(address) {
            return;
        }
        // WireGuard needs the new address. The repair then replaces the plain tunnels, which still send from
        // the old one.
        let reconciled = self.reconcile_encryption(&mut *self.configured_networks.lock().await).await;
        let repaired = self.repair_networks().await;
        if let Err(error) = repaired.and(reconciled) {
            tracing::warn!(%error, "cannot move the tunnels to the node's new address; retrying soon");
        }
    }

    /// Reads the MTU of the link that has the node's address, unless the options have set one.
    async fn read_underlay_mtu(&self) -> Result<(), NetworkError> {
        if self.has_fixed_mtu {
            return Ok(());
        }
        let address = self.underlay.lock().address;
        if let Some(address) = address
            && let Some(mtu) = self.netlink.link_mtu(address).await?
        {
            self.underlay.lock().mtu = mtu;
        }
        Ok(())
    }

    /// Returns the names of the tunnels that work. A tunnel that sends from a former address of the node is
    /// left out, because it sends nothing.
    pub(super) async fn list_usable_tunnels(&self) -> Result<Vec<String>, NetworkError> {
        let address = self.underlay.lock().address;
        let mut tunnels = self.netlink.links_in_group(self.bridge.tunnel_group()).await?;
        tunnels.retain(|tunnel| match (tunnel.source, address) {
            (Some(source), Some(address)) => source == address,
            // An encrypted tunnel has no source address, or the node's address is unknown.
            _ => true,
        });
        Ok(tunnels.into_iter().map(|tunnel| tunnel.name).collect())
    }

    /// Corrects the MTU of tunnels and of running containers. If a link cannot be changed, this continues
    /// with the others, and returns the first error.
    pub(super) async fn update_mtus(&self) -> Result<(), NetworkError> {
        self.read_underlay_mtu().await?;
        let underlay_mtu = self.underlay.lock().mtu;
        let networks = self.configured_networks.lock().await;
        let links = self.netlink.list_links().await?;
        let tunnels_result = self.update_tunnel_mtus(&networks, &links, underlay_mtu).await;
        drop(networks);
        let containers_result = self.update_container_mtus(&links, underlay_mtu).await;
        tunnels_result.and(containers_result)
    }

    async fn update_tunnel_mtus(
        &self,
        networks: &NetworkConfigs,
        links: &[Link],
        underlay_mtu: u32,
    ) -> Result<(), NetworkError> {
        let mut result = Ok(());
        for (vni, network) in networks {
            // A network can have both a plain tunnel and an encrypted one.
            for encrypted in [false, true] {
                let name = network.select_tunnel(encrypted).device_name(*vni);
                let wanted = calculate_network_mtu(underlay_mtu, encrypted, network.ipv6);
                if let Some(tunnel) = links.iter().find(|tunnel| tunnel.name == name && tunnel.mtu != wanted)
                {
                    tracing::info!(link = name, found = tunnel.mtu, wanted, "changing the MTU of a link");
                    let changed = self.netlink.set_mtu(&name, wanted).await;
                    result = result.and(changed);
                }
            }
        }
        result
    }

    async fn update_container_mtus(&self, links: &[Link], underlay_mtu: u32) -> Result<(), NetworkError> {
        let mut result = Ok(());
        let attachments = self.attachments();
        for link in links {
            // The name of a container's link contains the id of its task.
            let task = link.name.strip_prefix(LINK_PREFIX).and_then(|id| id.parse().ok());
            let Some(attached) = task.and_then(|task| attachments.get(&task)) else { continue };
            let wanted = calculate_container_mtu(attached, underlay_mtu, self.state.lock().view());
            if link.mtu != wanted {
                tracing::info!(link = link.name, found = link.mtu, wanted, "changing the MTU of a link");
                let changed = self.netlink.set_container_mtu(&link.name, &attached.netns, wanted).await;
                result = result.and(changed);
            }
        }
        result
    }
}
