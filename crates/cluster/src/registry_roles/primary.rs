//! The primary's decisions: when it serves, when a write is safe, and which standbys are in sync.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{LEASE, TAKEOVER_DELAY};
use crate::model::{RegistryReplica, RegistryRoles};

/// Lag from which writes stop waiting for a standby.
const MAX_LAG: Duration = Duration::from_secs(10);
/// The same if no other standby keeps up. Clients wait 30 seconds for a response.
const MAX_LAG_OF_LAST: Duration = Duration::from_secs(20);

/// Knowledge of one process about one epoch in which it is the primary. Positions count changes of its store.
#[derive(Debug)]
pub struct Primary {
    roles: RegistryRoles,
    serves_from: Duration,
    /// Start of the last request that the leader has answered.
    confirmed: Option<Duration>,
    /// Position that each standby has copied, and the time at which this was the newest position.
    copied: BTreeMap<RegistryReplica, (u64, Duration)>,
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
            proposed: BTreeSet::new(),
            acknowledged: 0,
        }
    }

    /// Returns the roles that the leader has sent last.
    #[must_use]
    pub fn roles(&self) -> &RegistryRoles {
        &self.roles
    }

    /// Records the leader's response to a report that was sent at `asked`.
    pub fn confirm(&mut self, roles: RegistryRoles, asked: Duration) {
        if roles.version != self.roles.version {
            self.proposed.clear();
        }
        self.copied.retain(|standby, _| roles.standbys.contains(standby));
        self.roles = roles;
        self.confirmed = Some(asked);
    }

    /// Records that a standby has everything up to `position`, which the primary has sent at `sent`.
    pub fn record_copy(&mut self, standby: &RegistryReplica, position: u64, sent: Duration) {
        self.copied.insert(standby.clone(), (position, sent));
    }

    /// Returns whether it is certain that no other replica serves.
    #[must_use]
    pub fn may_serve(&self, now: Duration) -> bool {
        let is_valid = |granted: Duration| now < granted + LEASE;
        let has_granted = |standby| self.copied.get(standby).is_some_and(|(_, sent)| is_valid(*sent));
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

    /// Returns the standbys that the next report proposes as being in sync.
    pub fn propose_in_sync(&mut self, now: Duration) -> BTreeSet<RegistryReplica> {
        let is_within = |standby: &RegistryReplica, lag: Duration| {
            now < self.copied.get(standby).map_or(self.serves_from, |(_, sent)| *sent) + lag
        };
        let RegistryRoles { standbys, in_sync, .. } = &self.roles;
        let is_ready = |standby: &&RegistryReplica| {
            is_within(standby, LEASE) && self.has_copied(standby, self.acknowledged)
        };
        let added: Vec<_> = standbys.difference(in_sync).filter(is_ready).cloned().collect();
        let is_any_current = in_sync.iter().any(|standby| is_within(standby, MAX_LAG));
        let lag = if is_any_current { MAX_LAG } else { MAX_LAG_OF_LAST };
        let kept: BTreeSet<_> = in_sync.iter().filter(|standby| is_within(standby, lag)).cloned().collect();
        self.proposed.extend(added);
        &kept | &self.proposed
    }

    fn list_successors(&self) -> impl Iterator<Item = &RegistryReplica> {
        self.roles.in_sync.union(&self.proposed)
    }

    fn has_copied(&self, standby: &RegistryReplica, position: u64) -> bool {
        self.copied.get(standby).is_some_and(|(copied, _)| *copied >= position)
    }
}
