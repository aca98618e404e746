//! Backs up the store of the registry that runs on this machine, while that registry keeps serving.
//!
//! restic reads one directory after the other, so an image that is pushed meanwhile could be stored without
//! its layers. A backup therefore counts only if the store has the same files before and after it. Another
//! attempt is quick, because restic reads only new files.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use wharf_files::if_exists;
use wharf_proto::v1::UploadBackup;
use wharf_replicated::backup::REGISTRY_TAG;

use super::process::ResticError;
use super::{BY_HAND_TAG, INCOMPLETE, LOCK_WAIT, Restic, SHORT_LOCK_WAIT, find_backup_id, format_host_name};

const MAX_ATTEMPTS: usize = 5;
/// File with the id and the role of a store. A restored store must get its own.
const REPLICA_FILE: &str = "_replica";
/// Starts of the names at the top of a store that belong to the running registry, and not to its content.
const OMITTED: [&str; 4] = [REPLICA_FILE, "_collectors", "uploads", "."];
/// Directories in which each pull may leave a mark. No image depends on these.
const USAGE_MARKS: &str = "_used";

/// Returns the directory of the registry's store. The units keep the data of all programs side by side.
fn locate_store(agent_data: &Path) -> PathBuf {
    agent_data.with_file_name("registry").join("store")
}

/// Fails unless this machine has the store with this id.
pub(crate) async fn check_store(agent_data: &Path, id: &str) -> Result<()> {
    #[derive(Deserialize)]
    struct Replica {
        store: String,
    }
    let directory = locate_store(agent_data);
    let content = tokio::fs::read(directory.join(REPLICA_FILE)).await.unwrap_or_default();
    let is_found = serde_json::from_slice::<Replica>(&content).is_ok_and(|replica| replica.store == id);
    ensure!(is_found, "its store is not in {}", directory.display());
    Ok(())
}

/// Returns the relative paths of the files that a backup needs.
fn list_files(store: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in if_exists(store.join(&directory).read_dir())?.into_iter().flatten() {
            let entry = entry?;
            let path = directory.join(entry.file_name());
            let is_omitted = OMITTED.iter().any(|start| path.to_string_lossy().starts_with(start));
            if is_omitted || entry.file_name() == USAGE_MARKS {
                continue;
            }
            if entry.file_type()?.is_dir() {
                directories.push(path);
            } else {
                files.insert(path);
            }
        }
    }
    Ok(files)
}

async fn read_files(store: &Path) -> Result<BTreeSet<PathBuf>> {
    let directory = store.to_owned();
    let files = tokio::task::spawn_blocking(move || list_files(&directory)).await?;
    files.with_context(|| format!("cannot read {}", store.display()))
}

impl Restic {
    /// Makes a backup of the registry's store.
    pub(crate) async fn upload_registry(&self, agent_data: &Path, request: &UploadBackup) -> Result<()> {
        let store = locate_store(agent_data);
        let time = jiff::Timestamp::from_millisecond(request.at.cast_signed())?.strftime("%F %T").to_string();
        let host = format_host_name(&request.cluster);
        let mut cause = String::new();
        for _ in 0..MAX_ATTEMPTS {
            let before = read_files(&store).await?;
            let names: BTreeSet<&str> =
                before.iter().filter_map(|path| path.iter().next()?.to_str()).collect();
            let mut args = vec!["backup", "--json", "--quiet", "--host", &host, "--time", &time];
            args.extend(["--tag", REGISTRY_TAG]);
            if request.by_hand {
                args.extend(["--tag", BY_HAND_TAG]);
            }
            args.push("--");
            args.extend(names);
            let output = match self.run_with_lock(&args, Some(&store), LOCK_WAIT).await {
                Ok(_) if read_files(&store).await? == before => return Ok(()),
                Ok(output) => {
                    "images were pushed or deleted during each attempt; try again".clone_into(&mut cause);
                    output
                }
                // A file may have been deleted since restic has listed it.
                Err(ResticError { code: Some(INCOMPLETE), output, message }) => {
                    cause = message;
                    output
                }
                Err(error) => return Err(error.into()),
            };
            // A restore must not find this backup. Its data stays, for the next attempt.
            let id = find_backup_id(&output).context("restic has not printed the id of the backup")?;
            self.run_with_lock(&["forget", &id], /* directory */ None, SHORT_LOCK_WAIT).await?;
        }
        bail!(cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_content_of_a_store_counts() {
        let store = tempfile::tempdir().unwrap();
        for name in
            ["_layout", "_replica", "uploads/1/repo", "repos/uploads/_tags/1", "repos/a/_used/sha256/1"]
        {
            let path = store.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        let expected = BTreeSet::from(["_layout", "repos/uploads/_tags/1"].map(PathBuf::from));
        assert_eq!(list_files(store.path()).unwrap(), expected);
    }
}
