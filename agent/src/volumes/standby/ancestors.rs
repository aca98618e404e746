//! Records from which *rounds* (snapshots for the standby) the data of a volume descends, and notices a
//! writer whose disk is older than its standby. The rules are in `wharf_cluster::standby`.
//!
//! ```text
//! STORE/live/.ancestors-NAME   while the volume is in a unit, so that rounds and promotions take it along
//! VOLUMES/NAME/ancestors       while it is a plain volume
//! ```
//!
//! A lost list is harmless: a former standby then keeps its copy until a user removes it.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Result, ensure};
use wharf_cluster::ids::Timestamp;
use wharf_cluster::standby::{MAX_ANCESTORS, add_ancestors, is_writer_outdated, lacks_round, name_round};
use wharf_files::{Durability, if_exists, write_atomically};
use wharf_runtime::lease::read_clock;

use super::placement::Placement;
use super::run_blocking;
use super::store::{Store, is_snapshot_name};
use super::unit::{Record, Status, Unit};
use crate::tasks::task::now;

/// Name of the list of a plain volume. It is stored on the disks of nodes.
const PLAIN_FILE: &str = "ancestors";
/// Largest number of bytes that are read of a list.
const MAX_BYTES: u64 = 4096;

const OUTDATED: &str =
    "another node has later data than this node, whose disk is older; to choose the data: wharf status";

/// Last round that the leader knows on another node, and that the writer therefore must have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RequiredRound {
    /// No order has arrived since the agent's start.
    #[default]
    Unknown,
    /// The leader knows none.
    Absent,
    /// Time in the round's name.
    At(Timestamp),
}

/// Reads a list. It may come from another node, which could have made it any kind of file. Blocks.
fn read_list(path: &Path) -> Vec<String> {
    let mut text = String::new();
    if fs::symlink_metadata(path).is_ok_and(|found| found.is_file())
        && let Ok(file) = File::options().read(true).custom_flags(libc::O_NOFOLLOW).open(path)
    {
        // After an error, the list is empty or shorter.
        let _ = file.take(MAX_BYTES).read_to_string(&mut text);
    }
    text.lines().filter(|line| is_snapshot_name(line)).take(MAX_ANCESTORS).map(str::to_owned).collect()
}

/// Stores a list, or deletes an empty one. Blocks.
fn write_list(path: &Path, rounds: &[String]) {
    let result = if rounds.is_empty() {
        if_exists(fs::remove_file(path)).map(drop)
    } else {
        write_atomically(path, rounds.join("\n").as_bytes(), 0o600, Durability::Full)
    };
    // A full volume must still be copied.
    if let Err(error) = result {
        tracing::debug!(path = %path.display(), %error, "cannot record the earlier copies of a volume");
    }
}

/// Returns the ancestors of a plain volume. Blocks.
pub(super) fn read_plain_ancestors(volumes: &Path, name: &str) -> Vec<String> {
    read_list(&volumes.join(name).join(PLAIN_FILE))
}

impl Store {
    /// Returns the names of the rounds in the store. Blocks.
    pub(super) fn list_rounds(&self) -> io::Result<Vec<String>> {
        let names =
            fs::read_dir(self.root())?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let mut rounds = names.collect::<io::Result<Vec<String>>>()?;
        rounds.retain(|name| is_snapshot_name(name));
        Ok(rounds)
    }

    /// Returns a name for the next round. Blocks.
    pub(super) fn name_next_round(&self) -> io::Result<String> {
        Ok(name_round(now(), &self.list_rounds()?, fastrand::u64(..)))
    }

    fn locate_ancestors(&self, name: &str) -> PathBuf {
        self.live().join(format!(".ancestors-{name}"))
    }

    /// Records that the data of a volume in `live` descends from these rounds. Returns all its ancestors.
    fn note_ancestors(&self, name: &str, rounds: &[String]) -> Vec<String> {
        let stored = read_list(&self.locate_ancestors(name));
        let mut ancestors = stored.clone();
        add_ancestors(&mut ancestors, rounds);
        if ancestors != stored {
            write_list(&self.locate_ancestors(name), &ancestors);
        }
        ancestors
    }
}

impl Placement<'_> {
    /// Takes the list along with a volume that moves into the store.
    pub(super) fn attach_ancestors(self, name: &str) {
        write_list(&self.store.locate_ancestors(name), &read_plain_ancestors(self.volumes, name));
        write_list(&self.volumes.join(name).join(PLAIN_FILE), &[]);
    }

    /// Takes the list along with a volume that moves out of the store.
    pub(super) fn detach_ancestors(self, name: &str) {
        let mut ancestors = read_list(&self.store.locate_ancestors(name));
        add_ancestors(&mut ancestors, &self.store.list_rounds().unwrap_or_default());
        write_list(&self.volumes.join(name).join(PLAIN_FILE), &ancestors);
        write_list(&self.store.locate_ancestors(name), &[]);
    }
}

impl Record {
    /// Returns whether this node is the writer, and another node has later data. What the standby itself has
    /// offered counts only in its epoch, because the standby then puts its copy aside.
    pub(super) fn is_outdated(&self) -> bool {
        self.is_active_writer()
            && (self.lacks_required_round || self.outdated_epoch == Some(self.member.order().epoch))
    }

    /// Checks that a task would not start on older data than the standby has.
    pub(super) fn check_is_latest(&self, status: &Status) -> Result<()> {
        ensure!(!self.is_outdated(), OUTDATED);
        ensure!(!self.is_unchecked(status), "its data is being compared with the copy of its standby");
        ensure!(
            !self.awaits_round_check(status),
            "its data is being compared with the copies on other nodes"
        );
        Ok(())
    }

    /// Returns whether this writer has started lately, and has compared its store neither with its standby
    /// nor with the leader's order. Without a leader, the wait ends after a short time.
    fn awaits_round_check(&self, status: &Status) -> bool {
        let Some(deadline) = status.unchecked_until else { return false };
        let is_due = match status.required_round {
            RequiredRound::Unknown => read_clock() < deadline,
            RequiredRound::Absent => false,
            RequiredRound::At(_) => !status.has_compared_round,
        };
        is_due && self.is_active_writer()
    }

    /// Returns whether this writer has started lately, and has yet to find that its disk is not older.
    pub(super) fn is_unchecked(&self, status: &Status) -> bool {
        self.is_active_writer()
            && self.member.order().standby.is_some()
            && status.unchecked_until.is_some_and(|time| read_clock() < time)
    }
}

impl Unit {
    /// Records that the data of these volumes descends from all rounds in the writer's store. Only the store
    /// is evidence, because it may be older than the record. The caller holds `disk`.
    pub(super) async fn note_ancestors(self: &Arc<Self>, names: Vec<String>) -> Result<()> {
        let unit = self.clone();
        let ancestors = run_blocking(move || {
            let rounds = unit.store.list_rounds()?;
            Ok(names.iter().map(|name| (name.clone(), unit.store.note_ancestors(name, &rounds))).collect())
        })
        .await?;
        self.status.lock().ancestors = ancestors;
        Ok(())
    }

    /// Records whether the store, which has the volumes `names`, lacks the round that the leader requires.
    /// The caller holds `disk`, so no round is sent meanwhile.
    pub(super) async fn compare_required_round(self: &Arc<Self>, names: Vec<String>) -> Result<()> {
        let required = self.status.lock().required_round;
        let RequiredRound::At(time) = required else { return Ok(()) };
        let unit = self.clone();
        let is_lacking = run_blocking(move || {
            let lists = names.iter().flat_map(|name| read_list(&unit.store.locate_ancestors(name)));
            Ok(lacks_round(&unit.store.list_rounds()?, &Vec::from_iter(lists), time))
        })
        .await?;
        // A person may have accepted the older data meanwhile.
        let is_required = || self.status.lock().required_round != RequiredRound::Absent;
        self.change(|record| record.lacks_required_round = is_lacking && is_required()).await?;
        self.status.lock().has_compared_round = true;
        Ok(())
    }

    /// Fails if the copy that the standby has `offered` in `epoch` has writes that this node lacks.
    pub(super) async fn check_offer(
        self: &Arc<Self>,
        epoch: u64,
        offered: &str,
        is_of_epoch: bool,
    ) -> Result<()> {
        let unit = self.clone();
        let own = run_blocking(move || unit.store.list_rounds()).await?;
        let is_behind = is_writer_outdated(&own, offered);
        // A copy from an earlier epoch may be another writer's. The standby keeps it by itself. The record
        // alone does not tell: it is reverted with the disk, and gets no order after a recovery.
        let is_outdated = self.change(|record| {
            let is_own_copy = is_of_epoch || record.standby_has_copy;
            let is_outdated = is_behind && is_own_copy && record.member.order().epoch == epoch;
            record.outdated_epoch = is_outdated.then_some(epoch);
            // A new round would hide that the disk is older.
            is_outdated || record.lacks_required_round
        });
        // An outdated writer stays unchecked, so that the leader keeps the epoch until the state knows why.
        ensure!(!is_outdated.await?, OUTDATED);
        self.status.lock().unchecked_until = None;
        Ok(())
    }
}
