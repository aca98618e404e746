//! Durable state of a node in one unit. A change takes effect only after it is on the disk.

use crate::{Member, find_round_time, stored::StoredRecord};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use wharf_model::{
    fencing::Leftover,
    ids::{NodeId, Timestamp},
};

/// Durable state of this node in a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredRecord", into = "StoredRecord")]
pub struct Record {
    /// The latest order's epoch and nodes, and this node's state in the fencing protocol.
    pub member: Member,
    /// The leader's wishes.
    pub wanted: Wanted,
    /// This node's own knowledge of its data.
    pub held: Held,
}

/// Part of a record that only the leader's answers change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Role of this node.
    pub role: Role,
    /// Volumes of the last order.
    pub volumes: Vec<String>,
    /// Volumes in [`Held::known`] that no other node has.
    pub own: BTreeSet<String>,
    /// Size limits of the volumes in [`Held::known`], in bytes.
    pub size_limits: BTreeMap<String, u64>,
    /// Further node that renews the lease, and its address, which is empty if it is unknown.
    pub arbiter: Option<(NodeId, String)>,
}

/// Role of a node in a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// Its tasks use the volumes.
    Writer(Writer),
    /// It receives the writer's rounds.
    Standby {
        /// True if it has to release the writer from the lease when its machine shuts down.
        releases_writer: bool,
    },
    /// It has no role any more, but keeps its last order.
    Leftover {
        /// Tells whether a user has removed the volumes.
        verdict: Leftover,
        /// Present if it was the writer. The leader may give it the same order again.
        writer: Option<Writer>,
    },
}

impl Default for Role {
    /// A node without an order writes nothing, and its `Member` accepts no round.
    fn default() -> Self {
        Role::Standby { releases_writer: false }
    }
}

/// Part of an order that only concerns the writer. The names of the fields are stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Writer {
    /// True if the data of all volumes must be in the store already.
    pub was_copied: bool,
    /// Volumes that have joined since the last confirmed copy. `was_copied` does not apply to them.
    pub joining: Vec<String>,
    /// Volumes that no standby has copied yet, and of which the writer has had data.
    pub existing_volumes: Vec<String>,
    /// Address of the standby; empty if it is unknown.
    pub address: String,
    /// True if the leader has confirmed that the standby has a copy of the present epoch.
    pub standby_has_copy: bool,
}

impl Writer {
    /// Returns whether the data of a volume of the order must be in the store already.
    pub(crate) fn expects_data(&self, name: &str) -> bool {
        self.was_copied && !self.joining.iter().any(|joining| joining == name)
    }
}

/// Part of a record that says what this node has, in whichever role. The names of the fields are stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Held {
    /// Volumes of all orders so far, whose data may still be in the store.
    pub known: BTreeSet<String>,
    /// Volumes in `known` that a user has removed.
    pub removed: BTreeSet<String>,
    /// Volumes of the order that this node has had in the store as their writer.
    pub(crate) seen: BTreeSet<String>,
    /// Last complete round that both nodes have had.
    pub copy: Option<String>,
    /// Value of `copy` when it, or later data, was last put aside.
    pub(crate) kept_copy: Option<String>,
    /// Last epoch before the present one in which this node has received a copy.
    pub copy_epoch: u64,
    /// On a standby, the wall-clock time up to which `copy` has all writes.
    pub(crate) copied_at: Option<Timestamp>,
    /// On a standby, the wall-clock time of the last contact with the writer.
    pub contacted_at: Option<Timestamp>,
    /// Last epoch in which this node was the writer.
    pub(crate) written_epoch: u64,
    /// True from the promotion of this node until `live` has the data of `copy`, even if its role changes.
    pub(crate) awaits_promotion: bool,
    /// Epoch in which this writer has found later data on its standby.
    pub(crate) outdated_epoch: Option<u64>,
    /// True if this writer lacks a round that the leader knows on another node.
    pub(crate) lacks_required_round: bool,
    /// Data that was put aside in the store, by the name of its subvolume.
    pub former: BTreeMap<String, FormerCopy>,
}

/// Entry of a record for a subvolume that was put aside. The names of the fields are stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FormerCopy {
    /// Name under which users see it.
    pub snapshot: String,
    /// Time of the data, if it is known.
    pub time: Option<Timestamp>,
    /// Number of its links; 0 until they are made. From then on, a missing link means that the data is not
    /// wanted.
    pub volumes: usize,
    /// True once none of its data needs the store.
    pub is_saved: bool,
}

impl Record {
    /// Returns whether this node is the writer. `member` does not tell, because a node keeps its last order
    /// after it has lost its role.
    #[must_use]
    pub fn is_active_writer(&self) -> bool {
        matches!(self.wanted.role, Role::Writer(_))
    }

    /// Returns the leader's verdict, if this node has no role in the unit any more.
    #[must_use]
    pub fn find_leftover(&self) -> Option<Leftover> {
        match self.wanted.role {
            Role::Leftover { verdict, .. } => Some(verdict),
            Role::Writer(_) | Role::Standby { .. } => None,
        }
    }

    /// Returns the writer's part of the last order, if that has made this node the writer.
    #[must_use]
    pub fn find_writer_order(&self) -> Option<&Writer> {
        match &self.wanted.role {
            Role::Writer(writer) => Some(writer),
            Role::Leftover { writer, .. } => writer.as_ref(),
            Role::Standby { .. } => None,
        }
    }

    /// Returns whether this node is the writer, and another node has later data. What the standby itself has
    /// offered counts only in its epoch, because the standby then puts its copy aside.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_active_writer()
            && (self.held.lacks_required_round || self.held.outdated_epoch == Some(self.member.order().epoch))
    }

    /// Returns the time until which tasks may run. `granted` is the latest time at which this node has sent a
    /// request for the lease that was granted.
    #[must_use]
    pub fn find_deadline(&self, granted: Option<Duration>) -> Duration {
        let Wanted { role, volumes, own, .. } = &self.wanted;
        match role {
            Role::Writer(_) | Role::Standby { .. } => self.member.find_deadline(granted),
            // The unit has ended, and its volumes stay on this node without a standby. No other node has
            // them, so their tasks need no lease.
            Role::Leftover { writer: Some(_), .. } if volumes.iter().all(|name| own.contains(name)) => {
                Duration::MAX
            }
            // This node was not the writer, or another node has a volume now, so no task may run here.
            Role::Leftover { .. } => Duration::ZERO,
        }
    }

    /// Returns the last complete round, unless it was put aside already, or is older than data that was.
    #[must_use]
    pub fn find_unkept_copy(&self) -> Option<&str> {
        if self.held.copy == self.held.kept_copy { None } else { self.held.copy.as_deref() }
    }

    /// Returns the epoch in which this node has received or sent its last complete round.
    #[must_use]
    pub fn find_copy_epoch(&self) -> u64 {
        if self.member.has_current_copy() {
            self.member.order().epoch
        } else {
            self.held.copy_epoch.max(self.held.written_epoch)
        }
    }

    /// Returns the time in the name of the last complete round.
    #[must_use]
    pub fn find_round_time(&self) -> Option<Timestamp> {
        self.held.copy.as_deref().and_then(find_round_time)
    }

    /// Returns the earliest time of the data that this node has written. That is after its last round, so
    /// that the standby's copy of this round does not count as equally good.
    pub(crate) fn find_written_time(&self) -> Option<Timestamp> {
        self.find_round_time().map(|time| time.plus_millis(1))
    }

    /// Returns the time for the last complete round as a former copy. It is compared with the time of the
    /// data that the writer keeps, and a restarted writer knows only when it has made that round. The later
    /// contacts of an idle volume would let this copy pass for the better one.
    #[must_use]
    pub fn find_kept_time(&self, now: Timestamp) -> Option<Timestamp> {
        self.find_round_time().filter(|time| *time <= now).or_else(|| self.find_copy_time(now))
    }

    /// Returns the time of the data in the last complete round.
    pub(crate) fn find_copy_time(&self, now: Timestamp) -> Option<Timestamp> {
        let (round, copied_at) = (self.find_round_time(), self.held.copied_at);
        // The times of rounds only grow, so they stay ahead after the writer's clock has jumped once. A node
        // that has received the round knows better.
        let is_received = copied_at.is_some() && self.find_copy_epoch() > self.held.written_epoch;
        if is_received && round > Some(now) { copied_at } else { copied_at.max(round) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_received_copy_is_not_dated_by_a_clock_that_was_ahead() {
        let now = Timestamp(1_800_000_000_000);
        let round = crate::name_round(now.plus_millis(3_600_000), &[], 1);
        let held = Held { copy: Some(round), copied_at: Some(now), copy_epoch: 1, ..Held::default() };
        let record = Record { held, ..Record::default() };
        assert_eq!([record.find_copy_time(now), record.find_kept_time(now)], [Some(now); 2]);
    }
}
