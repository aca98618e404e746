//! A third source of the lease, for a cluster that may lose its standby and its leader together.
//!
//! The *arbiter* of a unit is a node without its data. Like the standby, it renews the writer's lease until
//! it learns of a takeover, and the takeover waits until that lease has ended, too. So the rules of `member`
//! hold with three sources:
//!
//! 1. An arbiter stores nothing. After a start, it grants nothing until the leader has sent it the order.
//! 2. A takeover waits for a *dismissed* arbiter until the writer has stored an order without it.
//! 3. A new epoch has no arbiter. Its first round follows all requests to the previous one (rule 4 there).
//!
//! A node that was removed from the cluster learns of no takeover. So an arbiter cannot be removed while the
//! writer is away: both may only be cut off, and go on together. If the writer goes away before it has learnt
//! of the removal, no takeover begins.

use super::{FENCE_TIME, Report, Unit, grants_lease, limits::loses_quorum, must_release_writer};
use crate::{
    error::Obstacle,
    ids::NodeId,
    level::Level,
    model::{Node, NodeState, StandbyOrder, StandbyPhase, StandbyStep},
    state::State,
};
use std::{collections::BTreeSet, time::Duration};

/// Part of an arbiter in a unit. Times are read from the node's own clock.
#[derive(Clone, Debug)]
pub struct Arbitration {
    order: StandbyOrder,
    /// Time at which it has got this version of the order.
    since: Duration,
    /// Time after which it has certainly granted nothing.
    granted: Duration,
}

impl Arbitration {
    /// Begins with an order. An earlier process may have granted leases until `now`.
    #[must_use]
    pub fn new(order: StandbyOrder, now: Duration) -> Self {
        Arbitration { order, since: now, granted: now }
    }

    /// Adopts an order, if it is newer.
    pub fn follow(&mut self, order: &StandbyOrder, now: Duration) {
        if order.version > self.order.version {
            self.order.clone_from(order);
            self.since = now;
        }
    }

    /// Returns whether the lease of `caller` is renewed.
    pub fn grant(&mut self, caller: NodeId, now: Duration) -> bool {
        let is_granted = grants_lease(&self.order, caller);
        if is_granted {
            self.granted = now;
        }
        is_granted
    }

    /// Returns the report for the leader.
    #[must_use]
    pub fn report(&self, now: Duration) -> Report {
        let is_taking_over = self.order.phase == StandbyPhase::Takeover;
        Report {
            version: self.order.version,
            epoch: self.order.epoch,
            has_fenced: is_taking_over && now >= self.since + FENCE_TIME,
            has_outlasted_grants: is_taking_over && now >= self.granted + FENCE_TIME,
            silence: Some(now.saturating_sub(self.granted)),
            ..Report::default()
        }
    }
}

impl Unit<'_> {
    /// Returns the arbiter that the writer is to ask.
    #[must_use]
    pub fn find_active_arbiter(&self) -> Option<NodeId> {
        self.record.arbiter.filter(|arbiter| !arbiter.is_dismissed).map(|arbiter| arbiter.node)
    }

    /// Checks that the arbiter, if there is one, can learn of a takeover.
    pub(crate) fn check_arbiter(&self, state: &State) -> Result<(), Obstacle> {
        match self.find_arbiter(state).and_then(|id| state.node(id)) {
            Some(node)
                if node.status.state == NodeState::Down && self.find_absent_writer(state).is_some() =>
            {
                let (arbiter, writer) = (&node.name, state.node_name(self.record.order.writer));
                Err(Obstacle(format!(
                    "{arbiter} is down, and may still renew the lease of {writer} (start it; if {writer} is \
                     switched off for good: wharf node rm {writer})"
                )))
            }
            Some(node) if node.status.state == NodeState::Down => Err(Obstacle(format!(
                "{0} is down, and may still renew the lease of {1} (start it; if one of the two is off for \
                 good: wharf node rm {0})",
                node.name,
                state.node_name(self.record.order.writer)
            ))),
            None if self.record.arbiter.is_some() && self.find_absent_writer(state).is_some() => {
                let writer = state.node_name(self.record.order.writer);
                Err(Obstacle(format!(
                    "a node that was removed may still renew the lease of {writer} (start it; if {writer} is \
                     switched off for good: wharf node rm {writer})"
                )))
            }
            _ => Ok(()),
        }
    }
}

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
    let is_needed = state.level() >= Level::LEASE_ARBITERS && must_release_writer(state, standby);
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
