//! Adapts tunnels and containers to changes of the underlay, which is the physical network between the nodes:
//! a new address of the node, or a new MTU.

use std::net::Ipv4Addr;

use super::{LINK_PREFIX, Router};
use crate::network::mtu::{calculate_container_mtu, calculate_network_mtu};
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
        let reconciled = self.reconcile_encryption(&mut *self.configured_networks.lock().await).await;
        if let Err(error) = self.repair_networks().await.and(reconciled) {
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

    /// Returns the names of the tunnels that work. One with a former address of the node sends nothing.
    pub(super) async fn list_usable_tunnels(&self) -> Result<Vec<String>, NetworkError> {
        let address = self.underlay.lock().address;
        let mut tunnels = self.netlink.links_in_group(self.bridge.tunnel_group()).await?;
        tunnels.retain(|tunnel| tunnel.source.zip(address).is_none_or(|(source, address)| source == address));
        Ok(tunnels.into_iter().map(|tunnel| tunnel.name).collect())
    }

    /// Corrects the MTU of tunnels and of running containers.
    pub(super) async fn update_mtus(&self) -> Result<(), NetworkError> {
        self.read_underlay_mtu().await?;
        let mtu = self.underlay.lock().mtu;
        let mut result = Ok(());
        let networks = self.configured_networks.lock().await;
        let links = self.netlink.list_links().await?;
        for ((vni, network), encrypted) in
            networks.iter().flat_map(|network| [(network, false), (network, true)])
        {
            let name = network.select_tunnel(encrypted).device_name(*vni);
            let wanted = calculate_network_mtu(mtu, encrypted, network.ipv6);
            if let Some(tunnel) = links.iter().find(|tunnel| tunnel.name == name && tunnel.mtu != wanted) {
                tracing::info!(link = name, found = tunnel.mtu, wanted, "changing the MTU of a link");
                result = result.and(self.netlink.set_mtu(&name, wanted).await);
            }
        }
        drop(networks);
        let attachments = self.attachments();
        for link in &links {
            let task = link.name.strip_prefix(LINK_PREFIX).and_then(|id| id.parse().ok());
            let Some(attached) = task.and_then(|task| attachments.get(&task)) else { continue };
            let wanted = calculate_container_mtu(attached, mtu, self.state.lock().view());
            if link.mtu != wanted {
                tracing::info!(link = link.name, found = link.mtu, wanted, "changing the MTU of a link");
                result =
                    result.and(self.netlink.set_container_mtu(&link.name, &attached.netns, wanted).await);
            }
        }
        result
    }
}
