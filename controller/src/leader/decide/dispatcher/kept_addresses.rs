//! Index of the IP addresses that tasks have kept in a live move to another node.
//!
//! Each node has its own subnet of a network, and such an address is still in the subnet of the old node. So
//! all nodes of the network need a route to it, and the old node must not give it to another task. A *VNI* is
//! the numeric id of a network.

use std::{collections::BTreeMap, net::Ipv4Addr};

use wharf_model::ids::{NodeId, TaskId};
use wharf_replicated::state::State;

/// Addresses of the moved tasks that have not ended.
#[derive(Debug, Default)]
pub(super) struct KeptAddresses {
    tasks: BTreeMap<TaskId, MovedTask>,
}

#[derive(Debug, PartialEq)]
struct MovedTask {
    node: NodeId,
    /// Addresses, each with the VNI of its network.
    addresses: Vec<(u32, Ipv4Addr)>,
}

impl KeptAddresses {
    /// Updates the entry of a task, and returns the VNIs of the networks whose routes have changed.
    pub(super) fn update(&mut self, state: &State, id: TaskId) -> Vec<u32> {
        let task = state.task(id).filter(|task| !task.kept_addresses.is_empty() && !task.is_final());
        let current = task
            .and_then(|task| Some(MovedTask { node: task.node?, addresses: task.kept_addresses.clone() }));
        let before = self.tasks.remove(&id);
        let mut vnis = Vec::new();
        if before != current {
            let addresses = before.iter().chain(&current).flat_map(|task| &task.addresses);
            vnis.extend(addresses.map(|(vni, _)| *vni));
        }
        if let Some(task) = current {
            self.tasks.insert(id, task);
        }
        vnis
    }

    /// Returns the addresses in a network, each with the node of its task.
    pub(super) fn in_network(&self, vni: u32) -> impl Iterator<Item = (NodeId, Ipv4Addr)> {
        self.tasks.values().flat_map(move |task| {
            let addresses = task.addresses.iter().filter(move |(other, _)| *other == vni);
            addresses.map(|(_, address)| (task.node, *address))
        })
    }
}
