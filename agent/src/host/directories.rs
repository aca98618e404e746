//! Creates and locks the agent's directories, and returns the paths of the directories that several modules
//! use.

use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::fcntl::{Flock, FlockArg};

/// Creates a directory that only its owner can use, and returns its canonical path.
pub(crate) fn create(path: &Path) -> Result<PathBuf> {
    // Parent directories may also contain directories of other programs, so other users may traverse them.
    if let Some(parent) = path.parent() {
        let created = DirBuilder::new().recursive(true).mode(0o711).create(parent);
        created.with_context(|| format!("cannot create {}", parent.display()))?;
    }
    let created =
        DirBuilder::new().recursive(true).mode(0o700).create(path).and_then(|()| path.canonicalize());
    created.with_context(|| format!("cannot create {}", path.display()))
}

/// Locks the data directory for this process. Two agents that share a directory would stop each other's
/// containers.
pub(crate) fn lock(data_dir: &Path) -> Result<Flock<File>> {
    let path = data_dir.join("lock");
    let file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|_| {
        anyhow::anyhow!(
            "another agent uses {}: give each agent a --data-dir and a --run-dir of its own",
            data_dir.display()
        )
    })
}

/// Returns the directory with the files of running containers.
pub(crate) fn containers(run_dir: &Path) -> PathBuf {
    run_dir.join("containers")
}

/// Returns the directory with secrets and configs.
pub(crate) fn secrets(run_dir: &Path) -> PathBuf {
    run_dir.join("secrets")
}
