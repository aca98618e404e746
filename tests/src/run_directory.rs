//! Directories for the sockets and other temporary files of running programs.

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::path::Path;
use tempfile::TempDir;

/// Directory with the properties that systemd gives `/run`, whatever this machine has there: it is in memory,
/// and allows no programs or devices. Its path is short, because the path of a socket is limited to 108
/// bytes.
#[derive(Debug)]
pub struct RunDirectory(TempDir);

impl RunDirectory {
    /// Creates a directory. Dropping it removes it.
    ///
    /// # Panics
    /// Without root.
    #[must_use]
    pub fn create() -> Self {
        let directory =
            tempfile::Builder::new().prefix("wt").rand_bytes(4).tempdir_in("/run").expect("/run is writable");
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        mount(Some("wharf-test"), directory.path(), Some("tmpfs"), flags, Some("mode=755"))
            .expect("a tmpfs can be mounted");
        RunDirectory(directory)
    }

    /// Returns its path.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for RunDirectory {
    fn drop(&mut self) {
        if let Err(error) = umount2(self.path(), MntFlags::MNT_DETACH) {
            eprintln!("unmount {}: {error}", self.path().display());
        }
    }
}
