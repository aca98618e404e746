//! Gives slots the host paths back that they have used in an earlier cluster, or after the backup of a
//! restored state. Their nodes remember them.
//!
//! Only a node's first report counts, because a user may release a directory later. It never takes a slot
//! away from a node that this cluster has chosen.

use super::rules::{Handler, Rules};
use crate::{command::FoundDirectory, event::Event, state::State};
use wharf_model::{DataId, DataObservation, DirectoryEvidence, Slot, ids::NodeId, level::Level};

impl State {
    /// Returns whether the directories that a node remembers would change the state.
    #[must_use]
    pub fn are_found_directories_new(&self, node: NodeId, directories: &[FoundDirectory]) -> bool {
        report(node, directories).would_change(self)
    }
}

/// Records the directories that a node remembers. This has to come before the first report of its volumes.
pub(crate) fn report(node: NodeId, directories: &[FoundDirectory]) -> Handler<'_> {
    Rules::for_controllers(Level::DATA_RECORDS)
        .with_events(move |state| derive_events(state, node, directories))
}

fn derive_events(state: &State, id: NodeId, directories: &[FoundDirectory]) -> Vec<Event> {
    let Some(node) = state.node(id) else { return Vec::new() };
    let is_first_report = node.volumes.held.is_none() || node.volumes.awaits_report;
    // Any node can name any slot, and would get its tasks with their secrets.
    if !is_first_report || !state.is_trusted(node) {
        return Vec::new();
    }
    let mut events = Vec::new();
    for FoundDirectory { key, used } in directories.iter().filter(|found| is_news(state, found)) {
        let (data, observation) = (DataId::parse(&key.source), DataObservation::Found(*used));
        events.push(Event::DirectoryAssigned {
            key: key.clone(),
            node: id,
            evidence: DirectoryEvidence::Confirmed,
        });
        events.push(Event::DataObserved { data, node: id, observation });
    }
    events
}

/// Returns whether the state knows no better place for the data of a slot.
fn is_news(state: &State, FoundDirectory { key, used }: &FoundDirectory) -> bool {
    // A user may have moved the data, so that two nodes remember it.
    let is_latest = state.directory(key).is_none_or(|known| {
        let record = state.find_data(&DataId::parse(&key.source));
        record.and_then(|record| record.find_earlier_use(known.node)).is_some_and(|other| other < *used)
    });
    let is_placed = state.service_named(&key.service).is_some_and(|service| {
        state
            .slot_tasks(service.id, Slot::Replica(key.slot))
            .any(|task| task.node.is_some() && !task.is_final())
    });
    is_latest && !(is_placed && state.is_writing_path(&key.service, &key.source))
}
