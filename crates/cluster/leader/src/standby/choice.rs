//! The leader's choice of a unit's standby: how long it keeps one that is away, and which node follows.

use super::{Unit, failover::check_room, limits::loses_quorum};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use wharf_model::{
    Node, NodeState,
    ids::{NodeId, Timestamp},
};
use wharf_replicated::state::{NodeLoad, State};

/// Time for which a standby may be down until another node replaces it. A reboot should not cause a full
/// copy.
const ABSENCE_TIME: Duration = Duration::from_secs(2 * 60);
/// Time for which a standby may be drained for a reboot. The command may have been interrupted, and the
/// volumes must not stay unprotected.
const REBOOT_TIME: Duration = Duration::from_secs(60 * 60);

/// Returns whether `wharf machine reboot` has drained a node lately, so that it will soon return.
fn is_rebooting(node: &Node, now: Timestamp) -> bool {
    node.is_drained_for_reboot()
        && node.drain.as_ref().is_some_and(|drain| now.duration_since(drain.since) < REBOOT_TIME)
}

/// Returns a new standby, if the unit needs one and a node is suitable.
pub(super) fn choose_standby(
    state: &State,
    unit: &Unit<'_>,
    all: &[Unit<'_>],
    now: Timestamp,
) -> Option<NodeId> {
    let order = &unit.record.order;
    let is_usable = |node: &Arc<Node>| {
        // A standby that is down is awaited for a while, to avoid a full copy. If no copy was ever made,
        // there is nothing to wait for.
        let is_gone = node.status.state == NodeState::Down
            && (!unit.record.was_copied || now.duration_since(node.status.since) > ABSENCE_TIME);
        let is_awaited = unit.record.was_copied && is_rebooting(node, now);
        (is_awaited || (!is_gone && state.check_standby_node(&unit.volumes, node).is_ok()))
            && state.check_standby_trust(order.writer, node).is_ok()
    };
    if order.standby.and_then(|id| state.node(id)).is_some_and(is_usable) {
        return None;
    }
    let candidates = state.list_standby_candidates(&unit.volumes, order.writer);
    // Avoid a machine whose loss ends both sources of the lease, and then a node without room. Of the others,
    // prefer the node that is the standby of the fewest units, and then that with the fewest tasks.
    let rank = |node: &&Node| {
        let copies = all.iter().filter(|other| other.record.order.standby == Some(node.id)).count();
        let is_needed = loses_quorum(state, &BTreeSet::from([node.id]));
        let is_full = check_room(state, unit, node).is_err();
        (is_needed, is_full, copies, state.find_load(node.id).map_or(0, NodeLoad::count_all_wanted_tasks))
    };
    let mut candidates: Vec<&Node> = candidates.filter_map(Result::ok).collect();
    candidates.retain(|node| Some(node.id) != order.standby);
    candidates.into_iter().min_by_key(rank).map(|node| node.id)
}
