//! Differences between two views. A view is this node's copy of the cluster's networks, services and tasks.
//!
//! Copies of a view share their unchanged entries, so the cost of a comparison is proportional to the number
//! of differences. Each consumer keeps the last view that it has seen, and asks for the changes since then.

use std::collections::BTreeSet;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde::{Deserialize, Serialize};
use wharf_model::ids::{NodeId, ServiceId, TaskId};

use super::{ClusterView, NodeNetwork, PeerNode, Service, TaskEndpoint};
use crate::network::path_fault::{Path, PathFault};

/// New values of the entries that have changed. `None` stands for a removed entry.
pub(super) type Entries<K, V> = Vec<(K, Option<V>)>;

/// Change of nodes, services and tasks.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ViewChange {
    /// Other nodes, each with the VNI of its network.
    pub(crate) peers: Entries<(u32, NodeId), PeerNode>,
    pub(crate) services: Entries<ServiceId, Service>,
    pub(crate) tasks: Entries<TaskId, TaskEndpoint>,
    pub(crate) starting_tasks: Entries<TaskId, TaskEndpoint>,
    /// All faults, if any has changed.
    path_faults: Option<Vec<(Path, PathFault)>>,
}

impl ViewChange {
    /// Returns the change that turns `old` into `new`. Returns `None` if something rare has changed that may
    /// concern every entry, such as the settings of a network.
    pub(crate) fn between(old: &ClusterView, new: &ClusterView) -> Option<Self> {
        let ClusterView {
            node,
            networks,
            cni_networks,
            services,
            tasks,
            starting_tasks,
            taken_ports,
            relay_partners,
            path_faults,
            isolation,
            host_routes,
        } = new;
        if !old.networks.keys().eq(networks.keys())
            || old.node != *node
            || old.cni_networks != *cni_networks
            || old.taken_ports != *taken_ports
            || old.relay_partners != *relay_partners
            || old.isolation != *isolation
            || old.host_routes != *host_routes
        {
            return None;
        }
        let mut peers = Vec::new();
        // Both maps have the same keys, so `zip` pairs the two versions of each network.
        for ((vni, before), after) in old.networks.iter().zip(networks.values()) {
            let differs_only_in_peers =
                NodeNetwork { peers: after.peers.clone(), ..before.clone() } == *after;
            if !differs_only_in_peers {
                return None;
            }
            let changed = list_changes(&before.peers, &after.peers);
            peers.extend(changed.into_iter().map(|(node, peer)| ((*vni, node), peer)));
        }
        Some(ViewChange {
            peers,
            services: list_changes(&old.services, services),
            tasks: list_changes(&old.tasks, tasks),
            starting_tasks: list_changes(&old.starting_tasks, starting_tasks),
            path_faults: (old.path_faults != *path_faults).then(|| path_faults.clone().into_iter().collect()),
        })
    }

    /// Returns the tasks that have changed, whether they are healthy or not.
    pub(crate) fn list_tasks(&self) -> BTreeSet<TaskId> {
        self.tasks.iter().chain(&self.starting_tasks).map(|(id, _)| *id).collect()
    }

    /// Applies the change to a view that is equal to the old one.
    pub(crate) fn apply_to(self, view: &mut ClusterView) {
        for ((vni, node), peer) in self.peers {
            if let Some(network) = view.networks.get_mut(&vni) {
                apply_changes(&mut network.peers, vec![(node, peer)]);
            }
        }
        apply_changes(&mut view.services, self.services);
        apply_changes(&mut view.tasks, self.tasks);
        apply_changes(&mut view.starting_tasks, self.starting_tasks);
        if let Some(faults) = self.path_faults {
            view.path_faults = faults.into_iter().collect();
        }
    }
}

/// Returns the entries in which two maps differ, with their values in `new`.
pub(in crate::network) fn list_changes<K: Ord + Copy, V: Clone + PartialEq>(
    old: &OrdMap<K, V>,
    new: &OrdMap<K, V>,
) -> Entries<K, V> {
    let changes = old.diff(new).map(|item| match item {
        DiffItem::Add(key, value) | DiffItem::Update { new: (key, value), .. } => (*key, Some(value.clone())),
        DiffItem::Remove(key, _) => (*key, None),
    });
    changes.collect()
}

pub(super) fn apply_changes<K: Ord + Clone, V: Clone>(map: &mut OrdMap<K, V>, changes: Entries<K, V>) {
    for (key, value) in changes {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
}
