//! Keeps the tasks that can write to a relative path, such as `./data`, on one node before the first write.
//!
//! Until then, each node can make a copy of the path, and nobody knows when a task will write. So the writers
//! follow each other. The state records no node, so they move together if theirs is lost or drained.
//!
//! Only the leader applies this filter. The state machine accepts more, so it needs no feature level.

use super::{Candidate, Reason};
use crate::state::State;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};
use wharf_model::{
    Mode, NodeState, Slot,
    ids::{NodeId, ServiceId},
};

/// Slots whose tasks can write to one volume, by node.
type Writers = BTreeMap<NodeId, BTreeSet<(ServiceId, Slot)>>;

/// Nodes of the tasks that can write to unwritten directories.
#[derive(Clone, Debug)]
pub(super) struct UnwrittenCopies<'a> {
    state: &'a State,
    /// Writers by the name of the volume, including the placements of the batch. Filled on demand.
    writers: RefCell<BTreeMap<String, Writers>>,
}

impl<'a> UnwrittenCopies<'a> {
    pub(super) fn new(state: &'a State) -> Self {
        UnwrittenCopies { state, writers: RefCell::default() }
    }

    /// Rejects a node if the other writers of one of the candidate's directories are elsewhere.
    pub(super) fn check(&self, candidate: Candidate<'_>, node: NodeId) -> Result<(), Reason> {
        let own = (candidate.service, candidate.slot);
        for name in self.state.list_unwritten_mounts(&candidate.template.container, candidate.slot) {
            let mut cache = self.writers.borrow_mut();
            let writers = &*cache.entry(name.to_owned()).or_insert_with(|| self.find_writers(name));
            // The tasks of one slot never run at the same time.
            let has_others = |slots: &BTreeSet<(ServiceId, Slot)>| slots.iter().any(|slot| *slot != own);
            let Some((home, _)) = writers.iter().find(|(_, slots)| has_others(slots)) else { continue };
            if !writers.get(&node).is_some_and(has_others) && !self.is_spread(candidate, node, writers) {
                return Err(Reason::Volume(format!(
                    "the tasks that can write to volume {name} run together on {} (to spread them, mount it with :ro)",
                    self.state.node_name(*home)
                )));
            }
        }
        Ok(())
    }

    /// Records that `candidate` is placed on `node`.
    pub(super) fn add_placement(&mut self, candidate: Candidate<'_>, node: NodeId) {
        for name in self.state.list_unwritten_mounts(&candidate.template.container, candidate.slot) {
            let mut cache = self.writers.borrow_mut();
            let writers = cache.entry(name.to_owned()).or_insert_with(|| self.find_writers(name));
            writers.entry(node).or_default().insert((candidate.service, candidate.slot));
        }
    }

    /// Returns the writers that stay on their nodes. The orchestrator lets new tasks wait for the others.
    fn find_writers(&self, volume: &str) -> Writers {
        let mut writers = Writers::new();
        for task in self.state.list_directory_writers(volume).filter(|task| task.is_wanted()) {
            if let Some(node) = task.node.and_then(|node| self.state.node(node))
                && node.status.state != NodeState::Down
                && !node.must_release_tasks()
            {
                writers.entry(node.id).or_default().insert((task.service, task.slot));
            }
        }
        writers
    }

    /// Returns whether the candidate's slot is on `node`, where the other writers have never been. An earlier
    /// version has spread such tasks. They keep their nodes, because their rules or volumes may allow no
    /// other.
    fn is_spread(&self, candidate: Candidate<'_>, node: NodeId, writers: &Writers) -> bool {
        let state = self.state;
        let own = (candidate.service, candidate.slot);
        let last_node =
            state.slot_tasks(candidate.service, candidate.slot).filter_map(|task| task.node).last();
        let mut others = writers.values().flatten().filter(|slot| **slot != own);
        last_node == Some(node)
            && state
                .service(candidate.service)
                .is_some_and(|service| matches!(service.spec.mode, Mode::Replicated { .. }))
            && !others.any(|(service, slot)| state.has_slot_been_on(*service, *slot, node))
    }
}
