//! Keeps the data of a *former* standby or writer in the unit's store, where it needs no further space, and
//! decides when it goes. Users see it as a snapshot of each volume:
//!
//! ```text
//! STORE/kept/KEY/NAME                       the data; KEY is a subvolume, named after its round if any
//! VOLUMES/NAME/snapshots/SNAPSHOT/_data     a symbolic link to it
//! ```
//!
//! The data of a volume goes when its link is gone: a user has removed the snapshot or the volume, or the
//! volume's present data descends from the round. The store stays as long as it has such data.
//!
//! Older agents delete `kept`, but leave snapshots alone. So a copy that stays for a while is *saved*: a
//! plain copy takes the place of its link, and the file `SNAPSHOT/kept-as` has its key.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use wharf_cluster::ids::Timestamp;
use wharf_cluster::standby::{Leftover, find_round_time, format_standby_snapshot_name};
use wharf_files::{Durability, if_exists, sync_parent, write_atomically};

use super::placement::{Placement, measure, save_content};
use super::store::{KEPT, count_spare_bytes, delete, describe_full_disk, run};
use super::unit::{Record, Unit};
use super::{POLL_INTERVAL, Standbys, run_blocking};
use crate::error::format_error;
use crate::volumes::snapshots::{SNAPSHOTS_DIR, Snapshots};

/// File of a saved copy that has its key. The name is stored on the disks of nodes.
const KEY_FILE: &str = "kept-as";
/// Directory of a unit for the copy that is being saved.
const SAVING_DIR: &str = "saving";
/// Shortest time until a copy is saved. Most are superseded before.
const SAVE_DELAY: Duration = Duration::from_secs(20);
/// Time until the next attempt after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// Entry of a unit's record for a subvolume in `kept`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FormerCopy {
    /// Name under which users see it.
    pub(super) snapshot: String,
    /// Time of the data, if it is known.
    pub(super) time: Option<Timestamp>,
    /// Number of its links; 0 until they are made. From then on, a missing link means that the data is not
    /// wanted.
    pub(super) volumes: usize,
    /// True once none of its data needs the store.
    pub(super) is_saved: bool,
}

impl Record {
    /// Returns the last complete round, unless it was put aside already, or is older than data that was.
    pub(super) fn find_unkept_copy(&self) -> Option<&str> {
        self.copy.as_deref().filter(|_| self.copy != self.kept_copy)
    }

    /// Returns the epoch in which this node has received or sent its last complete round.
    pub(super) fn find_copy_epoch(&self) -> u64 {
        if self.member.has_current_copy() {
            self.member.order().epoch
        } else {
            self.copy_epoch.max(self.written_epoch)
        }
    }

    /// Returns the time of the data in the last complete round.
    pub(super) fn find_copy_time(&self) -> Option<Timestamp> {
        let round = self.copy.as_deref().and_then(find_round_time);
        // The times of rounds only grow, so they stay ahead after the writer's clock has jumped once. A node
        // that has received the round knows better.
        let is_received = self.copied_at.is_some() && self.find_copy_epoch() > self.written_epoch;
        if is_received && round > Some(crate::tasks::task::now()) {
            self.copied_at
        } else {
            self.copied_at.max(round)
        }
    }
}

impl Unit {
    /// Puts the last complete round aside, so that neither later rounds nor the end of the unit delete it.
    /// The caller holds `disk`.
    pub(super) async fn keep_copy(self: &Arc<Self>) -> Result<()> {
        let record = self.read();
        let Some(round) = record.find_unkept_copy().map(str::to_owned) else { return Ok(()) };
        let is_removed = record.leftover == Some(Leftover::Discard)
            || record.volumes.iter().all(|name| record.removed.contains(name));
        if !is_removed && self.store.has_snapshot(&round) {
            let snapshot = format_standby_snapshot_name(record.find_copy_epoch(), &round);
            let former = FormerCopy { snapshot, time: record.find_copy_time(), ..FormerCopy::default() };
            self.keep(self.store.locate_snapshot(&round), round.clone(), former).await?;
        }
        self.change(|record| record.kept_copy = Some(round)).await
    }

    /// Puts the last complete round aside, unless the round `name` that replaces it was built on it. The
    /// caller holds `disk`.
    pub(super) async fn keep_copy_unless_continued(self: &Arc<Self>, name: &str) -> Result<()> {
        if self.read().find_unkept_copy().is_none() {
            return Ok(());
        }
        let path = self.store.locate_snapshot(name);
        let facts = run_blocking(move || run("btrfs", &["subvolume", "show"], &[&path])).await?;
        let parent = facts.lines().find_map(|line| line.trim().strip_prefix("Parent UUID:"));
        // No other round was in the store, so a parent can only be the last one.
        match parent.context("btrfs subvolume show names no parent")?.trim() {
            "-" => self.keep_copy().await,
            _ => Ok(()),
        }
    }

    /// Makes a snapshot of the subvolume `source` in `kept`, unless `key` is there already.
    pub(super) async fn keep(
        self: &Arc<Self>,
        source: PathBuf,
        key: String,
        former: FormerCopy,
    ) -> Result<()> {
        if self.read().former.contains_key(&key) {
            return Ok(());
        }
        let unit = self.clone();
        let target = self.store.root().join(KEPT).join(&key);
        run_blocking(move || {
            DirBuilder::new().recursive(true).mode(0o700).create(wharf_files::parent(&target))?;
            // An interrupted attempt may have left it.
            delete(&target)?;
            // It is writable, so that the data of single volumes can be deleted, and so that `btrfs receive`
            // does not take it for the round.
            run("btrfs", &["subvolume", "snapshot"], &[&source, &target])?;
            unit.store.sync()
        })
        .await?;
        self.change(|record| drop(record.former.insert(key, former))).await
    }
}

impl Placement<'_> {
    /// Returns the directory of a volume in a kept subvolume, and the content of the link to it. The link is
    /// relative, so that it also works on the disk of a machine that is mounted elsewhere.
    fn locate_kept(self, key: &str, name: &str) -> (PathBuf, PathBuf) {
        let data = self.store.root().join(KEPT).join(key).join(name);
        let link = Path::new("../../..").join(data.strip_prefix(self.volumes).unwrap_or(&data));
        (data, link)
    }

    /// Shows a volume's data in a kept subvolume as a snapshot, unless a snapshot has that name already.
    fn link_kept(self, key: &str, former: &FormerCopy, name: &str) -> io::Result<()> {
        let (data, link) = self.locate_kept(key, name);
        let snapshots = Snapshots::of(self.volumes, name);
        // The data may come from another node, which could have made `data` a symbolic link.
        let is_directory = fs::symlink_metadata(data).is_ok_and(|found| found.is_dir());
        if !is_directory || snapshots.find(&former.snapshot).is_ok() {
            return Ok(());
        }
        let scratch = self.create_scratch(name)?;
        symlink(link, scratch.join("_data"))?;
        sync_parent(&scratch.join("_data"))?;
        let volume = self.volumes.join(name);
        DirBuilder::new().recursive(true).mode(0o700).create(&volume)?;
        let directory = snapshots.add(&former.snapshot, &scratch)?;
        snapshots.set_time(&former.snapshot, former.time)?;
        sync_parent(wharf_files::parent(&directory))?;
        sync_parent(&volume)?;
        tracing::info!(volume = name, snapshot = former.snapshot, "keeping a former copy");
        Ok(())
    }

    /// Deletes a volume's data in a kept subvolume if it is `unwanted`, or if its link is gone. Returns
    /// whether the data remains.
    fn prune_kept(self, key: &str, snapshot: &str, name: &str, unwanted: bool) -> io::Result<bool> {
        let (data, link) = self.locate_kept(key, name);
        let snapshots = Snapshots::of(self.volumes, name);
        let is_linked = snapshots.read_link(snapshot)? == Some(link);
        let directory = self.volumes.join(name).join(SNAPSHOTS_DIR).join(snapshot);
        if is_linked || if_exists(fs::read_to_string(directory.join(KEY_FILE)))?.as_deref() == Some(key) {
            if !unwanted {
                return if is_linked { Ok(true) } else { delete(&data).map(|()| true) };
            }
            let scratch = self.create_scratch(name)?;
            {
                let _markers = self.markers.lock();
                // A crash must leave no part of a saved copy under its name.
                if_exists(fs::rename(&directory, scratch.join(snapshot)))?;
                snapshots.remove_link(snapshot)?;
            }
            delete(&scratch)?;
            tracing::info!(volume = name, snapshot, "deleting a former copy that is no longer needed");
        }
        delete(&data).map(|()| false)
    }

    /// Copies a volume's data in a kept subvolume to the node's disk. Returns false if it has no link.
    fn copy_kept(self, key: &str, former: &FormerCopy, name: &str) -> io::Result<bool> {
        let (data, link) = self.locate_kept(key, name);
        let target = self.store.directory().join(SAVING_DIR);
        delete(&target)?;
        if Snapshots::of(self.volumes, name).read_link(&former.snapshot)? != Some(link) {
            return Ok(false);
        }
        // The copy must leave room for the volumes that are in use.
        let bytes = measure(&data)?;
        if count_spare_bytes(self.store.directory())? / 2 < bytes {
            return Err(describe_full_disk(bytes));
        }
        DirBuilder::new().mode(0o700).create(&target)?;
        let copied = save_content(&data, target.join("_data"));
        if copied.is_err() {
            delete(&target)?;
        }
        copied.map(|()| true)
    }

    /// Puts the result of `copy_kept` in the place of the link, unless that was removed meanwhile.
    fn replace_link(self, key: &str, former: &FormerCopy, name: &str) -> io::Result<()> {
        let copy = self.store.directory().join(SAVING_DIR);
        let snapshots = Snapshots::of(self.volumes, name);
        let markers = self.markers.lock();
        if snapshots.read_link(&former.snapshot)? == Some(self.locate_kept(key, name).1) {
            let directory = snapshots.find(&former.snapshot)?;
            let time = fs::metadata(&directory)?.modified()?;
            write_atomically(&directory.join(KEY_FILE), key.as_bytes(), 0o600, Durability::Full)?;
            renameat_with(CWD, copy.join("_data"), CWD, directory.join("_data"), RenameFlags::EXCHANGE)?;
            let directory = fs::File::open(directory)?;
            directory.set_modified(time)?;
            directory.sync_all()?;
        }
        drop(markers);
        delete(&copy)
    }

    /// Brings a kept subvolume and its links in line with the record. `superseded` are the volumes whose
    /// present data descends from it. Returns the number of the volumes whose data remains.
    pub(super) fn tend_kept(
        self,
        record: &Record,
        key: &str,
        former: &FormerCopy,
        superseded: &BTreeSet<String>,
    ) -> io::Result<usize> {
        let mut remaining = 0;
        for name in &record.known {
            let unwanted = record.removed.contains(name) || superseded.contains(name);
            if former.volumes == 0 && !unwanted {
                self.link_kept(key, former, name)?;
            }
            remaining += usize::from(self.prune_kept(key, &former.snapshot, name, unwanted)?);
        }
        if remaining == 0 {
            delete(&self.store.root().join(KEPT).join(key))?;
        }
        Ok(remaining)
    }
}

/// Step in saving a volume's data in a kept subvolume.
type SaveStep<T> = fn(Placement<'_>, &str, &FormerCopy, &str) -> io::Result<T>;

impl Standbys {
    /// Saves the former copies of a unit that stay. It does not hold `Unit::disk`, so it delays no failover.
    pub(super) async fn save_former_copies(self: &Arc<Self>, unit: &Arc<Unit>) -> Infallible {
        loop {
            let record = unit.read();
            sleep(SAVE_DELAY).await;
            for (key, former) in &record.former {
                if former.volumes == 0 || former.is_saved {
                    continue;
                }
                if let Err(error) = self.save_former_copy(unit, key, former).await {
                    let error = format_error(&error);
                    tracing::warn!(
                        snapshot = former.snapshot,
                        error,
                        "a former copy stays where an older agent would delete it"
                    );
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    async fn save_former_copy(
        self: &Arc<Self>,
        unit: &Arc<Unit>,
        key: &str,
        former: &FormerCopy,
    ) -> Result<()> {
        let record = unit.read();
        for name in &record.known {
            let copy: SaveStep<bool> = |placement, key, former, name| placement.copy_kept(key, former, name);
            if !self.run_save_step(unit, key, former, name, copy).await? {
                continue;
            }
            // A job may be reading through the link.
            let _closed = loop {
                if let Some(claim) = self.close(std::slice::from_ref(name)) {
                    break claim;
                }
                sleep(POLL_INTERVAL).await;
            };
            let replace: SaveStep<()> =
                |placement, key, former, name| placement.replace_link(key, former, name);
            self.run_save_step(unit, key, former, name, replace).await?;
        }
        let noted = unit.change(|record| {
            if let Some(former) = record.former.get_mut(key) {
                former.is_saved = true;
            }
        });
        noted.await
    }

    async fn run_save_step<T: Send + 'static>(
        self: &Arc<Self>,
        unit: &Arc<Unit>,
        key: &str,
        former: &FormerCopy,
        name: &str,
        step: SaveStep<T>,
    ) -> Result<T> {
        let (standbys, unit) = (self.clone(), unit.clone());
        let (key, former, name) = (key.to_owned(), former.clone(), name.to_owned());
        run_blocking(move || {
            let (volumes, markers) = (&standbys.volumes, &standbys.markers);
            let record = unit.read();
            let size_limits = &record.size_limits;
            step(
                Placement { volumes, markers, store: &unit.store, unit: &unit.id, size_limits },
                &key,
                &former,
                &name,
            )
        })
        .await
    }

    /// Records that a user has removed a volume, so that its copies in the stores of this node go.
    pub(crate) async fn note_removal(&self, name: &str) -> Result<()> {
        for unit in self.list_units() {
            if !unit.read().known.contains(name) {
                continue;
            }
            let noted = unit.change(|record| {
                record.removed.insert(name.to_owned());
                record.seen.remove(name);
            });
            let noted = noted.await;
            // A unit that was deleted meanwhile has no copy.
            if unit.store.exists() {
                noted?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_received_copy_is_not_dated_by_a_clock_that_was_ahead() {
        let now = crate::tasks::task::now();
        let round = wharf_cluster::standby::name_round(now.plus_millis(3_600_000), &[], 1);
        let record = Record { copy: Some(round), copied_at: Some(now), copy_epoch: 1, ..Record::default() };
        assert_eq!(record.find_copy_time(), Some(now));
    }

    #[tokio::test]
    async fn a_saved_copy_outlives_its_store_until_it_is_superseded() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = directory.path();
        let standbys = Standbys::load(volumes, volumes.join(".leases"));
        let unit = Arc::new(Unit::new("1-1", volumes, &standbys.leases));
        unit.change(|record| record.known.insert("data".to_owned())).await.unwrap();
        let kept = unit.store.root().join(KEPT);
        fs::create_dir_all(kept.join("key/data")).unwrap();
        fs::write(kept.join("key/data/file"), "rows").unwrap();
        let record = unit.read();
        let tend = |former: &FormerCopy, superseded: &BTreeSet<String>| {
            let (markers, size_limits) = (&standbys.markers, &record.size_limits);
            let placement = Placement { volumes, markers, store: &unit.store, unit: &unit.id, size_limits };
            placement.tend_kept(&record, "key", former, superseded).unwrap()
        };
        let mut former = FormerCopy { snapshot: "standby-7-abcdef".to_owned(), ..FormerCopy::default() };
        former.volumes = tend(&former, &BTreeSet::new());
        standbys.save_former_copy(&unit, "key", &former).await.unwrap();

        // An older agent does this before each round.
        fs::remove_dir_all(kept).unwrap();
        assert_eq!(tend(&former, &BTreeSet::new()), 1);
        let file = volumes.join("data/snapshots/standby-7-abcdef/_data/file");
        assert_eq!(fs::read_to_string(file).unwrap(), "rows");
        assert_eq!(tend(&former, &record.known), 0);
        assert!(!volumes.join("data").exists());
    }
}
