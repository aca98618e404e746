//! Gets a backup of the state from the repository of a lost cluster. A new cluster has no node yet, so restic
//! runs on this machine, with the user's own credentials for S3 or SSH.

use super::{format_backups, read_key};
use crate::{
    failure::{Failure, Result},
    output::time::now_millis,
};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{ErrorKind, Write},
    path::Path,
    process::Stdio,
};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};
use wharf_cluster::backup::{Repository, STATE_FILE, STATE_TAG, Section, retries_missing_bucket};
use wharf_identity::RepositoryKey;
use wharf_proto::v1::SavedCopy;
use wharf_units::text::clean_output_line;

/// Entry in the output of `restic snapshots --json`.
#[derive(Deserialize)]
struct Snapshot {
    short_id: String,
    time: String,
    #[serde(default)]
    hostname: String,
}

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

pub(in crate::commands) fn decrypt_backup(
    key: &RepositoryKey,
    id: &str,
    encrypted: &[u8],
) -> Result<Vec<u8>> {
    key.decrypt_state(encrypted).map_err(|_| {
        Failure::failed(format!(
            "backup {id} was changed, or no controller has made it: choose another with --backup"
        ))
    })
}

/// Returns the backups of all clusters, the oldest first.
async fn list_backups(location: &str, key: &RepositoryKey) -> Result<Vec<SavedCopy>> {
    parse_backups(&run_restic(location, key, &["snapshots", "--json", "--tag", STATE_TAG]).await?)
}

/// Parses the output of `restic snapshots --json`, and returns the backups, the oldest first.
pub(in crate::commands) fn parse_backups(output: &[u8]) -> Result<Vec<SavedCopy>> {
    let found: Option<Vec<Snapshot>> = serde_json::from_slice(output)
        .map_err(|error| Failure::failed(format!("cannot read the output of restic: {error}")))?;
    let convert = |snapshot: Snapshot| SavedCopy {
        id: snapshot.short_id,
        created: snapshot
            .time
            .parse::<jiff::Timestamp>()
            .map_or(0, |time| time.as_millisecond().unsigned_abs()),
        // A cluster stores its backups under the host name `wharf-<cluster id>`.
        cluster: snapshot.hostname.trim_start_matches("wharf-").to_owned(),
        ..SavedCopy::default()
    };
    let mut backups: Vec<SavedCopy> = found.into_iter().flatten().map(convert).collect();
    backups.sort_by_key(|backup| backup.created);
    Ok(backups)
}

/// Returns the id of the newest backup. `backups` must be sorted, the oldest first. Fails, so that the user
/// has to choose, if the newest backup may be the wrong one:
///
/// * Several clusters have backups. One of them may be a copy that was restored for a recovery drill.
/// * Some backups, but not all, are dated in the future. They may be old ones, made while a clock was wrong.
pub(in crate::commands) fn choose_newest(location: &str, backups: Vec<SavedCopy>) -> Result<String> {
    let now = now_millis();
    let mut newest_by_group = BTreeMap::new();
    for backup in backups {
        let is_in_future = backup.created > now;
        // Each backup replaces the older one of its group.
        newest_by_group.insert((backup.cluster.clone(), is_in_future), backup);
    }
    let newest: Vec<SavedCopy> = newest_by_group.into_values().collect();
    match &newest[..] {
        [] => Err(Failure::not_found(format!("{location} has no backup of a cluster's state"))),
        [backup] => Ok(backup.id.clone()),
        _ => {
            eprintln!("{}", format_backups(&newest));
            Err(Failure::usage(format!(
                "{location} has backups of several clusters (a restored cluster counts as another), or with dates in the \
                 future; choose one with --backup ID"
            )))
        }
    }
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
