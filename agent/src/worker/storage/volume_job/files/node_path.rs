//! Mounts and creates the directory of the node that a volume has. All methods block.
//!
//! Users and containers can change this directory, and the path to it. So all work goes through the volume's
//! mount at `_data`, and follows no symbolic link. A restore replaces the entries of the directory, and not
//! the directory itself, which shells and other mounts may refer to.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, mkdirat, openat};
use rustix::io::Errno;
use wharf_files::if_exists;
use wharf_image::rootfs::file_copy::{FileHandle, visit_tree};
use wharf_proto::project::CONTENT_NAME;

use super::{JobFiles, NodePath};
use crate::worker::storage::data_memory::identify_path;
use crate::worker::storage::mounted_volumes::mount_without_links;
use crate::worker::storage::named_volumes::list_mounts_below;

impl JobFiles {
    /// Makes sure that the volume's `_data` is the directory `path`.
    pub(super) fn mount_node_path(&self, path: &str) -> io::Result<()> {
        let data = self.data_dir();
        let is_used = self.worker.volume_users.find_user(&self.name).is_some();
        mount_without_links(path, &data, is_used)?;
        // A copy would contain itself, and a restore would delete its own source.
        let mounted = fs::metadata(&data)?;
        let is_same = |other: &Path| {
            fs::metadata(other)
                .is_ok_and(|other| (other.dev(), other.ino()) == (mounted.dev(), mounted.ino()))
        };
        if self.worker.volumes_dir().canonicalize()?.ancestors().any(is_same) {
            return Err(io::Error::other(format!(
                "{path} contains the volumes of the node: mount a directory below it"
            )));
        }
        Ok(())
    }

    /// Returns whether the directory of the node has anything but directories. A new disk has `lost+found`.
    pub(in crate::worker) fn has_node_files(&self) -> io::Result<bool> {
        let Some(node_path) = &self.node_path else { return Ok(false) };
        let may_be_missing = node_path.is_in_place || self.stand_in.is_some();
        if may_be_missing && if_exists(fs::symlink_metadata(&node_path.path))?.is_none() {
            return Ok(false);
        }
        Ok(has_files(FileHandle::open_local(&self.find_data()?, /* follow */ false)?))
    }

    /// Creates a missing directory for a restore, if its disk is mounted, as after the exchange of a disk. If
    /// the node has never seen the path, it cannot tell. It then creates only that of a project or of a bind
    /// mount, which a new machine lacks.
    pub(super) fn create_missing_directory(&self) -> io::Result<()> {
        let Some(NodePath { path, is_in_place }) = &self.node_path else { return Ok(()) };
        if if_exists(fs::symlink_metadata(path))?.is_some() {
            return Ok(());
        }
        let id = identify_path(Path::new(path));
        let (now, seen) = self.worker.data_memory.change_here(&id, |memory| {
            memory.look_at(Path::new(path)).map(|look| (look.sighting, memory.sighting.clone()))
        })?;
        match seen {
            Some(seen) if !now.mount_point.starts_with(&seen.mount_point) => {
                return Err(io::Error::other(format!(
                    "{path} is missing, and nothing is mounted at {}; mount a disk there, or create the directory",
                    seen.mount_point.display()
                )));
            }
            None if !is_in_place && self.stand_in.is_none() => return Ok(()),
            Some(_) | None => {}
        }
        create_without_links(Path::new(path)).map_err(|error| {
            io::Error::other(format!("cannot create {path}: {error}; create it on the node"))
        })
    }

    pub(super) fn is_in_place(&self) -> bool {
        self.node_path.as_ref().is_some_and(|node_path| node_path.is_in_place)
    }

    /// Returns where the `_data` of a snapshot or backup has the volume's files. A directory of a project has
    /// the same layout whether it is used in place or was uploaded, so each can get the backups of the other.
    pub(super) fn locate_files(&self, data: PathBuf) -> PathBuf {
        if self.is_in_place() { data.join(CONTENT_NAME) } else { data }
    }

    /// Fails if a mount within the directory of the node prevents a restore.
    pub(super) fn check_no_inner_mounts(&self) -> io::Result<()> {
        let Some(node_path) = &self.node_path else { return Ok(()) };
        check_no_inner_mounts(Path::new(&node_path.path), &self.find_data()?)
    }
}

fn has_files(directory: FileHandle) -> bool {
    // The error ends the walk at the first file. A part that cannot be read may have files, too.
    let visited = visit_tree(directory, &mut |file, _| {
        if file.metadata().is_dir() { Ok(()) } else { Err(io::Error::other("it has a file")) }
    });
    visited.is_err()
}

/// Creates a directory with its parents. Fails at a symbolic link, which a container may have put there.
fn create_without_links(path: &Path) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut parent: OwnedFd = openat(CWD, "/", flags, Mode::empty())?;
    for part in path.components().filter(|part| *part != Component::RootDir) {
        let name = part.as_os_str();
        parent = match openat(&parent, name, flags, Mode::empty()) {
            Err(Errno::NOENT) => {
                mkdirat(&parent, name, Mode::from_raw_mode(0o755))?;
                openat(&parent, name, flags, Mode::empty())?
            }
            opened => opened?,
        };
    }
    Ok(())
}

/// Fails if something is mounted within the directory `path`, or within its mount at `data`. That mount
/// does not show earlier mounts within `path`. But their mount points cannot be deleted through it either, so
/// a restore and its undo would both fail halfway.
fn check_no_inner_mounts(path: &Path, data: &Path) -> io::Result<()> {
    for directory in [path, data] {
        let Some(directory) = if_exists(directory.canonicalize())? else { continue };
        if list_mounts_below(&directory)?.iter().any(|mount_point| *mount_point != directory) {
            return Err(io::Error::other("a file system is mounted within the directory: unmount it"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use nix::mount::{MntFlags, umount2};

    use super::*;

    #[test]
    fn a_new_directory_has_no_files_and_is_never_created_behind_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let is_filled = || has_files(FileHandle::open_local(&root.join("shop"), false).unwrap());
        create_without_links(&root.join("shop/data/lost+found")).unwrap();
        assert!(!is_filled());
        fs::write(root.join("shop/data/rows"), "").unwrap();
        assert!(is_filled());
        std::os::unix::fs::symlink(root.join("shop"), root.join("link")).unwrap();
        assert!(create_without_links(&root.join("link/new")).is_err());
        assert!(!root.join("shop/new").exists());
    }

    #[test]
    fn a_mount_that_the_volume_does_not_show_prevents_a_restore() {
        assert!(nix::unistd::geteuid().is_root(), "this test must be run as root");
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let [path, inner, disk, data] = ["media", "media/films", "disk", "data"].map(|name| root.join(name));
        fs::create_dir_all(&inner).unwrap();
        fs::create_dir(&disk).unwrap();
        mount_without_links(disk.to_str().unwrap(), &inner, /* is_used */ false).unwrap();
        mount_without_links(path.to_str().unwrap(), &data, /* is_used */ false).unwrap();
        let with_mount = check_no_inner_mounts(&path, &data);
        umount2(&inner, MntFlags::MNT_DETACH).unwrap();
        let without_mount = check_no_inner_mounts(&path, &data);
        umount2(&data, MntFlags::MNT_DETACH).unwrap();
        assert!(with_mount.unwrap_err().to_string().contains("unmount it"));
        without_mount.unwrap();
    }
}
