//! Writes the files of `COPY` and `ADD` into the root file system of the image that is being built.
//!
//! That file system is untrusted: a base image or a `RUN` step can leave a symbolic link such as `/app ->
//! /etc`, which must not redirect a write to the node's own `/etc`. So paths are opened with `open_in_root`,
//! which resolves links as if the process were chrooted, and files are created relative to the descriptor of
//! their parent directory.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, chownat, fchmod, fchown, futimens,
    linkat, mkdirat, mknodat, open, openat, statat, symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;
use wharf_image::open_in_root;
use wharf_image::rootfs::unpack::{UnpackLimits, unpack_layer};

use super::{HardLinks, TargetFiles};
use crate::graph::evaluate::Chmod;
use crate::tree::{Content, FileNode, FileTree, NodeKind, inspect_file};

/// Largest depth of directories in an archive.
const MAX_DEPTH: usize = 500;
/// Permission bits of new directories above the written files.
const DIRECTORY_MODE: u32 = 0o755;

/// Destination and attributes of written files.
pub(crate) struct WriteOptions<'a> {
    /// Absolute path of the destination in the root file system.
    pub destination: &'a str,
    /// Owner of all files. If absent, files keep their owners.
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

    /// Returns the path at which a new file with this path would be created, without symbolic links.
    fn resolve_new(&self, path: &str) -> io::Result<String> {
        Ok(format!("/{}", FileTree::Directory(self.path.clone()).resolve_new(path)?))
    }

    /// Creates a directory and its missing parents, which belong to `owner` or else to root. If the path
    /// contains a symbolic link without a target, creates the target.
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
        let mut directories = Vec::new();
        for target_file in &target_files.files {
            let path = join_path(options.destination, &target_file.target);
            let add_path = |e: io::Error| io::Error::new(e.kind(), format!("{path}: {e}"));
            if target_file.node.kind == NodeKind::Directory {
                let created =
                    self.create_directories_with_mode(&path, options.owner, options.directory_mode());
                created.map_err(add_path)?;
                // Of a source directory, only the content and the time are copied.
                if !target_file.is_source_root {
                    self.set_directory_attributes(&path, &target_file.node, options).map_err(add_path)?;
                }
                directories.push((path, target_file.node.mtime));
                continue;
            }
            if let Some(link_target) = &target_file.link_to {
                let link_target = join_path(options.destination, link_target);
                let is_selected_twice = link_target == path;
                if is_selected_twice
                    || self.create_hard_link(&link_target, &path, options).map_err(add_path)?
                {
                    continue;
                }
                // The link could not be created, so the file is copied instead.
            }
            self.write_file(&path, &target_file.node, options).map_err(add_path)?;
        }
        for archive in &target_files.archives {
            self.unpack_archive(archive, options)?;
        }
        // Creating files in a directory changes its modification time, so the times of directories are set
        // last.
        for (path, mtime) in directories.iter().rev() {
            if let Some(times) = to_timestamps(*mtime) {
                let directory = self.open_at(path, OFlags::RDONLY | OFlags::DIRECTORY)?;
                futimens(&directory, &times)?;
            }
        }
        Ok(())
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

    /// Creates the parent directory of a file, and removes an existing file with its name. Returns the
    /// directory and the name.
    fn prepare_parent<'a>(
        &self,
        path: &'a str,
        options: &WriteOptions<'_>,
    ) -> io::Result<(OwnedFd, &'a str)> {
        let (parent_path, name) = path.rsplit_once('/').unwrap_or(("", path));
        if name.is_empty() {
            return Err(io::Error::other("a file cannot replace the root directory"));
        }
        self.create_directories_with_mode(parent_path, options.owner, options.directory_mode())?;
        let parent = self.open_at(parent_path, OFlags::PATH | OFlags::DIRECTORY)?;
        // An existing file is replaced instead of overwritten. If it is a symbolic or hard link, writing to
        // it would also change the file under its other path.
        match statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) if FileType::from_raw_mode(stat.st_mode) == FileType::Directory => {
                return Err(io::Error::other("a directory with this name exists"));
            }
            Ok(_) => unlinkat(&parent, name, AtFlags::empty())?,
            Err(Errno::NOENT) => {}
            Err(e) => return Err(e.into()),
        }
        Ok((parent, name))
    }

    /// Creates a hard link to the file `first`. Returns false if this is impossible, because that file has
    /// too many links or was replaced through a symbolic link.
    fn create_hard_link(&self, first: &str, path: &str, options: &WriteOptions<'_>) -> io::Result<bool> {
        let (parent, name) = self.prepare_parent(path, options)?;
        let (first_parent_path, first_name) = first.rsplit_once('/').unwrap_or(("", first));
        let first_parent = self.open_at(first_parent_path, OFlags::PATH | OFlags::DIRECTORY)?;
        match linkat(&first_parent, first_name, &parent, name, AtFlags::empty()) {
            Ok(()) => Ok(true),
            Err(Errno::MLINK | Errno::NOENT) => Ok(false),
            Err(e) => Err(e.into()),
        }
    }

    fn write_file(&self, path: &str, node: &FileNode, options: &WriteOptions<'_>) -> io::Result<()> {
        let (parent, name) = self.prepare_parent(path, options)?;
        let (uid, gid) = options.owner.unwrap_or((node.uid, node.gid));
        let uid = Some(Uid::from_raw(uid));
        let gid = Some(Gid::from_raw(gid));
        let mode = Mode::from_raw_mode(node.mode_after(options.chmod));
        match &node.kind {
            NodeKind::File(content) => {
                let flags =
                    OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let mut file = File::from(openat(&parent, name, flags, Mode::from_raw_mode(0o600))?);
                match content {
                    Content::Text(text) => file.write_all(text.as_bytes())?,
                    Content::File(source, _) => {
                        let mut source = File::open(source)?;
                        io::copy(&mut source, &mut file)?;
                        copy_xattrs(&source, &file)?;
                    }
                }
                // The owner is set before the mode, because a change of the owner clears set-user-ID bits.
                fchown(&file, uid, gid)?;
                fchmod(&file, mode)?;
                if let Some(times) = to_timestamps(node.mtime) {
                    futimens(&file, &times)?;
                }
                return Ok(());
            }
            NodeKind::Link(target) => symlinkat(target.as_str(), &parent, name)?,
            NodeKind::Device(kind, number) => {
                mknodat(&parent, name, FileType::from_raw_mode(*kind), mode, *number)?;
            }
            NodeKind::Fifo => mknodat(&parent, name, FileType::Fifo, mode, 0)?,
            NodeKind::Directory => return Err(io::Error::other("a directory cannot be written as a file")),
        }
        chownat(&parent, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
        if let Some(times) = to_timestamps(node.mtime) {
            utimensat(&parent, name, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        }
        Ok(())
    }

    /// Unpacks an archive into a temporary directory, which its entries cannot leave, and copies the files
    /// from there.
    fn unpack_archive(&self, archive: &Content, options: &WriteOptions<'_>) -> io::Result<()> {
        let Content::File(path, _) = archive else {
            return Err(io::Error::other("a text is not an archive"));
        };
        // Next to the root file system, so that the files are not part of the image.
        let above_root = self.path.parent().unwrap_or(&self.path);
        let directory = wharf_image::TempDirectory::new_in(above_root)?;
        unpack_layer(File::open(path)?, directory.path(), &[], UnpackLimits::default())
            .map_err(io::Error::other)?;
        let mut found = Vec::new();
        // Directories that are not listed yet, with their depth.
        let mut unlisted_directories = vec![(String::new(), 0)];
        while let Some((parent, depth)) = unlisted_directories.pop() {
            if depth > MAX_DEPTH {
                return Err(io::Error::other("the archive's directories are nested too deeply"));
            }
            let tree = FileTree::Directory(directory.path().to_owned());
            for name in tree.child_names(&parent)? {
                let path = if parent.is_empty() { name } else { format!("{parent}/{name}") };
                let Some(node) = inspect_file(&directory.path().join(&path))? else { continue };
                if node.kind == NodeKind::Directory {
                    unlisted_directories.push((path.clone(), depth + 1));
                }
                found.push((path, node));
            }
        }
        // Directories must come before their content.
        found.sort_by(|(a, _), (b, _)| a.cmp(b));
        let mut links = HardLinks::default();
        let files = found.into_iter().map(|(path, node)| links.new_file(path, node)).collect();
        let target_files = TargetFiles { files, archives: Vec::new() };
        self.create_directories(options.destination, options.owner)?;
        // As in BuildKit, `--chmod` does not affect the files in archives.
        self.write(&target_files, &WriteOptions { chmod: None, ..*options })
    }
}

/// Copies file capabilities and user attributes.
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

fn join_path(destination: &str, target: &str) -> String {
    match (destination.trim_end_matches('/'), target) {
        (destination, "") => destination.to_owned(),
        (destination, target) => format!("{destination}/{target}"),
    }
}
