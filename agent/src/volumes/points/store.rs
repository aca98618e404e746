//! The directory with the points of one volume or path, `VOLUMES/.points/KEY`:
//!
//! * `NAME.point`: a manifest. `roles` has the names of those that no release owns
//! * `NAME.needed`: exists while an unfinished release needs that point. Its space is the reserve for the
//!   return
//! * `files`: the copies of all points, by their numbers
//! * `backup`: a manifest without a point, with the versions of the files in the latest backup
//! * `hashes`: a manifest without a point, with the hashes that the last return has computed
//! * `rewriting`, `replaced`: the name of the return that is changing the data, or was the last to do so

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rustix::fs::{CWD, FallocateFlags, fallocate, renameat};
use wharf_files::if_exists;
use wharf_model::DataId;
use wharf_proto::convert::check_snapshot_name;
use wharf_proto::v1::StoredPoint;

use super::PointError;
use super::expiry::note_given_up;
use super::live::open_parent;
use super::manifest::{Content, Header, Manifest};
use super::roles::Role;
use crate::volumes::mirror::Version;
use crate::volumes::removed::move_to_removed;
use crate::volumes::room::check_free_space;

// The following names are stored on the disks of nodes, so they stay the same in all versions.
pub(super) const POINTS_DIR: &str = ".points";
const FILES_DIR: &str = "files";
const POINT_SUFFIX: &str = ".point";
const NEEDED_SUFFIX: &str = ".needed";
pub(super) const HASHES_FILE: &str = "hashes";
pub(super) const RECEIPT_FILE: &str = "backup";
pub(super) const REWRITING_FILE: &str = "rewriting";
pub(super) const REPLACED_FILE: &str = "replaced";

/// Time after which a point no longer counts as needed, in case the node never hears of its release's end.
const MAX_NEED: Duration = Duration::from_secs(7 * 24 * 3600);
/// The same for the data that a restore has set aside. The restore needs it if another volume fails.
pub(super) const UNDO_TIME: Duration = Duration::from_secs(3600);

/// Locks of the open stores, by directory.
static LOCKS: Mutex<BTreeMap<PathBuf, Weak<Locks>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
pub(super) struct Locks {
    /// Number of `Pool`s that use each file. It is held while points or files are removed.
    used: Mutex<HashMap<u64, usize>>,
    /// Held during each step of a return, because the step of a former leader may still be running.
    pub(super) returning: Mutex<()>,
}

/// Points of one volume or path.
#[derive(Clone)]
pub(crate) struct Store {
    pub(super) volumes: PathBuf,
    pub(super) directory: PathBuf,
    pub(super) locks: Arc<Locks>,
}

impl Store {
    /// The name of a volume must be valid. Does not block.
    pub(crate) fn of(volumes: &Path, data: &DataId) -> Self {
        let key = match data {
            DataId::Volume(name) => name.to_string(),
            // No volume has a name with this start.
            DataId::Path(path) => format!("_{}", blake3::hash(path.as_bytes()).to_hex()),
        };
        Store::at(volumes, volumes.join(POINTS_DIR).join(key))
    }

    fn at(volumes: &Path, directory: PathBuf) -> Self {
        let mut all = LOCKS.lock();
        all.retain(|_, locks| locks.strong_count() > 0);
        let locks = all.get(&directory).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(directory.clone(), Arc::downgrade(&locks));
        Store { volumes: volumes.to_owned(), directory, locks }
    }

    pub(super) fn list_all(volumes: &Path) -> io::Result<Vec<Store>> {
        let entries = if_exists(fs::read_dir(volumes.join(POINTS_DIR)))?.into_iter().flatten().flatten();
        let directories = entries.map(|entry| entry.path()).filter(|path| path.is_dir());
        Ok(directories.map(|directory| Store::at(volumes, directory)).collect())
    }

    pub(super) fn create(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.directory.join(FILES_DIR))
    }

    /// Returns the points, the oldest first.
    pub(crate) fn list(&self) -> io::Result<Vec<StoredPoint>> {
        Ok(self.list_headers()?.into_iter().map(Header::summarize).collect())
    }

    /// Returns the points of releases, the oldest first.
    pub(crate) fn list_of_releases(&self) -> io::Result<Vec<StoredPoint>> {
        Ok(self.list()?.into_iter().filter(|point| Role::of(&point.name).is_none()).collect())
    }

    /// Returns the names of all points, also of damaged ones. Reads none of them.
    pub(super) fn list_names(&self) -> io::Result<Vec<String>> {
        let paths = self.list_manifests()?;
        Ok(paths.iter().filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned())).collect())
    }

    pub(super) fn has_point(&self, name: &str) -> io::Result<bool> {
        self.locate(name, POINT_SUFFIX)?.try_exists()
    }

    /// Leaves out points that cannot be read, which must not stand in the way of new ones.
    pub(super) fn list_headers(&self) -> io::Result<Vec<Header>> {
        let mut headers =
            Vec::from_iter(self.list_manifests()?.iter().filter_map(|path| Manifest::read_header(path).ok()));
        headers.sort_by_key(|header| header.summary.created);
        Ok(headers)
    }

    pub(super) fn list_manifests(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for entry in if_exists(fs::read_dir(&self.directory))?.into_iter().flatten() {
            let entry = entry?;
            if entry.file_name().to_string_lossy().ends_with(POINT_SUFFIX) {
                paths.push(entry.path());
            }
        }
        Ok(paths)
    }

    fn locate(&self, name: &str, suffix: &str) -> io::Result<PathBuf> {
        check_snapshot_name(Role::split(name).map_or(name, |(_, own)| own)).map_err(io::Error::other)?;
        Ok(self.directory.join(format!("{name}{suffix}")))
    }

    pub(super) fn locate_file(&self, number: u64) -> PathBuf {
        self.directory.join(FILES_DIR).join(number.to_string())
    }

    pub(super) fn find_header(&self, name: &str) -> io::Result<Option<Header>> {
        if_exists(Manifest::read_header(&self.locate(name, POINT_SUFFIX)?))
    }

    pub(super) fn read(&self, name: &str) -> io::Result<Manifest> {
        if_exists(Manifest::read(&self.locate(name, POINT_SUFFIX)?))?
            .ok_or_else(|| io::Error::other(PointError::Missing(name.to_owned())))
    }

    /// Stores a point as a needed one, after its files have reached the disk. That includes the live files:
    /// after a power failure, one of them could otherwise have the version in the point, but older content.
    pub(super) fn write(&self, manifest: &Manifest) -> io::Result<()> {
        self.write_with(manifest, &File::open(&self.directory)?)
    }

    /// Like [`Store::write`], and fails if any write to the disk has failed since `directory` was opened.
    fn write_with(&self, manifest: &Manifest, directory: &File) -> io::Result<()> {
        let name = &manifest.header.summary.name;
        rustix::fs::syncfs(directory)?;
        if !Store::is_permanent(name) {
            self.mark_needed(name)?;
        }
        manifest.write(&self.locate(name, POINT_SUFFIX)?)
    }

    /// Replaces the manifest of a point, unless a return has changed the point, or it is gone.
    pub(super) fn update(&self, before: &Manifest, after: &Manifest) -> io::Result<()> {
        if before == after {
            return Ok(());
        }
        rustix::fs::syncfs(File::open(&self.directory)?)?;
        let _returning = self.locks.returning.lock();
        let _removing = self.locks.used.lock();
        let path = self.locate(&before.header.summary.name, POINT_SUFFIX)?;
        if if_exists(Manifest::read(&path))?.as_ref() == Some(before) { after.write(&path) } else { Ok(()) }
    }

    /// Keeps the reserve that the mark may have.
    fn mark_needed(&self, name: &str) -> io::Result<()> {
        let path = self.locate(name, NEEDED_SUFFIX)?;
        let mark = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        mark.set_modified(SystemTime::now())?;
        File::open(&self.directory)?.sync_all()
    }

    /// Marks a point as needed, if it exists.
    pub(super) fn claim(&self, name: &str) -> io::Result<()> {
        let _removing = self.locks.used.lock();
        if self.locate(name, POINT_SUFFIX)?.exists() { self.mark_needed(name) } else { Ok(()) }
    }

    /// Keeps this much space for the return of a needed point, whatever programs write. 0 frees the space.
    pub(super) fn reserve(&self, name: &str, bytes: u64) -> io::Result<()> {
        let path = self.locate(name, NEEDED_SUFFIX)?;
        let Some(mark) = if_exists(File::options().write(true).truncate(true).open(path))? else {
            return Ok(());
        };
        // The copies have left this room. A point that needs none must not fail for its reserve.
        if bytes > 0 && check_free_space(&self.volumes, bytes).is_ok() {
            let _ = fallocate(&mark, FallocateFlags::empty(), 0, bytes);
        }
        Ok(())
    }

    pub(super) fn measure_reserve(&self, name: &str) -> u64 {
        self.locate(name, NEEDED_SUFFIX).and_then(|path| path.metadata()).map_or(0, |mark| mark.len())
    }

    /// Lets a point give way when the disk fills, and frees its reserve. Gives up the points whose copies a
    /// return has moved into the live data.
    pub(crate) fn settle(&self, name: &str) -> io::Result<()> {
        self.unmark(name)?;
        let _returning = self.locks.returning.lock();
        for other in self.list_names()?.iter().filter(|other| Role::of(other).is_none()) {
            // A point that cannot be read expires with its age.
            let Ok(point) = self.read(other) else { continue };
            let (name, present) = (&point.header.summary.name, self.list_numbers()?);
            let is_spent = |content: &Content| {
                content.file != 0 && content.backup_path.is_empty() && !present.contains(&content.file)
            };
            if point.contents().any(is_spent) && self.give_up(name)? {
                note_given_up(&self.volumes, &format!("restore point {name}"));
            }
        }
        Ok(())
    }

    /// Frees the reserve of a point whose release has never reported its end.
    pub(super) fn drop_stale_mark(&self, name: &str) -> io::Result<()> {
        let _removing = self.locks.used.lock();
        if self.is_marked(name) { Ok(()) } else { self.unmark(name) }
    }

    fn unmark(&self, name: &str) -> io::Result<()> {
        if_exists(fs::remove_file(self.locate(name, NEEDED_SUFFIX)?)).map(drop)
    }

    /// Returns whether a point keeps all its files, however full the disk is.
    fn is_permanent(name: &str) -> bool {
        Role::of(name) == Some(Role::Snapshot)
    }

    fn is_marked(&self, name: &str) -> bool {
        let limit = if Role::of(name) == Some(Role::Replaced) { UNDO_TIME } else { MAX_NEED };
        let marked = self.locate(name, NEEDED_SUFFIX).and_then(|path| path.metadata()?.modified());
        marked.is_ok_and(|time| time.elapsed().unwrap_or_default() < limit)
    }

    pub(super) fn is_needed(&self, name: &str) -> bool {
        self.is_marked(name) || Store::is_permanent(name) || self.find_unfinished_return().is_some()
    }

    /// Returns the numbers of the files that running jobs use.
    pub(super) fn list_held(&self) -> HashSet<u64> {
        self.locks.used.lock().keys().copied().collect()
    }

    /// Returns the numbers of the files that the return to `point` must not move out of the store.
    pub(super) fn list_pinned(&self, point: &str) -> io::Result<HashSet<u64>> {
        let mut pinned = self.list_held();
        for name in self.list_names()?.into_iter().filter(|name| name != point) {
            // Only the return of a release may cost a point, and only that of a finished release.
            if Role::of(point).is_some() || Role::of(&name).is_some() || self.is_marked(&name) {
                // A damaged point must not prevent the return of another one.
                let Ok(path) = self.locate(&name, POINT_SUFFIX) else { continue };
                let unsaved = Manifest::read_numbers(&path, |content| content.backup_path.is_empty());
                pinned.extend(unsaved.unwrap_or_default());
            }
        }
        Ok(pinned)
    }

    /// Returns the file that marks a return which has written only a part of its files, if there is one.
    pub(crate) fn find_unfinished_return(&self) -> Option<PathBuf> {
        Some(self.directory.join(REWRITING_FILE)).filter(|path| path.exists())
    }

    /// Returns whether a return is changing the data, or has ended after `time`.
    pub(crate) fn has_returned_since(&self, time: SystemTime) -> bool {
        let is_later = |mark: fs::Metadata| {
            // The mark gets its name at the end, which changes only its ctime.
            SystemTime::UNIX_EPOCH + Duration::from_nanos(Version::of(&mark).changed.unsigned_abs()) > time
        };
        self.find_unfinished_return().is_some()
            || self.directory.join(REPLACED_FILE).metadata().is_ok_and(is_later)
    }

    /// Returns whether the return that has set the data aside as `previous` has begun to change it.
    pub(crate) fn has_begun_return(&self, previous: &str) -> io::Result<bool> {
        Ok(self.has_mark(REWRITING_FILE, previous)? || self.has_mark(REPLACED_FILE, previous)?)
    }

    pub(super) fn has_mark(&self, file: &str, previous: &str) -> io::Result<bool> {
        Ok(if_exists(fs::read_to_string(self.directory.join(file)))?.as_deref() == Some(previous))
    }

    /// Removes a point, if it exists, and the files that only it has.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        if self.find_unfinished_return().is_some() {
            return Err(io::Error::other("an unfinished return may need the restore point; try again later"));
        }
        self.discard(name)
    }

    /// Removes a point that no unfinished return needs, and the files that only it has.
    pub(super) fn discard(&self, name: &str) -> io::Result<()> {
        self.remove_if(name, || true).map(drop)
    }

    /// Removes a point, and leaves its files.
    pub(super) fn remove_manifest(&self, name: &str) -> io::Result<()> {
        if if_exists(fs::remove_file(self.locate(name, POINT_SUFFIX)?))?.is_some() {
            // After a power failure, the point must not be back without its files.
            File::open(&self.directory)?.sync_all()?;
        }
        self.unmark(name)
    }

    /// Removes a point unless it is needed. Returns whether it has.
    pub(super) fn give_up(&self, name: &str) -> io::Result<bool> {
        self.remove_if(name, || !self.is_needed(name))
    }

    fn remove_if(&self, name: &str, may_go: impl FnOnce() -> bool) -> io::Result<bool> {
        let removing = self.locks.used.lock();
        if !may_go() {
            return Ok(false);
        }
        self.remove_manifest(name)?;
        drop(removing);
        self.delete_unused_files().map(|()| true)
    }

    /// Takes all points away. `delete_removed_data` deletes their files.
    pub(crate) fn remove_all(&self) -> io::Result<()> {
        move_to_removed(&self.volumes, &self.directory)
    }

    /// Deletes the files that neither a point nor a running job has.
    pub(super) fn delete_unused_files(&self) -> io::Result<()> {
        let used = self.locks.used.lock();
        let mut numbers: HashSet<u64> = used.keys().copied().collect();
        let manifests = self.list_manifests()?;
        for path in &manifests {
            numbers.extend(Manifest::read_numbers(path, |_| true)?);
        }
        for number in self.list_numbers()?.difference(&numbers) {
            if_exists(fs::remove_file(self.locate_file(*number)))?;
        }
        if manifests.is_empty() {
            if_exists(fs::remove_file(self.directory.join(HASHES_FILE)))?;
        }
        Ok(())
    }

    /// Returns the numbers of the files that the store has.
    pub(super) fn list_numbers(&self) -> io::Result<HashSet<u64>> {
        let mut numbers = HashSet::new();
        for entry in if_exists(fs::read_dir(self.directory.join(FILES_DIR)))?.into_iter().flatten() {
            numbers.extend(entry?.file_name().to_string_lossy().parse::<u64>().ok());
        }
        Ok(numbers)
    }
}

/// Creates an empty file of a store.
pub(super) fn create_file(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create_new(true).mode(0o600).open(path)
}

/// Adds files to a store, and keeps them until it is dropped. Those that no point has by then are deleted.
pub(super) struct Pool {
    store: Store,
    /// It is opened before the first copy. A later descriptor would miss a failed write that the kernel has
    /// reported to the job of another volume.
    directory: File,
    held: Vec<u64>,
    /// True if a new point has all held files, so that there is nothing to delete.
    is_tidy: bool,
}

impl Pool {
    pub(super) fn open(store: &Store) -> io::Result<Self> {
        store.create()?;
        let directory = File::open(&store.directory)?;
        Ok(Pool { store: store.clone(), directory, held: Vec::new(), is_tidy: false })
    }

    /// Keeps files from being deleted, if they exist.
    pub(super) fn hold_all(&mut self, numbers: impl IntoIterator<Item = u64>) {
        let mut used = self.store.locks.used.lock();
        for number in numbers {
            *used.entry(number).or_default() += 1;
            self.held.push(number);
        }
    }

    /// Keeps a file from being deleted. Returns false if it does not exist.
    pub(super) fn hold(&mut self, number: u64) -> bool {
        self.hold_all([number]);
        self.store.locate_file(number).exists()
    }

    /// Returns the number of a file that does not exist yet.
    pub(super) fn hold_new(&mut self) -> u64 {
        let number = fastrand::u64(1..);
        self.hold_all([number]);
        number
    }

    /// Creates an empty file.
    pub(super) fn create(&mut self) -> io::Result<(u64, File)> {
        let number = self.hold_new();
        Ok((number, create_file(&self.store.locate_file(number))?))
    }

    /// Moves the file at `path` below a temporary directory into the store.
    pub(super) fn take(&mut self, directory: &File, path: &Path) -> io::Result<u64> {
        let (number, (parent, name)) = (self.hold_new(), open_parent(directory, path)?);
        renameat(parent, name, CWD, self.store.locate_file(number))?;
        Ok(number)
    }

    /// Stores a point as [`Store::write`] does.
    pub(super) fn write(&mut self, manifest: &Manifest) -> io::Result<()> {
        let is_new = !self.store.locate(&manifest.header.summary.name, POINT_SUFFIX)?.exists();
        self.store.write_with(manifest, &self.directory)?;
        let kept: HashSet<u64> = manifest.contents().map(|content| content.file).collect();
        self.is_tidy = is_new && self.held.iter().all(|number| kept.contains(number));
        Ok(())
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        let mut used = self.store.locks.used.lock();
        for number in &self.held {
            used.entry(*number).and_modify(|count| *count -= 1);
        }
        used.retain(|_, count| *count > 0);
        drop(used);
        if !self.is_tidy
            && let Err(error) = self.store.delete_unused_files()
        {
            let path = self.store.directory.display();
            tracing::warn!(%path, %error, "cannot delete unused files of restore points; it is retried later");
        }
    }
}
