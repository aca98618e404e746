//! Three-way merge of a Compose project's files into a writable volume, much as `git pull` does. It runs when
//! a task starts, and never replaces what a container has written.
//!
//! For each path, it compares the previous delivery (the *record*, `base`), the new delivery, and the disk:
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
//! An SQLite database and its journals only work together, so all of them stay if a container has written
//! one. The new record is written last, so that an interrupted merge can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown, lchown, symlink};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rustix::io::Errno;
use wharf_files::if_exists;
use wharf_image::rootfs::file_copy::FileHandle;
use wharf_proto::project::{CHUNK_BYTES, CONFLICTS_NAME, JOURNAL_ENDS, digest_chunk, join_paths};
use wharf_proto::v1::{ProjectEntry, ProjectListing, project_entry::Kind};

use super::{
    Content, DataRoot, DeliveredEntry, DirectoryCopy, RECORD_NAME, REMOVAL_CONFLICTS, Record, is_mount_point,
};

/// File in `_data` that gets its final name when it is complete.
const INCOMING_NAME: &str = ".incoming";

/// Function that returns the chunk with a digest.
pub type Reader<'a> = &'a dyn Fn(&str) -> io::Result<Vec<u8>>;

/// Files of the project for one mount.
pub struct Delivery<'a> {
    /// Path of the mount's source within the content.
    pub subpath: &'a str,
    /// Checked listing; `None` if the project has nothing there, so that all files stay.
    pub listing: Option<&'a ProjectListing>,
    /// Id that successive versions of the same project share. A copy that containers have written to loses
    /// only files of this lineage, because a project from another place may lack files that are data.
    pub lineage: &'a str,
    /// User and group with which the container starts, if it can write to the mount.
    pub writer: Option<(u32, u32)>,
    /// Paths in `_data` that other mounts cover. Removing one would end that mount in running containers.
    pub mount_points: &'a [String],
    /// Source of the files' contents.
    pub read_chunk: Reader<'a>,
}

/// State of a path on the disk.
enum DiskEntry {
    Nothing,
    /// A file or a link is where the project has a directory on the way.
    Blocked,
    Entry(FileHandle),
}

struct Merge<'a> {
    root: DataRoot,
    delivery: &'a Delivery<'a>,
    /// Record before this merge.
    base: Record,
}

impl DirectoryCopy {
    /// Merges the project's files into a copy that exists. After an interruption, the next call completes the
    /// work.
    ///
    /// # Errors
    /// If the disk cannot be read or written.
    pub fn merge(&self, delivery: &Delivery<'_>) -> io::Result<()> {
        // Check for writes first: after the merge, an unnoticed write could look like a file of the project.
        let has_no_data = self.check_unwritten()?;
        let root = self.open_root()?;
        let merge = Merge { base: root.read_record()?, root, delivery };
        let top = Self::locate_content(delivery.subpath);
        merge.root.create_parents(&top)?;
        let Some(listing) = delivery.listing else {
            merge.root.create_directory(&top)?;
            return merge.assign_owner(&top, &ProjectEntry::default());
        };
        let entries: BTreeMap<String, &ProjectEntry> =
            listing.entries.iter().map(|entry| (join_paths(&top, &entry.path), entry)).collect();
        // Find the paths that the project has removed (children before their directories) or changed.
        let is_removed = |(path, old): &(&String, &DeliveredEntry)| {
            let has_left_project = Path::new(path).starts_with(&top) && !entries.contains_key(*path);
            let has_same_lineage = !old.lineage.is_empty() && old.lineage == delivery.lineage;
            has_left_project && (has_no_data || has_same_lineage)
        };
        let removed: Vec<&String> =
            merge.base.iter().rev().filter(is_removed).map(|(path, _)| path).collect();
        let changed = entries
            .iter()
            .filter(|(path, entry)| merge.base.get(*path).is_none_or(|old| old.content != describe(entry)));
        // Find the SQLite files that must stay, before anything on the disk changes.
        let mut in_use = BTreeSet::new();
        for path in changed.map(|(path, _)| path).chain(removed.iter().copied()) {
            if merge.has_written_journal(path)? {
                in_use.insert(path);
            }
        }
        // Apply the removals, and then the updates.
        let mut record = merge.base.clone();
        for path in removed {
            merge.remove(path, in_use.contains(path)).map_err(|error| explain_failure(path, &error))?;
            record.remove(path);
        }
        for (path, entry) in &entries {
            let updated = merge
                .update(path, entry, in_use.contains(path))
                .and_then(|()| merge.assign_owner(path, entry));
            updated.map_err(|error| explain_failure(path, &error))?;
            let lineage = delivery.lineage.to_owned();
            record.insert(
                path.clone(),
                DeliveredEntry {
                    content: describe(entry),
                    mode: entry.mode,
                    modified: to_modified_time(entry),
                    lineage,
                },
            );
        }
        if record == merge.base { Ok(()) } else { merge.write_record(&record) }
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

/// Returns the modification time for a delivered file. It is at least 1, because 0 marks mount points, and
/// listings from before feature level 7 have no times.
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

/// Sets an owner, unless the user namespace of a rootless agent does not have it.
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
        self.base.get(path).map_or(Ok(is_mount_point(file.metadata())), |old| has_content(file, &old.content))
    }

    /// Returns whether `path` is an SQLite database or journal, and a container has written another file of
    /// the same database.
    fn has_written_journal(&self, path: &str) -> io::Result<bool> {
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
    /// written it. `is_in_use` is true if the path must stay as it is on the disk.
    fn remove(&self, path: &str, is_in_use: bool) -> io::Result<()> {
        self.remove_conflict(path);
        // Errors are ignored, because the record is untrusted and may contain invalid paths.
        let Ok(DiskEntry::Entry(file)) = self.find(path) else { return Ok(()) };
        if self.delivery.mount_points.iter().any(|covered| covered == path) {
            Ok(())
        } else if !is_in_use && self.is_untouched(path, &file)? {
            self.unlink(path, &file)
        } else if file.metadata().is_dir() {
            Ok(())
        } else {
            let mark = join_paths(REMOVAL_CONFLICTS, path);
            self.create_conflict_parents(&mark)?;
            // Earlier marks are in the way if the path was a directory before.
            if_exists(fs::remove_dir_all(&self.root.locate(&mark)?.path))?;
            self.replace(&mark, |incoming| create_file(incoming).map(drop))
        }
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

    /// Handles a path of the new delivery: installs it, or records a conflict if a container has written it.
    /// `is_in_use` is true if the path must stay as it is on the disk.
    fn update(&self, path: &str, entry: &ProjectEntry, is_in_use: bool) -> io::Result<()> {
        let old = self.base.get(path);
        let content = describe(entry);
        let found = self.find(path)?;
        if content == Content::Directory {
            return self.update_directory(path, entry, found);
        }
        let has_new_content = old.is_none_or(|old| old.content != content);
        if !has_new_content
            && old.is_some_and(|old| (old.mode, old.modified) == (entry.mode, to_modified_time(entry)))
        {
            return Ok(());
        }
        // If such a file is missing, a container has deleted it.
        let was_delivered =
            old.is_some_and(|old| matches!(old.content, Content::File { .. } | Content::Link(_)));
        match found {
            DiskEntry::Nothing if has_new_content && !is_in_use && !was_delivered => {
                self.remove_conflict(path);
                self.install(path, entry, (0, 0))
            }
            DiskEntry::Entry(file) if !is_in_use && self.is_untouched(path, &file)? => {
                if file.metadata().is_dir() {
                    self.unlink(path, &file)?;
                }
                self.remove_conflict(path);
                self.install(path, entry, (file.metadata().uid(), file.metadata().gid()))
            }
            _ if !has_new_content => Ok(()),
            DiskEntry::Entry(file) if has_content(&file, &content)? => {
                self.remove_conflict(path);
                Ok(())
            }
            _ => self.keep_conflict(path, entry),
        }
    }

    fn update_directory(&self, path: &str, entry: &ProjectEntry, found: DiskEntry) -> io::Result<()> {
        let old_mode =
            self.base.get(path).filter(|old| old.content == Content::Directory).map(|old| old.mode);
        let directory = match found {
            // A directory that the project did not deliver may hold uploaded data, or be a mount point.
            DiskEntry::Entry(file) if file.metadata().is_dir() => {
                let has_new_mode = old_mode.is_some_and(|mode| mode != entry.mode);
                has_new_mode.then_some(file)
            }
            DiskEntry::Entry(file) if self.is_untouched(path, &file)? => {
                self.unlink(path, &file)?;
                self.root.create_directory(path)?;
                Some(self.root.open(path)?)
            }
            DiskEntry::Nothing => {
                self.root.create_directory(path)?;
                Some(self.root.open(path)?)
            }
            // The files within it become conflicts.
            DiskEntry::Entry(_) | DiskEntry::Blocked => None,
        };
        let directory = directory.filter(|file| file.metadata().is_dir());
        directory.map_or(Ok(()), |file| fs::set_permissions(file.path(), Permissions::from_mode(entry.mode)))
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
        self.install(&kept, entry, (0, 0))?;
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

    fn remove_conflict(&self, path: &str) {
        // Most paths have none, and a conflict that stays is listed as a problem.
        if let Ok(location) = self.root.locate(&join_paths(CONFLICTS_NAME, path)) {
            let _ = fs::remove_file(&location.path).or_else(|_| fs::remove_dir_all(&location.path));
        }
        // A removed directory keeps the marks of the files within it.
        if let Ok(location) = self.root.locate(&join_paths(REMOVAL_CONFLICTS, path)) {
            let _ = fs::remove_file(&location.path);
        }
    }

    /// Replaces a path by a file or a link of the project.
    fn install(&self, path: &str, entry: &ProjectEntry, owner: (u32, u32)) -> io::Result<()> {
        self.replace(path, |incoming| {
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
            // After a loss of power, an incomplete file would look like one that a container has written.
            file.sync_all()
        })
    }

    fn write_record(&self, record: &Record) -> io::Result<()> {
        // The record must not reach the disk before the names of its files.
        let merged = record.iter().filter(|(_, delivered)| !delivered.lineage.is_empty());
        let parents: BTreeSet<&str> = merged.filter_map(|(path, _)| Some(path.rsplit_once('/')?.0)).collect();
        for parent in parents {
            if let Ok(location) = self.root.locate(&join_paths(parent, INCOMING_NAME)) {
                rustix::fs::fsync(&location.parent)?;
            }
        }
        self.replace(RECORD_NAME, |incoming| {
            let mut file = create_file(incoming)?;
            file.write_all(&serde_json::to_vec(record)?)?;
            file.sync_all()
        })?;
        self.root.0.sync_all()
    }

    /// Replaces a path atomically: `create` makes the entry under a temporary name, which is then renamed.
    fn replace(&self, path: &str, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let incoming = self.root.locate(INCOMING_NAME)?;
        if_exists(fs::remove_file(&incoming.path))?;
        create(&incoming.path)?;
        fs::rename(&incoming.path, &self.root.locate(path)?.path)
    }
}

fn create_file(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}
