//! Copies all data out of the stores of a node that is being reset, so that it can be read without Wharf. All
//! functions block, and no agent may work on the units meanwhile.
//!
//! | in a store | becomes |
//! |---|---|
//! | the data of a writer | `VOLUMES/NAME/_data` |
//! | the last round of a standby, and former copies | `VOLUMES/NAME/snapshots/SNAPSHOT/_data` |
//!
//! Each copy is compared with its source, and takes its place in one step. A store is deleted after all its
//! copies, so the work can be repeated after an error or a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use wharf_files::if_exists;
use wharf_model::{fencing::Leftover, format_standby_snapshot_name, ids::Timestamp};
use wharf_standby::Record;

use super::UNITS_DIR;
use super::placement::{MARKER_FILE, Placement, exchange, find_unit, save_content};
use super::unit::Unit;
use crate::tasks::task::now;
use crate::volumes::snapshots::Snapshots;

/// Turns the content of all stores into plain directories, and deletes the stores.
///
/// # Errors
/// If a store cannot be read, or the disk lacks the space for a copy. That store is kept then.
pub(crate) fn unpack_stores(volumes: &Path) -> Result<()> {
    let mut names = list_directories(volumes)?;
    names.retain(|name| !name.starts_with('.'));
    for name in &names {
        let marker = volumes.join(name).join(MARKER_FILE);
        let is_readable = find_unit(volumes, name).is_none_or(|id| !id.is_empty());
        ensure!(is_readable, "cannot read {}, which names the store of its volume", marker.display());
    }
    let units = volumes.join(UNITS_DIR);
    for id in list_directories(&units)? {
        unpack_unit(volumes, &id, &names).with_context(|| {
            format!(
                "cannot copy the volumes out of {}, where their data stays; correct the cause, and run the command again",
                units.join(&id).display()
            )
        })?;
    }
    names.iter().try_for_each(|name| forget_lost_data(volumes, name))
}

fn list_directories(directory: &Path) -> Result<Vec<String>> {
    let read = || -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in if_exists(fs::read_dir(directory))?.into_iter().flatten() {
            let entry = entry?;
            if entry.path().is_dir() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        Ok(names)
    };
    read().with_context(|| format!("cannot read {}", directory.display()))
}

/// Returns whether a path is a directory. Another node could have made it a symbolic link.
fn is_directory(path: &Path) -> io::Result<bool> {
    Ok(if_exists(fs::symlink_metadata(path))?.is_some_and(|found| found.is_dir()))
}

/// Empties and deletes the store of a unit. `names` are the volumes that have a directory on this node.
fn unpack_unit(volumes: &Path, id: &str, names: &[String]) -> io::Result<()> {
    // No lease is renewed, so this directory is never created.
    let leases = volumes.join(UNITS_DIR).join(id).join("leases");
    let unit = Unit::load(id, volumes, &leases)?.unwrap_or_else(|| Unit::new(id, volumes, &leases));
    let store = &unit.store;
    if !store.exists() {
        return Ok(());
    }
    store.mount()?;
    let record = unit.read();
    let markers = Mutex::new(());
    let placement =
        Placement { volumes, markers: &markers, store, unit: id, size_limits: &record.wanted.size_limits };
    placement.save_last_round(&record)?;
    // The agent may have ended before it showed these copies as snapshots.
    for (key, former) in record.held.former.iter().filter(|(_, former)| former.volumes == 0) {
        placement.tend_kept(&record.plan_tending(key, former, /* ancestors */ &BTreeMap::new()))?;
    }
    for name in names.iter().chain(&record.held.known).collect::<BTreeSet<&String>>() {
        if placement.contains(name) && is_directory(&store.live().join(name))? {
            placement.detach(name, placement.begin_detach(name)?)?;
        }
        placement.unpack_snapshots(name)?;
    }
    store.destroy()
}

impl Placement<'_> {
    /// Keeps the copy that this node has as a standby. It is the only one if the writer is lost.
    fn save_last_round(self, record: &Record) -> io::Result<()> {
        let Some(round) = record.find_unkept_copy() else { return Ok(()) };
        if record.find_leftover() == Some(Leftover::Discard) || !self.store.has_snapshot(round) {
            return Ok(());
        }
        let snapshot = format_standby_snapshot_name(record.find_copy_epoch(), round);
        for name in record.held.known.difference(&record.held.removed) {
            // The data of a writer is later than its last round.
            let has_later_data = self.contains(name) && is_directory(&self.store.live().join(name))?;
            let source = self.store.locate_snapshot(round).join(name);
            if !has_later_data && is_directory(&source)? {
                self.save(name, &source, &snapshot)?;
                Snapshots::of(self.volumes, name).set_time(&snapshot, record.find_kept_time(now()))?;
            }
        }
        Ok(())
    }

    /// Replaces the snapshots of a volume that are links into this store by copies.
    fn unpack_snapshots(self, name: &str) -> io::Result<()> {
        let snapshots = Snapshots::of(self.volumes, name);
        let own = Path::new("../../..").join(UNITS_DIR).join(self.unit);
        for snapshot in snapshots.list()? {
            if !snapshots.read_link(&snapshot.id)?.is_some_and(|link| link.starts_with(&own)) {
                continue;
            }
            let source = snapshots.find_data(&snapshot.id)?;
            if is_directory(&source)? {
                let copy = self.create_scratch(name)?.join("_data");
                save_content(&source, copy.clone())?;
                exchange(&copy, &snapshots.find(&snapshot.id)?.join("_data"))?;
                snapshots.set_time(&snapshot.id, Some(Timestamp(snapshot.created)))?;
            }
        }
        Ok(())
    }
}

/// Removes the marker and the links of a volume whose data no store had, so that nobody is told that it was
/// kept.
fn forget_lost_data(volumes: &Path, name: &str) -> Result<()> {
    if if_exists(fs::remove_file(volumes.join(name).join(MARKER_FILE)))?.is_some() {
        println!("the data of volume {name} was missing in its store");
    }
    let snapshots = Snapshots::of(volumes, name);
    for snapshot in snapshots.list()? {
        if snapshots.read_link(&snapshot.id)?.is_some() {
            snapshots.remove_link(&snapshot.id)?;
            println!("the snapshot {} of volume {name} was missing in its store", snapshot.id);
        }
    }
    Ok(())
}
