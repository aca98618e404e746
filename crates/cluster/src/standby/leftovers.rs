//! Decides what a node does with its copy of replicated volumes when it is no longer their standby.
//!
//! The copy is only discarded if the volume is known to be safe on another node, or was removed. That is
//! hardest to know after the cluster's state was *recovered* from a backup, which may predate a failover. A
//! *home* is a node that has the volume itself. An *epoch* is a period with the same writer and standby.

use crate::{
    ids::NodeId,
    model::{Node, NodeState, Volume},
    state::State,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Treatment of the copy of a former standby. The more careful one is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Leftover {
    /// Newer data is safe elsewhere, or nobody wants the data.
    Discard,
    /// It may be the last copy, so it becomes a snapshot.
    Save,
    /// It is too early to tell.
    Keep,
}

/// Returns whether data of a volume on this node may be the volume itself, because no other node has it.
#[must_use]
pub fn is_home(state: &State, node: NodeId, name: &str) -> bool {
    state.volume(name).is_none_or(|volume| {
        // A recovered state can name a node that was lost before a failover to this node.
        let is_abandoned = volume.standby.is_none() && state.is_volume_lost(volume);
        volume.nodes.is_empty() || volume.nodes.contains_key(&node) || is_abandoned
    })
}

/// Returns the treatment of the copy of these volumes that a node has from `epoch`. Returns `None` while a
/// recovered state does not know their last writer. The node then keeps its role: the real writer gets its
/// lease from its standby, and a former writer gets none.
#[must_use]
pub fn judge_leftover(state: &State, node: NodeId, epoch: u64, names: &[String]) -> Option<Leftover> {
    let mut verdict = Leftover::Discard;
    for name in names {
        verdict = verdict.max(match state.volume(name) {
            Some(volume) if volume.removing => Leftover::Discard,
            Some(volume) => judge_copy(state, node, epoch, volume)?,
            // It was removed, or it is younger than a recovered state.
            None => judge_by_missing_reports(state).unwrap_or(Leftover::Discard),
        });
    }
    Some(verdict)
}

/// Returns the treatment of a copy whose volume may be on a node that has not reported since a recovery, if
/// there is such a node.
fn judge_by_missing_reports(state: &State) -> Option<Leftover> {
    let unreported = state.nodes().filter(|node| node.volumes.awaits_report);
    unreported
        .map(|node| if node.status.state == NodeState::Down { Leftover::Save } else { Leftover::Keep })
        .min()
}

fn judge_copy(state: &State, node: NodeId, epoch: u64, volume: &Volume) -> Option<Leftover> {
    state.check_writer_known(volume).ok()?;
    let homes: Vec<&Arc<Node>> = if volume.nodes.is_empty() {
        state.nodes_with_volume_data(&volume.name).collect()
    } else {
        volume.nodes.keys().filter_map(|home| state.node(*home)).collect()
    };
    if homes.iter().any(|home| home.volumes.awaits_report) {
        return None;
    }
    let awaits_copy =
        volume.standby.as_ref().is_some_and(|unit| unit.order.standby.is_some() && !unit.has_copy);
    let lacks_data = volume.nodes.contains_key(&node)
        && state.node(node).is_some_and(|own| !own.volumes.holds(&volume.name));
    Some(
        if state.is_volume_lost(volume)
            || lacks_data
            || volume.standby_history.abandoned_epochs.contains(&epoch)
        {
            Leftover::Save
        } else if homes.is_empty() {
            judge_by_missing_reports(state).unwrap_or(Leftover::Save)
        } else if awaits_copy || homes.iter().any(|home| home.status.state != NodeState::Ready) {
            Leftover::Keep
        } else {
            Leftover::Discard
        },
    )
}
