//! Decides what a node does with its copy of replicated volumes when it is no longer their standby.
//!
//! A replicated volume is used on one node, its *writer*, and copied to another, its *standby*. An *epoch* is
//! a period with the same writer and standby. A *home* is a node that has the volume itself, and not a copy.
//!
//! The copy is only discarded if the volume is known to be safe on another node, or was removed. That is
//! hardest to know in a *recovered* state, one that was restored from a backup, because the backup may
//! predate a failover. Each node then `awaits_report` until its agent has reported its volumes.

use crate::{
    ids::NodeId,
    model::{Node, NodeState, Volume},
    state::State,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Treatment of the copy of a former standby. Later variants are more careful, and compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Leftover {
    /// Newer data is safe elsewhere, or nobody wants the data.
    Discard,
    /// It may be the last copy, so it becomes a snapshot.
    Save,
    /// It is too early to tell.
    Keep,
}

/// Returns whether the data that `node` has of a volume may be the volume itself. That is the case if the
/// state names this node, or knows no other node that has the volume.
#[must_use]
pub fn is_home(state: &State, node: NodeId, name: &str) -> bool {
    state.volume(name).is_none_or(|volume| {
        // A recovered state can name a node that was lost before a failover to this node.
        let is_abandoned = volume.standby.is_none() && state.is_volume_lost(volume);
        volume.nodes.is_empty() || volume.nodes.contains_key(&node) || is_abandoned
    })
}

/// Returns the treatment of the copy that `node` has of these volumes from `epoch`: the most careful one that
/// any of the volumes needs.
///
/// Returns `None` while a recovered state does not know their last writer. The node then keeps its role as a
/// standby, so that the real writer still gets its lease from it, and a former writer gets none.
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

/// Returns the treatment of a copy whose volume may be on a node that has not reported since a recovery:
///
/// * `Save` if such a node is down, because its report may never come
/// * `Keep` if all such nodes may still report
/// * `None` if all nodes have reported
fn judge_by_missing_reports(state: &State) -> Option<Leftover> {
    let unreported = state.nodes().filter(|node| node.volumes.awaits_report);
    unreported
        .map(|node| if node.status.state == NodeState::Down { Leftover::Save } else { Leftover::Keep })
        .min()
}

/// Returns the treatment of the copy of one volume that the state knows, or `None` while the volume's last
/// writer is not known.
fn judge_copy(state: &State, node: NodeId, epoch: u64, volume: &Volume) -> Option<Leftover> {
    state.check_writer_known(volume).ok()?;
    // If the state assigns the volume to no node, the nodes that have reported its data are its homes.
    let homes: Vec<&Arc<Node>> = if volume.nodes.is_empty() {
        state.nodes_with_volume_data(&volume.name).collect()
    } else {
        volume.nodes.keys().filter_map(|home| state.node(*home)).collect()
    };
    if homes.iter().any(|home| home.volumes.awaits_report) {
        return None;
    }
    // The state assigns the volume to this node, but the node has only its copy.
    let is_home_without_data = volume.nodes.contains_key(&node)
        && state.node(node).is_some_and(|own| !own.volumes.has_data_of(&volume.name));
    // A copy from an abandoned epoch may have writes that the present writer never got.
    let is_from_abandoned_epoch = volume.standby_history.abandoned_epochs.contains(&epoch);
    if state.is_volume_lost(volume) || is_home_without_data || is_from_abandoned_epoch {
        return Some(Leftover::Save);
    }
    if homes.is_empty() {
        return Some(judge_by_missing_reports(state).unwrap_or(Leftover::Save));
    }
    // The old copy is still a safeguard while the new standby has none, or while a home may be lost.
    let new_standby_lacks_copy =
        volume.standby.as_ref().is_some_and(|unit| unit.order.standby.is_some() && !unit.has_copy);
    if new_standby_lacks_copy || homes.iter().any(|home| home.status.state != NodeState::Ready) {
        return Some(Leftover::Keep);
    }
    Some(Leftover::Discard)
}
