//! The leader's choice of an *arbiter*: a node without a unit's data that also renews its writer's lease.
//! `arbiter` in the crate `wharf-standby` has the protocol.

use super::{Unit, limits::loses_quorum, must_release_writer};
use std::collections::BTreeSet;
use wharf_model::{Node, NodeState, StandbyStep, ids::NodeId};
use wharf_replicated::state::State;

/// Returns the step that gives a unit an arbiter, or takes an unusable one away. `is_able` tells whether the
/// agent of a node can be one, if that is known. `is_followed` is true if the writer has stored the order.
pub(super) fn choose_arbiter_step(
    state: &State,
    unit: &Unit<'_>,
    is_able: impl Fn(NodeId) -> Option<bool>,
    is_followed: bool,
) -> Option<StandbyStep> {
    let order = &unit.record.order;
    let standby = order.standby?;
    let is_needed = must_release_writer(state, standby);
    // An arbiter that lies could cause two writers, so it needs the same trust as a standby.
    let is_suitable = |node: &Node| {
        is_needed
            && ![order.writer, standby].contains(&node.id)
            && node.status.state != NodeState::Down
            && !node.description.ignores_leases()
            && state.check_standby_trust(order.writer, node).is_ok()
            && !loses_quorum(state, &BTreeSet::from([node.id]))
    };
    match unit.record.arbiter {
        None if is_needed => {
            let mut able = state.nodes().filter(|node| is_able(node.id) == Some(true));
            let chosen = able.find(|node| node.is_schedulable() && is_suitable(node))?;
            Some(StandbyStep::ChooseArbiter(chosen.id))
        }
        None => None,
        Some(arbiter) if arbiter.is_dismissed => is_followed.then_some(StandbyStep::ForgetArbiter),
        Some(arbiter) => {
            let is_usable = is_able(arbiter.node) != Some(false)
                && state.node(arbiter.node).is_some_and(|node| is_suitable(node));
            (!is_usable).then_some(StandbyStep::DismissArbiter)
        }
    }
}
