//! Makes, lists and restores backups with the program restic. Each backup contains the directory `_data`, and has the name of its
//! volume as its tag.

mod process;

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use wharf_cluster::model::RETENTION_RULES;
use wharf_proto::v1::{OpenRepository, SavedCopy, UploadBackup};

use process::{Launcher, ResticError};

/// Exit code of `restic backup` if it has stored a backup without some files.
const INCOMPLETE: i32 = 3;
/// Start of the host name of backups. The id of their cluster follows.
const HOST_PREFIX: &str = "wharf-";
/// Length of the ids that restic shows.
const SHORT_ID_LENGTH: usize = 8;

/// Repository of backups.
pub(crate) struct Restic {
    launcher: Launcher,
}

impl Restic {
    /// Opens a repository. `cache` is a directory for restic's copies of its indexes.
    pub(crate) async fn open(request: &OpenRepository, cache: &Path) -> Result<Self, String> {
        let launcher = Launcher::new(request, cache).await?;
        if !request.create {
            return Ok(Restic { launcher });
        }
        // This removes only the locks of processes that have ended, which would prevent the deletion of old backups.
        let Err(unusable) = launcher.run(&["unlock"], None).await else { return Ok(Restic { launcher }) };
        // Before version 0.17, restic has no exit code for a missing repository. It never overwrites an existing one.
        if !unusable.may_be_missing() {
            return Err(unusable.message);
        }
        match launcher.run(&["init"], None).await {
            Ok(_) => Ok(Restic { launcher }),
            Err(error) => Err(error.message),
        }
    }

    /// Makes a backup of `_data` in `directory`, and returns its id.
    pub(crate) async fn upload(
        &self,
        directory: &Path,
        volume: &str,
        request: &UploadBackup,
    ) -> Result<String, String> {
        #[derive(Deserialize)]
        struct Summary {
            snapshot_id: String,
        }
        let find_id = |output: &[u8]| {
            let summary = output
                .rsplit(|byte| *byte == b'\n')
                .find_map(|line| serde_json::from_slice::<Summary>(line).ok());
            summary.map(|summary| shorten_id(&summary.snapshot_id))
        };
        // With `--force`, restic reads all files. Their times do not show all writes to mapped memory.
        let time =
            jiff::Timestamp::from_millisecond(request.at.cast_signed()).map_err(|error| error.to_string())?;
        let (host, time) = (name_host(&request.cluster), time.strftime("%F %T").to_string());
        let args = [
            "backup", "--json", "--quiet", "--force", "--host", &host, "--tag", volume, "--time", &time,
            "_data",
        ];
        match self.launcher.run(&args, Some(directory)).await {
            Ok(output) => {
                find_id(&output).ok_or_else(|| "restic has not printed the id of the backup".to_owned())
            }
            Err(ResticError { code: Some(INCOMPLETE), output, message }) => {
                // Otherwise, a restore would take it for the latest good backup.
                let Some(id) = find_id(&output) else { return Err(message) };
                match self.launcher.run(&["forget", &id], None).await {
                    Ok(_) => Err(message),
                    Err(_) => Err(format!("{message}; the repository has the incomplete backup {id}")),
                }
            }
            Err(error) => Err(error.message),
        }
    }

    /// Deletes the backups of a volume that this cluster has made and that no rule keeps.
    pub(crate) async fn apply_retention(
        &self,
        volume: &str,
        cluster: &str,
        keep: &BTreeMap<String, u32>,
    ) -> Result<(), String> {
        let rules =
            RETENTION_RULES.iter().filter_map(|rule| Some(format!("--keep-{rule}={}", keep.get(*rule)?)));
        let (rules, host): (Vec<String>, _) = (rules.collect(), name_host(cluster));
        if rules.is_empty() {
            return Ok(());
        }
        // By default, restic has a group for each path, which may differ between nodes.
        let mut args =
            vec!["forget", "--quiet", "--prune", "--group-by", "host", "--host", &host, "--tag", volume];
        args.extend(rules.iter().map(String::as_str));
        self.launcher.run(&args, None).await.map(drop).map_err(|error| error.message)
    }

    /// Returns the backups that any cluster has made of a volume, the oldest first.
    pub(crate) async fn list(&self, volume: &str) -> Result<Vec<SavedCopy>, String> {
        #[derive(Deserialize)]
        struct Snapshot {
            id: String,
            time: jiff::Timestamp,
            #[serde(default)]
            hostname: String,
        }
        let found: Option<Vec<Snapshot>> =
            self.query(&["snapshots", "--json", "--no-lock", "--tag", volume]).await?;
        let mut found = found.unwrap_or_default();
        found.sort_by_key(|snapshot| snapshot.time);
        let convert = |snapshot: Snapshot| SavedCopy {
            volume: volume.to_owned(),
            id: shorten_id(&snapshot.id),
            cluster: snapshot.hostname.trim_start_matches(HOST_PREFIX).to_owned(),
            created: snapshot.time.as_millisecond().unsigned_abs(),
        };
        Ok(found.into_iter().map(convert).collect())
    }

    /// Returns the size of a backup's files in bytes.
    pub(crate) async fn measure(&self, id: &str) -> Result<u64, String> {
        #[derive(Deserialize)]
        struct Statistics {
            #[serde(default)]
            total_size: u64,
        }
        Ok(self.query::<Statistics>(&["stats", "--json", "--no-lock", "--", id]).await?.total_size)
    }

    /// Restores a backup to an empty directory.
    pub(crate) async fn download(&self, id: &str, directory: &Path) -> Result<(), String> {
        // The lock of a node that has died must not prevent a restore, and the repository may be read-only.
        let args = ["restore", "--no-lock", "--quiet", "--verify", "--target", ".", "--", id];
        self.launcher.run(&args, Some(directory)).await.map_err(|error| error.message)?;
        // For a volume with a limit, `_data` has existed before. Other files show that it is not the content of the backup.
        let is_alone = std::fs::read_dir(directory).is_ok_and(|entries| entries.count() == 1);
        match directory.join("_data").symlink_metadata() {
            Ok(metadata) if metadata.is_dir() && is_alone => Ok(()),
            _ => Err(format!("backup {id} was not made by Wharf: it must only have the directory _data")),
        }
    }

    async fn query<T: DeserializeOwned>(&self, args: &[&str]) -> Result<T, String> {
        let output = self.launcher.run(args, None).await.map_err(|error| error.message)?;
        // Some versions print their progress before the result.
        let last_line = output.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        serde_json::from_slice(last_line)
            .map_err(|error| format!("cannot read the output of restic: {error}"))
    }
}

/// Returns the host name of a cluster's backups. It stays the same when a volume moves.
fn name_host(cluster: &str) -> String {
    format!("{HOST_PREFIX}{cluster}")
}

fn shorten_id(id: &str) -> String {
    id.chars().take(SHORT_ID_LENGTH).collect()
}
