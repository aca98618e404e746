//! The decisions of the primary of a replicated image registry. The leader's module `registry_roles` has the
//! guarantees.
//!
//! The *possible successors* are the standbys that the leader has recorded as in sync, and those that the
//! primary has proposed as such, because the leader may record a proposal at any moment. The primary
//!
//! * acknowledges a write only when all possible successors have copied it (`acknowledge`)
//! * serves only with a lease, from the leader or from all possible successors (`may_serve`)
//! * leaves slow or silent standbys out of its next proposal, so that they stop blocking writes
//!   (`propose_in_sync`)

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use wharf_model::{RegistryReplica, RegistryRoles};

/// Time for which the primary may serve after the leader or the standbys have confirmed its role.
pub const LEASE: Duration = Duration::from_secs(4);
/// Time for which a new primary waits before it serves. It exceeds `LEASE`, because clocks run at different
/// rates.
pub const TAKEOVER_DELAY: Duration = Duration::from_millis(4500);
/// Time without a heartbeat after which writes stop waiting for a standby.
const SILENCE: Duration = Duration::from_secs(10);

/// Knowledge of one process about one epoch, the period in which it is the primary. A *position* counts the
/// changes of the primary's store.
#[derive(Debug)]
pub struct Primary {
    roles: RegistryRoles,
    /// Time at which the lease of the previous primary has certainly expired.
    serves_from: Duration,
    /// Start of the last request that the leader has answered.
    confirmed: Option<Duration>,
    /// Position that each standby has copied.
    copied: BTreeMap<RegistryReplica, u64>,
    /// For each standby, when the primary sent the last response that the standby has confirmed. A lease from
    /// the standby begins at that time.
    heard: BTreeMap<RegistryReplica, Duration>,
    /// Highest position for which a write has waited too long.
    overdue: Option<u64>,
    /// Standbys that the leader may record as in sync at any time, until the version of the roles changes.
    proposed: BTreeSet<RegistryReplica>,
    /// Highest position of an acknowledged write.
    acknowledged: u64,
}

impl Primary {
    /// Begins an epoch. The first epoch has no predecessor to wait for.
    #[must_use]
    pub fn new(roles: RegistryRoles, now: Duration) -> Self {
        let serves_from = if roles.epoch == 0 { now } else { now + TAKEOVER_DELAY };
        Primary {
            roles,
            serves_from,
            confirmed: None,
            copied: BTreeMap::new(),
            heard: BTreeMap::new(),
            overdue: None,
            proposed: BTreeSet::new(),
            acknowledged: 0,
        }
    }

    /// Returns the roles that the leader has sent last.
    #[must_use]
    pub fn roles(&self) -> &RegistryRoles {
        &self.roles
    }

    /// Records the leader's response to a report that was sent at `asked`. This renews the lease.
    pub fn confirm(&mut self, roles: RegistryRoles, asked: Duration) {
        // The leader ignores proposals that were made for another version, so it can no longer record them.
        if roles.version != self.roles.version {
            self.proposed.clear();
        }
        self.heard.retain(|standby, _| roles.standbys.contains(standby));
        self.copied.retain(|standby, _| roles.standbys.contains(standby));
        self.roles = roles;
        self.confirmed = Some(asked);
    }

    /// Records that a standby has everything up to `position`.
    pub fn record_copy(&mut self, standby: &RegistryReplica, position: u64) {
        self.copied.insert(standby.clone(), position);
    }

    /// Records that a standby still followed this primary when it got a response from the time `sent`.
    pub fn record_heartbeat(&mut self, standby: &RegistryReplica, sent: Duration) {
        self.heard.insert(standby.clone(), sent);
    }

    /// Records that the write at `position` has waited too long. `propose_in_sync` then drops the standbys
    /// that lack this write, even if they still send heartbeats.
    pub fn mark_overdue(&mut self, position: u64) {
        self.overdue = self.overdue.max(Some(position));
    }

    /// Returns whether it is certain that no other replica serves.
    #[must_use]
    pub fn may_serve(&self, now: Duration) -> bool {
        let is_valid = |granted: Duration| now < granted + LEASE;
        let has_granted = |standby| self.heard.get(standby).is_some_and(|sent| is_valid(*sent));
        now >= self.serves_from
            && (self.confirmed.is_some_and(is_valid) || self.list_successors().all(has_granted))
    }

    /// Returns whether the write at `position` can be acknowledged, and if so, records that it is.
    pub fn acknowledge(&mut self, position: u64) -> bool {
        let is_safe = self.list_successors().all(|standby| self.has_copied(standby, position));
        if is_safe {
            self.acknowledged = self.acknowledged.max(position);
        }
        is_safe
    }

    /// Returns the standbys that the next report proposes as being in sync:
    ///
    /// * those that are in sync and keep up, which means that they send heartbeats and lack no overdue write
    /// * other standbys that keep up and have every acknowledged write
    /// * those that were proposed earlier for this version of the roles
    pub fn propose_in_sync(&mut self, now: Duration) -> BTreeSet<RegistryReplica> {
        let keeps_up = |standby: &&RegistryReplica| {
            now < *self.heard.get(*standby).unwrap_or(&self.serves_from) + SILENCE
                && self.overdue.is_none_or(|position| self.has_copied(standby, position))
        };
        let RegistryRoles { standbys, in_sync, .. } = &self.roles;
        let is_complete = |standby: &&RegistryReplica| self.has_copied(standby, self.acknowledged);
        let added: Vec<_> =
            standbys.difference(in_sync).filter(keeps_up).filter(is_complete).cloned().collect();
        let kept: BTreeSet<_> = in_sync.iter().filter(keeps_up).cloned().collect();
        self.proposed.extend(added);
        &kept | &self.proposed
    }

    /// Returns the possible successors.
    fn list_successors(&self) -> impl Iterator<Item = &RegistryReplica> {
        self.roles.in_sync.union(&self.proposed)
    }

    fn has_copied(&self, standby: &RegistryReplica, position: u64) -> bool {
        self.copied.get(standby).is_some_and(|copied| *copied >= position)
    }
}
