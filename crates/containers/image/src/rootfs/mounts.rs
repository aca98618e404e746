//! Mounts root filesystems: overlays of the layers, or copies if the kernel does not support overlays. Tests
//! replace the kernel through the trait [`Mounter`].

#[cfg(target_os = "linux")]
mod auto;
#[cfg(target_os = "linux")]
mod copy;
#[cfg(target_os = "linux")]
mod kernel;
mod user_namespace;

use std::io;
use std::path::{Path, PathBuf};

#[cfg(target_os = "linux")]
pub use crate::rootfs::mounts::auto::AutoMounter;
#[cfg(target_os = "linux")]
pub use crate::rootfs::mounts::copy::CopyMounter;
#[cfg(target_os = "linux")]
pub use crate::rootfs::mounts::kernel::{KernelMounter, try_overlay};
pub use crate::rootfs::mounts::user_namespace::UserNamespace;
#[cfg(target_os = "linux")]
pub use wharf_files::make_mounts_read_only;

/// Name of the marker file beside a completely copied root filesystem.
const MARKER: &str = "copied";

/// Overlay mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OverlayMount {
    /// Read-only layers, topmost first; at least one.
    pub lowers: Vec<PathBuf>,
    /// Directory for written data.
    pub upper: PathBuf,
    /// Working directory of the kernel, on the same file system as `upper`.
    pub work: PathBuf,
    /// Mount point.
    pub target: PathBuf,
    /// User namespace that the layers' file owners are mapped to. If absent, the owners are not changed.
    pub user_namespace: Option<UserNamespace>,
    /// True if the written data need not survive a power failure. The kernel then ignores syncs. Otherwise,
    /// the unmount also waits until the whole file system of `upper` is synced, with the data of all others.
    pub is_volatile: bool,
}

/// Mount operations with which the store of root filesystems (`storage::snapshot`) works.
pub trait Mounter: Send + Sync {
    /// Mounts an overlay.
    fn mount_overlay(&self, overlay: &OverlayMount) -> io::Result<()>;
    /// Unmounts `target`, at the latest when its last user has exited. Succeeds if nothing is mounted there.
    fn unmount(&self, target: &Path) -> io::Result<()>;
    /// Lists the mount points below a directory.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;
}

/// Returns whether a root filesystem is a copy and not an overlay.
pub(crate) fn is_copy(target: &Path) -> bool {
    marker_path(target).exists()
}

fn marker_path(target: &Path) -> PathBuf {
    target.with_file_name(MARKER)
}
