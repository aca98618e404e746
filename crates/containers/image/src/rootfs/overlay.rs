//! Marks that overlayfs uses in layers: whiteouts and extended attributes. By default the attributes are
//! `trusted.*` attributes, which only the host's root can set. In another user namespace, overlays are
//! mounted with `userxattr`, and layers are written with `user.*` attributes.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::sync::LazyLock;

/// True if this process is in a user namespace other than the initial one.
static IN_USER_NAMESPACE: LazyLock<bool> = LazyLock::new(|| {
    let map = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    // The initial namespace has exactly one range, which maps all IDs to themselves.
    !map.is_empty() && !map.split_whitespace().eq(["0", "0", "4294967295"])
});

/// Returns whether this process is in a user namespace other than the initial one. There, overlays use
/// `user.*` attributes, and no device nodes except whiteouts can be created.
pub(crate) fn is_in_user_namespace() -> bool {
    *IN_USER_NAMESPACE
}

/// Returns the attribute of directories that hide the contents of the layers below.
pub(crate) fn opaque_attribute() -> &'static str {
    if is_in_user_namespace() { "user.overlay.opaque" } else { "trusted.overlay.opaque" }
}

/// Returns whether an attribute belongs to overlayfs.
pub(crate) fn is_overlay_attribute(name: &[u8]) -> bool {
    name.starts_with(b"trusted.overlay.") || name.starts_with(b"user.overlay.")
}

/// Returns whether a directory hides the contents of the layers below.
pub(crate) fn is_opaque(directory: &Path) -> io::Result<bool> {
    Ok(xattr::get_deref(directory, opaque_attribute())?.is_some_and(|value| value == b"y"))
}

/// Returns whether a file is a whiteout, which marks a deleted file: a character device with the number 0.
pub(crate) fn is_whiteout(metadata: &Metadata) -> bool {
    metadata.file_type().is_char_device() && metadata.rdev() == 0
}
