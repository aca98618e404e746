//! OCI hook `wharf-shim allow-links`, which runs after all mounts of a new container are made.
//!
//! If a mount target lies inside another mount, the agent sets `nosymfollow` on the outer mount, so that
//! nobody can redirect the inner one with a symbolic link (`pin_nested_targets`). This hook removes the flag
//! again.

use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;

use anyhow::Context;
use wharf_files::set_mount_attributes;

/// Lets all mounts below `rootfs` follow symbolic links.
///
/// # Errors
/// If `rootfs` is not a mount point in the caller's namespace.
pub fn allow_links(rootfs: &Path) -> anyhow::Result<()> {
    let attributes = libc::mount_attr {
        attr_set: 0,
        attr_clr: libc::MOUNT_ATTR_NOSYMFOLLOW,
        propagation: 0,
        userns_fd: 0,
    };
    File::open(rootfs)
        .and_then(|root| set_mount_attributes(root.as_fd(), libc::AT_RECURSIVE, &attributes))
        .with_context(|| format!("cannot allow symbolic links in the mounts below {}", rootfs.display()))
}
