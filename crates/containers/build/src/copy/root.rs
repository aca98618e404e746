//! Writes the files of `COPY` and `ADD` into the root file system of the image that is being built.
//!
//! That file system is untrusted: a base image or a `RUN` step can leave a symbolic link such as `/app ->
//! /etc`, which must not redirect a write to the node's own `/etc`. So paths are opened with `open_in_root`,
//! which resolves links as if the process were chrooted, and files are created relative to the descriptor of
//! their parent directory.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, chownat, fchmod, fchown, futimens,
    linkat, mkdirat, mknodat, open, openat, statat, symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;
use wharf_image::open_in_root;
use wharf_image::rootfs::unpack::{UnpackLimits, unpack_layer};

use super::{HardLinks, TargetFile, TargetFiles};
use crate::graph::evaluate::Chmod;
use crate::tree::{Content, FileNode, FileTree, NodeKind, inspect_file};

/// Largest depth of directories in an archive.
const MAX_DEPTH: usize = 500;
/// Permission bits of new directories above the written files.
const DIRECTORY_MODE: u32 = 0o755;
/// Size of the buffer for copying contents, in bytes.
const BUFFER_SIZE: usize = 128 << 10;

/// Resources that consecutive files of a step share.
struct WriteState {
    /// Path and descriptor of the directory of the previous file.
    parent: Option<(String, OwnedFd)>,
    buffer: Vec<u8>,
}

/// Destination and attributes of written files.
pub(crate) struct WriteOptions<'a> {
    /// Absolute path of the destination in the root file system.
    pub destination: &'a str,
    /// User ID and group ID for all files. If absent, files keep their owners.
    pub owner: Option<(u32, u32)>,
    /// Change of the permission bits. If absent, files keep their bits.
    pub chmod: Option<&'a Chmod>,
}

impl WriteOptions<'_> {
    /// Returns the permission bits of new directories above the written files. As in BuildKit, `--chmod` sets
    /// them too if it is a number.
    fn directory_mode(&self) -> u32 {
        match self.chmod {
            Some(Chmod::Bits(bits)) => bits & 0o777,
            _ => DIRECTORY_MODE,
        }
    }
}

/// Root file system to write to.
pub(crate) struct TargetRoot {
    fd: OwnedFd,
    path: PathBuf,
}

impl TargetRoot {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(TargetRoot { fd: open(path, flags, Mode::empty())?, path: path.to_owned() })
    }

    /// Returns whether the path is a directory. Links are resolved within the root.
    pub(crate) fn is_directory(&self, path: &str) -> bool {
        self.open_at(path, OFlags::PATH | OFlags::DIRECTORY).is_ok()
    }

    fn open_at(&self, path: &str, flags: OFlags) -> Result<OwnedFd, Errno> {
        open_in_root(&self.fd, path.trim_start_matches('/'), flags)
    }

    /// Resolves the symbolic links in a path that need not exist yet. Returns the absolute path, within the
    /// root, at which a new file would be created.
    fn resolve_new(&self, path: &str) -> io::Result<String> {
        Ok(format!("/{}", FileTree::Directory(self.path.clone()).resolve_new(path)?))
    }

    /// Creates a directory and its missing parents, which belong to `owner` (user ID and group ID) or else to
    /// root. If the path contains a dangling symbolic link, creates the directory to which it points.
    pub(crate) fn create_directories(&self, path: &str, owner: Option<(u32, u32)>) -> io::Result<()> {
        self.create_directories_with_mode(path, owner, DIRECTORY_MODE)
    }

    fn create_directories_with_mode(
        &self,
        path: &str,
        owner: Option<(u32, u32)>,
        mode: u32,
    ) -> io::Result<()> {
        if self.is_directory(path) {
            return Ok(());
        }
        let mut current = String::new();
        for part in self.resolve_new(path)?.split('/').filter(|part| !part.is_empty()) {
            let parent_path = current.clone();
            current = format!("{current}/{part}");
            if self.is_directory(&current) {
                continue;
            }
            let parent = self.open_at(&parent_path, OFlags::PATH | OFlags::DIRECTORY)?;
            match mkdirat(&parent, part, Mode::from_raw_mode(mode)) {
                Ok(()) => {}
                Err(Errno::EXIST) => {
                    return Err(io::Error::other(format!("{current} exists and is not a directory")));
                }
                Err(e) => return Err(e.into()),
            }
            let created = self.open_at(&current, OFlags::RDONLY | OFlags::DIRECTORY)?;
            // The umask may have removed bits.
            fchmod(&created, Mode::from_raw_mode(mode))?;
            let (uid, gid) = owner.unwrap_or((0, 0));
            fchown(&created, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?;
        }
        Ok(())
    }

    /// Writes all files in order.
    ///
    /// As in BuildKit, a symbolic link at the destination is followed, also if its target does not exist yet.
    /// A file below the destination replaces a link with its name.
    pub(crate) fn write(&self, target_files: &TargetFiles, options: &WriteOptions<'_>) -> io::Result<()> {
        let destination = self.resolve_new(options.destination)?;
        let options = &WriteOptions { destination: &destination, owner: options.owner, chmod: options.chmod };
        // Path and modification time of each written directory.
        let mut directory_times = Vec::new();
        let mut state = WriteState { parent: None, buffer: vec![0; BUFFER_SIZE] };
        for target_file in &target_files.files {
            let path = join_path(options.destination, &target_file.target);
            let add_path = |e: io::Error| io::Error::new(e.kind(), format!("{path}: {e}"));
            if target_file.node.kind == NodeKind::Directory {
                self.write_directory(&path, target_file, options).map_err(add_path)?;
                directory_times.push((path, target_file.node.mtime));
            } else {
                self.link_or_write_file(&path, target_file, options, &mut state).map_err(add_path)?;
            }
        }
        for archive in &target_files.archives {
            self.unpack_archive(archive, options)?;
        }
        // Creating files in a directory changes its modification time, so the times of directories are set
        // last.
        for (path, mtime) in directory_times.iter().rev() {
            if let Some(times) = to_timestamps(*mtime) {
                let directory = self.open_at(path, OFlags::RDONLY | OFlags::DIRECTORY)?;
                futimens(&directory, &times)?;
            }
        }
        Ok(())
    }

    /// Creates a directory unless it exists, and sets its owner and permissions.
    fn write_directory(
        &self,
        path: &str,
        directory: &TargetFile,
        options: &WriteOptions<'_>,
    ) -> io::Result<()> {
        self.create_directories_with_mode(path, options.owner, options.directory_mode())?;
        // For `COPY src /app`, the owner and permissions of `src` itself are not copied to `/app`.
        if !directory.is_source_root {
            self.set_directory_attributes(path, &directory.node, options)?;
        }
        Ok(())
    }

    /// Writes anything but a directory. If the file is another name of a file that was written before, it
    /// becomes a hard link where that is possible, and otherwise a copy.
    fn link_or_write_file(
        &self,
        path: &str,
        file: &TargetFile,
        options: &WriteOptions<'_>,
        state: &mut WriteState,
    ) -> io::Result<()> {
        let (parent_path, name) = path.rsplit_once('/').unwrap_or(("", path));
        if name.is_empty() {
            return Err(io::Error::other("a file cannot replace the root directory"));
        }
        let parent = match state.parent.take() {
            Some(previous) if previous.0 == parent_path => previous,
            _ => {
                self.create_directories_with_mode(parent_path, options.owner, options.directory_mode())?;
                (parent_path.to_owned(), self.open_at(parent_path, OFlags::PATH | OFlags::DIRECTORY)?)
            }
        };
        let parent = &state.parent.insert(parent).1;
        if let Some(first_target) = &file.link_to {
            let first_path = join_path(options.destination, first_target);
            // If the same file was selected twice, it is already there.
            if first_path == path {
                return Ok(());
            }
            let is_linked = self.create_hard_link(&first_path, parent, name)?;
            if is_linked {
                return Ok(());
            }
        }
        write_file(parent, name, &file.node, options, &mut state.buffer)
    }

    fn set_directory_attributes(
        &self,
        path: &str,
        node: &FileNode,
        options: &WriteOptions<'_>,
    ) -> io::Result<()> {
        let directory = self.open_at(path, OFlags::RDONLY | OFlags::DIRECTORY)?;
        let (uid, gid) = options.owner.unwrap_or((node.uid, node.gid));
        fchown(&directory, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?;
        Ok(fchmod(&directory, Mode::from_raw_mode(node.mode_after(options.chmod)))?)
    }

    /// Creates `name` as a hard link to the file `first`. Returns false if this is impossible: `first` has
    /// too many links, or no longer exists because a later file has replaced it through a symbolic link.
    fn create_hard_link(&self, first: &str, parent: &OwnedFd, name: &str) -> io::Result<bool> {
        remove_existing(parent, name)?;
        let (first_parent_path, first_name) = first.rsplit_once('/').unwrap_or(("", first));
        let first_parent = self.open_at(first_parent_path, OFlags::PATH | OFlags::DIRECTORY)?;
        match linkat(&first_parent, first_name, parent, name, AtFlags::empty()) {
            Ok(()) => Ok(true),
            Err(Errno::MLINK | Errno::NOENT) => Ok(false),
            Err(e) => Err(e.into()),
        }
    }

    /// Unpacks an archive into a temporary directory, which its entries cannot leave, and copies the files
    /// from there.
    fn unpack_archive(&self, archive: &Content, options: &WriteOptions<'_>) -> io::Result<()> {
        let Content::File(path, _) = archive else {
            return Err(io::Error::other("a text is not an archive"));
        };
        // The temporary directory is next to the root file system, so that it does not become part of the
        // image.
        let above_root = self.path.parent().unwrap_or(&self.path);
        let directory = wharf_image::TempDirectory::new_in(above_root)?;
        unpack_layer(File::open(path)?, directory.path(), &[], UnpackLimits::default())
            .map_err(io::Error::other)?;
        let target_files =
            TargetFiles { files: list_unpacked_files(directory.path())?, archives: Vec::new() };
        self.create_directories(options.destination, options.owner)?;
        // As in BuildKit, `--chmod` does not affect the files in archives.
        self.write(&target_files, &WriteOptions { chmod: None, ..*options })
    }
}

/// Removes the file with this name, if there is one. An existing file is replaced instead of overwritten. If
/// it is a symbolic or hard link, writing to it would also change the file under its other path.
fn remove_existing(parent: &OwnedFd, name: &str) -> io::Result<()> {
    match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(stat) if FileType::from_raw_mode(stat.st_mode) == FileType::Directory => {
            Err(io::Error::other("a directory with this name exists"))
        }
        Ok(_) => Ok(unlinkat(parent, name, AtFlags::empty())?),
        Err(Errno::NOENT) => Ok(()),
        Err(e) => Err(e.into()),
    }
}

/// Creates the file `name` with `create`, which must fail if it exists. Most names are new, so an existing
/// file is only looked for after such a failure.
fn create_or_replace<T>(
    parent: &OwnedFd,
    name: &str,
    create: impl Fn() -> Result<T, Errno>,
) -> io::Result<T> {
    match create() {
        Err(Errno::EXIST) => {
            remove_existing(parent, name)?;
            Ok(create()?)
        }
        created => Ok(created?),
    }
}

/// Creates a regular file, a symbolic link, a device or a named pipe, with its owner, permissions and
/// time.
fn write_file(
    parent: &OwnedFd,
    name: &str,
    node: &FileNode,
    options: &WriteOptions<'_>,
    buffer: &mut [u8],
) -> io::Result<()> {
    let (uid, gid) = options.owner.unwrap_or((node.uid, node.gid));
    let uid = Some(Uid::from_raw(uid));
    let gid = Some(Gid::from_raw(gid));
    let mode = Mode::from_raw_mode(node.mode_after(options.chmod));
    match &node.kind {
        NodeKind::File(content) => {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let create = || openat(parent, name, flags, Mode::from_raw_mode(0o600));
            let mut file = File::from(create_or_replace(parent, name, create)?);
            // The owner is set first, because a change of the owner clears file capabilities and
            // set-user-ID bits.
            fchown(&file, uid, gid)?;
            match content {
                Content::Text(text) => file.write_all(text.as_bytes())?,
                // A content with a digest is in the file store, where it has no extended attributes. For a
                // small file, the attempts of `io::copy` to copy in the kernel cost more than the data.
                Content::File(source, Some(_)) => {
                    let mut source = File::open(source)?;
                    while let count @ 1.. = source.read(buffer)? {
                        file.write_all(&buffer[..count])?;
                    }
                }
                Content::File(source, None) => {
                    let mut source = File::open(source)?;
                    io::copy(&mut source, &mut file)?;
                    copy_xattrs(&source, &file)?;
                }
            }
            fchmod(&file, mode)?;
            if let Some(times) = to_timestamps(node.mtime) {
                futimens(&file, &times)?;
            }
            return Ok(());
        }
        NodeKind::Link(target) => {
            create_or_replace(parent, name, || symlinkat(target.as_str(), parent, name))?;
        }
        NodeKind::Device(kind, number) => {
            let create = || mknodat(parent, name, FileType::from_raw_mode(*kind), mode, *number);
            create_or_replace(parent, name, create)?;
        }
        NodeKind::Fifo => create_or_replace(parent, name, || mknodat(parent, name, FileType::Fifo, mode, 0))?,
        NodeKind::Directory => return Err(io::Error::other("a directory cannot be written as a file")),
    }
    // Links and special files are not opened, so their attributes are set by name.
    chownat(parent, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
    if let Some(times) = to_timestamps(node.mtime) {
        utimensat(parent, name, &times, AtFlags::SYMLINK_NOFOLLOW)?;
    }
    Ok(())
}

/// Lists everything below `root`, into which an archive was unpacked. Directories come before their content.
fn list_unpacked_files(root: &Path) -> io::Result<Vec<TargetFile>> {
    let tree = FileTree::Directory(root.to_owned());
    let mut found = Vec::new();
    // Directories that are not listed yet, with their depth.
    let mut unlisted_directories = vec![(String::new(), 0)];
    while let Some((parent, depth)) = unlisted_directories.pop() {
        if depth > MAX_DEPTH {
            return Err(io::Error::other("the archive's directories are nested too deeply"));
        }
        for name in tree.child_names(&parent)? {
            let path = if parent.is_empty() { name } else { format!("{parent}/{name}") };
            let Some(node) = inspect_file(&root.join(&path))? else { continue };
            if node.kind == NodeKind::Directory {
                unlisted_directories.push((path.clone(), depth + 1));
            }
            found.push((path, node));
        }
    }
    found.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut links = HardLinks::default();
    Ok(found.into_iter().map(|(path, node)| links.new_file(path, node)).collect())
}

/// Copies the extended attributes with file capabilities and those in the namespace `user`.
fn copy_xattrs(from: &File, to: &File) -> io::Result<()> {
    use xattr::FileExt;
    for name in from.list_xattr()? {
        let is_copied = name == "security.capability" || name.as_encoded_bytes().starts_with(b"user.");
        if is_copied && let Some(value) = from.get_xattr(&name)? {
            to.set_xattr(&name, &value)?;
        }
    }
    Ok(())
}

fn to_timestamps(mtime: Option<i64>) -> Option<Timestamps> {
    let time = Timespec { tv_sec: mtime?, tv_nsec: 0 };
    Some(Timestamps { last_access: time, last_modification: time })
}

/// Appends a relative target to the destination: `/app/` and `lib/a.rs` give `/app/lib/a.rs`. An empty target
/// gives `/app`.
fn join_path(destination: &str, target: &str) -> String {
    match (destination.trim_end_matches('/'), target) {
        (destination, "") => destination.to_owned(),
        (destination, target) => format!("{destination}/{target}"),
    }
}
