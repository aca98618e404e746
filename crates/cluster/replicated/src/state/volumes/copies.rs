//! Lists the copies of a volume, and keeps it from starting on empty or older data while a better copy is
//! known.
//!
//! A *home* is a node whose data the volume's tasks use. What nodes report about their copies can only make a
//! volume wait, or give advice to a person. It never places a volume, and never deletes anything. The
//! copies of a node that is not credible are only listed.

use crate::state::{
    Rejection, RejectionKind, State,
    domain::{change, get_mut},
};
use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};
use wharf_model::{
    CopyRole, Node, NodeState, StandbyPhase, Volume,
    error::Obstacle,
    ids::{NodeId, Timestamp},
    level::Level,
    planted_bugs::{self, Bug},
};
use wharf_units::CommandLine;

/// Largest number of copies that a message names.
const MAX_NAMED_COPIES: usize = 5;

/// Complete copy of a volume on a node of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct KnownCopy<'a> {
    /// Node that has it.
    pub node: &'a Node,
    /// Purpose. Data that a node has under the name of a volume that is elsewhere counts as `Former`.
    pub role: CopyRole,
    /// Name of the snapshot that has the data; empty if it is in none.
    pub snapshot: &'a str,
    /// Time of the data; `None` if it follows the writes, or if the time is unknown.
    pub time: Option<Timestamp>,
    /// Epoch in which the data was last written or received; 0 if it is unknown.
    pub epoch: u64,
    /// True for a writer whose standby has later data.
    pub is_outdated: bool,
}

impl KnownCopy<'_> {
    /// Describes the copy for users: `a2 (former, 5 min old)`.
    #[must_use]
    pub fn describe(&self, now: Timestamp) -> String {
        let age = match self.time.map(|time| now.duration_since(time).as_secs()) {
            Some(seconds) if seconds < 120 => format!("{seconds} s old"),
            Some(seconds) if seconds < 7200 => format!("{} min old", seconds / 60),
            Some(seconds) if seconds < 172_800 => format!("{} h old", seconds / 3600),
            Some(seconds) => format!("{} days old", seconds / 86_400),
            None if self.role == CopyRole::Former => "of unknown age".to_owned(),
            None => "current".to_owned(),
        };
        let kind = format!("{} {}", self.role.as_str(), self.snapshot);
        format!("{} ({}, {age})", self.node.name, kind.trim_end())
    }

    /// Returns the command that starts the volume `name` from this copy.
    #[must_use]
    pub fn format_command(&self, name: &str) -> String {
        CommandLine::wharf(self.list_arguments(name)).to_string()
    }

    /// Returns the arguments of that command.
    pub(crate) fn list_arguments<'b>(&'b self, name: &'b str) -> Vec<&'b str> {
        let mut arguments = vec!["volume", "use", name, "--node", &self.node.name];
        if !self.snapshot.is_empty() {
            arguments.extend(["--snapshot", self.snapshot]);
        }
        arguments
    }

    /// Returns whether this is what its node has in the volume's own directory.
    fn is_in_place(&self) -> bool {
        self.snapshot.is_empty() && self.role != CopyRole::Standby
    }

    /// Returns whether this copy is known to have later data than `other`.
    fn is_newer_than(&self, other: &KnownCopy<'_>) -> bool {
        if self.role == CopyRole::Snapshot || other.role == CopyRole::Snapshot {
            return self.role != CopyRole::Snapshot;
        }
        if self.epoch > 0 && other.epoch > 0 && self.epoch != other.epoch {
            return self.epoch > other.epoch;
        }
        // An epoch has one writer, so the times of its copies can be compared.
        let is_later = self.epoch > 0
            && self.epoch == other.epoch
            && !other.snapshot.is_empty()
            && (self.is_current_standby() || (other.time.is_some() && self.time > other.time));
        match self.role {
            CopyRole::Live => !self.is_outdated && !other.snapshot.is_empty(),
            CopyRole::Standby => other.is_outdated || is_later,
            CopyRole::Former | CopyRole::Snapshot => {
                is_later || (other.is_outdated && self.epoch == other.epoch)
            }
        }
    }

    fn is_current_standby(&self) -> bool {
        self.role == CopyRole::Standby && self.time.is_none()
    }
}

impl State {
    /// Returns all copies of a volume: those of its homes, then the best other ones, and snapshots last.
    #[must_use]
    pub fn list_copies<'a>(&'a self, volume: &'a Volume) -> Vec<KnownCopy<'a>> {
        let create = |node: &'a Node, role: CopyRole| {
            // The data of a node that does not answer is as old as its last sign of life.
            let is_silent = role != CopyRole::Former && node.status.state != NodeState::Ready;
            let time = is_silent.then_some(node.status.since);
            KnownCopy { node, role, snapshot: "", time, epoch: 0, is_outdated: false }
        };
        let copied = volume.standby.as_deref().filter(|record| record.has_copy);
        let mut copies = Vec::new();
        let homes = volume.data.list_homes().filter_map(|id| self.node(id));
        // An old agent does not report its volumes.
        let homes =
            homes.filter(|node| node.volumes.held.is_none() || node.volumes.has_data_of(&volume.name));
        for node in homes.chain(self.nodes_with_copies(volume)) {
            // What a writer has outside of its store is not the data that its tasks have used last.
            let is_home = volume.data.is_on(node.id) && !self.has_lost_store(volume, node.id);
            let mut copy = create(node, if is_home { CopyRole::Live } else { CopyRole::Former });
            if let Some(reported) = volume.find_reported_copy(node.id, CopyRole::Live) {
                copy.time = reported.time.or(copy.time);
                copy.epoch = reported.epoch;
                let record = volume.standby.as_deref();
                let is_current = record.is_some_and(|record| record.order.epoch == reported.epoch)
                    || volume.find_ended_order().is_some();
                copy.is_outdated = is_home && is_current && reported.is_outdated;
                // Such a writer follows a new order, but its data is older than a copy of an earlier epoch.
                if copy.is_outdated
                    && copied.is_none()
                    && let Some(round) = record.and_then(|record| record.known_round.as_ref())
                {
                    copy.epoch = round.epoch;
                }
            }
            copies.push(copy);
        }
        let standby = copied.and_then(|record| self.node(record.order.standby?));
        if let Some((record, node)) = copied.zip(standby) {
            let copy = create(node, CopyRole::Standby);
            let reported = volume.find_reported_copy(node.id, CopyRole::Standby).and_then(|copy| copy.time);
            let time = reported.or(record.delay.as_ref().and_then(|delay| delay.copied)).or(copy.time);
            copies.push(KnownCopy { time, epoch: record.order.epoch, ..copy });
        }
        for (node, reported) in
            volume.data.list_reported().filter_map(|(id, all)| Some((self.node(id)?, all)))
        {
            for copy in reported {
                let is_standby = standby.is_some_and(|standby| standby.id == node.id);
                if copy.role == CopyRole::Live || (copy.role == CopyRole::Standby && is_standby) {
                    continue;
                }
                // A returned writer only knows the time of its last round, but the failover that of its end.
                // An older disk has ended long before the failover.
                let mut failovers = volume.standby_history.failovers.iter();
                let failover =
                    failovers.find(|failover| failover.snapshot == copy.snapshot && !failover.was_outdated);
                let end = failover.map(|failover| failover.copied.plus_millis(failover.loss.0));
                let known = create(node, copy.role);
                let time = end.or(copy.time).or(known.time);
                copies.push(KnownCopy { snapshot: &copy.snapshot, time, epoch: copy.epoch, ..known });
            }
        }
        if planted_bugs::is_active(Bug::FormerCopyIgnored) {
            copies.retain(|copy| copy.role != CopyRole::Former || copy.snapshot.is_empty());
        }
        copies.sort_by_key(|copy| {
            let age = (copy.epoch, copy.is_current_standby(), copy.time);
            Reverse((copy.role == CopyRole::Live, copy.role != CopyRole::Snapshot, age))
        });
        copies
    }

    /// Returns whether the copies that a node reports may make a volume wait, or be advised. A recovered
    /// state has forgotten roles, so it believes each node.
    fn is_credible_about_copies(&self, node: &Node, volume: &Volume) -> bool {
        let history = &volume.standby_history;
        volume.standby.as_ref().is_some_and(|record| record.order.standby == Some(node.id))
            || history.former_nodes.contains(&node.id)
            || history.expects_data
            || self.cluster().is_some_and(|cluster| !cluster.restores.is_empty())
            || self.is_credible_about_volume(node, &volume.name)
    }

    /// Returns the best copy with which a volume could go on without its homes.
    #[must_use]
    pub fn find_spare_copy<'a>(&'a self, volume: &'a Volume) -> Option<KnownCopy<'a>> {
        let is_spare = |copy: &KnownCopy<'_>| copy.role != CopyRole::Snapshot && !copy.is_in_place();
        let mut spares = self.list_copies(volume).into_iter().filter(is_spare);
        spares.find(|copy| self.is_credible_about_copies(copy.node, volume))
    }

    /// Returns a copy with later data than the volume would start with. That happens if its writer has an
    /// older disk, or if a recovered state has missed a failover whose new writer is gone.
    #[must_use]
    pub fn find_newer_copy<'a>(&'a self, volume: &'a Volume) -> Option<KnownCopy<'a>> {
        if !volume.data.has_reported_copies() {
            return None;
        }
        let in_place = self.list_copies(volume).into_iter().filter(KnownCopy::is_in_place);
        let best = in_place.max_by_key(|copy| (copy.is_outdated, copy.epoch))?;
        let may_have_missed_failover = volume.standby_history.expects_data
            && best.epoch > 0
            && !planted_bugs::is_active(Bug::MissedFailoverIgnored);
        self.find_spare_copy(volume)
            .filter(|spare| best.is_outdated || (may_have_missed_failover && spare.epoch > best.epoch))
    }

    /// Returns whether another node has a later copy than the data with which `id` has returned. Until `id`
    /// has reported its epoch, the end of its role shows that.
    pub(crate) fn has_superseded_data(&self, volume: &Volume, id: NodeId) -> bool {
        let epoch = volume.find_reported_copy(id, CopyRole::Live).map_or(0, |copy| copy.epoch);
        let is_comparable = epoch > 0 || volume.standby_history.former_nodes.contains(&id);
        self.level() >= Level::VOLUME_COPIES
            && is_comparable
            && self.find_spare_copy(volume).is_some_and(|spare| spare.node.id != id && spare.epoch > epoch)
    }

    /// Returns whether a node has had data of a volume, so that it must not create the volume anew. A volume
    /// that a standby has copied is left to the rules of its unit.
    #[must_use]
    pub fn expects_data_on(&self, volume: &Volume, id: NodeId) -> bool {
        let name = &volume.name;
        let was_copied =
            volume.standby.as_ref().is_some_and(|record| record.was_copied && !record.joining.contains(name));
        let is_plain = volume.spec.is_directory() && volume.find_origin().is_none() && !was_copied;
        // The agent removes a new volume whose first task does not start.
        let was_used = volume.data.is_on(id) && !volume.data.is_reserved_on(id) && !volume.removing;
        let had_data = volume.data.has_vanished_on(id)
            || self.node(id).is_some_and(|node| node.volumes.has_data_of(name));
        self.level() >= Level::VOLUME_COPIES && is_plain && was_used && had_data
    }

    /// Returns the command that lets a volume start empty on a node on which its data is missing.
    #[must_use]
    pub fn format_empty_start(&self, volume: &Volume, node: NodeId) -> String {
        let force = if self.needs_forced_empty_start(volume) { " --force" } else { "" };
        let command = format!("wharf volume use {} --node {}", volume.name, self.node_name(node));
        command + force
    }

    /// Returns whether an empty start of a volume needs `--force`, because it would ignore a known copy.
    #[must_use]
    pub fn needs_forced_empty_start(&self, volume: &Volume) -> bool {
        self.list_copies(volume).iter().any(|copy| copy.role != CopyRole::Snapshot)
    }

    /// Checks that a volume of which no node has data may be created empty, without asking anybody.
    pub(crate) fn check_empty_start(&self, volume: &Volume) -> Result<(), Obstacle> {
        let name = &volume.name;
        if volume.data.has_reported_copies()
            && let Some(copy) = self.find_spare_copy(volume)
        {
            return Err(Obstacle(format!(
                "volume {name} is on no node, but {} has a copy of it (to start from that: {command}; to start with \
                 an empty volume: wharf volume use {name} --node OTHER --force; upgrade the client if it \
                 lacks that option)",
                copy.node.name,
                command = copy.format_command(name)
            )));
        }
        if volume.data.is_awaited() {
            return Err(Obstacle(format!(
                "volume {name} had data when the cluster's backup was made, but no node has it now (join its \
                 machine again, or restore a backup of it; to start with an empty volume: wharf volume use \
                 {name} --node NODE)"
            )));
        }
        Ok(())
    }

    /// Checks that a person's choice of `node` causes no failover from a healthy writer.
    ///
    /// # Errors
    /// With the command that loses nothing.
    pub fn check_failover_needed(&self, volume: &Volume, node: NodeId) -> Result<(), Rejection> {
        let Some(record) = volume.standby.as_deref() else { return Ok(()) };
        let order = &record.order;
        let would_begin =
            record.has_copy && order.standby == Some(node) && order.phase != StandbyPhase::Takeover;
        let is_healthy =
            self.node(order.writer).is_some_and(|writer| writer.status.state == NodeState::Ready)
                && record.delay.as_ref().is_none_or(|delay| delay.loss.is_none())
                && !volume.data.is_missing_on(order.writer)
                && !volume.standby_history.expects_data
                && self.find_newer_copy(volume).is_none();
        if !would_begin || !is_healthy {
            return Ok(());
        }
        let name = &volume.name;
        let (writer, standby) = (self.node_name(order.writer), self.node_name(node));
        let remedy = ["volume", "move", name, "--to", &standby];
        Err(RejectionKind::NeedlessFailover.advise(self.level(), [&remedy], |[command]| {
            format!(
                "volume {name} would fail over and lose its last writes, although {writer} is ready; to lose \
                 nothing: {command}; to fail over nevertheless, add --force (upgrade the client if it lacks \
                 that option)"
            )
        }))
    }

    /// Checks a person's choice to start a volume with the data on `node`, or with its `snapshot`. With
    /// `is_forced`, that person has accepted empty or older data.
    ///
    /// # Errors
    /// With the better copies and their ages.
    pub fn check_copy_choice(
        &self,
        volume: &Volume,
        node: NodeId,
        snapshot: &str,
        is_forced: bool,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        // The data of other volumes is outside of the agents' directories, where they do not see it.
        if !volume.spec.is_directory() || volume.find_origin().is_some() {
            return Ok(());
        }
        let name = &volume.name;
        let copies = self.list_copies(volume);
        let matching = || copies.iter().filter(|copy| copy.node.id == node && copy.snapshot == snapshot);
        let mut copied = volume.standby.iter().filter(|record| record.has_copy);
        let takes_over = copied.any(|record| record.order.standby == Some(node));
        let chosen = matching().find(|copy| (copy.role == CopyRole::Standby) == takes_over);
        let chosen = chosen.or_else(|| matching().next());
        // Without a takeover, the node would not use its copy, and would start empty.
        if chosen.is_some_and(|copy| copy.role == CopyRole::Standby) && !takes_over {
            self.check_writer_known(volume).map_err(|obstacle| Rejection::Precondition(obstacle.0))?;
            let node = self.node_name(node);
            return Err(Rejection::Precondition(format!(
                "{node} is still putting its copy of {name} aside; try again later"
            )));
        }
        let is_better = |copy: &&KnownCopy<'_>| match chosen {
            _ if !self.is_credible_about_copies(copy.node, volume) => false,
            Some(chosen) => copy.is_newer_than(chosen),
            None => copy.role != CopyRole::Snapshot,
        };
        let Some(best) = copies.iter().find(is_better).filter(|_| !is_forced) else {
            return match chosen {
                Some(chosen) if !is_forced => self.check_compared(volume, chosen, &copies, now),
                _ => Ok(()),
            };
        };
        let better = copies.iter().filter(is_better).take(MAX_NAMED_COPIES).map(|copy| copy.describe(now));
        let better = Vec::from_iter(better).join(", ");
        let start = match chosen {
            Some(chosen) => format!("start with the older data on {}", chosen.describe(now)),
            None if snapshot.is_empty() => format!("start empty on {}", self.node_name(node)),
            None => format!("need the snapshot {snapshot}, which {} has not reported", self.node_name(node)),
        };
        let cause = format!("volume {name} would {start}, although there is better data on {better}");
        let force = "to go on nevertheless, add --force (upgrade the client if it lacks that option)";
        if best.role == CopyRole::Live {
            return Err(Rejection::Precondition(format!("{cause}; {force}")));
        }
        let remedy = best.list_arguments(name);
        Err(RejectionKind::BetterCopy.advise(self.level(), [remedy.as_slice()], |[command]| {
            format!("{cause}; to use the best copy: {command}; {force}")
        }))
    }

    /// Checks that no copy may be better than the `chosen` data, although none is known to be.
    fn check_compared(
        &self,
        volume: &Volume,
        chosen: &KnownCopy<'_>,
        copies: &[KnownCopy<'_>],
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let name = &volume.name;
        let is_recovered = volume.standby_history.expects_data;
        let mut rivals = copies.iter().filter(|copy| self.is_credible_about_copies(copy.node, volume));
        if chosen.role == CopyRole::Live {
            // The choice would end the epoch, maybe before the writer has noticed that its disk is older.
            let resumes = volume.find_ended_order().is_some() && self.check_writer_known(volume).is_ok();
            let standby = rivals.find(|copy| copy.role == CopyRole::Standby && copy.epoch == chosen.epoch);
            let Some(standby) = standby.filter(|_| resumes) else { return Ok(()) };
            return Err(Rejection::Precondition(format!(
                "volume {name} goes on by itself when {} has compared its data with the copy on {}; to skip \
                 that, add --force (upgrade the client if it lacks that option)",
                chosen.node.name,
                standby.describe(now)
            )));
        }
        if chosen.role != CopyRole::Former || !chosen.is_in_place() {
            return Ok(());
        }
        // Other data is probably older. But the node that a recovered state names may be a former writer,
        // unless that state knows a later epoch than the other data has.
        let ended_epoch = volume.find_ended_order().map_or(0, |order| order.epoch);
        let may_be_successor = is_recovered && !(1..ended_epoch).contains(&chosen.epoch);
        let rival = rivals.find(|copy| {
            (copy.role == CopyRole::Live && !may_be_successor)
                || (copy.role != CopyRole::Snapshot && chosen.epoch == 0 && copy.epoch > 0)
        });
        let Some(rival) = rival else { return Ok(()) };
        Err(Rejection::Precondition(format!(
            "volume {name} would start with the other data on {}, which may be older than the data on {}; both \
             are kept; to go on, add --force (upgrade the client if it lacks that option)",
            chosen.describe(now),
            rival.describe(now)
        )))
    }
}

/// Marks the volumes that have data in a state which is being recovered. If their nodes report none later,
/// the data may be on a node that this state does not know.
pub(crate) fn expect_present_data(state: &mut State) {
    let has_data = |volume: &&Arc<Volume>| {
        let mut homes = volume.data.list_homes().filter_map(|id| state.node(id));
        volume.spec.is_directory()
            && (volume.data.is_missing() || homes.any(|node| node.volumes.has_data_of(&volume.name)))
    };
    let names = Vec::from_iter(state.volumes().filter(has_data).map(|volume| volume.name.clone()));
    for name in names {
        change(&mut state.volumes, &name, |volume| volume.data.set_awaited(true));
    }
}

/// Ends the wait for the volumes in `held` of which `node` is a home.
pub(super) fn confirm_present_data(state: &mut State, node: NodeId, held: &BTreeSet<Arc<str>>) {
    for name in held {
        if state.volume(name).is_some_and(|found| found.data.is_awaited() && found.data.is_on(node)) {
            change(&mut state.volumes, name, |volume| volume.data.set_awaited(false));
        }
    }
}

/// Records what a node keeps when it deletes its data of a volume. If the volume lives on elsewhere, as after
/// a move, its snapshots stay. Otherwise a user has removed the volume, and all its copies go.
pub(super) fn note_deletion(state: &mut State, name: &Arc<str>, id: NodeId) {
    let lives_on = state
        .volume(name)
        .is_some_and(|volume| !volume.removing && volume.data.has_home() && !volume.data.is_on(id));
    if !lives_on {
        change(&mut state.volumes, name, |volume| volume.data.set_reported(id, &[]));
        super::identities::end_points(state, name, id);
    }
    let Some(node) = get_mut(&mut state.nodes, &id) else { return };
    if lives_on {
        node.volumes.keeps_snapshots.insert(name.clone());
    } else {
        node.volumes.keeps_snapshots.remove(name);
    }
}
