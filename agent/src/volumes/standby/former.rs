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

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use wharf_cluster::ids::Timestamp;
use wharf_cluster::standby::{Leftover, find_round_time, format_standby_snapshot_name};
use wharf_files::sync_parent;

use super::placement::Placement;
use super::store::{KEPT, delete, run};
use super::unit::{Record, Unit};
use super::{Standbys, run_blocking};
use crate::volumes::snapshots::Snapshots;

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
        self.copied_at.max(self.copy.as_deref().and_then(find_round_time))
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
            let former = FormerCopy { snapshot, time: record.find_copy_time(), volumes: 0 };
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
        if snapshots.read_link(snapshot)? == Some(link) {
            if !unwanted {
                return Ok(true);
            }
            let _markers = self.markers.lock();
            snapshots.remove_link(snapshot)?;
            tracing::info!(volume = name, snapshot, "deleting a former copy that is no longer needed");
        }
        delete(&data).map(|()| false)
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

impl Standbys {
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
