//! Three-way merge of a Compose project's files into a writable volume, much as `git pull` does. It runs when
//! a task starts, and never replaces what a container has written.
//!
//! The *project* is the directory of the Compose file, and a *delivery* is one version of its files. The
//! volume's directory `_data` holds the files in `content`, a *record* of the previous delivery, and the
//! directory `conflicts`. All paths here are relative to `_data`.
//!
//! For each path, the merge compares the record (`base`), the new delivery, and the disk:
//!
//! ```text
//! project     disk                      result
//! new         missing                   the file is created
//! changed     as in the record          the file is replaced
//! changed     written by a container    the file stays; the project's version goes to `conflicts`
//! removed     as in the record          the file is deleted
//! removed     written by a container    the file stays; a mark goes to `conflicts/removed`
//! unchanged   written by a container    the file stays
//! ```
//!
//! An apply looks for conflicts first (`check`), and the merge follows the side that the user has then
//! chosen.
//!
//! An uploaded file may have no other copy, so no rollback could bring it back. Unless the project has the
//! same content, it is treated like a written file.
//!
//! A file that a running task mounts, or that a program has open for writing, is *in use*. It is overwritten
//! in place and is not deleted, because later writes would otherwise go to a deleted file.
//!
//! An SQLite database and its journals only work together. If a container has written one of these files, the
//! others are *protected*, and stay as well. The new record is written last, so that an interrupted merge can
//! be repeated.

mod check;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown, lchown, symlink};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rustix::io::Errno;
use wharf_files::if_exists;
use wharf_image::rootfs::file_copy::FileHandle;
use wharf_proto::project::{CHUNK_BYTES, CONFLICTS_NAME, JOURNAL_ENDS, digest_chunk, join_paths};
use wharf_proto::v1::{ProjectEntry, ProjectListing, project_entry::Kind};

use super::edits::{Edits, Side};
use super::{
    Content, DataRoot, DeliveredEntry, DirectoryCopy, INCOMING_NAME, RECORD_NAME, REMOVAL_CONFLICTS, Record,
    create_file, is_mount_point,
};

/// User and group of a new file, until `assign_owner` gives it to the container's user.
const ROOT_OWNER: (u32, u32) = (0, 0);

/// Function that returns the chunk with a digest. The content of a file consists of such chunks.
pub type Reader<'a> = &'a dyn Fn(&str) -> io::Result<Vec<u8>>;

/// Files of the project for one mount.
pub struct Delivery<'a> {
    /// Path of the mount's source within the content.
    pub subpath: &'a str,
    /// Validated list of the project's files, directories and links. `None` if the project has nothing at
    /// this path, in which case all files stay.
    pub listing: Option<&'a ProjectListing>,
    /// Id that successive versions of the same project share. Once containers have written to the volume, the
    /// merge only deletes files that were delivered with the same lineage. A project from another place may
    /// simply lack files that are valuable data.
    pub lineage: &'a str,
    /// User and group with which the container starts, if it can write to the mount.
    pub writer: Option<(u32, u32)>,
    /// Paths in `_data` that other mounts cover. The merge does not remove them, because that would end these
    /// mounts in running containers.
    pub mount_points: &'a [String],
    /// Paths in `_data` that running tasks mount.
    pub mounted_paths: &'a [String],
    /// Source of the files' contents.
    pub read_chunk: Reader<'a>,
}

/// State of a path on the disk.
enum DiskEntry {
    Nothing,
    /// One of the path's parents is a file or a symbolic link instead of a directory.
    Blocked,
    Entry(FileHandle),
}

/// What a merge does with a file or link of the delivery.
enum Outcome {
    /// The project has no new content, and the disk stays as it is.
    Unchanged,
    Created,
    /// No container has written this entry.
    Replaced(FileHandle),
    /// The disk has the project's new content already.
    Equal,
    /// With what a container has left at the path.
    Conflict(DiskEntry),
}

struct Merge<'a> {
    root: DataRoot,
    delivery: &'a Delivery<'a>,
    /// Record before this merge.
    base: Record,
    edits: Edits,
}

impl DirectoryCopy {
    /// Merges the project's files into a copy that exists. After an interruption, the next call completes the
    /// work.
    ///
    /// # Errors
    /// If the disk cannot be read or written.
    pub fn merge(&self, delivery: &Delivery<'_>) -> io::Result<()> {
        // Check for writes first: after the merge, an unnoticed write could look like a file of the project.
        let is_unwritten = self.check_unwritten()?;
        let root = self.open_root()?;
        let merge = Merge { base: root.read_record()?, edits: root.read_edits()?, root, delivery };
        let mount_root = Self::locate_content(delivery.subpath);
        merge.root.create_parents(&mount_root)?;
        let Some(listing) = delivery.listing else {
            // There is nothing to deliver. As in Docker, the missing source of a mount becomes a directory.
            merge.root.create_directory(&mount_root)?;
            return merge.assign_owner(&mount_root, &ProjectEntry::default());
        };
        let entries: BTreeMap<String, &ProjectEntry> =
            listing.entries.iter().map(|entry| (join_paths(&mount_root, &entry.path), entry)).collect();
        let removed = merge.list_removed(&mount_root, &entries, is_unwritten);

        // Find the protected SQLite files before anything on the disk changes.
        let changed = entries
            .iter()
            .filter(|(path, entry)| merge.base.get(*path).is_none_or(|old| old.content != describe(entry)));
        let mut protected = BTreeSet::new();
        for path in changed.map(|(path, _)| path).chain(removed.iter().copied()) {
            if merge.has_written_companion(path)? {
                protected.insert(path);
            }
        }

        // Apply the removals, and then the updates.
        let mut record = merge.base.clone();
        for path in removed {
            // The path stays in the record, so that a later merge deletes it.
            if !protected.contains(path)
                && let Ok(DiskEntry::Entry(file)) = merge.find(path)
                && merge.is_in_use(path, &file)
                && merge.is_untouched(path, &file)?
            {
                continue;
            }
            merge.remove(path, protected.contains(path)).map_err(|error| explain_failure(path, &error))?;
            record.remove(path);
        }
        for (path, entry) in &entries {
            merge
                .update(path, entry, protected.contains(path))
                .map_err(|error| explain_failure(path, &error))?;
            merge.assign_owner(path, entry).map_err(|error| explain_failure(path, &error))?;
            // The record gets the project's version even after a conflict, so the next merge sees no change.
            let delivered = DeliveredEntry {
                content: describe(entry),
                mode: entry.mode,
                modified: to_modified_time(entry),
                lineage: delivery.lineage.to_owned(),
            };
            record.insert(path.clone(), delivered);
        }
        if record == merge.base {
            return Ok(());
        }
        merge.write_record(&record)?;
        merge.root.change_edits(|edits| {
            for (path, entry) in &entries {
                edits.note_delivery(path, &describe(entry));
            }
        })
    }
}

fn explain_failure(path: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot update {path}: {error}"))
}

fn describe(entry: &ProjectEntry) -> Content {
    match entry.kind() {
        Kind::File => Content::File { size: entry.size, chunks: entry.chunks.clone() },
        Kind::Directory => Content::Directory,
        Kind::Link => Content::Link(entry.link.clone()),
    }
}

/// Returns the modification time for a delivered file. Listings from before feature level 7 have the time 0,
/// which is raised to 1, because an empty file with the time 0 is taken for a mount point.
fn to_modified_time(entry: &ProjectEntry) -> u64 {
    entry.modified.clamp(1, u64::from(u32::MAX))
}

/// Returns whether an entry on the disk has this content. A directory has it only while it is empty.
fn has_content(file: &FileHandle, content: &Content) -> io::Result<bool> {
    let found = file.metadata();
    match content {
        Content::Directory => Ok(found.is_dir() && fs::read_dir(file.path())?.next().is_none()),
        Content::Link(target) => Ok(found.is_symlink() && file.read_link()? == Path::new(target)),
        Content::Uploaded { size, seconds, nanoseconds } => Ok(found.is_file()
            && (found.len(), found.mtime(), found.mtime_nsec()) == (*size, *seconds, *nanoseconds)),
        Content::File { size, .. } if !found.is_file() || found.len() != *size => Ok(false),
        Content::File { chunks, .. } => {
            let opened = File::open(file.path())?;
            for digest in chunks {
                let mut chunk = Vec::new();
                (&opened).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
                if digest_chunk(&chunk) != *digest {
                    return Ok(false);
                }
            }
            Ok(true)
        }
    }
}

/// Sets an owner by calling `change`, a variant of `chown`. It is not an error if the user namespace of a
/// rootless agent does not have that owner.
fn set_owner(
    change: impl FnOnce(Option<u32>, Option<u32>) -> io::Result<()>,
    (user, group): (u32, u32),
) -> io::Result<()> {
    match change(Some(user), Some(group)) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        changed => changed,
    }
}

impl Merge<'_> {
    /// Returns the recorded paths below `mount_root` that the new `entries` lack, and that may be deleted.
    /// Children come before their directories.
    fn list_removed(
        &self,
        mount_root: &str,
        entries: &BTreeMap<String, &ProjectEntry>,
        is_unwritten: bool,
    ) -> Vec<&String> {
        let mut removed = Vec::new();
        for (path, old) in self.base.iter().rev() {
            let has_left_project = Path::new(path).starts_with(mount_root) && !entries.contains_key(path);
            // Uploaded files have an empty lineage, which matches no delivery.
            let has_same_lineage = !old.lineage.is_empty() && old.lineage == self.delivery.lineage;
            // A volume that no container has written to holds no data that could be lost.
            if has_left_project && (is_unwritten || has_same_lineage) {
                removed.push(path);
            }
        }
        removed
    }
    fn find(&self, path: &str) -> io::Result<DiskEntry> {
        match self.root.open(path) {
            Ok(file) => Ok(DiskEntry::Entry(file)),
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::NOENT) => Ok(DiskEntry::Nothing),
                Some(Errno::NOTDIR | Errno::LOOP) => Ok(DiskEntry::Blocked),
                _ => Err(error),
            },
        }
    }

    /// Returns whether no container has written the entry that is at a path.
    fn is_untouched(&self, path: &str, file: &FileHandle) -> io::Result<bool> {
        match self.base.get(path) {
            Some(old) => has_content(file, &old.content),
            // The entry was not delivered, so a container has created it, unless it is the agent's empty
            // mount point.
            None => Ok(is_mount_point(file.metadata())),
        }
    }

    /// Returns whether no data is lost if the entry at a path is replaced by `content`.
    fn is_replaceable(&self, path: &str, file: &FileHandle, content: &Content) -> io::Result<bool> {
        let is_uploaded = self.base.get(path).is_some_and(|old| old.lineage.is_empty());
        Ok(self.is_untouched(path, file)? && (!is_uploaded || has_content(file, content)?))
    }

    /// Returns whether a running task could go on writing to a file after it has lost its name.
    fn is_in_use(&self, path: &str, file: &FileHandle) -> bool {
        let is_mounted = self.delivery.mounted_paths.iter().any(|mounted| mounted == path);
        file.metadata().is_file() && (is_mounted || is_open_for_writing(file))
    }

    /// Returns whether `path` is an SQLite database or journal, and a container has written another file of
    /// the same database. For `app.db-wal`, the other files are `app.db` and the journals with other
    /// suffixes. Any path without such a suffix is treated as a database.
    fn has_written_companion(&self, path: &str) -> io::Result<bool> {
        let database = JOURNAL_ENDS.iter().find_map(|end| path.strip_suffix(end)).unwrap_or(path);
        let files = JOURNAL_ENDS.iter().chain(&[""]).map(|end| format!("{database}{end}"));
        for other in files.filter(|other| other != path) {
            // Errors are ignored, because the suffix can make the name too long.
            if let Ok(DiskEntry::Entry(file)) = self.find(&other)
                && file.metadata().is_file()
                && !self.is_untouched(&other, &file)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Handles a path that the project has removed: deletes it, or marks a conflict if a container has
    /// written it or it is protected.
    fn remove(&self, path: &str, is_protected: bool) -> io::Result<()> {
        self.remove_conflict(path);
        // Errors are ignored, because the record is untrusted and may contain invalid paths.
        let Ok(DiskEntry::Entry(file)) = self.find(path) else { return Ok(()) };
        if self.delivery.mount_points.iter().any(|covered| covered == path) {
            return Ok(());
        }
        if !is_protected && self.is_untouched(path, &file)? {
            return self.unlink(path, &file);
        }
        // A directory that has to stay, usually because it still has files, is not itself a conflict.
        if file.metadata().is_dir() {
            return Ok(());
        }
        let mark = join_paths(REMOVAL_CONFLICTS, path);
        self.create_conflict_parents(&mark)?;
        // If the path was a directory before, the marks of its files are in the way.
        if_exists(fs::remove_dir_all(&self.root.locate(&mark)?.path))?;
        self.root.replace(&mark, |incoming| create_file(incoming).map(drop))
    }

    fn unlink(&self, path: &str, file: &FileHandle) -> io::Result<()> {
        let location = self.root.locate(path)?;
        let removed = if file.metadata().is_dir() {
            fs::remove_dir(&location.path)
        } else {
            fs::remove_file(&location.path)
        };
        if_exists(removed).map(drop)
    }

    /// Handles a path of the new delivery: installs it, or records a conflict if a container has written it
    /// or it is protected.
    fn update(&self, path: &str, entry: &ProjectEntry, is_protected: bool) -> io::Result<()> {
        if entry.kind() == Kind::Directory {
            return self.update_directory(path, entry, self.find(path)?);
        }
        match self.decide(path, entry, is_protected)? {
            Outcome::Unchanged => Ok(()),
            Outcome::Created => {
                self.remove_conflict(path);
                self.install(path, entry, ROOT_OWNER)
            }
            // The new entry keeps the owner.
            Outcome::Replaced(file) => {
                if file.metadata().is_dir() {
                    self.unlink(path, &file)?;
                }
                self.remove_conflict(path);
                if entry.kind() == Kind::File
                    && self.is_in_use(path, &file)
                    && self.overwrite(&file, entry)?
                {
                    return Ok(());
                }
                self.install(path, entry, (file.metadata().uid(), file.metadata().gid()))
            }
            Outcome::Equal => {
                self.remove_conflict(path);
                Ok(())
            }
            Outcome::Conflict(_) => self.settle_conflict(path, entry),
        }
    }

    /// Compares a file or link of the new delivery with the record and the disk. Changes nothing.
    fn decide(&self, path: &str, entry: &ProjectEntry, is_protected: bool) -> io::Result<Outcome> {
        let old = self.base.get(path);
        let content = describe(entry);
        let has_new_content = old.is_none_or(|old| old.content != content);
        let has_new_metadata =
            old.is_none_or(|old| (old.mode, old.modified) != (entry.mode, to_modified_time(entry)));
        if !has_new_content && !has_new_metadata {
            return Ok(Outcome::Unchanged);
        }
        let was_delivered =
            old.is_some_and(|old| matches!(old.content, Content::File { .. } | Content::Link(_)));
        Ok(match self.find(path)? {
            // If the file was delivered before and is missing now, a container has deleted it, which counts
            // as a write.
            DiskEntry::Nothing if has_new_content && !is_protected && !was_delivered => Outcome::Created,
            DiskEntry::Entry(file) if !is_protected && self.is_replaceable(path, &file, &content)? => {
                Outcome::Replaced(file)
            }
            // A new mode or time alone is not worth a conflict.
            _ if !has_new_content => Outcome::Unchanged,
            DiskEntry::Entry(file) if has_content(&file, &content)? => Outcome::Equal,
            found => Outcome::Conflict(found),
        })
    }

    /// Follows the user's choice about a conflict. Without one, or if a program is writing to the file, the
    /// conflict stays for the user.
    fn settle_conflict(&self, path: &str, entry: &ProjectEntry) -> io::Result<()> {
        let choice = self.edits.find_choice(path, &describe(entry));
        if choice != Some(Side::Container) {
            self.keep_conflict(path, entry)?;
            if choice.is_none() || self.root.check_replaceable(path).is_err() {
                return Ok(());
            }
            self.root.take_kept_version(path)?;
        }
        self.remove_conflict(path);
        Ok(())
    }

    /// Handles a directory of the new delivery: creates it, or applies a changed mode.
    fn update_directory(&self, path: &str, entry: &ProjectEntry, found: DiskEntry) -> io::Result<()> {
        let old_mode =
            self.base.get(path).filter(|old| old.content == Content::Directory).map(|old| old.mode);
        let directory = match found {
            DiskEntry::Entry(file) if file.metadata().is_dir() => {
                // Only a directory that the project has delivered gets a new mode. Any other may hold
                // uploaded data, or be a mount point.
                let has_new_mode = old_mode.is_some_and(|mode| mode != entry.mode);
                if !has_new_mode {
                    return Ok(());
                }
                file
            }
            // A file or link that no container has written makes way for the directory.
            DiskEntry::Entry(file) if self.is_replaceable(path, &file, &Content::Directory)? => {
                self.unlink(path, &file)?;
                self.root.create_directory(path)?;
                self.root.open(path)?
            }
            DiskEntry::Nothing => {
                self.root.create_directory(path)?;
                self.root.open(path)?
            }
            // What a container has written stays. The project's files within the directory become conflicts.
            DiskEntry::Entry(_) | DiskEntry::Blocked => return Ok(()),
        };
        // A running container may have put something else there meanwhile.
        if !directory.metadata().is_dir() {
            return Ok(());
        }
        fs::set_permissions(directory.path(), Permissions::from_mode(entry.mode))
    }

    /// Changes the owner of a root-owned entry to the container's user, so that the container can write it.
    /// If the container starts as root, the owner from the project is used, because the process may switch to
    /// that user.
    fn assign_owner(&self, path: &str, entry: &ProjectEntry) -> io::Result<()> {
        let owner = match self.delivery.writer {
            Some((0, _)) => entry.owner.map(|owner| (owner.user, owner.group)),
            writer => writer,
        };
        let Some(owner) = owner else { return Ok(()) };
        match self.find(path)? {
            DiskEntry::Entry(file) if file.metadata().uid() == 0 && !file.metadata().is_symlink() => {
                set_owner(|user, group| chown(file.path(), user, group), owner)
            }
            _ => Ok(()),
        }
    }

    /// Stores the project's version of a path in `conflicts`.
    fn keep_conflict(&self, path: &str, entry: &ProjectEntry) -> io::Result<()> {
        let kept = join_paths(CONFLICTS_NAME, path);
        self.create_conflict_parents(&kept)?;
        self.remove_conflict(path);
        self.install(&kept, entry, ROOT_OWNER)?;
        self.assign_owner(&kept, entry)
    }

    /// Creates the directories for the file of a conflict. The files of earlier conflicts may be in the way.
    fn create_conflict_parents(&self, kept: &str) -> io::Result<()> {
        for (end, _) in kept.match_indices('/') {
            if let DiskEntry::Entry(file) = self.find(&kept[..end])?
                && !file.metadata().is_dir()
            {
                self.unlink(&kept[..end], &file)?;
            }
        }
        self.root.create_parents(kept)
    }

    /// Removes what `conflicts` has for a path. Errors are ignored: most paths have no conflict, and a
    /// conflict that stays is only shown to the user.
    fn remove_conflict(&self, path: &str) {
        if let Ok(location) = self.root.locate(&join_paths(CONFLICTS_NAME, path)) {
            let _ = fs::remove_file(&location.path).or_else(|_| fs::remove_dir_all(&location.path));
        }
        // Only a file is removed here. For a directory, the marks of the files within it must stay.
        if let Ok(location) = self.root.locate(&join_paths(REMOVAL_CONFLICTS, path)) {
            let _ = fs::remove_file(&location.path);
        }
    }

    /// Replaces a path by a file or a link of the project.
    fn install(&self, path: &str, entry: &ProjectEntry, owner: (u32, u32)) -> io::Result<()> {
        self.root.replace(path, |incoming| {
            if entry.kind() == Kind::Link {
                symlink(&entry.link, incoming)?;
                return set_owner(|user, group| lchown(incoming, user, group), owner);
            }
            let mut file = create_file(incoming)?;
            for digest in &entry.chunks {
                file.write_all(&(self.delivery.read_chunk)(digest)?)?;
            }
            set_owner(|user, group| std::os::unix::fs::fchown(&file, user, group), owner)?;
            file.set_permissions(Permissions::from_mode(entry.mode))?;
            file.set_modified(UNIX_EPOCH + Duration::from_secs(to_modified_time(entry)))?;
            // Without the sync, a loss of power could leave an incomplete file, which would look as if a
            // container had written it.
            file.sync_all()
        })
    }

    /// Gives a file the project's content without replacing it. Returns false for a running program, which
    /// nobody can write to. After an interruption, the file counts as written, and becomes a conflict.
    fn overwrite(&self, file: &FileHandle, entry: &ProjectEntry) -> io::Result<bool> {
        let mut content = Vec::new();
        for digest in &entry.chunks {
            content.extend((self.delivery.read_chunk)(digest)?);
        }
        let mut opened = match File::options().write(true).open(file.path()) {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => return Ok(false),
            opened => opened?,
        };
        opened.write_all(&content)?;
        opened.set_len(content.len() as u64)?;
        opened.set_permissions(Permissions::from_mode(entry.mode))?;
        opened.set_modified(UNIX_EPOCH + Duration::from_secs(to_modified_time(entry)))?;
        opened.sync_all().map(|()| true)
    }

    fn write_record(&self, record: &Record) -> io::Result<()> {
        // The record must not reach the disk before the directory entries of its files, so sync their
        // directories first. Uploaded files, which have no lineage, were not written by a merge.
        let merged = record.iter().filter(|(_, delivered)| !delivered.lineage.is_empty());
        let parents: BTreeSet<&str> = merged.filter_map(|(path, _)| Some(path.rsplit_once('/')?.0)).collect();
        for parent in parents {
            // `locate` opens the parent of its path, so any file name in the directory will do.
            if let Ok(location) = self.root.locate(&join_paths(parent, INCOMING_NAME)) {
                rustix::fs::fsync(&location.parent)?;
            }
        }
        self.root.write_json(RECORD_NAME, record)
    }
}

/// Returns whether any process has a regular file open for writing. The kernel refuses a read lease then.
pub(super) fn is_open_for_writing(file: &FileHandle) -> bool {
    /// From `asm-generic/fcntl.h`.
    const F_SETSIG: libc::c_int = 10;
    // Without the flag, the call would wait if a container has a lease of its own.
    let Ok(opened) = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(file.path()) else {
        return false;
    };
    let descriptor = opened.as_raw_fd();
    // A process that opens the file during the lease causes a signal. The usual SIGIO would end the agent,
    // but SIGURG is ignored.
    // SAFETY: these commands take only integers. The lease ends when `opened` is closed.
    let is_refused = unsafe {
        libc::fcntl(descriptor, F_SETSIG, libc::SIGURG) == 0
            && libc::fcntl(descriptor, libc::F_SETLEASE, libc::F_RDLCK) < 0
    };
    is_refused && io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock
}
