//! Decides how near a task is, for the services with `x-wharf-traffic: near`. Virtual IPs, published ports,
//! names and the proxy all use this decision. Each of them takes the nearest of the tasks that it would use
//! anyway, so health and broken paths count before distance.

use std::collections::BTreeSet;

use wharf_model::ids::{NodeId, TaskId};
use wharf_routes::control::Proximity;

use super::{ClusterView, TaskEndpoint, ViewChange};

impl ClusterView {
    /// Returns how near a task is, or `None` if its service does not prefer near tasks.
    pub(crate) fn rank_task(&self, task: &TaskEndpoint) -> Option<Proximity> {
        self.services.get(&task.service)?.near.then(|| self.locate_node(task.node))
    }

    /// Returns how near a node is. Its site is known only if it shares an overlay network with this node.
    pub(crate) fn locate_node(&self, node: NodeId) -> Proximity {
        if self.node == Some(node) {
            return Proximity::Node;
        }
        match self.networks.values().find_map(|network| network.peers.get(&node)) {
            Some(peer) if !peer.is_in_other_site => Proximity::Site,
            _ => Proximity::Anywhere,
        }
    }

    /// Returns the tasks whose rank differs from that in `old`, because their node has joined or left this
    /// site. `change` leads from `old` to this view.
    pub(crate) fn list_reranked_tasks(&self, old: &ClusterView, change: &ViewChange) -> Vec<TaskId> {
        let peers = change.peers.iter().map(|((_, node), _)| *node);
        let moved: BTreeSet<NodeId> =
            peers.filter(|node| old.locate_node(*node) != self.locate_node(*node)).collect();
        if moved.is_empty() || !self.services.values().any(|service| service.near) {
            return Vec::new();
        }
        let tasks = self.tasks.iter().chain(&self.starting_tasks);
        let reranked = tasks.filter(|(_, task)| moved.contains(&task.node) && self.rank_task(task).is_some());
        reranked.map(|(id, _)| *id).collect()
    }
}
