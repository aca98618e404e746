//! Decisions of the writer and of its standby in a *round*, the transfer of one snapshot. They are in the
//! order in which a round needs them. The agent's `sender` and `receiver` have the messages.

use crate::{
    find_round_time, is_writer_outdated,
    record::Record,
    status::{Clocks, OUTDATED, Status},
    step::Write,
};
use anyhow::{Result, ensure};
use std::time::Duration;
use wharf_model::{
    ids::{NodeId, Timestamp},
    planted_bugs::{self, Bug},
};

/// Interval at which the time of the last contact is written to disk.
const STORE_INTERVAL: Duration = Duration::from_secs(10);
/// The same for the time of an unchanged copy. It is shorter by more than the pause between two rounds. A
/// round stores both times, so the contact then needs no write of its own.
const COPY_STORE_INTERVAL: Duration = Duration::from_secs(7);

const NOT_STANDBY: &str = "it is not the standby of this writer, or is taking over";

/// Rounds that a writer needs for its next one.
#[derive(Debug, PartialEq, Eq)]
pub struct RoundBase {
    /// Round that both nodes have, so that only the difference from it is sent.
    pub common: Option<String>,
    /// Only round that stays in the writer's store.
    pub kept: Option<String>,
}

impl RoundBase {
    /// Chooses among the writer's `own` rounds. `common` is the standby's offer, if the writer has it, too.
    #[must_use]
    pub fn choose(own: Vec<String>, common: Option<String>) -> Self {
        // Without a base, the latest round stays: it shows after a restart that the disk is not older.
        let kept = common.clone().or_else(|| own.into_iter().max_by_key(|round| find_round_time(round)));
        RoundBase { common, kept }
    }
}

/// Complete and durable round on a standby.
#[derive(Debug)]
pub struct Arrival {
    /// Node that has sent it.
    pub writer: NodeId,
    /// Epoch of that node.
    pub epoch: u64,
    /// Name of the round.
    pub name: String,
    /// Time of the standby's offer. The writer has made its snapshot afterwards.
    pub offered: Clocks,
}

impl Status {
    /// Renews the lease of `caller`. No report may be made during this call.
    ///
    /// # Errors
    /// If this node is no longer its standby.
    pub fn confirm(&mut self, record: &Record, caller: NodeId, uptime: Duration) -> Result<()> {
        if record.member.order().writer == caller {
            self.observations.note_contact(uptime, Duration::ZERO);
        }
        // `confirms` only looks at the order, which a dismissed standby keeps.
        ensure!(record.find_leftover().is_none() && record.member.confirms(caller), NOT_STANDBY);
        self.observations.note_grant(uptime);
        Ok(())
    }

    /// Checks that this standby takes a round of `caller`.
    ///
    /// # Errors
    /// With the reason for the writer.
    pub fn accept_round(&self, record: &Record, caller: NodeId, epoch: u64) -> Result<()> {
        ensure!(record.find_leftover().is_none() && record.member.accepts_round(caller, epoch), NOT_STANDBY);
        ensure!(self.can_receive, "it is not ready yet");
        ensure!(self.release.is_none(), "its machine is shutting down");
        Ok(())
    }

    /// Notes for the reports that the record names this round.
    pub fn note_arrival(&mut self, arrival: &Arrival, uptime: Duration) {
        self.observations.note_copy(arrival.offered.uptime, Duration::ZERO);
        self.observations.note_contact(uptime, Duration::ZERO);
    }
}

impl Record {
    /// Returns whether a standby has to store the time of a contact. It then knows after a restart that the
    /// writer was alive later than the copy was made.
    #[must_use]
    pub fn is_contact_outdated(&self, now: Timestamp) -> bool {
        self.held.contacted_at.is_none_or(|time| now.abs_diff(time) > STORE_INTERVAL)
    }

    /// Compares the writer's `own` rounds with the one that its standby has `offered` in `epoch`, and records
    /// the result. `is_of_epoch` is true if the standby has got it in that epoch.
    ///
    /// # Errors
    /// If another node has writes that this node lacks. The changed record has to be stored all the same.
    pub fn check_offer(
        &mut self,
        epoch: u64,
        own: &[String],
        offered: &str,
        is_of_epoch: bool,
    ) -> Result<()> {
        // A copy from an earlier epoch may be another writer's. The standby keeps it by itself. The record
        // alone does not tell: it is reverted with the disk, and gets no order after a recovery.
        let is_own_copy = is_of_epoch || self.find_writer_order().is_some_and(|order| order.standby_has_copy);
        let is_outdated =
            is_writer_outdated(own, offered) && is_own_copy && self.member.order().epoch == epoch;
        self.held.outdated_epoch = is_outdated.then_some(epoch);
        // A new round would hide that the disk is older.
        ensure!(!is_outdated && !self.held.lacks_required_round, OUTDATED);
        Ok(())
    }

    /// Returns the writes of a standby before a new round replaces its last one. That is put aside, unless
    /// the new round `is_continuation` of it. `has_round` is true if the store has the last one.
    #[must_use]
    pub fn plan_replacement(&self, is_continuation: bool, has_round: bool, now: Timestamp) -> Vec<Write> {
        if is_continuation || planted_bugs::is_active(Bug::ReplacedRoundDropped) {
            return Vec::new();
        }
        self.plan_keeping_copy(has_round, now)
    }

    /// Makes a round the copy of this standby.
    ///
    /// # Errors
    /// If the roles have changed during the round.
    pub fn store_round(&mut self, status: &Status, arrival: &Arrival, now: Timestamp) -> Result<()> {
        let is_standby = self.find_leftover().is_none() && status.release.is_none();
        ensure!(is_standby && self.member.store_round(arrival.writer, arrival.epoch), NOT_STANDBY);
        let (held, offered_at) = (&mut self.held, arrival.offered.wall);
        // To save disk writes, an unchanged copy updates the record only every `COPY_STORE_INTERVAL`.
        let is_time_outdated =
            held.copied_at.is_none_or(|time| offered_at.abs_diff(time) > COPY_STORE_INTERVAL);
        if held.copy.as_ref() != Some(&arrival.name) || is_time_outdated {
            held.copy = Some(arrival.name.clone());
            held.copied_at = Some(offered_at);
            held.contacted_at = Some(now);
        }
        Ok(())
    }
}
