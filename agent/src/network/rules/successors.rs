//! Leads TCP connections to the addresses of this node's former tasks on to their successors.
//!
//! A node whose agent is down keeps forwarding, and learns of no update. Its published ports, virtual IPs and
//! proxy still lead to the old tasks. So the node of an old task translates its address, until another
//! container gets it. Only a successor on the same node is used, whose replies pass this translation.
//!
//! Such a node also keeps its old ports, allowed sources and middlewares. So once these change, the tasks
//! that it may know get no translation: it would open the new tasks to those whom the change keeps out.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use imbl::OrdMap;
use wharf_model::{
    INGRESS_NETWORK,
    ids::{ServiceId, TaskId},
};

use super::entries::{Field, Key, Value};
use super::needs::Need;
use crate::network::attachment::Attachment;
use crate::network::view::{ClusterView, Service, TaskEndpoint};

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
pub(in crate::network) struct FormerAddresses {
    tasks: BTreeMap<(u32, Ipv4Addr), FormerTask>,
    /// Newest task of the cluster at the last change of who may reach each service. Ids only grow.
    outdated: BTreeMap<ServiceId, TaskId>,
    /// Newest task at the start of this process, which does not know the changes before.
    inherited: Option<TaskId>,
}

fn find_newest_task(view: &ClusterView) -> Option<TaskId> {
    let newest = [view.tasks.get_max(), view.starting_tasks.get_max()];
    newest.into_iter().flatten().map(|(id, _)| *id).max()
}

fn has_same_access(old: &Service, new: &Service) -> bool {
    (&old.ports, &old.limited_ports, &old.allowed_sources, old.route_digest)
        == (&new.ports, &new.limited_ports, &new.allowed_sources, new.route_digest)
}

impl FormerAddresses {
    /// Begins with the view that an earlier process has stored.
    pub(in crate::network) fn new(view: &ClusterView) -> Self {
        FormerAddresses { inherited: find_newest_task(view), ..FormerAddresses::default() }
    }

    /// Gives up the present and former tasks of the services whose ports, allowed sources or routes differ
    /// between two views.
    pub(in crate::network) fn follow_access(&mut self, before: &ClusterView, after: &ClusterView) {
        self.outdated.retain(|id, _| after.services.contains_key(id));
        for (id, service) in &after.services {
            if before.services.get(id).is_some_and(|old| !has_same_access(old, service)) {
                self.tasks.retain(|_, former| former.service != *id);
                let newest = find_newest_task(before).max(self.outdated.get(id).copied());
                self.outdated.extend(newest.map(|task| (*id, task)));
            }
        }
    }

    /// Remembers the addresses of a task that is no longer reachable.
    pub(in crate::network) fn add(&mut self, id: TaskId, task: &TaskEndpoint) {
        if Some(id) <= self.inherited.max(self.outdated.get(&task.service).copied()) {
            return;
        }
        for (vni, address) in &task.addresses {
            self.tasks.insert((*vni, *address), FormerTask { id, service: task.service, slot: task.slot });
        }
    }

    /// Forgets the addresses that other containers have got, or whose service is gone. Returns the
    /// translations for the others.
    pub(in crate::network) fn list_redirects(
        &mut self,
        view: &ClusterView,
        attached: &OrdMap<TaskId, Attachment>,
    ) -> Vec<Redirect> {
        if self.tasks.is_empty() {
            return Vec::new();
        }
        let mut users: BTreeMap<Ipv4Addr, TaskId> = BTreeMap::new();
        let mut healthy: BTreeMap<ServiceId, BTreeMap<u32, &Attachment>> = BTreeMap::new();
        for (id, attachment) in attached {
            users.extend(attachment.addresses.values().map(|address| (*address, *id)));
            // Nodes that still use the old address have not heard that the clients are held back.
            if let Some(task) = view.tasks.get(id).filter(|task| !task.holds_clients) {
                healthy.entry(task.service).or_default().insert(task.slot, attachment);
            }
        }
        self.tasks.retain(|(vni, address), former| {
            // A container with a fixed address, or one that has moved, can have it on another node.
            let is_lent = view.networks.get(vni).is_some_and(|network| {
                network.peers.values().any(|peer| peer.fixed_addresses.contains(address))
            });
            !is_lent
                && view.services.contains_key(&former.service)
                && users.get(address).is_none_or(|id| *id == former.id)
        });
        // A task that is still attached finishes its connections.
        let unused = self.tasks.iter().filter(|((_, address), _)| !users.contains_key(address));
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
