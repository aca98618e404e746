//! Inserts the encrypted values of a container's environment, for which its spec has only marks.

use std::path::Path;

use anyhow::{Context, ensure};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use wharf_cluster::model::{FileUse, decode_marked_values, insert_marked_values};

use super::secrets::Secrets;

/// Largest size of the inserted values in bytes. Linux allows no larger environment by default.
const MAX_BYTES: usize = 2 << 20;

/// Replaces the marks in the `variables` of a container with these `files`. `tasks_dir` is in the run directory, to which the
/// agent and the OCI runtime write the result.
///
/// # Errors
/// If the values would reach a disk, or cannot be read.
pub fn insert_encrypted_values(
    secrets: &Secrets,
    files: &[FileUse],
    tasks_dir: &Path,
    variables: &mut [String],
) -> anyhow::Result<()> {
    let Some(file) = files.iter().find(|file| file.is_environment()) else { return Ok(()) };
    let directory = tasks_dir.display();
    let found =
        statfs(tasks_dir).with_context(|| format!("cannot read the file system type of {directory}"))?;
    ensure!(
        found.filesystem_type() == TMPFS_MAGIC,
        "encrypted variables would be written to the disk of {directory}; put the agent's --run-dir on a tmpfs"
    );
    let (values, mut budget) = (decode_marked_values(&secrets.read(file)?), MAX_BYTES);
    for variable in variables {
        let inserted = insert_marked_values(variable, &values, &mut budget);
        *variable = inserted.context("the encrypted variables have more than 2 MiB; use secrets")?;
    }
    Ok(())
}
