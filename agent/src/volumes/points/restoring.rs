//! A restore is the return to a loaded point. Any job can repeat or undo it, so that a new leader can finish.
//!
//! The loaded point is the source while it exists, and the marks of the return say how far the data has
//! changed. The data that is set aside becomes a snapshot as soon as the loaded point is gone.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use wharf_files::{Durability, if_exists, sync_parent, write_atomically};

use super::live::Live;
use super::loading::Loaded;
use super::returning::Return;
use super::roles::Role;
use super::store::{REPLACED_FILE, REWRITING_FILE, Store};

/// Restore of one volume. The caller runs one step at a time.
pub(crate) struct Restore<'a> {
    store: &'a Store,
    /// Names of the two points.
    loaded: String,
    previous: String,
}

impl<'a> Restore<'a> {
    /// `name` is that of the snapshot for the previous data. It identifies the restore.
    pub(crate) fn of(store: &'a Store, name: &str) -> Self {
        Restore { store, loaded: Role::Loaded.name_point(name), previous: Role::Replaced.name_point(name) }
    }

    /// Returns the restore that has left a part of its files in the data. Fails if a release has done that.
    pub(crate) fn find_interrupted(store: &'a Store) -> io::Result<Option<Self>> {
        let mark = store.directory.join(REWRITING_FILE);
        let Some(previous) = if_exists(fs::read_to_string(&mark))? else { return Ok(None) };
        match Role::split(&previous) {
            Some((Role::Replaced, name)) => Ok(Some(Restore::of(store, name))),
            _ => Err(io::Error::other(format!(
                "its return to a restore point has not finished; wait for it, or give it up by deleting {}",
                mark.display()
            ))),
        }
    }

    /// Makes a point the source of this restore, beyond the end of its job.
    pub(crate) fn keep(&self, loaded: &Loaded) -> io::Result<()> {
        if self.has_begun()? || self.is_done()? || self.store.has_point(&self.previous)? {
            return Err(io::Error::other(
                "an earlier restore has the same time: check the clocks, and try again",
            ));
        }
        let mut point = self.store.read(&loaded.point)?;
        point.header.summary.name.clone_from(&self.loaded);
        self.store.write(&point)?;
        self.store.remove_manifest(&loaded.point)
    }

    /// Returns whether the data has changed, so that an undo has to write to it.
    pub(crate) fn has_begun(&self) -> io::Result<bool> {
        self.store.has_begun_return(&self.previous)
    }

    pub(crate) fn is_done(&self) -> io::Result<bool> {
        let has_mark = |file, point: &str| self.store.has_mark(file, point);
        Ok(has_mark(REPLACED_FILE, &self.loaded)?
            || (has_mark(REPLACED_FILE, &self.previous)? && !has_mark(REWRITING_FILE, &self.previous)?))
    }

    pub(crate) fn check_is_loaded(&self) -> io::Result<()> {
        if self.store.has_point(&self.loaded)? {
            return Ok(());
        }
        Err(io::Error::other("the node no longer has the restored data; try again"))
    }

    /// Gives the data the loaded files, or continues with that. [`Restore::finish`] follows.
    pub(crate) fn apply(&self, live: &Live) -> io::Result<()> {
        if self.is_done()? {
            return Ok(());
        }
        self.check_is_loaded()?;
        // A user has cancelled that one. Some of the files that it was setting aside are still in the data.
        if let Some(other) =
            Restore::find_interrupted(self.store)?.filter(|other| other.loaded != self.loaded)
        {
            other.undo(live)?;
            other.discard()?;
        }
        let step = Return { store: self.store, live, point: &self.loaded };
        // A return that moves files can always be undone, so only the others look at the free space again.
        if !live.can_move && !self.has_begun()? {
            step.prepare()?.check()?;
        }
        step.set_aside_and_replace(&self.previous)
    }

    /// Does the same for a volume without the directory `data`, which leaves no snapshot. The files are
    /// written to the empty directory `scratch`, because a crash must not leave a part of them as the
    /// volume's data.
    pub(crate) fn create(&self, scratch: &Path, data: &Path) -> io::Result<()> {
        self.check_is_loaded()?;
        let point = self.store.read(&self.loaded)?;
        let mut pinned = self.store.list_pinned(&self.loaded)?;
        let present = self.store.list_numbers()?;
        // An interrupted attempt has taken files along.
        if point.contents().any(|content| content.size > 0 && !present.contains(&content.file)) {
            return Err(io::Error::other("the node no longer has all restored files; try again"));
        }
        self.store.write_files(&point.entries, scratch, &mut |file| pinned.insert(file))?;
        rustix::fs::syncfs(File::open(scratch)?)?;
        fs::rename(scratch, data)?;
        sync_parent(data)?;
        let directory = &self.store.directory;
        // The data that an earlier return was changing is gone, so what that has set aside is not whole.
        if let Ok(Some(other)) = Restore::find_interrupted(self.store) {
            self.store.discard(&other.previous)?;
        }
        if_exists(fs::remove_file(directory.join(REWRITING_FILE)))?;
        write_atomically(&directory.join(REPLACED_FILE), self.loaded.as_bytes(), 0o600, Durability::Full)
    }

    /// Turns the previous data into a snapshot, and removes what cancelled restores have left.
    pub(crate) fn finish(&self) -> io::Result<()> {
        for point in self.store.list_names()? {
            if let Some((Role::Loaded, name)) = Role::split(&point)
                && point != self.loaded
            {
                Restore::of(self.store, name).discard()?;
            }
        }
        // The restore of another volume may still fail, so the time in which the point is needed begins now.
        self.store.claim(&self.previous)?;
        self.store.discard(&self.loaded)
    }

    /// Gives the data its previous files, however far [`Restore::apply`] has got. [`Restore::discard`]
    /// follows.
    pub(crate) fn undo(&self, live: &Live) -> io::Result<()> {
        Return { store: self.store, live, point: &self.loaded }.undo(&self.previous)
    }

    /// Removes both points. The previous data goes first, so that it never shows as a snapshot.
    pub(crate) fn discard(&self) -> io::Result<()> {
        self.store.remove_manifest(&self.previous)?;
        self.store.discard(&self.loaded)
    }
}
