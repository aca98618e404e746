//! Index of the addresses that moved tasks have kept. They are not in the subnet of the task's node, so all
//! nodes of the network need a route to each, and the owner of the subnet must not give it to another task.

use std::{collections::BTreeMap, net::Ipv4Addr};

use wharf_cluster::{
    ids::{NodeId, TaskId},
    state::State,
};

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
        let now = task
            .and_then(|task| Some(MovedTask { node: task.node?, addresses: task.kept_addresses.clone() }));
        let before = self.tasks.remove(&id);
        let mut vnis = Vec::new();
        if before != now {
            let addresses = before.iter().chain(&now).flat_map(|task| &task.addresses);
            vnis.extend(addresses.map(|(vni, _)| *vni));
        }
        self.tasks.extend(now.map(|task| (id, task)));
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
