//! Chooses between overlays and copies. They store a container's files in different places, so the choice
//! applies only to new root filesystems: otherwise, containers would start without their files.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::rootfs::mounts::{CopyMounter, KernelMounter, Mounter, OverlayMount, is_copy, try_overlay};

/// Mounts overlays where that is possible, and copies layers elsewhere. An existing copy stays a copy, and an
/// overlay with written files stays an overlay.
#[derive(Debug)]
pub struct AutoMounter {
    /// Directory for trial mounts.
    directory: PathBuf,
    /// Choice of the user, or result of the first conclusive trial.
    has_overlays: Mutex<Option<bool>>,
}

impl AutoMounter {
    /// Creates a mounter for root filesystems on the file system of `directory`.
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        let mounter = AutoMounter { directory: directory.to_owned(), has_overlays: Mutex::new(None) };
        if let Err(error) = mounter.check_overlays() {
            tracing::warn!(%error, "cannot try an overlay now; the next start of a container tries again");
        }
        mounter
    }

    /// Creates a mounter that needs no trial, because the user has chosen between overlays and copies.
    #[must_use]
    pub fn with_choice(has_overlays: bool) -> Self {
        AutoMounter { directory: PathBuf::new(), has_overlays: Mutex::new(Some(has_overlays)) }
    }

    /// Returns whether overlays work. Fails while the disk takes no writes, which says nothing about that.
    fn check_overlays(&self) -> io::Result<bool> {
        let mut known = self.has_overlays.lock();
        if let Some(has_overlays) = *known {
            return Ok(has_overlays);
        }
        let has_overlays = match try_overlay(&self.directory) {
            Ok(()) => true,
            Err(error) if is_disk_unwritable(&error) => return Err(error),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot mount overlays here: each container gets a copy of its image, which takes time and space"
                );
                false
            }
        };
        *known = Some(has_overlays);
        Ok(has_overlays)
    }

    fn prefers_copies(&self) -> bool {
        *self.has_overlays.lock() == Some(false)
    }
}

impl Mounter for AutoMounter {
    fn mount_overlay(&self, overlay: &OverlayMount) -> io::Result<()> {
        if self.check_overlays()? {
            return KernelMounter.mount_overlay(overlay);
        }
        if fs::read_dir(&overlay.upper)?.next().is_none() {
            return CopyMounter.mount_overlay(overlay);
        }
        KernelMounter.mount_overlay(overlay).map_err(|error| {
            let text = format!(
                "{error}; the container has its own files in an overlay, so it does not start on a copy of its image. \
                 Let this machine mount overlays again, or save the files in {} and remove the container or its service",
                overlay.upper.display()
            );
            io::Error::new(error.kind(), text)
        })
    }

    fn unmount(&self, target: &Path) -> io::Result<()> {
        // Where overlays are not permitted, even the unmount of a plain directory fails.
        if is_copy(target) || (self.prefers_copies() && KernelMounter.list(target)?.is_empty()) {
            CopyMounter.unmount(target)
        } else {
            KernelMounter.unmount(target)
        }
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mut mounted = KernelMounter.list(directory)?;
        // Mounts at the directory or directly in it hold the files of an image, not markers of copies.
        if !mounted.iter().any(|path| path.as_path() == directory || path.parent() == Some(directory)) {
            mounted.extend(CopyMounter.list(directory)?);
        }
        Ok(mounted)
    }
}

fn is_disk_unwritable(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::ReadOnlyFilesystem
    )
}
