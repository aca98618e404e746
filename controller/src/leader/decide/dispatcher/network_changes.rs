//! Changes of networks that sessions have yet to send. All nodes of a network share one list of its changes,
//! so that a thousand changes in a network of a thousand nodes do not cost a million entries.
//!
//! A change only names a `NetworkItem`, such as a task or a service. `network_updates.rs` later sends the
//! current state of that item. A *VNI* is the numeric id of a network.

use std::{
    collections::{BTreeSet, VecDeque},
    mem::take,
    sync::Arc,
};

use super::{
    DispatcherState,
    networks::{NetworkIndex, NetworkItem},
    task_announcements::is_announcement,
};
use wharf_model::ids::NodeId;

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
    /// Changes that concern only this session's node.
    own: BTreeSet<NetworkItem>,
    /// Changes for all nodes of a network, except changes of tasks. They are never postponed, because an
    /// agent must learn of a node before it learns of the tasks on it.
    shared: Vec<Arc<[NetworkItem]>>,
    /// Changes of tasks for all nodes of a network, the oldest first.
    shared_tasks: VecDeque<Arc<[NetworkItem]>>,
}

impl NetworkChanges {
    pub(super) fn is_empty(&self) -> bool {
        self.own.is_empty() && self.shared.is_empty() && self.shared_tasks.is_empty()
    }

    /// Takes the items of the next message. Shared changes of tasks beyond `TASKS_PER_MESSAGE` stay for later
    /// messages, unless `needs_all` is true or there are changes for this node only.
    pub(super) fn take_next(&mut self, needs_all: bool) -> BTreeSet<NetworkItem> {
        let limit = if needs_all || !self.own.is_empty() { usize::MAX } else { TASKS_PER_MESSAGE };
        let mut items = Vec::new();
        while items.len() < limit
            && let Some(part) = self.shared_tasks.pop_front()
        {
            items.extend_from_slice(&part);
        }
        for part in take(&mut self.shared) {
            items.extend_from_slice(&part);
        }
        items.extend(take(&mut self.own));
        items.into_iter().collect()
    }
}

impl DispatcherState {
    /// Calls `change` with the index of networks and a function `notify`, and returns its result. `notify`
    /// queues an item for an audience. Items for a whole network wait until `distribute_network_changes`.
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

    /// Passes the waiting announcements to a node whose assignment changes, so that its new tasks find the
    /// names of all tasks that have started before them.
    pub(super) fn announce_before_assignment(&mut self, node: NodeId) {
        if let Some(session) = self.sessions.get_mut(&node)
            && !session.outbox.changed_tasks.is_empty()
        {
            session.outbox.changed_networks.own.extend(self.announcements.list_waiting(node, &self.networks));
        }
    }

    /// Passes the changes for whole networks to the sessions of their nodes, except for announcements of
    /// tasks that have to wait.
    pub(super) fn distribute_network_changes(&mut self) {
        for (vni, items) in self.announcements.take_due(take(&mut self.undistributed_changes), &self.networks)
        {
            let (mut tasks, others): (Vec<_>, Vec<_>) =
                items.into_iter().partition(|item| matches!(item, NetworkItem::Task(_)));
            // A successor must not arrive in a later message than the end of the task that it replaces.
            tasks.sort_by_cached_key(|item| !is_announcement(*item, vni, &self.networks));
            let others: Option<Arc<[NetworkItem]>> = (!others.is_empty()).then(|| others.into());
            let parts: Vec<Arc<[NetworkItem]>> = tasks.chunks(TASKS_PER_MESSAGE).map(Arc::from).collect();
            for node in self.networks.members(vni).into_iter().flat_map(|members| &members.nodes) {
                if let Some(session) = self.sessions.get_mut(node) {
                    let changes = &mut session.outbox.changed_networks;
                    if let Some(others) = &others {
                        changes.shared.push(others.clone());
                    }
                    changes.shared_tasks.extend(parts.iter().cloned());
                    self.nodes_with_messages.insert(*node);
                }
            }
        }
    }
}
