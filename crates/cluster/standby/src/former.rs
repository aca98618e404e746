//! Decides when a copy is put aside as a *former* copy, and when that goes
//! (docs/adr/0053-the-node-decides-whether-a-copy-goes.md). A former copy is a subvolume in the store. Users
//! see its volumes as snapshots, which are links into it.

use crate::{
    record::{FormerCopy, Record},
    step::{Change, Source, Write},
};
use std::collections::BTreeMap;
use wharf_model::{
    fencing::Leftover,
    format_standby_snapshot_name,
    ids::Timestamp,
    planted_bugs::{self, Bug},
};

/// Work on one former copy. Its subvolume goes with the data of its last volume.
#[derive(Debug)]
pub struct Tending {
    /// Name of the subvolume.
    pub key: String,
    /// Its entry in the record.
    pub former: FormerCopy,
    /// Each volume that it may have.
    pub volumes: Vec<(String, Fate)>,
}

/// Treatment of one volume's data in a former copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It becomes a snapshot, unless one has that name already. Then it is treated like `KeepIfShown`.
    Show,
    /// It stays as long as its snapshot does, which a user can remove.
    KeepIfShown,
    /// It goes together with its snapshot.
    Delete,
}

/// Part of a unit that a node may delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The node has a role, or the store has a copy that must stay.
    Nothing,
    /// The record stays, so that saved copies still go when they are superseded.
    Store,
    /// Store, record and lease.
    All,
}

impl Record {
    /// Returns the writes that put the last complete round aside, so that neither later rounds nor the end of
    /// the unit delete it. `has_round` is true if the store has that round.
    pub(crate) fn plan_keeping_copy(&self, has_round: bool, now: Timestamp) -> Vec<Write> {
        let Some(round) = self.find_unkept_copy() else { return Vec::new() };
        let is_removed = self.find_leftover() == Some(Leftover::Discard)
            || self.wanted.volumes.iter().all(|name| self.held.removed.contains(name));
        let is_dropped = self.find_leftover().is_some() && planted_bugs::is_active(Bug::LeftoverRoundDropped);
        let mut writes = Vec::new();
        if !is_removed && has_round && !is_dropped {
            let snapshot = format_standby_snapshot_name(self.find_copy_epoch(), round);
            let former = FormerCopy { snapshot, time: self.find_kept_time(now), ..FormerCopy::default() };
            writes = self.plan_keeping(Source::Round(round.to_owned()), round, former);
        }
        writes.push(Write::Record(Change::NoteKept(round.to_owned())));
        writes
    }

    /// Returns the writes that put a subvolume aside, unless `key` is there already.
    pub(crate) fn plan_keeping(&self, source: Source, key: &str, former: FormerCopy) -> Vec<Write> {
        if self.held.former.contains_key(key) {
            return Vec::new();
        }
        vec![Write::Keep(source, key.to_owned()), Write::Record(Change::SetFormer(key.to_owned(), former))]
    }

    /// Decides on each volume of a former copy. Its data goes if a user has removed the volume, or if the
    /// volume's present data descends from it, according to `ancestors`.
    #[must_use]
    pub fn plan_tending(
        &self,
        key: &str,
        former: &FormerCopy,
        ancestors: &BTreeMap<String, Vec<String>>,
    ) -> Tending {
        let choose_fate = |name: &String| {
            let is_superseded = ancestors.get(name).is_some_and(|rounds| {
                rounds.iter().any(|round| round == key) || planted_bugs::is_active(Bug::FormerCopySuperseded)
            });
            if self.held.removed.contains(name) || is_superseded {
                Fate::Delete
            } else if former.volumes == 0 {
                Fate::Show
            } else {
                Fate::KeepIfShown
            }
        };
        let volumes = self.held.known.iter().map(|name| (name.clone(), choose_fate(name))).collect();
        Tending { key: key.to_owned(), former: former.clone(), volumes }
    }

    /// Returns how much of the unit may be deleted.
    #[must_use]
    pub fn judge_removal(&self) -> Removal {
        let former = &self.held.former;
        let needs_store = self.find_unkept_copy().is_some() || former.values().any(|former| !former.is_saved);
        if self.find_leftover().is_none() || needs_store {
            Removal::Nothing
        } else if former.is_empty() {
            Removal::All
        } else {
            Removal::Store
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name_round;

    #[test]
    fn the_former_copy_of_an_idle_standby_is_older_than_the_data_of_its_writer() {
        let made = Timestamp(1_800_000_000_000);
        let now = made.plus_millis(3_600_000);
        let mut writer = Record::default();
        writer.wanted.volumes = vec!["db".to_owned()];
        writer.held.copy = Some(name_round(made, &[], 1));
        let mut standby = writer.clone();
        (standby.held.copy_epoch, standby.held.copied_at) = (1, Some(now));

        let writes = standby.plan_keeping_copy(/* has_round */ true, now);
        let Write::Record(Change::SetFormer(_, former)) = &writes[1] else { panic!("{writes:?}") };
        assert!(former.time.is_some() && former.time < writer.find_written_time(), "{former:?}");
    }
}
