//! Leads TCP connections to the addresses of this node's former tasks on to their successors.
//!
//! A node whose agent is down keeps forwarding, and learns of no update. Its published ports, virtual IPs and
//! proxy still lead to the old tasks. So the node of an old task translates its address, until another
//! container gets it. Only a successor on the same node is used, whose replies pass this translation.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use imbl::OrdMap;
use wharf_cluster::ids::{ServiceId, TaskId};
use wharf_cluster::model::INGRESS_NETWORK;

use super::entries::{Field, Key, Value};
use super::needs::Need;
use crate::network::attachment::Attachment;
use crate::network::view::{ClusterView, TaskEndpoint};

/// Translation of the address of a former task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::network) struct Redirect {
    /// Name of the map, which decides whose connections are translated.
    map: &'static str,
    from: Ipv4Addr,
    to: Ipv4Addr,
}

impl Redirect {
    pub(super) fn create_need(&self) -> Need {
        let key = Key::new(self.map, /* ipv6 */ false, &[Field::Address(self.from.into())]);
        Need::Element(key, Value::Data(vec![Field::Address(self.to.into())]))
    }
}

/// Task that had an address.
#[derive(Debug, Clone, Copy)]
struct FormerTask {
    id: TaskId,
    service: ServiceId,
    slot: u32,
}

/// Addresses of the tasks of this node that the controllers have withdrawn, each with the VNI of its network.
#[derive(Debug, Default)]
pub(in crate::network) struct FormerAddresses(BTreeMap<(u32, Ipv4Addr), FormerTask>);

impl FormerAddresses {
    /// Remembers the addresses of a task that is no longer reachable.
    pub(in crate::network) fn add(&mut self, id: TaskId, task: &TaskEndpoint) {
        for (vni, address) in &task.addresses {
            self.0.insert((*vni, *address), FormerTask { id, service: task.service, slot: task.slot });
        }
    }

    /// Forgets the addresses that other containers have got, or whose service is gone. Returns the
    /// translations for the others.
    pub(in crate::network) fn list_redirects(
        &mut self,
        view: &ClusterView,
        attached: &OrdMap<TaskId, Attachment>,
    ) -> Vec<Redirect> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let mut users: BTreeMap<Ipv4Addr, TaskId> = BTreeMap::new();
        let mut healthy: BTreeMap<ServiceId, BTreeMap<u32, &Attachment>> = BTreeMap::new();
        for (id, attachment) in attached {
            users.extend(attachment.addresses.values().map(|address| (*address, *id)));
            if let Some(task) = view.tasks.get(id) {
                healthy.entry(task.service).or_default().insert(task.slot, attachment);
            }
        }
        self.0.retain(|(vni, address), former| {
            // A container with a fixed address, or one that has moved, can have it on another node.
            let is_lent = view.networks.get(vni).is_some_and(|network| {
                network.peers.values().any(|peer| peer.fixed_addresses.contains(address))
            });
            !is_lent
                && view.services.contains_key(&former.service)
                && users.get(address).is_none_or(|id| *id == former.id)
        });
        // A task that is still attached finishes its connections.
        let unused = self.0.iter().filter(|((_, address), _)| !users.contains_key(address));
        let redirects = unused.filter_map(|(&(vni, from), former)| {
            let network = view.networks.get(&vni).filter(|network| network.node_subnet.contains(from))?;
            let tasks = healthy.get(&former.service)?;
            let successor = tasks.get(&former.slot).or_else(|| tasks.values().next())?;
            let own_address = *successor.addresses.get(&vni)?;
            let is_ingress = network.name == INGRESS_NETWORK;
            // See `add_main_address`.
            let to = if is_ingress && successor.compose.is_some() { successor.address } else { own_address };
            // A container may mean one member of a cluster, and must not get another one. Published ports and
            // proxies mean any task.
            let serves_all = is_ingress || tasks.contains_key(&former.slot);
            Some(Redirect { map: if serves_all { "tcp_addresses" } else { "route_targets" }, from, to })
        });
        redirects.collect()
    }
}
