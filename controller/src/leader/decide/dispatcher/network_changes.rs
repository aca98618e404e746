//! Changes of networks that sessions have yet to send. All nodes of a network share one list of its changes,
//! so that a thousand changes in a network of a thousand nodes do not cost a million entries.

use std::{
    collections::{BTreeSet, VecDeque},
    mem::take,
    sync::Arc,
};

use super::{
    DispatcherState,
    networks::{NetworkIndex, NetworkItem},
};
use wharf_cluster::ids::NodeId;

/// Number of changed tasks after which a message takes no further tasks, so that each session is served soon.
const TASKS_PER_MESSAGE: usize = 500;

/// Nodes that have to be informed of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    Node(NodeId),
    /// All nodes in the network with this VNI.
    Network(u32),
}

/// Changes that one session has to send.
#[derive(Debug, Default, PartialEq)]
pub(super) struct NetworkChanges {
    own: BTreeSet<NetworkItem>,
    /// Changes for all nodes of a network, except changes of tasks. A task must not arrive before the node on
    /// which it runs.
    shared: Vec<Arc<[NetworkItem]>>,
    /// Changes of tasks for all nodes of a network, the oldest first.
    shared_tasks: VecDeque<Arc<[NetworkItem]>>,
}

impl NetworkChanges {
    pub(super) fn is_empty(&self) -> bool {
        self.own.is_empty() && self.shared.is_empty() && self.shared_tasks.is_empty()
    }

    /// Takes the items of the next message. These are all of them if `needs_all` is true, or if the node
    /// itself is concerned.
    pub(super) fn take_next(&mut self, needs_all: bool) -> BTreeSet<NetworkItem> {
        let limit = if needs_all || !self.own.is_empty() { usize::MAX } else { TASKS_PER_MESSAGE };
        let mut items = Vec::new();
        while items.len() < limit
            && let Some(part) = self.shared_tasks.pop_front()
        {
            items.extend_from_slice(&part);
        }
        take(&mut self.shared).iter().for_each(|part| items.extend_from_slice(part));
        items.extend(take(&mut self.own));
        items.into_iter().collect()
    }
}

impl DispatcherState {
    /// Changes the index of networks, records what the notified nodes have to be sent, and returns the
    /// result.
    pub(super) fn change_networks<T>(
        &mut self,
        change: impl FnOnce(&mut NetworkIndex, &mut dyn FnMut(Audience, NetworkItem)) -> T,
    ) -> T {
        let DispatcherState { networks, sessions, nodes_with_messages, undistributed_changes, .. } = self;
        change(networks, &mut |audience, item| match audience {
            Audience::Network(vni) => _ = undistributed_changes.entry(vni).or_default().insert(item),
            Audience::Node(node) => {
                if let Some(session) = sessions.get_mut(&node) {
                    session.outbox.changed_networks.own.insert(item);
                    nodes_with_messages.insert(node);
                }
            }
        })
    }

    /// Passes the changes for whole networks to the sessions of their nodes.
    pub(super) fn distribute_network_changes(&mut self) {
        while let Some((vni, items)) = self.undistributed_changes.pop_first() {
            let (tasks, others): (Vec<_>, Vec<_>) =
                items.into_iter().partition(|item| matches!(item, NetworkItem::Task(_)));
            let others: Option<Arc<[NetworkItem]>> = (!others.is_empty()).then(|| others.into());
            let parts: Vec<Arc<[NetworkItem]>> = tasks.chunks(TASKS_PER_MESSAGE).map(Arc::from).collect();
            for node in self.networks.members(vni).into_iter().flat_map(|members| &members.nodes) {
                if let Some(session) = self.sessions.get_mut(node) {
                    let changes = &mut session.outbox.changed_networks;
                    changes.shared.extend(others.clone());
                    changes.shared_tasks.extend(parts.iter().cloned());
                    self.nodes_with_messages.insert(*node);
                }
            }
        }
    }
}
