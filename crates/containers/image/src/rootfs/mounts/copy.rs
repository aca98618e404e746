//! Provides root filesystems as copies of their layers, for machines on which the kernel cannot mount
//! overlays. Copies need time and disk space, but no kernel support.
//!
//! A copy counts as "mounted" while a marker file exists beside it. The layers are in overlayfs's format, so
//! the copy applies their whiteouts (deleted files) and opaque directories (which hide the layers below).

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, ioctl_ficlone, mknodat, utimensat};
use walkdir::WalkDir;
use wharf_files::if_exists;

use crate::filesystem::remove::remove_tree;
use crate::rootfs::mounts::{Mounter, OverlayMount, marker_path};
use crate::rootfs::overlay;

/// Copies layers over each other instead of mounting an overlay.
#[derive(Debug, Clone, Copy, Default)]
pub struct CopyMounter;

impl Mounter for CopyMounter {
    fn mount_overlay(&self, overlay: &OverlayMount) -> io::Result<()> {
        // The copy is built in the work directory and then renamed, so the target never holds a partial copy.
        let copy = overlay.work.join("copy");
        if_exists(remove_tree(&copy))?;
        fs::create_dir(&copy)?;
        // `lowers` has the topmost layer first, and that one must be copied last.
        for layer in overlay.lowers.iter().rev() {
            copy_layer(layer, &copy)?;
        }
        if let Some(user_namespace) = &overlay.user_namespace {
            // `None`, because a copy has no upper directory.
            user_namespace.change_owners(&copy, /* upper */ None)?;
        }
        // An earlier attempt may have left a directory at the target.
        if_exists(remove_tree(&overlay.target))?;
        fs::rename(&copy, &overlay.target)?;
        fs::write(marker_path(&overlay.target), "")
    }

    fn unmount(&self, target: &Path) -> io::Result<()> {
        // A copy without its marker counts as unmounted. The files are deleted later, with the snapshot.
        if_exists(fs::remove_file(marker_path(target))).map(drop)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        // Callers pass either one root filesystem or the directory of all containers, which holds
        // `KEY/rootfs`.
        if marker_path(directory).exists() {
            return Ok(vec![directory.to_owned()]);
        }
        let Some(entries) = if_exists(fs::read_dir(directory))? else { return Ok(Vec::new()) };
        let mut copied = Vec::new();
        for entry in entries {
            let target = entry?.path().join("rootfs");
            if marker_path(&target).exists() {
                copied.push(target);
            }
        }
        Ok(copied)
    }
}

/// Copies one layer over `target` and applies its whiteouts. The layer was unpacked by this crate, so none of
/// its names leads out of the layer, and each directory is checked before anything is created in it.
fn copy_layer(layer: &Path, target: &Path) -> io::Result<()> {
    // First copy of each file with several hard links, by device and inode.
    let mut links: HashMap<(u64, u64), PathBuf> = HashMap::new();
    let mut directories = Vec::new();
    for entry in WalkDir::new(layer).follow_links(false) {
        let entry = entry.map_err(io::Error::from)?;
        let relative = entry.path().strip_prefix(layer).map_err(io::Error::other)?;
        let from = entry.path();
        let to = target.join(relative);
        let metadata = entry.metadata().map_err(io::Error::from)?;
        let kind = metadata.file_type();
        if overlay::is_whiteout(&metadata) {
            remove_existing(&to)?;
            continue;
        }
        if kind.is_dir() {
            create_directory(from, &to, relative)?;
            directories.push((to, metadata));
            continue;
        }
        remove_existing(&to)?;
        if metadata.nlink() > 1 && kind.is_file() {
            if let Some(first) = links.get(&(metadata.dev(), metadata.ino())) {
                fs::hard_link(first, &to)?;
                continue;
            }
            links.insert((metadata.dev(), metadata.ino()), to.clone());
        }
        if kind.is_symlink() {
            symlink(fs::read_link(from)?, &to)?;
        } else if kind.is_file() {
            copy_file(from, &to)?;
        } else {
            let node = FileType::from_raw_mode(metadata.mode());
            mknodat(CWD, &to, node, Mode::from_raw_mode(0o600), metadata.rdev())?;
        }
        copy_attributes(from, &to, &metadata)?;
    }
    // Creating a file changes its directory's time, so the times of directories are set last.
    for (to, metadata) in directories.iter().rev() {
        set_times(to, metadata)?;
    }
    Ok(())
}

/// Copies the directory `from` to `to`, without its entries. `relative` is its path in the layer.
fn create_directory(from: &Path, to: &Path, relative: &Path) -> io::Result<()> {
    let existing = if_exists(fs::symlink_metadata(to))?;
    let is_root = relative.as_os_str().is_empty();
    // As in overlayfs, the root cannot be opaque.
    let hides_layers_below = overlay::is_opaque(from)? && !is_root;
    match existing {
        // The directory is merged with the same directory in the layers below.
        Some(existing) if existing.is_dir() && !hides_layers_below => {}
        Some(_) => {
            remove_existing(to)?;
            fs::create_dir(to)?;
        }
        None => fs::create_dir(to)?,
    }
    copy_attributes(from, to, &fs::symlink_metadata(from)?)
}

fn remove_existing(path: &Path) -> io::Result<()> {
    match if_exists(fs::symlink_metadata(path))? {
        Some(existing) if existing.is_dir() => remove_tree(path),
        Some(_) => fs::remove_file(path),
        None => Ok(()),
    }
}

/// Clones the data if the file system supports it (btrfs, xfs); otherwise copies it.
fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let source = File::open(from)?;
    let copy = File::create_new(to)?;
    if ioctl_ficlone(&copy, &source).is_err() {
        io::copy(&mut &source, &mut &copy)?;
    }
    Ok(())
}

fn copy_attributes(from: &Path, to: &Path, metadata: &Metadata) -> io::Result<()> {
    lchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    if !metadata.file_type().is_symlink() {
        fs::set_permissions(to, fs::Permissions::from_mode(metadata.mode() & 0o7777))?;
    }
    if metadata.is_file() || metadata.is_dir() {
        for name in xattr::list(from)? {
            // Overlayfs's own attributes have no meaning in a copy.
            if !overlay::is_overlay_attribute(name.as_encoded_bytes())
                && let Some(value) = xattr::get(from, &name)?
            {
                xattr::set(to, &name, &value)?;
            }
        }
    }
    set_times(to, metadata)
}

fn set_times(to: &Path, metadata: &Metadata) -> io::Result<()> {
    let time = |seconds, nanos| Timespec { tv_sec: seconds, tv_nsec: nanos };
    let times = Timestamps {
        last_access: time(metadata.atime(), metadata.atime_nsec()),
        last_modification: time(metadata.mtime(), metadata.mtime_nsec()),
    };
    Ok(utimensat(CWD, to, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
