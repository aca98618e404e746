//! State of a node in a unit that is not stored, and what follows from it: whether a task may start, and the
//! reports to the leader.

use crate::{
    Observations,
    record::{Record, Role},
};
use anyhow::{Result, bail, ensure};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use wharf_model::{
    CopyRole, StandbyPhase, VolumeCopy,
    fencing::Report,
    ids::{TaskId, Timestamp},
};

/// Minimum remaining time of the lease for a task to start.
const MIN_LEASE: Duration = Duration::from_secs(3);
/// Age that is assumed for a copy whose stored time lies in the future, because the wall clock has been set
/// back.
const UNKNOWN_AGE: Duration = Duration::from_secs(365 * 86_400);
/// Longest time after the agent's start for which new tasks wait until the standby has named its copy.
const CHECK_TIME: Duration = Duration::from_secs(15);
/// Age up to which a standby's copy is reported without a time, so that rounds do not change the state.
const CURRENT_AGE: Duration = Duration::from_secs(30);

pub(crate) const OUTDATED: &str =
    "another node has later data than this node, whose disk is older; to choose the data: wharf status";

/// One moment on both clocks of a node.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// Time on the clock that starts with the machine, and counts while it sleeps.
    pub uptime: Duration,
    /// Time on the wall clock, which outlives a reboot but can jump.
    pub wall: Timestamp,
}

/// Last round that the leader knows on another node, and that the writer therefore must have. It is not
/// stored, because it changes with each round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RequiredRound {
    /// No order has arrived since the agent's start.
    #[default]
    Unknown,
    /// The leader knows none.
    Absent,
    /// Time in the round's name.
    At(Timestamp),
}

impl From<Option<Timestamp>> for RequiredRound {
    fn from(ordered: Option<Timestamp>) -> Self {
        ordered.map_or(RequiredRound::Absent, RequiredRound::At)
    }
}

/// Progress of a standby that releases its writer from the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// It is not durable yet, so the writer must not learn of it.
    Begun,
    /// It is durable on the standby.
    Stored,
    /// The writer has stored it, too.
    Accepted,
}

/// State that is not stored. A restarted agent rebuilds it.
#[derive(Debug, Default)]
pub struct Status {
    /// On a standby, the age of its copy and the time of the last contact with the writer.
    pub observations: Observations,
    /// Volumes whose data in the store is mounted.
    pub bound: BTreeSet<String>,
    /// Volumes that could not be copied into the store. Their tasks run without a standby, rather than not at
    /// all.
    pub left_out: BTreeSet<String>,
    /// Volumes whose last copy out of the store has failed, until the next attempt.
    pub stuck: BTreeSet<String>,
    /// Tasks that the leader has to stop before the node can continue.
    pub blocking_tasks: Vec<TaskId>,
    /// Failure of the last work on the disk; empty after a success.
    pub error: String,
    /// Failure of the last round; empty after a success.
    pub round_error: String,
    /// On a writer, the epoch in which the last comparison has found that the copy differs.
    pub bad_copy_epoch: Option<u64>,
    /// Rounds from which the present data of each volume descends, as this writer has recorded them.
    pub ancestors: BTreeMap<String, Vec<String>>,
    /// The same, as the leader has passed them on.
    pub safe_ancestors: BTreeMap<String, Vec<String>>,
    /// Round that the writer's store must have, by the leader's last order.
    pub required_round: RequiredRound,
    /// On a standby whose machine shuts down, the progress of the writer's release. It then stores no round.
    pub release: Option<Release>,
    /// On a writer, the time at which it was last about to complete a round.
    pub lease_required_at: Option<Duration>,
    /// On a writer, the time at which it last accepted a release.
    pub released_at: Option<Duration>,
    /// Time until which new tasks wait for the first comparison with the standby's copy.
    pub unchecked_until: Option<Duration>,
    /// On a writer, the volumes that should be in the store, and were not found there.
    pub(crate) vanished: Vec<String>,
    /// True once the store has been compared with a required round.
    pub(crate) has_compared_round: bool,
    /// True if the store is mounted, and has no data that this node has written.
    pub(crate) can_receive: bool,
    /// Last wall-clock time at which this node was the writer, had its lease, and had the latest data.
    pub(crate) current_at: Option<Timestamp>,
    /// Last epoch in which this writer has recorded its ancestors.
    pub(crate) seen_epoch: u64,
    /// Time before which this writer begins no round.
    pub(crate) next_round: Duration,
    /// Time since which this standby has a copy only of an earlier epoch.
    pub(crate) behind_since: Option<Duration>,
}

impl Status {
    /// Returns the status of a unit whose record has just been read from the disk.
    #[must_use]
    pub fn restore(record: &Record, now: Clocks) -> Self {
        // The machine may have come back with an older disk, even one from before it became the writer.
        let mut status = Status { unchecked_until: Some(now.uptime + CHECK_TIME), ..Status::default() };
        // If the wall clock has been set back, the ages are unknown. The copy then counts as very old and the
        // contact as recent, which gives the largest estimate of the writes that a failover would lose.
        let find_age = |time: Timestamp| now.wall.0.checked_sub(time.0).map(Duration::from_millis);
        if let Some(time) = record.held.copied_at {
            status.observations.note_copy(now.uptime, find_age(time).unwrap_or(UNKNOWN_AGE));
        }
        if let Some(time) = record.held.contacted_at {
            status.observations.note_contact(now.uptime, find_age(time).unwrap_or_default());
        }
        status
    }

    /// Checks that a task may start with a volume of this unit. `deadline` is the end of the lease.
    ///
    /// # Errors
    /// With the reason why the task has to wait: a handover, a missing mount, older data, or a short lease.
    pub fn admit(&self, record: &Record, name: &str, deadline: Duration, uptime: Duration) -> Result<()> {
        // The order of a node that has lost its role is outdated, so its phase does not count.
        let is_in_handover =
            record.find_leftover().is_none() && record.member.order().phase == StandbyPhase::Handover;
        ensure!(!is_in_handover, "it is being handed over to its standby");
        if !self.bound.contains(name) {
            bail!("{}", if self.error.is_empty() { "it is not mounted yet" } else { self.error.as_str() });
        }
        self.check_is_latest(record, uptime)?;
        ensure!(
            deadline > uptime + MIN_LEASE,
            "neither the leader nor the standby confirms that this node is its writer"
        );
        Ok(())
    }

    /// Checks that a task would not start on older data than the standby has.
    fn check_is_latest(&self, record: &Record, uptime: Duration) -> Result<()> {
        ensure!(!record.is_outdated(), OUTDATED);
        ensure!(
            !self.is_unchecked(record, uptime),
            "its data is being compared with the copy of its standby"
        );
        ensure!(
            !self.awaits_round_check(record, uptime),
            "its data is being compared with the copies on other nodes"
        );
        Ok(())
    }

    /// Returns whether this writer has started lately, and has compared its store neither with its standby
    /// nor with the leader's order. Without a leader, the wait ends after a short time.
    fn awaits_round_check(&self, record: &Record, uptime: Duration) -> bool {
        let Some(deadline) = self.unchecked_until else { return false };
        let is_due = match self.required_round {
            RequiredRound::Unknown => uptime < deadline,
            RequiredRound::Absent => false,
            RequiredRound::At(_) => !self.has_compared_round,
        };
        is_due && record.is_active_writer()
    }

    /// Returns whether this writer has started lately, and has yet to find that its disk is not older.
    fn is_unchecked(&self, record: &Record, uptime: Duration) -> bool {
        record.is_active_writer()
            && record.member.order().standby.is_some()
            && self.unchecked_until.is_some_and(|time| uptime < time)
    }

    /// Notes the time of a writer's data. Its last round does not tell it, because idle volumes make none.
    pub fn note_current_data(&mut self, record: &Record, has_lease: bool, now: Clocks) {
        if record.is_outdated() {
            self.current_at = None;
        } else if has_lease && record.is_active_writer() && self.check_is_latest(record, now.uptime).is_ok() {
            self.current_at = Some(now.wall);
        }
    }

    /// Returns the sum of the size limits of the volumes in the store, if all of them have a limit.
    #[must_use]
    pub fn find_limit(&self, record: &Record) -> Option<u64> {
        let wanted = &record.wanted;
        // Volumes that have left the unit still take space in the store until they have been moved out.
        let leaving = self.bound.iter().filter(|name| !wanted.volumes.contains(name));
        let mut names = wanted.volumes.iter().chain(leaving);
        names.try_fold(0, |sum: u64, name| sum.checked_add(*wanted.size_limits.get(name)?))
    }

    /// Returns the unit's report for the leader.
    pub fn create_report(&mut self, record: &Record, uptime: Duration) -> Report {
        let lacks_data = match &record.wanted.role {
            Role::Writer(writer) => record
                .wanted
                .volumes
                .iter()
                .any(|name| writer.expects_data(name) && !self.bound.contains(name)),
            Role::Standby { .. } | Role::Leftover { .. } => !self.error.is_empty(),
        };
        let report = record.member.report(&mut self.observations, uptime);
        Report {
            has_bad_copy: self.bad_copy_epoch == Some(record.member.order().epoch),
            is_unchecked: self.is_unchecked(record, uptime),
            lacks_data,
            awaits_promotion: record.held.awaits_promotion,
            blocking_tasks: self.blocking_tasks.clone(),
            error: if self.error.is_empty() { self.round_error.clone() } else { self.error.clone() },
            round_time: report.copy_age.and(record.find_round_time()),
            ..report
        }
    }

    /// Returns the data that this node has as the writer or the standby of the unit, with its volume.
    #[must_use]
    pub fn list_copies(&self, record: &Record, has_lease: bool, now: Timestamp) -> Vec<(String, VolumeCopy)> {
        let (member, held) = (&record.member, &record.held);
        let names = record.wanted.volumes.iter().filter(|name| !held.removed.contains(*name));
        if record.is_active_writer() {
            let is_outdated = record.is_outdated();
            let create = |name: &String| VolumeCopy {
                role: CopyRole::Live,
                time: if is_outdated || !has_lease { record.find_written_time() } else { None },
                epoch: member.order().epoch,
                unit: member.order().unit.to_string(),
                is_outdated,
                ancestors: self.ancestors.get(name).cloned().unwrap_or_default(),
                ..VolumeCopy::default()
            };
            let describe = |name: &String| {
                let in_store = self.bound.contains(name).then(|| create(name));
                let copy =
                    in_store.or_else(|| self.vanished.contains(name).then(VolumeCopy::outside_store))?;
                Some((name.clone(), copy))
            };
            return names.filter_map(describe).collect();
        }
        // A copy that was put aside is listed here until it has its links. If one report lacked it, a
        // recovered state could start older data.
        let former = held.copy.as_ref().and_then(|round| held.former.get(round));
        let has_copy =
            record.find_unkept_copy().is_some() || former.is_some_and(|former| former.volumes == 0);
        // The last round of a dismissed writer is older than the data that it is putting aside.
        if !has_copy || (member.is_writer() && !member.is_sealed()) {
            return Vec::new();
        }
        let time = record.find_copy_time(now).filter(|time| now.duration_since(*time) > CURRENT_AGE);
        let copy = VolumeCopy {
            role: CopyRole::Standby,
            time,
            epoch: record.find_copy_epoch(),
            ..VolumeCopy::default()
        };
        names.map(|name| (name.clone(), copy.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Order, name_round};
    use wharf_model::{StandbyOrder, ids::NodeId};

    #[test]
    fn the_data_of_a_stopped_writer_is_later_than_its_last_round() {
        let (writer, time) = (NodeId(1), Timestamp(1_800_000_000_000));
        let roles = StandbyOrder { version: 1, writer, ..StandbyOrder::default() };
        let mut record = Record::default();
        record.follow(
            writer,
            &Order { roles, volumes: vec!["db".to_owned()], ..Order::default() },
            /* own */ &[],
        );
        record.held.copy = Some(name_round(time, &[], 1));
        let status = Status { bound: ["db".to_owned()].into(), ..Status::default() };
        let copies = status.list_copies(&record, /* has_lease */ false, time.plus_millis(60_000));
        assert!(copies[0].1.time > Some(time), "{copies:?}");
    }
}
