//! Allocates and releases addresses when a running container joins or leaves networks.
//!
//! `begin_change` allocates the new addresses, so the container holds both the old and the new ones while the
//! router changes the kernel. Then `complete_change` releases the old addresses, or `revert_change` the new
//! ones.
//!
//! An attachment has one address in each network (`addresses`, by VNI). Its *source address* (`address`) is
//! the one for connections to the outside. It is one of the former, or an address in the node's own subnet.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use wharf_model::{INGRESS_NETWORK, ids::TaskId};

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
        let requested = self.resolve_networks(networks)?;
        let is_requested = |vni: &u32| requested.iter().any(|network| network.vni == *vni);
        if previous.addresses.len() == requested.len() && previous.addresses.keys().all(is_requested) {
            return Ok(None);
        }

        let mut target = previous.clone();
        target.addresses.retain(|vni, _| is_requested(vni));
        let allocated = self.allocate_in_joined_networks(&requested, &previous)?;
        target.addresses.extend(&allocated);
        let Some(source_address) =
            self.choose_source_address(&requested, &target.addresses, previous.address)
        else {
            self.release_addresses(/* address */ None, &allocated);
            return Err(NetworkError::NoFreeAddress(self.node_pool.subnet()));
        };
        target.address = source_address;
        target.ipv6 = self.ipv6_networks(&target);
        let removed_addresses =
            previous.all_addresses().difference(&target.all_addresses()).copied().collect();
        // Until the change ends, store both the old and the new addresses. If the task is detached meanwhile,
        // all of them are released.
        let mut combined = target.clone();
        combined.addresses.extend(&previous.addresses);
        self.insert(task, combined);
        Ok(Some(NetworkChange { previous, new_attachment: target, removed_addresses }))
    }

    /// Looks the networks up in the node's view of the cluster. The result is sorted by their preference for
    /// the source address: ordinary networks, internal networks, and last the ingress network, which only
    /// carries connections to published ports.
    fn resolve_networks<'a>(
        &self,
        networks: &[RequestedNetwork<'a>],
    ) -> Result<Vec<ResolvedNetwork<'a>>, NetworkError> {
        let mut resolved = Vec::with_capacity(networks.len());
        for (name, address) in self.sort_by_preference(networks) {
            let network = self.view.find_network(name);
            let (vni, network) = network.ok_or_else(|| NetworkError::UnknownNetwork(name.to_owned()))?;
            resolved.push(ResolvedNetwork { vni, is_internal: network.internal, name, address });
        }
        Ok(resolved)
    }

    /// Allocates an address in each requested network that the container is not in yet: in all of them or
    /// none. Returns the new addresses by VNI.
    fn allocate_in_joined_networks(
        &mut self,
        requested: &[ResolvedNetwork<'_>],
        previous: &Attachment,
    ) -> Result<BTreeMap<u32, Ipv4Addr>, NetworkError> {
        let mut allocated = BTreeMap::new();
        for network in requested.iter().filter(|network| !previous.addresses.contains_key(&network.vni)) {
            match self.allocate_in_network((network.name, network.address)) {
                Ok((_, address)) => {
                    allocated.insert(network.vni, address);
                }
                Err(error) => {
                    self.release_addresses(/* address */ None, &allocated);
                    return Err(error);
                }
            }
        }
        Ok(allocated)
    }

    /// Returns the source address after a change. `addresses` are the container's addresses in the
    /// `requested` networks. The source address changes as rarely as possible:
    ///
    /// * An address in the node's own subnet always stays.
    /// * An address in a network stays while the container is in that network, unless the network is internal
    ///   and the preferred network is not.
    /// * Otherwise the address in the preferred network becomes the source address.
    /// * If the container has no network left but the ingress network, an address in the node's subnet is
    ///   allocated. Returns `None` if that subnet is full.
    fn choose_source_address(
        &mut self,
        requested: &[ResolvedNetwork<'_>],
        addresses: &BTreeMap<u32, Ipv4Addr>,
        previous_source: Ipv4Addr,
    ) -> Option<Ipv4Addr> {
        if self.node_pool.subnet().contains(previous_source) {
            return Some(previous_source);
        }
        let preferred = requested.first().filter(|network| network.name != INGRESS_NETWORK);
        let source_network =
            requested.iter().find(|network| addresses.get(&network.vni) == Some(&previous_source));
        if let Some(source_network) = source_network {
            let has_better_network =
                source_network.is_internal && preferred.is_some_and(|network| !network.is_internal);
            if !has_better_network {
                return Some(previous_source);
            }
        }
        match preferred {
            Some(network) => addresses.get(&network.vni).copied(),
            None => self.node_pool.allocate_next(),
        }
    }

    /// Completes a change: releases the addresses that the container has lost. Returns the new attachment, or
    /// `None` if the task was detached meanwhile.
    pub(in crate::network::router) fn complete_change(
        &mut self,
        task: TaskId,
        change: NetworkChange,
    ) -> Option<Attachment> {
        if !self.attached.contains_key(&task) {
            return None;
        }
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

    /// Stores the attachment of a task after a change of its networks. The stored `links`, which are
    /// additional DNS names, are kept, because another request may have changed them meanwhile. Returns what
    /// is stored, or `None` if the task was detached meanwhile.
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
        let lost_source = (before.address != after.address).then_some(before.address);
        self.release_addresses(lost_source, &removed);
    }
}
