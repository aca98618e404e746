//! The fencing protocol of replicated volumes, as their two nodes run it.
//!
//! The *writer* of a standby unit sends *rounds* of changes to its *standby*. The leader assigns these roles
//! in an *order*, whose *epoch* rises when a role changes, and whose *version* rises with every change. In a
//! *handover*, the writer stops and sends a last round, after which it is *sealed*. In a *takeover*, the
//! standby replaces a writer that seems lost, but may only be cut off. Times are read from the node's own
//! clock, which must count while its machine sleeps.
//!
//! There are never two writers, because:
//!
//! 1. A writer runs only until [`LEASE`] after it has *sent* a request that the leader or its standby has
//!    granted.
//! 2. The leader grants none after the takeover is committed, and the standby none after it has stored that
//!    order.
//! 3. The standby is promoted only when [`FENCE_TIME`] has passed since the last grant of each source, on the
//!    clock of that source. A source that has started counts that as a grant, and the standby also each round
//!    (rules 4 and 5). The same time since a node has stored the order is enough for it and for the leader.
//! 4. A takeover needs a copy of the present epoch. So a writer needs no lease until it completes its first
//!    round, and confirmations of an earlier standby were all requested before that round.
//! 5. A standby that shuts down may *release* the writer. Its copy then counts no more, so the writer needs
//!    no lease until it completes another round. The wait of rule 3 begins only after that round.

use serde::{Deserialize, Serialize};
use std::time::Duration;
use wharf_model::{
    StandbyOrder, StandbyPhase,
    fencing::{FENCE_TIME, LEASE, Report},
    ids::NodeId,
    planted_bugs::{self, Bug},
};

/// Part of a node in a unit. Each change must be durable before the node acts on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    node: NodeId,
    order: StandbyOrder,
    /// True if the standby may have got a copy of this epoch from this node.
    needs_lease: bool,
    /// True if the standby has all that this node has written, and this node writes no more.
    is_sealed: bool,
    /// True if this node has received a copy in this epoch.
    has_copy: bool,
    /// True if this standby has released the writer in this epoch, and has received no round since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_released: bool,
}

/// Times that a standby has measured.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// Moment up to which the copy has all writes.
    copy: Option<Sighting>,
    /// Last sign of life of the writer.
    contact: Option<Sighting>,
    /// Time after which this node has certainly granted no lease. `None` until its first grant or report.
    granted: Option<Duration>,
    /// Set while this standby takes over.
    refusal: Option<Refusal>,
}

/// Period in which a standby has refused to renew the writer's lease.
#[derive(Clone, Copy, Debug)]
struct Refusal {
    /// Version of the order that has begun the takeover.
    version: u64,
    /// Time since which the standby has certainly renewed no lease.
    since: Duration,
}

/// Event that happened `age` before `time`. A single time could not express an event from before the
/// machine's boot, at which the clock begins.
#[derive(Clone, Copy, Debug)]
struct Sighting {
    time: Duration,
    age: Duration,
}

impl Sighting {
    fn find_age(self, now: Duration) -> Duration {
        self.age.saturating_add(now.saturating_sub(self.time))
    }
}

impl Observations {
    /// Records that the copy had all writes up to `age` before `time`.
    pub fn note_copy(&mut self, time: Duration, age: Duration) {
        self.copy = Some(Sighting { time, age });
    }

    /// Records that the writer was alive `age` before `time`.
    pub fn note_contact(&mut self, time: Duration, age: Duration) {
        self.contact = Some(Sighting { time, age });
    }

    /// Records that this standby renews the lease, or is about to store a round. No report may come between
    /// [`Member::confirms`] and this call.
    pub fn note_grant(&mut self, now: Duration) {
        self.granted = Some(now);
    }
}

impl Member {
    /// Returns the stored order.
    #[must_use]
    pub fn order(&self) -> &StandbyOrder {
        &self.order
    }

    /// Returns whether the order makes this node the writer.
    #[must_use]
    pub fn is_writer(&self) -> bool {
        // Version 0 is the default, before any order has been stored.
        self.order.version > 0 && self.order.writer == self.node
    }

    /// Returns whether the standby may have a copy of this epoch from this node.
    #[must_use]
    pub fn needs_lease(&self) -> bool {
        self.needs_lease
    }

    /// Returns whether this node has received a copy in the epoch of its order.
    #[must_use]
    pub fn has_current_copy(&self) -> bool {
        self.has_copy
    }

    /// Returns whether the standby has got all that this node has written.
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    /// Adopts an order for `node`, unless it is older than the stored one.
    pub fn follow(&mut self, node: NodeId, order: &StandbyOrder) {
        if order.version <= self.order.version {
            return;
        }
        if order.epoch != self.order.epoch {
            self.needs_lease = false;
            self.has_copy = false;
            self.has_released = false;
        }
        // A new order that names this node as the writer ends its handover, so it may write again.
        if order.writer == node {
            self.is_sealed = false;
        }
        self.node = node;
        self.order = order.clone();
    }

    /// Returns the time until which tasks may use the volumes. `granted` is the latest time at which the node
    /// has sent a request that was granted.
    #[must_use]
    pub fn find_deadline(&self, granted: Option<Duration>) -> Duration {
        if !self.is_writer() || self.is_sealed {
            Duration::ZERO
        } else if self.needs_lease {
            granted.map_or(Duration::ZERO, |sent| sent + LEASE)
        } else {
            // The standby has no copy of this epoch, so it cannot take over.
            Duration::MAX
        }
    }

    /// Records that the writer is about to complete a round. If it has needed no lease so far, the time just
    /// before this call counts as granted. Returns false if the epoch is over.
    pub fn require_lease(&mut self, epoch: u64) -> bool {
        let is_current = self.is_writer() && self.order.epoch == epoch;
        self.needs_lease |= is_current;
        is_current
    }

    /// Lets this standby give up its right to take over. Returns false if it is no standby, or the roles are
    /// changing. From then on, the node must store no round that has begun before it told the writer.
    pub fn release_writer(&mut self) -> bool {
        let may_release = self.order.standby == Some(self.node) && self.order.phase == StandbyPhase::Steady;
        self.has_copy &= !may_release;
        self.has_released |= may_release;
        may_release
    }

    /// Records that the standby of `epoch` has released this writer. The writer must not have called
    /// [`Member::require_lease`] since it has sent the request with that answer.
    pub fn accept_release(&mut self, epoch: u64) -> bool {
        let is_current = self.is_writer() && self.order.epoch == epoch;
        self.needs_lease &= !is_current;
        is_current
    }

    /// Records that the standby has stored a round which began when no task used the volumes, in the handover
    /// with this version.
    pub fn seal(&mut self, version: u64) {
        self.is_sealed |=
            self.is_writer() && self.order.version == version && self.order.phase == StandbyPhase::Handover;
    }

    fn is_standby_of(&self, writer: NodeId) -> bool {
        self.order.standby == Some(self.node) && self.order.writer == writer
    }

    /// Returns whether this standby renews the lease of `caller`. The epoch is deliberately not compared. If
    /// the controllers fail when only one of the two nodes has learned of a new epoch, the writer can so keep
    /// running.
    #[must_use]
    pub fn confirms(&self, caller: NodeId) -> bool {
        // Tests activate this bug to prove that the simulation detects it.
        let is_taking_over = self.order.phase == StandbyPhase::Takeover
            && !planted_bugs::is_active(Bug::StandbyKeepsConfirming);
        self.is_standby_of(caller) && !is_taking_over
    }

    /// Returns whether this standby takes a round of `caller`. It does during a takeover, too, which then
    /// loses less.
    #[must_use]
    pub fn accepts_round(&self, caller: NodeId, epoch: u64) -> bool {
        self.is_standby_of(caller) && self.order.epoch == epoch
    }

    /// Records a complete round. Returns false if it is no longer accepted.
    pub fn store_round(&mut self, caller: NodeId, epoch: u64) -> bool {
        let is_accepted = self.accepts_round(caller, epoch);
        self.has_copy |= is_accepted;
        self.has_released &= !is_accepted;
        is_accepted
    }

    /// Records that this standby has lost its copy, so that it cannot take over before the next round.
    pub fn forget_copy(&mut self) {
        self.has_copy = false;
    }

    /// Returns the report for the leader. The wait of a takeover begins with the first report about it.
    pub fn report(&self, observations: &mut Observations, now: Duration) -> Report {
        let StandbyOrder { version, epoch, phase, standby, .. } = self.order;
        let is_taking_over =
            phase == StandbyPhase::Takeover && standby == Some(self.node) && !self.has_released;
        let refusing_since = match observations.refusal {
            Some(refusal) if refusal.version == version => refusal.since,
            _ => now,
        };
        observations.refusal = is_taking_over.then_some(Refusal { version, since: refusing_since });
        // An earlier process may have granted leases until now.
        let granted = *observations.granted.get_or_insert(now);
        Report {
            version,
            epoch,
            is_sealed: self.is_sealed,
            has_fenced: is_taking_over && now >= refusing_since + FENCE_TIME,
            has_outlasted_grants: is_taking_over && now >= granted + FENCE_TIME,
            has_released: self.has_released,
            copy_age: if self.has_copy { observations.copy.map(|copy| copy.find_age(now)) } else { None },
            silence: observations.contact.map(|contact| contact.find_age(now)),
            ..Report::default()
        }
    }
}
