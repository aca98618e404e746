//! Moves the data of a volume between the node's own disk and the *store*: the btrfs of a standby unit. All
//! functions block.
//!
//! ```text
//! plain volume:       VOLUMES/NAME/_data          the data
//! volume in a unit:   VOLUMES/NAME/_data          bind mount of STORE/live/NAME
//!                     VOLUMES/NAME/standby-unit   the marker: a file with the id of the unit
//! ```
//!
//! To *attach* a volume is to move it into the store, and to *detach* it is to move it out. Both have two
//! phases: `begin_…` copies the data while tasks still run, and the second phase copies the remaining changes
//! after the tasks have stopped. The marker alone decides where the data is. It changes only after the new
//! copy is durable, so a crash leaves complete data in the place that the marker indicates.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tokio_util::sync::CancellationToken;
use wharf_files::{Durability, if_exists, sync_parent, write_atomically};
use wharf_image::rootfs::file_copy::{FileHandle, measure_tree};
use wharf_standby::DiskStep;

use super::UNITS_DIR;
use super::store::{NONE, Store, count_spare_bytes, delete, describe_full_disk};
use crate::spec::volume_data_dir;
use crate::volumes::directory::DirectoryCopy;
use crate::volumes::mirror::{Replica, Scanner};
use crate::volumes::quota::{self, QuotaError};
use crate::volumes::room::make_room;
use crate::volumes::snapshots::{RESTORE_FILE, Snapshots};

/// Name of the marker. It is stored on the disks of nodes.
pub(super) const MARKER_FILE: &str = "standby-unit";
/// Directory of a unit for data that is unfinished, or no longer needed.
const SCRATCH_DIR: &str = "scratch";

/// Returns the id of the unit that has the data of a volume, or `None` for a plain volume. An unreadable
/// marker gives the empty id, which no unit has, so that the volume is not mistaken for a plain one.
pub(crate) fn find_unit(volumes: &Path, name: &str) -> Option<String> {
    let marker = volumes.join(name).join(MARKER_FILE);
    marker.exists().then(|| fs::read_to_string(marker).unwrap_or_default())
}

/// Returns whether the marker of a volume names a store whose file is gone. Its `_data` is then only an empty
/// mount point, if it exists.
pub(crate) fn has_lost_store(volumes: &Path, name: &str) -> bool {
    let id = find_unit(volumes, name).filter(|id| !id.is_empty());
    let is_empty = || {
        let entries = if_exists(fs::read_dir(volume_data_dir(volumes, name)));
        entries.is_ok_and(|entries| entries.is_none_or(|mut all| all.next().is_none()))
    };
    id.is_some_and(|id| Store::new(volumes.join(UNITS_DIR).join(id)).is_missing()) && is_empty()
}

/// Makes a volume whose store is gone a plain one without data. The empty mount point goes first, so that
/// nothing takes it for the volume's data after a crash. The caller holds the lock of the markers.
pub(super) fn forget_lost_store(volumes: &Path, name: &str) -> io::Result<()> {
    if !has_lost_store(volumes, name) {
        return Ok(());
    }
    let marker = volumes.join(name).join(MARKER_FILE);
    if_exists(fs::remove_dir(volume_data_dir(volumes, name)))?;
    sync_parent(&marker)?;
    fs::remove_file(&marker)?;
    sync_parent(&marker)
}

/// Explains that the store `id` of a volume is gone.
pub(super) fn describe_missing_unit(volumes: &Path, name: &str, id: &str) -> String {
    format!(
        "the data of volume {name} should be in {}; if you have copied it to the volume's _data, delete {}; to use \
         its standby, or to start empty: wharf volume use {name} --node NODE",
        volumes.join(UNITS_DIR).join(id).display(),
        volumes.join(name).join(MARKER_FILE).display()
    )
}

/// Returns the size of all files in a directory, in bytes.
pub(super) fn measure(directory: &Path) -> io::Result<u64> {
    Ok(measure_tree(FileHandle::open_local(directory, /* follow */ false)?).map_err(io::Error::other)?.bytes)
}

/// Copy of a directory. Most data is copied while programs write, and the rest when they have ended.
pub(super) struct TreeCopy {
    scanner: Scanner,
    replica: Replica,
    target: PathBuf,
}

impl TreeCopy {
    fn begin(source: &Path, target: PathBuf, bytes: u64) -> io::Result<Self> {
        let scanner = Scanner::new(source.to_owned(), bytes, CancellationToken::new());
        let mut copy = TreeCopy { scanner, replica: Replica::create(target.clone())?, target };
        let is_last = false;
        copy.scanner.scan(&mut copy.replica, is_last)?;
        Ok(copy)
    }

    fn begin_into_store(store: &Store, source: &Path, target: PathBuf) -> io::Result<Self> {
        let bytes = measure(source)?;
        delete(&target)?;
        // Only this copy needs space ahead. The unit's own loop reserves what its limit calls for.
        store.grow(bytes, /* size_limit */ Some(bytes))?;
        TreeCopy::begin(source, target, bytes)
    }

    /// Begins a copy to the node's disk. `target` must be empty or missing, and its parent must exist.
    fn begin_out_of_store(source: &Path, target: PathBuf) -> io::Result<Self> {
        let bytes = measure(source)?;
        if count_spare_bytes(wharf_files::parent(&target))? < bytes {
            return Err(describe_full_disk(bytes));
        }
        TreeCopy::begin(source, target, bytes)
    }

    /// Copies the rest, compares both directories, and makes the copy durable. Returns its path.
    fn finish(mut self) -> io::Result<PathBuf> {
        let is_last = true;
        let round = self.scanner.scan(&mut self.replica, is_last)?;
        self.replica.finish(&round.digest)?;
        nix::unistd::syncfs(File::open(&self.target)?)?;
        Ok(self.target)
    }
}

/// Copies the data of a volume that no task uses to `target` on the node's disk.
pub(crate) fn save_content(source: &Path, target: PathBuf) -> io::Result<()> {
    TreeCopy::begin_out_of_store(source, target)?.finish().map(drop)
}

/// Returns whether both paths exist and have the same device and inode.
fn is_same_directory(first: &Path, second: &Path) -> bool {
    let identify = |path: &Path| fs::symlink_metadata(path).ok().map(|found| (found.dev(), found.ino()));
    identify(first).is_some_and(|id| Some(id) == identify(second))
}

/// Bind-mounts a volume's directory in the store at its `_data`, unless it is already mounted there.
fn bind(source: &Path, data: &Path) -> io::Result<()> {
    // The store's content may come from another node, which could have made `source` a symbolic link.
    if !fs::symlink_metadata(source).is_ok_and(|found| found.is_dir()) {
        return Err(io::Error::other(format!("{} is missing", source.display())));
    }
    if !is_same_directory(source, data) {
        unbind(data)?;
        fs::create_dir_all(data)?;
        mount(Some(source), data, NONE, MsFlags::MS_BIND, NONE)?;
    }
    // The bind mount inherits the restrictions of the store's mount. The remount lifts them, so that links
    // and programs work as in any volume. Only `nodev` stays, because a device file from another node must
    // not work here.
    let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_NOATIME | MsFlags::MS_NODEV;
    Ok(mount(NONE, data, NONE, flags, NONE)?)
}

/// Removes all mounts at `data`. Several can be stacked there.
fn unbind(data: &Path) -> io::Result<()> {
    loop {
        match umount2(data, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) => {}
            // Nothing is mounted there.
            Err(nix::Error::EINVAL | nix::Error::ENOENT) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Swaps two directories atomically and durably.
pub(crate) fn exchange(first: &Path, second: &Path) -> io::Result<()> {
    renameat_with(CWD, first, CWD, second, RenameFlags::EXCHANGE)?;
    sync_parent(second)
}

/// Volumes of a node, and the store of one unit.
#[derive(Clone, Copy)]
pub(super) struct Placement<'a> {
    pub(super) volumes: &'a Path,
    /// Lock that prevents the concurrent removal of a volume.
    pub(super) markers: &'a Mutex<()>,
    pub(super) store: &'a Store,
    /// Id of the unit.
    pub(super) unit: &'a str,
    /// Size limits in bytes, by volume.
    pub(super) size_limits: &'a BTreeMap<String, u64>,
}

impl Placement<'_> {
    pub(super) fn execute(self, step: DiskStep) -> io::Result<()> {
        let store = self.store;
        match step {
            DiskStep::MountExistingStore if !store.exists() => Ok(()),
            DiskStep::MountStore | DiskStep::MountExistingStore => store.mount(),
            DiskStep::Bind(name) => self.bind(&name),
            DiskStep::RequireDirectory(name) if !self.data(&name).exists() => Err(io::Error::other(format!(
                "the data of volume {name} is missing on this node; to go on: wharf status"
            ))),
            DiskStep::RequireDirectory(_) => Ok(()),
            DiskStep::RequirePlain(name) => self.check_plain(&name),
            DiskStep::LeaveLostStore(name) => self.leave_lost_store(&name),
            DiskStep::SetLimit(bytes) => store.set_limit(bytes),
            DiskStep::CreateLive(round) => store.create_live(Some(&round)),
            DiskStep::Adopt { name, snapshot } => self.adopt(&name, &snapshot),
            DiskStep::Save { name, snapshot, time } => {
                self.save(&name, &store.live().join(&name), &snapshot)?;
                Snapshots::of(self.volumes, &name).set_time(&snapshot, time)
            }
            DiskStep::GiveUp(name) => self.give_up(&name),
            DiskStep::DeleteLive => delete(&store.live()),
            DiskStep::DeleteOtherRounds(round) => store.keep_only(Some(&round)),
            DiskStep::DeleteDetached(name) if self.contains(&name) => Ok(()),
            DiskStep::DeleteDetached(name) => delete(&store.live().join(name)),
            DiskStep::DeleteStaged(name) => store.delete_staged(&name),
            DiskStep::DeleteScratch => delete(&store.directory().join(SCRATCH_DIR)),
        }
    }

    fn data(self, name: &str) -> PathBuf {
        volume_data_dir(self.volumes, name)
    }

    fn marker(self, name: &str) -> PathBuf {
        self.volumes.join(name).join(MARKER_FILE)
    }

    fn mark(self, name: &str) -> io::Result<()> {
        write_atomically(&self.marker(name), self.unit.as_bytes(), 0o600, Durability::Full)?;
        sync_parent(&self.volumes.join(name))
    }

    fn unmark(self, name: &str) -> io::Result<()> {
        fs::remove_file(self.marker(name))?;
        sync_parent(&self.marker(name))
    }

    fn check_plain(self, name: &str) -> io::Result<()> {
        match find_unit(self.volumes, name) {
            Some(_) => Err(io::Error::other("its data is still with other volumes")),
            None => Ok(()),
        }
    }

    /// Makes a volume plain and empty if the store of its former unit is gone.
    fn leave_lost_store(self, name: &str) -> io::Result<()> {
        let _markers = self.markers.lock();
        if has_lost_store(self.volumes, name) { self.unmark(name) } else { Ok(()) }
    }

    /// Returns an empty directory on the node's disk for the work on a volume.
    pub(super) fn create_scratch(self, name: &str) -> io::Result<PathBuf> {
        let path = self.store.directory().join(SCRATCH_DIR).join(name);
        delete(&path)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        Ok(path)
    }

    /// Returns whether the data of a volume is in this unit.
    pub(super) fn contains(self, name: &str) -> bool {
        find_unit(self.volumes, name).is_some_and(|id| id == self.unit)
    }

    /// Runs `change`, unless the volume is no longer in this unit. It may have been removed meanwhile, and
    /// its name may belong to a new volume by now.
    fn change_contained(self, name: &str, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let _markers = self.markers.lock();
        if self.contains(name) { change() } else { Ok(()) }
    }

    fn bind(self, name: &str) -> io::Result<()> {
        if self.store.is_missing() {
            return Err(io::Error::other(describe_missing_unit(self.volumes, name, self.unit)));
        }
        self.change_contained(name, || bind(&self.store.live().join(name), &self.data(name)))
    }

    pub(super) fn unbind(self, name: &str) -> io::Result<()> {
        self.change_contained(name, || unbind(&self.data(name)))
    }

    /// Sets the size limit of a plain volume on the node's own disk. Returns false only if the volume has a
    /// limit that this disk cannot enforce.
    pub(super) fn limit_outside(self, name: &str) -> bool {
        match self.size_limits.get(name) {
            Some(bytes) if !self.contains(name) => quota::apply_limit(&self.data(name), *bytes).is_ok(),
            _ => true,
        }
    }

    /// Creates a volume's directory if it is missing.
    fn create_volume(self, name: &str) -> io::Result<()> {
        // The cluster has placed the volume on this node, so it counts as having data here even while it is
        // empty.
        let is_placed = true;
        DirectoryCopy::new(self.volumes, name).create(is_placed)
    }

    /// Frees space on the node's disk for a copy of `source`.
    fn make_room_for(self, source: &Path) {
        // The copy itself reports a lack of space.
        let _ = measure(source).and_then(|bytes| make_room(self.volumes, bytes));
    }

    /// Begins to copy a volume into the store. A volume that does not exist is created.
    pub(super) fn begin_attach(self, name: &str) -> io::Result<TreeCopy> {
        self.create_volume(name)?;
        if !self.store.has_live() {
            self.store.create_live(/* snapshot */ None)?;
        }
        // The volume may be larger than its limit, so the limit is lifted for the copy. The next pass sets
        // it again.
        self.store.set_limit(None)?;
        self.make_room_for(&self.data(name));
        TreeCopy::begin_into_store(self.store, &self.data(name), self.store.live().join(name))
    }

    /// Completes the copy into the store, and mounts it as the volume's data. Nothing may use the volume.
    pub(super) fn attach(self, name: &str, copy: TreeCopy) -> io::Result<()> {
        // Another unit may have taken the volume during the wait for its tasks.
        self.check_plain(name)?;
        copy.finish()?;
        let empty = self.create_scratch(name)?;
        self.attach_ancestors(name);
        self.mark(name)?;
        // Swap instead of deleting, so that `_data` always exists. Otherwise the node would report that the
        // volume has lost its data.
        exchange(&empty, &self.data(name))?;
        self.bind(name)
    }

    /// Begins to copy a volume out of the store.
    pub(super) fn begin_detach(self, name: &str) -> io::Result<TreeCopy> {
        let target = self.create_scratch(name)?.join("_data");
        // A limit only works if the directory is prepared for it while it is empty. A disk without quotas is
        // not an error here: the volume's next task reports that.
        if self.size_limits.contains_key(name)
            && let Err(QuotaError::Io(error)) = quota::create_directory(&target)
        {
            return Err(error);
        }
        self.make_room_for(&self.store.live().join(name));
        TreeCopy::begin_out_of_store(&self.store.live().join(name), target)
    }

    /// Completes the copy out of the store, and makes it the volume's data. Nothing may use the volume.
    pub(super) fn detach(self, name: &str, copy: TreeCopy) -> io::Result<()> {
        let copy = copy.finish()?;
        let data = self.data(name);
        self.change_contained(name, || {
            unbind(&data)?;
            fs::create_dir_all(&data)?;
            exchange(&copy, &data)?;
            self.detach_ancestors(name);
            self.unmark(name)
        })
    }

    /// Copies the directory `source` of the store to a snapshot of the volume. Does nothing if that snapshot
    /// exists already, or if `source` does not exist.
    pub(super) fn save(self, name: &str, source: &Path, snapshot: &str) -> io::Result<()> {
        let snapshots = Snapshots::of(self.volumes, name);
        if snapshots.find(snapshot).is_ok() || !fs::symlink_metadata(source).is_ok_and(|found| found.is_dir())
        {
            return Ok(());
        }
        let scratch = self.create_scratch(name)?;
        save_content(source, scratch.join("_data"))?;
        DirBuilder::new().recursive(true).mode(0o700).create(self.volumes.join(name))?;
        snapshots.add(snapshot, &scratch)?;
        tracing::warn!(
            volume = name,
            snapshot,
            "this node is not the volume's writer; its data of the volume is now a snapshot"
        );
        Ok(())
    }

    /// Removes a volume from this node, because another node has it. Nothing may use it. Its snapshots stay.
    fn give_up(self, name: &str) -> io::Result<()> {
        self.change_contained(name, || {
            unbind(&self.data(name))?;
            delete(&self.data(name))?;
            // A move back to this node needs a directory that has nothing but snapshots.
            delete(&self.volumes.join(name).join(RESTORE_FILE))?;
            self.unmark(name)?;
            // This fails if there are snapshots.
            let _ = fs::remove_dir(self.volumes.join(name));
            Ok(())
        })
    }

    /// Creates the directory and the marker of a volume after this node was promoted from standby to writer.
    /// If a plain volume with the same name has data, that data becomes the volume snapshot `snapshot`.
    fn adopt(self, name: &str, snapshot: &str) -> io::Result<()> {
        match find_unit(self.volumes, name) {
            Some(id) if id == self.unit => return Ok(()),
            Some(_) => {
                return Err(io::Error::other(format!(
                    "older data of volume {name} is still being put aside"
                )));
            }
            None => {}
        }
        let data = self.data(name);
        if if_exists(fs::read_dir(&data))?.is_some_and(|mut entries| entries.next().is_some()) {
            let scratch = self.create_scratch(name)?;
            // The scratch directory is deleted after a crash, so the data must never be in it. The snapshot
            // is therefore created empty, and the data is moved into it afterwards.
            let directory = Snapshots::of(self.volumes, name).add(snapshot, &scratch)?;
            fs::rename(&data, directory.join("_data"))?;
        }
        self.create_volume(name)?;
        self.mark(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_volume_does_not_return_and_its_successor_keeps_its_data() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = directory.path();
        let store = Store::new(volumes.join(UNITS_DIR).join("1-1"));
        let markers = Mutex::new(());
        let placement = Placement {
            volumes,
            markers: &markers,
            store: &store,
            unit: "1-1",
            size_limits: &BTreeMap::new(),
        };
        fs::create_dir_all(store.live().join("db")).unwrap();
        fs::write(store.live().join("db/file"), "old").unwrap();

        placement.detach("db", placement.begin_detach("db").unwrap()).unwrap();
        assert!(!volumes.join("db").exists());

        let copy = placement.begin_detach("db").unwrap();
        let file = placement.data("db").join("file");
        fs::create_dir_all(placement.data("db")).unwrap();
        fs::write(&file, "new").unwrap();
        placement.detach("db", copy).unwrap();
        placement.give_up("db").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "new");
    }

    #[test]
    fn a_volume_that_another_unit_has_attached_meanwhile_stays_there() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = directory.path();
        let store = Store::new(volumes.join(UNITS_DIR).join("1-1"));
        let (markers, size_limits) = (&Mutex::new(()), &BTreeMap::new());
        let late = Placement { volumes, markers, store: &store, unit: "1-1", size_limits };
        fs::create_dir_all(store.live()).unwrap();
        fs::create_dir_all(late.data("db")).unwrap();
        let copy = TreeCopy::begin(&late.data("db"), store.live().join("db"), /* bytes */ 0).unwrap();

        Placement { unit: "2-2", ..late }.mark("db").unwrap();
        assert!(late.attach("db", copy).is_err());
        assert_eq!(find_unit(volumes, "db").as_deref(), Some("2-2"));
    }
}
