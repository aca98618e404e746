//! Inserts secret values into a container's environment. The spec contains only a mark in place of each
//! encrypted value. The values reach the node like a secret, and replace the marks here.

use std::path::Path;

use anyhow::{Context, ensure};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use wharf_model::{FileUse, decode_marked_values, insert_marked_values};

use super::secrets::Secrets;

/// Largest size of the inserted values in bytes. Linux allows no larger environment by default.
const MAX_BYTES: usize = 2 << 20;

/// Replaces the marks in the `variables` of a container with their values. `files` are the secrets and
/// configs that the container uses. One of them holds the values, unless the container has no encrypted
/// variables.
///
/// The agent and the OCI runtime later write the variables below `tasks_dir`, so that directory must be in
/// memory.
///
/// # Errors
/// If the values would reach a disk, cannot be read, or exceed 2 MiB.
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
    let values = decode_marked_values(&secrets.read(file)?);
    let mut budget = MAX_BYTES;
    for variable in variables {
        let inserted = insert_marked_values(variable, &values, &mut budget);
        *variable = inserted.context("the encrypted variables have more than 2 MiB; use secrets")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::{ENVIRONMENT_TARGET, FileKind};
    use wharf_proto::v1::AssignedFile;

    #[test]
    fn values_are_only_inserted_for_a_run_directory_in_memory() {
        let directory = tempfile::tempdir().unwrap();
        let secrets = Secrets::open(directory.path()).unwrap();
        let name = "a".to_owned();
        let version = "1".to_owned();
        let data = b"A\0hunter2\0".to_vec().into();
        secrets.store(&AssignedFile { kind: "secret".into(), name, version, data }).unwrap();
        let source = "a".to_owned();
        let version = "1".to_owned();
        let target = ENVIRONMENT_TARGET.to_owned();
        let files = [FileUse { kind: FileKind::Secret, source, version, target, uid: 0, gid: 0, mode: 0 }];
        let mut variables = ["B=<encrypted:A>".to_owned()];
        let error =
            insert_encrypted_values(&secrets, &files, Path::new("/proc"), &mut variables).unwrap_err();
        assert!(error.to_string().contains("on a tmpfs"), "{error}");
        insert_encrypted_values(&secrets, &files, Path::new("/dev/shm"), &mut variables).unwrap();
        assert_eq!(variables, ["B=hunter2"]);
    }
}
