//! Record and store of one unit on a machine, after `unit.rs`, `leader.rs`, `sender.rs` and `receiver.rs` in
//! `agent/src/volumes/standby`. A round takes no time, so a store has at most one.

use super::{
    VOLUMES,
    disk::{Contents, Disk},
};
use std::{collections::BTreeSet, time::Duration};
use wharf_cluster::{
    ids::{NodeId, TaskId, Timestamp},
    model::StandbyPhase,
    standby::{
        Leftover, Member, Observations, Report, Unit, add_ancestors, find_round_time, grants_lease,
        is_writer_outdated, lacks_round, name_round,
    },
};

/// Longest time after a boot for which tasks wait until the standby has named its copy.
const CHECK_TIME: Duration = Duration::from_secs(15);

/// Tasks that have mounted a volume, with its name.
pub(super) type Users = [(TaskId, &'static str)];

fn read_clock(now: Timestamp) -> Duration {
    Duration::from_millis(now.0)
}

#[derive(Clone, Debug)]
pub(super) struct Round {
    pub(super) name: String,
    pub(super) contents: Contents,
}

/// The fields mean the same as those of the agent's `Record` and `Status`.
#[derive(Clone, Debug, Default)]
pub(super) struct Store {
    pub(super) member: Member,
    pub(super) volumes: Vec<&'static str>,
    pub(super) own: Vec<&'static str>,
    /// Volumes that must be in `live` already, according to the leader.
    pub(super) expected: Vec<&'static str>,
    /// Volumes that no standby has copied yet, and of which the writer has had data.
    pub(super) existing: Vec<&'static str>,
    pub(super) seen: BTreeSet<&'static str>,
    pub(super) live: Contents,
    pub(super) copy: Option<Round>,
    pub(super) is_copy_kept: bool,
    pub(super) written_epoch: u64,
    pub(super) seen_epoch: u64,
    pub(super) awaits_promotion: bool,
    pub(super) leftover: Option<Leftover>,
    pub(super) behind_since: Option<Timestamp>,
    /// True if the last step has found the store fit to send or to receive a round.
    pub(super) is_ready: bool,
    pub(super) blocking_tasks: Vec<TaskId>,
    copy_epoch: u64,
    standby_has_copy: bool,
    outdated_epoch: Option<u64>,
    required_round: Option<Timestamp>,
    lacks_required_round: bool,
    unchecked_until: Duration,
    granted: Option<Duration>,
    observations: Observations,
}

impl Store {
    pub(super) fn is_active_writer(&self) -> bool {
        self.member.is_writer() && self.leftover.is_none()
    }

    pub(super) fn is_outdated(&self) -> bool {
        self.is_active_writer()
            && (self.lacks_required_round || self.outdated_epoch == Some(self.member.order().epoch))
    }

    fn is_unchecked(&self, now: Timestamp) -> bool {
        self.is_active_writer()
            && self.member.order().standby.is_some()
            && read_clock(now) < self.unchecked_until
    }

    pub(super) fn has_lease(&self, now: Timestamp) -> bool {
        match self.leftover {
            None => self.member.find_deadline(self.granted) > read_clock(now),
            Some(_) => self.member.is_writer() && self.volumes.iter().all(|name| self.own.contains(name)),
        }
    }

    /// Returns whether a task may start with a volume in `live`.
    pub(super) fn admits(&self, name: &'static str, now: Timestamp) -> bool {
        let order = self.member.order();
        let stays = self.is_active_writer() && self.volumes.contains(&name);
        stays
            && !self.is_unchecked(now)
            && order.phase != StandbyPhase::Handover
            && !self.is_outdated()
            && self.has_lease(now)
    }

    pub(super) fn find_unkept_copy(&self) -> Option<&Round> {
        self.copy.as_ref().filter(|_| !self.is_copy_kept)
    }

    pub(super) fn find_copy_epoch(&self) -> u64 {
        if self.member.has_current_copy() {
            self.member.order().epoch
        } else {
            self.copy_epoch.max(self.written_epoch)
        }
    }

    pub(super) fn find_copy_time(&self) -> Option<Timestamp> {
        find_round_time(&self.copy.as_ref()?.name)
    }

    pub(super) fn boot(&mut self, now: Timestamp) {
        self.granted = None;
        self.seen_epoch = 0;
        self.required_round = None;
        self.unchecked_until = read_clock(now) + CHECK_TIME;
    }

    pub(super) fn create_report(&mut self, now: Timestamp) -> Report {
        let lacks_data =
            self.is_active_writer() && self.expected.iter().any(|name| !self.live.contains_key(name));
        let error = if lacks_data || self.is_outdated() { "its data is missing or old" } else { "" };
        let report = self.member.report(&mut self.observations, read_clock(now));
        Report {
            lacks_data,
            round_time: report.copy_age.and(self.find_copy_time()),
            is_unchecked: self.is_unchecked(now),
            awaits_promotion: self.awaits_promotion,
            blocking_tasks: self.blocking_tasks.clone(),
            error: error.to_owned(),
            ..report
        }
    }

    /// Stores the leader's order for `node`.
    pub(super) fn follow(&mut self, node: NodeId, unit: &Unit<'_>, now: Timestamp) {
        let record = unit.record;
        let order = &record.order;
        let stored = self.member.order();
        if grants_lease(order, node) {
            self.granted = Some(read_clock(now));
        }
        if order.epoch != stored.epoch && self.member.has_current_copy() {
            self.copy_epoch = stored.epoch;
        }
        self.awaits_promotion |= stored.version > 0 && order.writer == node && !self.member.is_writer();
        self.member.follow(node, order);
        if self.member.is_writer() {
            self.written_epoch = order.epoch;
        }
        self.volumes = VOLUMES.to_vec();
        self.volumes.retain(|name| unit.volumes.iter().any(|volume| *volume.name == **name));
        self.expected.clone_from(&self.volumes);
        self.expected.retain(|name| record.was_copied && !record.joining.contains(*name));
        self.seen.retain(|name| self.volumes.contains(name));
        self.standby_has_copy = record.has_copy;
        self.leftover = None;
    }

    /// Notes the round that the leader's order requires of a writer.
    pub(super) fn require_round(&mut self, round: Option<Timestamp>) {
        self.required_round = round;
        self.lacks_required_round &= round.is_some();
    }

    /// Looks for that round, and asks the leader to stop the tasks if it is missing.
    pub(super) fn compare_required_round(&mut self, users: &Users) {
        if let Some(time) = self.required_round
            && !self.live.is_empty()
        {
            let ancestors =
                Vec::from_iter(self.live.values().flat_map(|data| data.ancestors.iter().cloned()));
            self.lacks_required_round = lacks_round(&self.list_rounds(), &ancestors, time);
        }
        if self.lacks_required_round {
            let volumes = self.volumes.clone();
            self.close(&volumes, users);
        }
    }

    /// Returns whether no task uses these volumes. Asks the leader to stop those that do.
    pub(super) fn close(&mut self, names: &[&'static str], users: &Users) -> bool {
        let tasks = Vec::from_iter(users.iter().filter(|(_, name)| names.contains(name)).map(|(id, _)| *id));
        self.blocking_tasks.extend_from_slice(&tasks);
        tasks.is_empty()
    }

    fn list_rounds(&self) -> Vec<String> {
        self.copy.iter().map(|round| round.name.clone()).collect()
    }

    pub(super) fn note_ancestors(&mut self) {
        let rounds = self.list_rounds();
        self.live.values_mut().for_each(|data| add_ancestors(&mut data.ancestors, &rounds));
    }

    /// Asks the standby for the lease, and sends it a round. `standby` is `None` if it cannot be reached.
    pub(super) fn replicate(
        &mut self,
        standby: Option<&mut Disk>,
        is_slow: bool,
        users: &Users,
        now: Timestamp,
    ) {
        let order = self.member.order().clone();
        let volumes = self.volumes.clone();
        let is_due = self.is_ready && !self.member.is_sealed();
        let is_last = is_due && order.phase == StandbyPhase::Handover && self.close(&volumes, users);
        let mut was_sent = false;
        if let Some(disk) = standby
            && let Some(mut other) = disk.stores.remove(&order.unit)
        {
            if other.member.order().writer == order.writer {
                other.observations.note_contact(read_clock(now), Duration::ZERO);
            }
            if other.leftover.is_none() && other.member.confirms(order.writer) {
                self.granted = Some(read_clock(now));
            }
            was_sent = is_due && !is_slow && self.send_round(&mut other, disk, now);
            disk.stores.insert(order.unit.clone(), other);
        }
        if self.is_outdated() {
            self.close(&volumes, users);
        }
        if is_last && was_sent {
            self.member.seal(order.version);
        }
    }

    /// Sends a round to the store `other`, which belongs to `disk`. Returns whether it was stored.
    fn send_round(&mut self, other: &mut Store, disk: &mut Disk, now: Timestamp) -> bool {
        let (writer, epoch) = (self.member.order().writer, self.member.order().epoch);
        if other.leftover.is_some() || !other.is_ready || !other.member.accepts_round(writer, epoch) {
            return false;
        }
        let own = self.list_rounds();
        let offered = other.list_rounds().pop().unwrap_or_default();
        let is_own_copy = other.member.has_current_copy() || self.standby_has_copy;
        self.outdated_epoch = (is_own_copy && is_writer_outdated(&own, &offered)).then_some(epoch);
        if self.is_outdated() {
            return false;
        }
        self.unchecked_until = Duration::ZERO;
        if !own.contains(&offered) {
            disk.keep_copy(other);
        }
        if !self.member.needs_lease() {
            self.granted = Some(read_clock(now));
        }
        self.member.require_lease(epoch);
        let name = name_round(now, &own, now.0.wrapping_add(epoch));
        self.copy = Some(Round { name, contents: self.live.clone() });
        other.copy.clone_from(&self.copy);
        (self.is_copy_kept, other.is_copy_kept) = (false, false);
        other.observations.note_copy(read_clock(now), Duration::ZERO);
        other.member.store_round(writer, epoch)
    }
}
