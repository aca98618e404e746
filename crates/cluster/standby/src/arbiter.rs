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

use std::time::Duration;
use wharf_model::{
    StandbyOrder, StandbyPhase,
    fencing::{FENCE_TIME, Report, grants_lease},
    ids::NodeId,
};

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
