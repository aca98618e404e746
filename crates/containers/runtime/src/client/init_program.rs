//! Init program of containers with `init: true`, in a directory that containers can read.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use wharf_files::Durability;

use super::ContainerManager;
use crate::host::{allow_programs, unmount_programs};

/// Content of the program. It is statically linked, so that it runs in any root filesystem.
const INIT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/wharf-init"));
/// Directory of programs that containers execute. The name is not a valid container id.
const PROGRAMS: &str = ".programs";

impl ContainerManager {
    pub(super) fn init_path(&self) -> PathBuf {
        self.config.run_dir.join(PROGRAMS).join("init")
    }

    /// Writes the init program if it has changed. The file is replaced, because running containers may still
    /// execute the previous one.
    pub(super) fn install_init(&self) -> io::Result<()> {
        let path = self.init_path();
        let directory = self.config.run_dir.join(PROGRAMS);
        // Containers with a user namespace of their own access the program through this directory.
        DirBuilder::new().recursive(true).mode(0o755).create(&directory)?;
        // The run directory may be on a file system that is mounted with `noexec`.
        if let Err(error) = allow_programs(&directory) {
            tracing::warn!(directory = %directory.display(), %error, "containers with init: true will not start");
        }
        if fs::read(&path).is_ok_and(|installed| installed == INIT) {
            return Ok(());
        }
        wharf_files::write_atomically(&path, INIT, 0o555, Durability::None)
    }
}

/// Unmounts the file system that [`Shims::new`](super::Shims::new) may have mounted in its run directory, so
/// that the directory can be removed.
pub fn unmount_run_dir(run_dir: &Path) {
    unmount_programs(&run_dir.join(PROGRAMS));
}
