//! Decides what a node does with the data of a unit in which it has no role any more.

use crate::{
    ids::NodeId,
    model::{NodeState, Volume},
    state::State,
};
use serde::{Deserialize, Serialize};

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
    state.volume(name).is_none_or(|volume| volume.nodes.is_empty() || volume.nodes.contains_key(&node))
}

/// Returns the treatment of a node's copy of these volumes.
#[must_use]
pub fn judge_leftover(state: &State, node: NodeId, names: &[String]) -> Leftover {
    let volumes = names.iter().filter_map(|name| state.volume(name)).filter(|volume| !volume.removing);
    volumes.map(|volume| judge_copy(state, node, volume)).max().unwrap_or(Leftover::Discard)
}

fn judge_copy(state: &State, node: NodeId, volume: &Volume) -> Leftover {
    let mut homes = volume.nodes.keys().filter_map(|home| state.node(*home));
    let awaits_copy =
        volume.standby.as_ref().is_some_and(|unit| unit.order.standby.is_some() && !unit.has_copy);
    let lacks_data = volume.nodes.contains_key(&node)
        && state.node(node).is_some_and(|own| !own.volumes.holds(&volume.name));
    if state.is_volume_lost(volume) || lacks_data {
        Leftover::Save
    } else if awaits_copy || homes.any(|home| home.status.state != NodeState::Ready) {
        Leftover::Keep
    } else {
        Leftover::Discard
    }
}
