//! A node's copy of a writable bind mount from a Compose project, such as `./data:/var/lib/app`. The
//! *project* is the directory of the Compose file, whose files are stored in the cluster. All functions
//! block.
//!
//! Such a mount is a volume. The cluster *delivers* the project's files into it (`merge`), and containers can
//! change them. Until the first write, every node can have its own copy, which is marked by a file
//! `unwritten` beside `_data`. After a write, the cluster places the volume, and its tasks, on that node.
//!
//! The volume's `_data` contains everything that moves and backups have to keep:
//!
//! * `content`: the file or directory that containers see
//! * `delivered.json`: the *record* of the files that the project has delivered, or that a user has uploaded
//!   into the volume. Whatever differs from the record was written by a container
//! * `conflicts/content`: the project's versions of the files that a container has changed or deleted
//! * `conflicts/removed/content`: an empty file for each file that a container has changed, and the project
//!   has removed
//! * `edits.json`: the edits of the project that have stopped an apply, with the user's choices (`edits`)
//!
//! Containers can change all of `_data` at any time. So paths are resolved without following symbolic links,
//! and the record is untrusted input.

mod conflicts;
mod edits;
mod merge;
mod remaining_version;
mod uploaded;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use wharf_files::if_exists;
use wharf_image::rootfs::file_copy::{FileHandle, visit_tree};
use wharf_proto::project::{CONFLICTS_NAME, CONTENT_NAME, join_paths};

pub use merge::{Delivery, Reader};
pub use remaining_version::select_merges;
pub use uploaded::record_upload;

// The following names are stored on the disks of nodes, so they stay the same in all versions.
const RECORD_NAME: &str = "delivered.json";
const REMOVAL_CONFLICTS: &str = "conflicts/removed";
const UNWRITTEN_MARK: &str = "unwritten";
/// File in `_data` that gets its final name when it is complete.
const INCOMING_NAME: &str = ".incoming";
/// Largest size of a record in bytes.
const MAX_RECORD_BYTES: u64 = 32 << 20;
/// Largest number of conflicts that are listed.
const MAX_CONFLICTS: usize = 10;

/// Content of `delivered.json`: the delivered files, by their path in `_data`.
type Record = BTreeMap<String, DeliveredEntry>;

/// File, directory or link as it was delivered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DeliveredEntry {
    content: Content,
    mode: u32,
    /// Modification time of a file in seconds since 1970.
    modified: u64,
    /// Id that successive versions of the same project share
    /// ([`wharf_model::DirectoryMount::lineage`]). Empty for uploaded files.
    lineage: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Content {
    File {
        size: u64,
        chunks: Vec<String>,
    },
    Directory,
    Link(String),
    /// Uploaded file. Its content has no digests, so it is recognised by its size and its exact modification
    /// time.
    Uploaded {
        size: u64,
        seconds: i64,
        nanoseconds: i64,
    },
}

/// Volume that is a path of a project.
#[derive(Debug)]
pub struct DirectoryCopy {
    /// Directory of the volume, which contains `_data`.
    volume: PathBuf,
}

/// The opened directory `_data` of a volume.
struct DataRoot(File);

/// Path of an entry in `_data` whose parent directory is held open, so that a container cannot redirect the
/// path with a symbolic link. Only the entry itself can be a link.
struct Location {
    /// Path in the form `/proc/self/fd/PARENT/NAME`.
    path: PathBuf,
    /// Descriptor of the parent directory, which keeps `path` valid.
    parent: OwnedFd,
}

impl DataRoot {
    /// Resolves a path relative to `_data`. Fails if a parent is a symbolic link or lies outside of `_data`.
    fn locate(&self, path: &str) -> io::Result<Location> {
        let (parent, name) = path.rsplit_once('/').unwrap_or((".", path));
        if matches!(name, "" | "." | "..") {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let parent = openat2(&self.0, parent, flags, Mode::empty(), resolve)?;
        Ok(Location { path: Path::new(&format!("/proc/self/fd/{}", parent.as_raw_fd())).join(name), parent })
    }

    fn open(&self, path: &str) -> io::Result<FileHandle> {
        let follow = false;
        FileHandle::open_local(&self.locate(path)?.path, follow)
    }

    /// Reads the record. A missing or invalid record is returned as an empty one. All files then count as
    /// written by a container, so none is replaced.
    fn read_record(&self) -> io::Result<Record> {
        self.read_json(RECORD_NAME)
    }

    /// Reads one of the agent's files. If it is missing or invalid, returns the default.
    fn read_json<T: DeserializeOwned + Default>(&self, name: &str) -> io::Result<T> {
        let Some(file) = if_exists(self.open(name))?.filter(|file| file.metadata().is_file()) else {
            return Ok(T::default());
        };
        let mut text = Vec::new();
        File::open(file.path())?.take(MAX_RECORD_BYTES).read_to_end(&mut text)?;
        Ok(serde_json::from_slice(&text).unwrap_or_default())
    }

    /// Writes one of the agent's files atomically and durably.
    fn write_json(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        self.replace(name, |incoming| {
            let mut file = create_file(incoming)?;
            file.write_all(&serde_json::to_vec(value)?)?;
            file.sync_all()
        })?;
        self.0.sync_all()
    }

    /// Replaces a path atomically: `create` makes the entry under a temporary name, which is then renamed.
    fn replace(&self, path: &str, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let incoming = self.locate(INCOMING_NAME)?;
        if_exists(fs::remove_file(&incoming.path))?;
        create(&incoming.path)?;
        fs::rename(&incoming.path, &self.locate(path)?.path)
    }

    /// Creates the directories that lead to a path: `a` and `a/b` for `a/b/c`.
    fn create_parents(&self, path: &str) -> io::Result<()> {
        for (slash, _) in path.match_indices('/') {
            self.create_directory(&path[..slash])?;
        }
        Ok(())
    }

    /// Creates a directory, unless anything has its name.
    fn create_directory(&self, path: &str) -> io::Result<()> {
        match DirBuilder::new().mode(0o755).create(&self.locate(path)?.path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            created => created,
        }
    }
}

fn create_file(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// Returns whether a file is a mount point from `create_mount_point`, which marks it with size 0 and time 0.
fn is_mount_point(file: &Metadata) -> bool {
    file.is_file() && file.len() == 0 && file.mtime() == 0
}

/// Returns whether the metadata of a file on the disk matches its entry in the record.
fn looks_unwritten(file: &FileHandle, delivered: Option<DeliveredEntry>) -> io::Result<bool> {
    let found = file.metadata();
    Ok(match delivered {
        // A merge sets the time in whole seconds, so nanoseconds reveal a write even within that second.
        Some(DeliveredEntry { content: Content::File { size, .. }, modified, .. }) => {
            found.is_file()
                && found.len() == size
                && u64::try_from(found.mtime()) == Ok(modified)
                && found.mtime_nsec() == 0
        }
        Some(DeliveredEntry { content: Content::Link(target), .. }) => {
            found.is_symlink() && file.read_link()? == Path::new(&target)
        }
        // The project has not delivered this entry. Only directories and mount points do not count as writes.
        _ => found.is_dir() || is_mount_point(found),
    })
}

impl DirectoryCopy {
    /// Returns the copy with this name in the directory of all volumes. It need not exist.
    pub fn new(volumes: &Path, name: &str) -> Self {
        DirectoryCopy { volume: volumes.join(name) }
    }

    /// Returns the path in `_data` that a mount with this subpath shows.
    pub fn locate_content(subpath: &str) -> String {
        join_paths(CONTENT_NAME, subpath)
    }

    fn open_root(&self) -> io::Result<DataRoot> {
        File::open(self.volume.join("_data")).map(DataRoot)
    }

    /// Creates the volume if it is missing. `is_placed` says that the cluster has placed the volume on this
    /// node, which removes the `unwritten` mark. Otherwise, a new or empty volume gets that mark.
    ///
    /// # Errors
    /// If the disk cannot be written.
    pub fn create(&self, is_placed: bool) -> io::Result<()> {
        let data = self.volume.join("_data");
        DirBuilder::new().recursive(true).mode(0o700).create(&self.volume)?;
        if is_placed {
            self.mark_written()?;
        } else {
            let is_missing_or_empty =
                if_exists(fs::read_dir(&data))?.is_none_or(|mut entries| entries.next().is_none());
            if is_missing_or_empty {
                File::create(self.volume.join(UNWRITTEN_MARK))?;
            }
        }
        DirBuilder::new().recursive(true).mode(0o755).create(data)
    }

    /// Returns whether no write was found so far.
    pub fn is_unwritten(&self) -> bool {
        self.volume.join(UNWRITTEN_MARK).exists()
    }

    /// Removes the `unwritten` mark durably.
    fn mark_written(&self) -> io::Result<()> {
        match if_exists(fs::remove_file(self.volume.join(UNWRITTEN_MARK)))? {
            Some(()) => File::open(&self.volume)?.sync_all(),
            None => Ok(()),
        }
    }

    /// Compares an unwritten copy with its record, and removes the `unwritten` mark if it differs. Returns
    /// whether the copy is still unwritten. Only metadata is compared, not the content of files.
    ///
    /// # Errors
    /// If the write cannot be recorded.
    pub fn check_unwritten(&self) -> io::Result<bool> {
        if !self.is_unwritten() {
            return Ok(false);
        }
        // An error counts as a write. A file that vanishes during the check was indeed written, and a false
        // alarm only ties the volume to this node.
        let is_unchanged = self.has_delivered_files();
        if !is_unchanged {
            self.mark_written()?;
        }
        Ok(is_unchanged)
    }

    /// Returns whether the copy has only the files that the project has delivered, even if it is placed.
    pub fn has_delivered_files(&self) -> bool {
        matches!(self.is_as_delivered(), Ok(true))
    }

    /// Returns whether the files match the record. Directories, owners and modes are ignored: runtimes create
    /// mount points, and many images call `chown` at their start.
    fn is_as_delivered(&self) -> io::Result<bool> {
        let Some(root) = if_exists(self.open_root())? else { return Ok(true) };
        // Each file that is found is taken out of this map. Entries that remain were deleted by a container.
        let mut unseen = root.read_record()?;
        unseen.retain(|_, delivered| delivered.content != Content::Directory);
        let Some(content) = if_exists(root.open(CONTENT_NAME))? else { return Ok(unseen.is_empty()) };
        let visited = visit_tree(content, &mut |file, path| {
            let delivered = unseen.remove(&Self::locate_content(&String::from_utf8_lossy(path)));
            // The error only ends the walk at the first difference.
            if looks_unwritten(file, delivered)? { Ok(()) } else { Err(io::Error::other("it was written")) }
        });
        Ok(visited.is_ok() && unseen.is_empty())
    }

    /// Returns up to `MAX_CONFLICTS` files that both a container and the project have changed, by their paths
    /// in `content`.
    pub fn list_conflicts(&self) -> Vec<String> {
        let edits = self.open_root().and_then(|root| root.read_edits()).unwrap_or_default();
        let mut paths = Vec::from_iter(edits.list_undecided().take(MAX_CONFLICTS));
        for directory in [CONFLICTS_NAME, REMOVAL_CONFLICTS] {
            let conflicts = self.open_root().and_then(|root| root.open(&join_paths(directory, CONTENT_NAME)));
            let Ok(conflicts) = conflicts else { continue };
            // An error only ends the walk. The list is full, or a user is just deleting these files.
            let _ = visit_tree(conflicts, &mut |file, path| {
                if paths.len() == MAX_CONFLICTS {
                    return Err(io::Error::other("the list is full"));
                }
                let path = String::from_utf8_lossy(path).into_owned();
                // The project has removed this file. If it is gone from `content` too, nothing conflicts any
                // more.
                let is_resolved =
                    directory == REMOVAL_CONFLICTS && !self.contains(&Self::locate_content(&path));
                if !file.metadata().is_dir() && !is_resolved && !paths.contains(&path) {
                    paths.push(path);
                }
                Ok(())
            });
        }
        paths
    }

    /// Returns the user and the group of a path in `_data`.
    ///
    /// # Errors
    /// If it does not exist.
    pub fn find_owner(&self, path: &str) -> io::Result<(u32, u32)> {
        let file = self.open_root()?.open(path)?;
        Ok((file.metadata().uid(), file.metadata().gid()))
    }

    /// Returns whether anything has this path in `_data`.
    pub fn contains(&self, path: &str) -> bool {
        self.open_root().and_then(|root| root.open(path)).is_ok()
    }

    /// Creates the mount point for another mount at a path in `_data`. The runtime could not create it in a
    /// read-only mount, and a file that the runtime creates would look like a write of the container. So a
    /// file gets the modification time 0, by which `is_mount_point` recognises it.
    ///
    /// # Errors
    /// If one of the path's parents is a link or a file.
    pub fn create_mount_point(&self, path: &str, is_directory: bool) -> io::Result<()> {
        let root = self.open_root()?;
        root.create_parents(path)?;
        if is_directory {
            return root.create_directory(path);
        }
        match File::create_new(&root.locate(path)?.path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            created => created?.set_modified(UNIX_EPOCH),
        }
    }
}
