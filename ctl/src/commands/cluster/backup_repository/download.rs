//! Gets a backup of the state from the repository of a lost cluster. A new cluster has no node yet, so restic
//! runs on this machine, with the user's own credentials for S3 or SSH.

use crate::{
    failure::{Failure, Result},
    operations::state_backups::{choose_newest, decrypt_backup, parse_backups, read_key},
};
use std::{
    fs::File,
    io::{ErrorKind, Write},
    path::Path,
    process::Stdio,
};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};
use wharf_identity::RepositoryKey;
use wharf_proto::v1::SavedCopy;
use wharf_replicated::backup::{Repository, STATE_FILE, STATE_TAG, Section, retries_missing_bucket};
use wharf_units::text::clean_output_line;

/// Returns the decrypted backup with the id `wanted`, or the newest. The file has no name, so it cannot stay
/// on the disk.
pub(in crate::commands::cluster) async fn download_backup(
    location: &str,
    password_file: Option<&Path>,
    wanted: Option<&str>,
) -> Result<File> {
    Repository::parse(location).map_err(|reason| Failure::usage(format!("--repository {reason}")))?;
    let key = read_key(password_file)?;
    let id = match wanted {
        Some(id) => id.to_owned(),
        None => choose_newest(location, list_backups(location, &key).await?)?,
    };
    let encrypted = run_restic(location, &key, &["dump", "--", &id, &format!("/{STATE_FILE}")]).await?;
    let mut file = tempfile::tempfile()?;
    file.write_all(&decrypt_backup(&key, &id, &encrypted)?)?;
    Ok(file)
}

/// Returns the backups of all clusters, the oldest first.
async fn list_backups(location: &str, key: &RepositoryKey) -> Result<Vec<SavedCopy>> {
    parse_backups(&run_restic(location, key, &["snapshots", "--json", "--tag", STATE_TAG]).await?)
}

async fn run_restic(location: &str, key: &RepositoryKey, args: &[&str]) -> Result<Vec<u8>> {
    let mut restic = Command::new("restic");
    // The lost cluster may have left a lock, and the repository may be read-only.
    restic.args(["--no-cache", "--no-lock", "--quiet"]).args(args).kill_on_drop(true);
    // If the user has set these variables, they would override or conflict with the two below.
    for overriding in ["RESTIC_REPOSITORY_FILE", "RESTIC_PASSWORD_FILE", "RESTIC_PASSWORD_COMMAND"] {
        restic.env_remove(overriding);
    }
    restic.env("RESTIC_REPOSITORY", Section::State.locate(location));
    restic.env("RESTIC_PASSWORD", key.derive_password(&Section::State.to_path()));
    let describe = |error: std::io::Error| match error.kind() {
        ErrorKind::NotFound => {
            Failure::failed("--repository needs the program restic: install it on this machine")
        }
        _ => Failure::failed(format!("cannot run restic: {error}")),
    };
    let reject = |reason: &str| Failure::failed(format!("cannot read the backups in {location}: {reason}"));
    let mut child = restic.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(describe)?;
    let stderr = child.stderr.take().ok_or_else(|| reject("restic has no output"))?;
    let read_errors = async {
        let mut lines = BufReader::new(stderr).lines();
        let mut errors = Vec::new();
        while let Ok(Some(line)) = lines.next_line().await {
            if retries_missing_bucket(&line) {
                return Err(reject("its bucket does not exist; check the location"));
            }
            errors.push(line);
        }
        Ok(errors.join("\n"))
    };
    let wait = async { child.wait_with_output().await.map_err(describe) };
    let (output, errors) = tokio::try_join!(wait, read_errors)?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    Err(reject(&clean_output_line(&errors)))
}
