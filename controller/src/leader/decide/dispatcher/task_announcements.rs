//! Limits the rate at which the nodes of a network are told of new tasks.
//!
//! Each update costs every node a transaction of its packet filter. If a service starts on N nodes, one
//! update for each task would make N² transactions. So after a burst, the announcements wait, and are sent
//! together. Meanwhile, the nodes keep using the tasks that they know.
//!
//! Any other change of a network is sent at once, with all waiting announcements. So no node learns that a
//! task stops before it learns of its successor.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    time::Duration,
};

use super::networks::{NetworkIndex, NetworkItem};
use wharf_model::ids::NodeId;

/// Pause that an update causes for each node that receives it.
const PAUSE_PER_NODE: Duration = Duration::from_millis(10);
/// Longest pause between two updates, and so the longest wait of an announcement.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Sum of the pauses that are skipped after a quiet time. Ordinary changes of small clusters stay within it.
const BURST: Duration = Duration::from_secs(3);

/// Changed items, by the VNI (the numeric id) of their network.
pub(super) type ChangesByNetwork = BTreeMap<u32, BTreeSet<NetworkItem>>;

/// Announcements that wait, and the leaky bucket that decides for how long.
#[derive(Debug, Default)]
pub(super) struct TaskAnnouncements {
    waiting: ChangesByNetwork,
    /// Time of the last call of `set_time`. Changes of the state arrive without a time.
    now: Duration,
    /// Time at which the pauses of all earlier updates have passed.
    rested_at: Duration,
    /// True if a wait has begun since the last call of `set_time`.
    has_new_deadline: bool,
}

impl TaskAnnouncements {
    pub(super) fn set_time(&mut self, now: Duration) {
        self.now = now;
        self.has_new_deadline = false;
    }

    /// Returns whether the dispatcher's caller has to ask for the next deadline again.
    pub(super) fn has_new_deadline(&self) -> bool {
        self.has_new_deadline
    }

    /// Returns the end of the present pause, if announcements wait for it.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        (!self.waiting.is_empty() && self.is_pausing()).then(|| self.rested_at - BURST)
    }

    fn is_pausing(&self) -> bool {
        self.rested_at > self.now + BURST
    }

    /// Adds new changes, and returns all changes that have to be sent now.
    pub(super) fn take_due(
        &mut self,
        changes: ChangesByNetwork,
        networks: &NetworkIndex,
    ) -> ChangesByNetwork {
        let may_wait = self.is_pausing()
            && changes
                .iter()
                .all(|(vni, items)| items.iter().all(|item| is_announcement(*item, *vni, networks)));
        self.has_new_deadline |= may_wait && self.waiting.is_empty() && !changes.is_empty();
        for (vni, items) in changes {
            self.waiting.entry(vni).or_default().extend(items);
        }
        if may_wait {
            return ChangesByNetwork::new();
        }
        // Urgent changes do not prolong a pause, so that it never exceeds `MAX_PAUSE`.
        if !self.is_pausing() {
            let sizes = self.waiting.keys().filter_map(|vni| Some(networks.members(*vni)?.nodes.len()));
            let nodes = u32::try_from(sizes.max().unwrap_or(0)).unwrap_or(u32::MAX);
            self.rested_at = self.rested_at.max(self.now) + (PAUSE_PER_NODE * nodes).min(MAX_PAUSE);
        }
        take(&mut self.waiting)
    }

    /// Returns the waiting announcements in the networks of a node.
    pub(super) fn list_waiting(
        &self,
        node: NodeId,
        networks: &NetworkIndex,
    ) -> impl Iterator<Item = NetworkItem> {
        let is_member = move |vni| networks.members(vni).is_some_and(|members| members.nodes.contains(&node));
        self.waiting.iter().filter(move |(vni, _)| is_member(**vni)).flat_map(|(_, items)| items).copied()
    }
}

/// Returns whether a changed item is a task that can be reached in a network.
pub(super) fn is_announcement(item: NetworkItem, vni: u32, networks: &NetworkIndex) -> bool {
    let NetworkItem::Task(id) = item else { return false };
    networks.endpoint(id).is_some_and(|task| task.list_vnis().any(|own| own == vni))
}
