//! Keeps the data of a *former* standby or writer in the unit's store, where it needs no further space.
//! `wharf_standby` decides when it goes. Users see it as a snapshot of each volume:
//!
//! ```text
//! STORE/kept/KEY/NAME                       the data; KEY is a subvolume, named after its round if any
//! VOLUMES/NAME/snapshots/SNAPSHOT/_data     a symbolic link to it
//! ```
//!
//! The data of a volume goes when its link is gone: a user has removed the snapshot or the volume, or the
//! volume's present data descends from the round. The store stays as long as it has such data.
//!
//! A copy that stays for a while is *saved*, so that it no longer depends on the store: a plain copy takes
//! the place of its link, and the file `SNAPSHOT/kept-as` has its key.

use std::convert::Infallible;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tokio::time::sleep;
use wharf_files::{Durability, if_exists, run_blocking, sync_parent, write_atomically};
use wharf_standby::{Fate, FormerCopy, Source, Tending};

use super::placement::{Placement, measure, save_content};
use super::store::{KEPT, Store, count_spare_bytes, delete, describe_full_disk, run};
use super::unit::Unit;
use super::{POLL_INTERVAL, Standbys};
use crate::error::format_error;
use crate::tasks::task::now;
use crate::volumes::snapshots::{SNAPSHOTS_DIR, Snapshots};

/// File of a saved copy that has its key. The name is stored on the disks of nodes.
const KEY_FILE: &str = "kept-as";
/// Directory of a unit for the copy that is being saved.
const SAVING_DIR: &str = "saving";
/// Shortest time until a copy is saved. Most are superseded before.
const SAVE_DELAY: Duration = Duration::from_secs(20);
/// Time until the next attempt after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(600);

impl Store {
    /// Makes a durable snapshot of a subvolume in `kept`. Blocks.
    pub(super) fn keep(&self, source: &Source, key: &str) -> io::Result<()> {
        let source = match source {
            Source::Live => self.live(),
            Source::Round(name) => self.locate_snapshot(name),
        };
        let target = self.root().join(KEPT).join(key);
        DirBuilder::new().recursive(true).mode(0o700).create(wharf_files::parent(&target))?;
        // An interrupted attempt may have left it.
        delete(&target)?;
        // It is writable, so that the data of single volumes can be deleted, and so that `btrfs receive` does
        // not take it for the round.
        run("btrfs", &["subvolume", "snapshot"], &[&source, &target])?;
        self.sync()
    }
}

impl Unit {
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
        let is_continuation = parent.context("btrfs subvolume show names no parent")?.trim() != "-";
        let record = self.read();
        let has_round = record.find_unkept_copy().is_some_and(|round| self.store.has_snapshot(round));
        for write in record.plan_replacement(is_continuation, has_round, now()) {
            self.write(write).await?;
        }
        Ok(())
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

    /// Gives each volume of a kept subvolume its fate. Returns the number of those whose data remains.
    pub(super) fn tend_kept(self, Tending { key, former, volumes }: &Tending) -> io::Result<usize> {
        let mut remaining = 0;
        for (name, fate) in volumes {
            if *fate == Fate::Show {
                self.link_kept(key, former, name)?;
            }
            remaining += usize::from(self.prune_kept(key, &former.snapshot, name, *fate == Fate::Delete)?);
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
            for (key, former) in &record.held.former {
                if former.volumes == 0 || former.is_saved {
                    continue;
                }
                if let Err(error) = self.save_former_copy(unit, key, former).await {
                    let error = format_error(&error);
                    tracing::warn!(snapshot = former.snapshot, error, "a former copy stays in the store");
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
        for name in &record.held.known {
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
            if let Some(former) = record.held.former.get_mut(key) {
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
            let size_limits = &record.wanted.size_limits;
            step(
                Placement { volumes, markers, store: &unit.store, unit: &unit.id, size_limits },
                &key,
                &former,
                &name,
            )
        })
        .await
        .map_err(anyhow::Error::from)
    }

    /// Records that a user has removed a volume, so that its copies in the stores of this node go.
    pub(crate) async fn note_removal(&self, name: &str) -> Result<()> {
        for unit in self.list_units() {
            if !unit.read().held.known.contains(name) {
                continue;
            }
            let noted = unit.change(|record| record.note_removal(name)).await;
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
    use std::collections::BTreeMap;

    use super::*;

    #[tokio::test]
    async fn a_saved_copy_outlives_its_store_until_it_is_superseded() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = directory.path();
        let standbys = Standbys::load(volumes, volumes.join(".leases"));
        let unit = Arc::new(Unit::new("1-1", volumes, &standbys.leases));
        unit.change(|record| record.held.known.insert("data".to_owned())).await.unwrap();
        let kept = unit.store.root().join(KEPT);
        fs::create_dir_all(kept.join("key/data")).unwrap();
        fs::write(kept.join("key/data/file"), "rows").unwrap();
        let record = unit.read();
        let tend = |former: &FormerCopy, ancestors: &BTreeMap<String, Vec<String>>| {
            let (markers, size_limits) = (&standbys.markers, &record.wanted.size_limits);
            let placement = Placement { volumes, markers, store: &unit.store, unit: &unit.id, size_limits };
            placement.tend_kept(&record.plan_tending("key", former, ancestors)).unwrap()
        };
        let mut former = FormerCopy { snapshot: "standby-7-abcdef".to_owned(), ..FormerCopy::default() };
        former.volumes = tend(&former, &BTreeMap::new());
        standbys.save_former_copy(&unit, "key", &former).await.unwrap();

        // The saved copy does not need the store.
        fs::remove_dir_all(kept).unwrap();
        assert_eq!(tend(&former, &BTreeMap::new()), 1);
        let file = volumes.join("data/snapshots/standby-7-abcdef/_data/file");
        assert_eq!(fs::read_to_string(file).unwrap(), "rows");
        assert_eq!(tend(&former, &[("data".to_owned(), vec!["key".to_owned()])].into()), 0);
        assert!(!volumes.join("data").exists());
    }
}
