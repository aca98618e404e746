//! The leader's answers to a node that has data of a unit, but no role in it.
//!
//! A *home* is a node that has the volume itself, and not a copy. The leader tells such a node that its role
//! has ended, and which ancestors the homes have reported. The node itself then decides whether its copy
//! goes (`lineage` in the crate `wharf-standby`).
//!
//! A *recovered* state, such as one from a backup, may predate a failover. Each node then `awaits_report`
//! until its agent has reported its volumes.

use std::sync::Arc;
use wharf_model::{
    CopyRole, Node, NodeState, Volume,
    fencing::Leftover,
    ids::NodeId,
    planted_bugs::{self, Bug},
};
use wharf_replicated::state::State;

/// Returns whether the data that `node` has of a volume may be the volume itself. That is the case if the
/// state names this node, or knows no other node that has the volume.
#[must_use]
pub fn is_home(state: &State, node: NodeId, name: &str) -> bool {
    state.volume(name).is_none_or(|volume| {
        // A recovered state can name a node that was lost before a failover to this node.
        let is_abandoned = volume.standby.is_none() && state.is_volume_lost(volume);
        // The node has to take a deleted volume out of its store, also if a new one has the name elsewhere.
        let keeps_namesake = || state.find_requested_custody(node, name).is_some();
        !volume.data.has_home() || volume.data.is_on(node) || is_abandoned || keeps_namesake()
    })
}

/// Returns the answer to a node without a role in the unit of these volumes, or `None` if it has to go on
/// with its last order for now.
///
/// `hears_of_removals` is true if the node learns by name of each volume that a user removes. Otherwise, it
/// has to be told here about volumes that no longer exist.
#[must_use]
pub fn judge_leftover(
    state: &State,
    node: NodeId,
    names: &[String],
    hears_of_removals: bool,
) -> Option<Leftover> {
    let mut verdict = Leftover::Discard;
    for name in names {
        match state.volume(name) {
            Some(volume) if volume.removing => {}
            Some(volume) if keeps_last_order(state, node, volume) => return None,
            None if !hears_of_removals && !state.nodes().any(|node| node.volumes.awaits_report) => {}
            Some(_) if planted_bugs::is_active(Bug::FormerCopyDiscarded) => {}
            _ => verdict = Leftover::Keep,
        }
    }
    Some(verdict)
}

/// Returns whether the copy that `node` has of these volumes from `epoch` may be the last one. An agent that
/// keeps no former copies then needs `Save` instead of `Keep`: it would show the copy to nobody, and delete
/// it after a later `Discard`.
#[must_use]
pub fn may_be_last_copy(state: &State, node: NodeId, epoch: u64, names: &[String]) -> bool {
    names.iter().any(|name| {
        let Some(volume) = state.volume(name) else {
            // It may be younger than a recovered state, and its writer may never report.
            return state
                .nodes()
                .any(|other| other.volumes.awaits_report && other.status.state == NodeState::Down);
        };
        let is_nowhere = !volume.data.has_home() && state.nodes_with_volume_data(name).next().is_none();
        let is_home_without_data =
            volume.data.is_on(node) && state.node(node).is_some_and(|own| !own.volumes.has_data_of(name));
        let is_abandoned = volume.standby_history.abandoned_epochs.contains(&epoch);
        !volume.removing
            && (is_nowhere || is_home_without_data || is_abandoned || state.is_volume_lost(volume))
    })
}

/// Returns whether a node goes on with its last order after a recovery. While the last writer is unknown, the
/// real one so gets its lease from its standby, and a former one gets none. And a unit that the leader is
/// about to resume is not taken apart.
fn keeps_last_order(state: &State, node: NodeId, volume: &Volume) -> bool {
    let mut homes = volume.data.list_homes().filter_map(|id| state.node(id));
    if homes.any(|home| home.volumes.awaits_report) || !state.list_possible_writers(volume).is_empty() {
        return true;
    }
    let has_data = |node: &Arc<Node>| node.volumes.has_data_of(&volume.name);
    // The last writer is gone. Its standby puts its copy aside, so that a person can choose it.
    if volume.standby_history.expects_data && state.find_newer_copy(volume).is_some() {
        return state.node(node).is_some_and(has_data);
    }
    let writer = state.find_standby_writer(volume).and_then(|id| state.node(id));
    let resumes = volume.standby_history.ended_order.is_some()
        && writer.is_some_and(|writer| writer.status.state == NodeState::Ready && has_data(writer));
    resumes || state.check_writer_known(volume).is_err()
}

/// Returns the ancestors of a volume's data, as its only home has reported them. Returns none while an old
/// copy is still a safeguard: the home may be lost, or its present standby has no copy yet.
#[must_use]
pub fn list_safe_ancestors<'a>(state: &State, volume: &'a Volume) -> &'a [String] {
    let is_protected = match &volume.standby {
        Some(record) => record.has_copy && record.delay.is_none(),
        None => volume.spec.standby.is_none(),
    };
    let home = volume.data.list_homes().next().and_then(|id| state.node(id));
    let home =
        home.filter(|home| home.status.state == NodeState::Ready && home.volumes.has_data_of(&volume.name));
    match home.and_then(|home| volume.find_reported_copy(home.id, CopyRole::Live)) {
        Some(live) if is_protected && volume.data.count_homes() == 1 && !live.is_outdated => &live.ancestors,
        _ => &[],
    }
}
