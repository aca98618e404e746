//! Chooses the mode of a tmpfs mount that specifies none. As in Docker, it gets the mode of the directory
//! that it hides, or 1777 if it hides none.
//!
//! The difficulty is a second start: the OCI runtime has then left a mount point with the mode 755, which
//! must not be mistaken for a directory of the image or of a volume.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::OFlags;
use wharf_image::open_in_root;
use wharf_runtime::spec::{Mount, MountKind, create_mount_point};

/// Mode of a tmpfs that hides no directory.
const DEFAULT_MODE: u32 = 0o1777;
/// Mode of the mount points that OCI runtimes create.
const MOUNT_POINT_MODE: u32 = 0o755;
/// Directories in which every container has other file systems than the image.
const STANDARD_MOUNTS: [&str; 3] = ["/dev", "/proc", "/sys"];

/// Sets the mode of each tmpfs that has none. `root_id` is the node's id of the container's root user.
/// Blocks.
pub(super) fn set_default_modes(mounts: &mut [Mount], rootfs: &Path, root_id: u32) {
    let all = mounts.to_vec();
    for Mount { kind, target, .. } in mounts {
        if let MountKind::Tmpfs { mode: mode @ None, .. } = kind {
            *mode = Some(choose_mode(target, &all, rootfs, root_id).unwrap_or(DEFAULT_MODE));
        }
    }
}

/// Returns the mode of the directory that a mount at `target` hides, or `None` if it hides none. Mount points
/// of earlier starts do not count, so that a program can write to its tmpfs after a restart if it could
/// before.
fn choose_mode(target: &Path, mounts: &[Mount], rootfs: &Path, root_id: u32) -> Option<u32> {
    let in_image = || find_directory(rootfs, target).map(|directory| directory.mode() & 0o7777);
    let outer = mounts.iter().filter(|mount| mount.target != target && target.starts_with(&mount.target));
    match outer.max_by_key(|mount| mount.target.components().count()) {
        // The target is inside of a volume or a bind mount.
        Some(Mount { kind: MountKind::Bind { source, .. }, target: outer_target, .. }) => {
            let directory = find_directory(source, target.strip_prefix(outer_target).ok()?)?;
            let mode = directory.mode() & 0o7777;
            // A directory of root with this mode may have been left by the runtime, so the image decides
            // then.
            let may_be_mount_point = mode == MOUNT_POINT_MODE && [0, root_id].contains(&directory.uid());
            if may_be_mount_point { in_image() } else { Some(mode) }
        }
        // The target is inside of another tmpfs, which starts empty.
        Some(_) => None,
        None if STANDARD_MOUNTS.iter().any(|standard| target.starts_with(standard)) => None,
        None => {
            let mode = in_image();
            if mode.is_none() {
                // The runtime would create the mount point with the mode 755, and the next start would take
                // that for the image's mode. If this call fails, the runtime reports why.
                let _ = create_open_mount_point(rootfs, target, root_id);
            }
            mode
        }
    }
}

/// Returns the metadata of a directory below `root`. Symbolic links cannot lead out of `root`.
fn find_directory(root: &Path, path: &Path) -> Option<Metadata> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(root, flags, rustix::fs::Mode::empty()).ok()?;
    File::from(open_in_root(root, path, flags).ok()?).metadata().ok()
}

/// Creates a mount point with the default mode, which the next start then finds.
fn create_open_mount_point(rootfs: &Path, target: &Path, root_id: u32) -> io::Result<()> {
    let is_directory = true;
    create_mount_point(rootfs, target, is_directory, root_id).map_err(io::Error::other)?;
    let directory = open_in_root(File::open(rootfs)?, target, OFlags::RDONLY | OFlags::DIRECTORY)?;
    File::from(directory).set_permissions(Permissions::from_mode(DEFAULT_MODE))
}
