//! Allocates and releases addresses when a running container joins or leaves networks.
//!
//! `begin_change` allocates the new addresses, so the container holds both the old and the new ones while the
//! router changes the kernel. Then `complete_change` releases the old addresses, or `revert_change` the new
//! ones.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use wharf_cluster::ids::TaskId;
use wharf_cluster::model::INGRESS_NETWORK;

use super::State;
use crate::network::{Attachment, NetworkError, RequestedNetwork};

/// Change of a container's networks.
pub(in crate::network::router) struct NetworkChange {
    previous: Attachment,
    pub(in crate::network::router) new_attachment: Attachment,
    /// Addresses that the container loses.
    pub(in crate::network::router) removed_addresses: Vec<IpAddr>,
}

/// Requested network, with its properties from the view.
struct ResolvedNetwork<'a> {
    vni: u32,
    is_internal: bool,
    name: &'a str,
    /// Address that the user has requested.
    address: Option<Ipv4Addr>,
}

impl State {
    /// Allocates the addresses that a container needs to be in exactly these networks. Returns `None` if it
    /// already is.
    pub(in crate::network::router) fn begin_change(
        &mut self,
        task: TaskId,
        networks: &[RequestedNetwork<'_>],
    ) -> Result<Option<NetworkChange>, NetworkError> {
        let previous = self.attached.get(&task).ok_or(NetworkError::NotAttached)?.clone();
        let mut requested = Vec::with_capacity(networks.len());
        for (name, address) in self.sort_by_preference(networks) {
            let network = self.view.find_network(name);
            let (vni, network) = network.ok_or_else(|| NetworkError::UnknownNetwork(name.to_owned()))?;
            requested.push(ResolvedNetwork { vni, is_internal: network.internal, name, address });
        }
        let is_requested = |vni: &u32| requested.iter().any(|network| network.vni == *vni);
        if previous.addresses.len() == requested.len() && previous.addresses.keys().all(is_requested) {
            return Ok(None);
        }

        let mut target = previous.clone();
        target.addresses.retain(|vni, _| is_requested(vni));
        let mut allocated = BTreeMap::new();
        for network in requested.iter().filter(|network| !previous.addresses.contains_key(&network.vni)) {
            match self.allocate_in_network((network.name, network.address)) {
                Ok((_, address)) => drop(allocated.insert(network.vni, address)),
                // Only the new addresses are released. The container keeps its previous ones.
                Err(error) => {
                    self.release_addresses(None, &allocated);
                    return Err(error);
                }
            }
        }
        target.addresses.extend(&allocated);

        // The source address of connections to the outside only changes if the container leaves its network,
        // or if this network is internal and another network is not. Without another network, the container
        // gets an address in the node's own subnet, which it then keeps.
        let preferred = requested.first().filter(|network| network.name != INGRESS_NETWORK);
        let current =
            requested.iter().find(|network| target.addresses.get(&network.vni) == Some(&previous.address));
        let prefers_external = preferred.is_some_and(|network| !network.is_internal);
        let needs_new_source = current.is_none_or(|network| network.is_internal && prefers_external);
        let is_node_address = self.node_pool.subnet().contains(previous.address);
        if !is_node_address && needs_new_source {
            let address = match preferred {
                Some(network) => target.addresses.get(&network.vni).copied(),
                None => self.node_pool.allocate_next(),
            };
            let Some(address) = address else {
                self.release_addresses(None, &allocated);
                return Err(NetworkError::NoFreeAddress(self.node_pool.subnet()));
            };
            target.address = address;
        }
        target.ipv6 = self.ipv6_networks(&target);
        let removed_addresses =
            previous.all_addresses().difference(&target.all_addresses()).copied().collect();
        // If the task is detached during the change, all of these addresses are released.
        let mut combined = target.clone();
        combined.addresses.extend(&previous.addresses);
        self.insert(task, combined);
        Ok(Some(NetworkChange { previous, new_attachment: target, removed_addresses }))
    }

    /// Completes a change: releases the addresses that the container has lost. Returns the new attachment, or
    /// `None` if the task was detached meanwhile.
    pub(in crate::network::router) fn complete_change(
        &mut self,
        task: TaskId,
        change: NetworkChange,
    ) -> Option<Attachment> {
        self.attached.get(&task)?;
        self.release_lost_addresses(&change.previous, &change.new_attachment);
        self.replace(task, change.new_attachment)
    }

    /// Reverts a change: releases the addresses that the container would have got.
    pub(in crate::network::router) fn revert_change(&mut self, task: TaskId, change: NetworkChange) {
        if self.attached.contains_key(&task) {
            self.release_lost_addresses(&change.new_attachment, &change.previous);
            self.replace(task, change.previous);
        }
    }

    /// Stores the attachment of a task after a change of its networks, except for its links, which another
    /// request may have changed meanwhile. Returns what is stored, or `None` if the task was detached
    /// meanwhile.
    pub(in crate::network::router) fn replace(
        &mut self,
        task: TaskId,
        attached: Attachment,
    ) -> Option<Attachment> {
        let links = self.attached.get(&task)?.links.clone();
        let attached = Attachment { links, ..attached };
        self.insert(task, attached.clone());
        Some(attached)
    }

    /// Releases the addresses that are in `before` but not in `after`.
    fn release_lost_addresses(&mut self, before: &Attachment, after: &Attachment) {
        let mut removed = before.addresses.clone();
        removed.retain(|vni, _| !after.addresses.contains_key(vni));
        self.release_addresses((before.address != after.address).then_some(before.address), &removed);
    }
}
