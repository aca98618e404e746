//! Keeps the mount points of a `RUN` command out of the image.
//!
//! The container runtime would create a missing mount point such as `/etc/hosts`, which would then become
//! part of the layer. So the build creates the missing mount points itself before the command, and afterwards
//! removes those that are still empty. It also restores the modification times of their parent directories.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::graph::evaluate::resolve_path;

/// Type of the file at a mount point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TargetKind {
    File,
    Directory,
}

/// Mount points that every container has.
const DEFAULT_TARGETS: [(&str, TargetKind); 6] = [
    ("/proc", TargetKind::Directory),
    ("/sys", TargetKind::Directory),
    ("/dev", TargetKind::Directory),
    ("/etc/hosts", TargetKind::File),
    ("/etc/hostname", TargetKind::File),
    ("/etc/resolv.conf", TargetKind::File),
];

/// Mount points that were created.
pub(super) struct MountPoints {
    rootfs: PathBuf,
    /// Created files and directories.
    created: Vec<(PathBuf, TargetKind)>,
    parents: Vec<ParentDirectory>,
}

/// Directory in which mount points were created.
struct ParentDirectory {
    path: PathBuf,
    /// Modification time before the first mount point was created.
    original_time: SystemTime,
    /// Modification time after the last mount point was created. Another time shows a change by the command.
    time_after_creation: SystemTime,
}

impl MountPoints {
    /// Creates the missing default mount points and the mount points in `additional`.
    pub(super) fn create(rootfs: &Path, additional: &[(String, TargetKind)]) -> io::Result<Self> {
        let mut mount_points =
            MountPoints { rootfs: rootfs.to_owned(), created: Vec::new(), parents: Vec::new() };
        let default_targets = DEFAULT_TARGETS.map(|(path, kind)| (path.to_owned(), kind)).into_iter();
        for (target, kind) in default_targets.chain(additional.iter().cloned()) {
            // Removes `..` from the path, which could otherwise lead out of the root file system.
            let target = resolve_path("/", &target);
            // These directories are mounts, so their content is not part of the image.
            if ["/proc/", "/sys/", "/dev/"].iter().any(|mount| target.starts_with(mount)) {
                continue;
            }
            mount_points.create_missing(rootfs, &target, kind)?;
        }
        Ok(mount_points)
    }

    /// Creates each missing component of the absolute path `target`, and records it together with the times
    /// of its parent.
    fn create_missing(&mut self, rootfs: &Path, target: &str, kind: TargetKind) -> io::Result<()> {
        let parts: Vec<&str> = target.split('/').filter(|part| !part.is_empty()).collect();
        let mut current = rootfs.to_owned();
        for (i, part) in parts.iter().enumerate() {
            let parent = current.clone();
            current.push(part);
            match fs::symlink_metadata(&current) {
                // Following a link here could lead to the node's own files. So the rest of the path is left
                // to the container runtime, which resolves links within the root file system.
                Ok(metadata) if metadata.is_symlink() => return Ok(()),
                Ok(_) => continue,
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                // A parent is a file. The runtime reports this as an error.
                Err(e) if e.kind() == io::ErrorKind::NotADirectory => return Ok(()),
                Err(e) => return Err(e),
            }
            let original_time = fs::metadata(&parent)?.modified()?;
            let is_parent = i + 1 < parts.len();
            let part_kind = if is_parent { TargetKind::Directory } else { kind };
            match part_kind {
                TargetKind::Directory => {
                    fs::create_dir(&current)?;
                    fs::set_permissions(&current, fs::Permissions::from_mode(0o755))?;
                }
                TargetKind::File => {
                    File::create_new(&current)?.set_permissions(fs::Permissions::from_mode(0o644))?;
                }
            }
            let time_after_creation = fs::metadata(&parent)?.modified()?;
            match self.parents.iter_mut().find(|directory| directory.path == parent) {
                Some(directory) => directory.time_after_creation = time_after_creation,
                None => {
                    self.parents.push(ParentDirectory { path: parent, original_time, time_after_creation });
                }
            }
            self.created.push((current.clone(), part_kind));
        }
        Ok(())
    }

    /// Removes empty mount points, and restores the modification times of directories without other changes.
    pub(super) fn remove_unused(self) -> io::Result<()> {
        // This check must come first, because the removals below also change the modification times.
        let untouched: Vec<&ParentDirectory> =
            self.parents.iter().filter(|parent| self.is_untouched(parent)).collect();
        // In reverse order, so that a directory's content is removed before the directory.
        for (path, kind) in self.created.iter().rev() {
            let Ok(metadata) = fs::symlink_metadata(path) else { continue };
            if !self.has_no_links(path) {
                continue;
            }
            let removed = match kind {
                TargetKind::Directory if metadata.is_dir() => fs::remove_dir(path),
                TargetKind::File if metadata.is_file() && metadata.len() == 0 => fs::remove_file(path),
                // The command has replaced or written the file.
                _ => continue,
            };
            match removed {
                Err(e) if e.kind() == io::ErrorKind::DirectoryNotEmpty => {}
                other => other?,
            }
        }
        for ParentDirectory { path, original_time, .. } in untouched {
            // The directory may have been removed above.
            if fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir()) {
                File::open(path)?.set_modified(*original_time)?;
            }
        }
        Ok(())
    }

    /// Returns whether the command has left a directory unchanged.
    fn is_untouched(&self, parent: &ParentDirectory) -> bool {
        let Ok(metadata) = fs::symlink_metadata(&parent.path) else { return false };
        self.has_no_links(&parent.path)
            && metadata.is_dir()
            && metadata.modified().is_ok_and(|time| time == parent.time_after_creation)
    }

    /// Returns whether all parents are real directories. The command could have replaced a parent with a
    /// symbolic link that leads to files of the node.
    fn has_no_links(&self, path: &Path) -> bool {
        let mut parents = path.ancestors().skip(1).take_while(|parent| *parent != self.rootfs);
        parents.all(|parent| fs::symlink_metadata(parent).is_ok_and(|metadata| metadata.is_dir()))
    }
}
