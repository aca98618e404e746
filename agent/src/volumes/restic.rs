//! Makes, lists and restores backups of volumes with the program restic, which calls a backup a "snapshot".
//!
//! Each backup contains the directory `_data` with the volume's files. It may also contain `EXTRAS_FILE`,
//! with the properties of files that restic loses. The name of the volume is a tag of the backup. Further
//! tags name its stack, and mark manual backups and backups with sparse files.

mod attempts;
mod confinement;
pub(crate) mod disks;
mod excerpt;
mod files;
mod listing;
mod process;
pub(crate) mod registry;
mod supervision;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use backon::{BackoffBuilder, ExponentialBuilder};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use wharf_files::if_exists;
use wharf_proto::v1::{OpenRepository, SavedCopy, StepFailure, UploadBackup};

use super::mirror::extras::{EXTRAS_FILE, Extras};
use super::progress::Progress;
use attempts::Notes;
use listing::Listing;
use process::{DirectoryError, Launcher, ResticError};

/// Directory of restic's cache in the agent's data.
const CACHE_DIR: &str = "restic-cache";
/// Exit code of `restic backup` if it has stored a backup without some files.
const INCOMPLETE: i32 = 3;
/// Start of the host name of backups. The id of their cluster follows.
const HOST_PREFIX: &str = "wharf-";
/// Length of the ids that restic shows.
const SHORT_ID_LENGTH: usize = 8;
/// Start of the tag with the stack. Names of volumes have no `=`, so none can be mistaken for such a tag.
const STACK_TAG: &str = "stack=";
/// Tag of the backups that a user has started.
const BY_HAND_TAG: &str = "started=by-hand";
/// Start of the tag with the number that orders the backups of a cluster.
const NUMBER_TAG: &str = "number=";
/// Start of the tag of a backup with holes. The size of its data without them follows, in bytes.
const SPARSE_TAG: &str = "sparse-bytes=";
/// Time to wait for the lock of another program. The lock of a machine that has died ends after 30 minutes.
const LOCK_WAIT: Duration = Duration::from_secs(35 * 60);
/// Longest wait for a locked repository, for work that can be done after the next backup.
const SHORT_LOCK_WAIT: Duration = Duration::from_secs(120);
/// Longest delay between the attempts to get a lock.
const MAX_LOCK_DELAY: Duration = Duration::from_secs(30);

/// Space and options that the restore of a backup needs.
pub(crate) struct Download {
    /// Size of the files.
    pub(crate) total_bytes: u64,
    /// Space that restic needs for them.
    pub(crate) needed_bytes: u64,
    /// True if the files had holes.
    pub(crate) is_sparse: bool,
    /// True if the files had holes, and restic restores them instead of writing zeros. It can since version
    /// 0.15.
    skips_zeros: bool,
}

/// Backup in the output of `restic snapshots`.
#[derive(Deserialize)]
struct Snapshot {
    id: String,
    time: jiff::Timestamp,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    tags: Vec<String>,
}

impl Snapshot {
    fn describe(&self, volume: &str) -> SavedCopy {
        let find_tag = |start: &str| self.tags.iter().find_map(|tag| tag.strip_prefix(start));
        SavedCopy {
            volume: volume.to_owned(),
            id: shorten_id(&self.id),
            cluster: self.hostname.trim_start_matches(HOST_PREFIX).to_owned(),
            created: self.time.as_millisecond().unsigned_abs(),
            stack: find_tag(STACK_TAG).unwrap_or_default().to_owned(),
            by_hand: self.tags.iter().any(|tag| tag == BY_HAND_TAG),
            number: find_tag(NUMBER_TAG).and_then(|number| number.parse().ok()).unwrap_or(0),
        }
    }
}

/// Snapshot that restic has stored. It needs [`Restic::confirm`] or [`Restic::reject`].
pub(crate) struct Attempt {
    pub(crate) id: String,
    tag: String,
    /// True if it has the tag of its volume.
    is_listed: bool,
    /// Message of restic if it could not read some files.
    pub(crate) omission: Option<String>,
}

/// Tags of the attempts of a job.
#[derive(Default)]
struct History {
    /// The one that is neither confirmed nor deleted, and its volume.
    open: Option<(String, String)>,
    confirmed: Option<String>,
}

/// Repository of backups.
pub(crate) struct Restic {
    launcher: Launcher,
    progress: Arc<Progress>,
    notes: Notes,
    /// Present if it is in a directory.
    listing: Option<Listing>,
    history: Mutex<History>,
}

impl Restic {
    /// Opens a repository. If it is missing, the request decides whether it is created (`create`) or the call
    /// fails (`must_exist`). With neither flag, the repository is not contacted.
    pub(crate) async fn open(
        request: &OpenRepository,
        agent_data: &Path,
        progress: Arc<Progress>,
    ) -> Result<Self> {
        let launcher = Launcher::new(request, &agent_data.join(CACHE_DIR), progress.clone()).await?;
        let notes = Notes::new(agent_data, &request.repository);
        let listing = Listing::of(request);
        let restic = Restic { launcher, progress, notes, listing, history: Mutex::default() };
        if !request.create && !request.must_exist {
            return Ok(restic);
        }
        if let Some(listing) = &restic.listing
            && listing.claim_success().await
        {
            return Ok(restic);
        }
        // `unlock` also tests whether the repository exists. It removes only stale locks, which would prevent
        // the deletion of old backups.
        match restic.launcher.run(&["unlock"], /* directory */ None).await {
            Ok(_) => {}
            // Run `init` only if the repository is certainly missing: before restic 0.17, it overwrites the
            // key of a repository in S3 that it cannot read.
            Err(error) if !error.is_missing() => return Err(error.into()),
            Err(_) if request.create => {
                restic.launcher.run(&["init"], /* directory */ None).await?;
            }
            Err(_) => {
                let command = Some(request.recreate_command.as_str()).filter(|command| !command.is_empty());
                let command = command.unwrap_or("wharf volume backup NAME --new-repository");
                bail!(
                    "the repository {} has had backups, but is missing now: check its disk or server; if these backups are \
                     lost: {command}",
                    request.repository
                );
            }
        }
        Ok(restic)
    }

    /// Runs a command that locks the repository, and retries for up to `lock_timeout` while another program
    /// has the lock. restic can wait by itself only since version 0.16.
    async fn run_with_lock(
        &self,
        args: &[&str],
        directory: Option<&Path>,
        lock_timeout: Duration,
    ) -> Result<Vec<u8>, ResticError> {
        let deadline = Instant::now() + lock_timeout;
        let mut delays = ExponentialBuilder::new().with_max_delay(MAX_LOCK_DELAY).without_max_times().build();
        loop {
            match self.launcher.run(args, directory).await {
                Err(error) if error.is_locked() && Instant::now() < deadline => self.progress.report_lock(),
                result => return result,
            }
            tokio::time::sleep(delays.next().unwrap_or(MAX_LOCK_DELAY)).await;
            // Removes the other program's lock if it has become stale.
            self.launcher.run(&["unlock"], /* directory */ None).await?;
        }
    }

    /// Stores `_data` in `directory`. With `is_shared`, it has files of the volume that show each write in
    /// their times. restic then reads only those that have changed since the previous backup.
    pub(crate) async fn upload(
        &self,
        directory: &Path,
        volume: &str,
        request: &UploadBackup,
        extras: &Extras,
        is_shared: bool,
    ) -> Result<Attempt> {
        // restic must not take the content of files from an attempt that nobody has checked.
        let trusts_parent = self.forget_attempts(volume).await.is_ok() && is_shared;
        let tag = attempts::create_tag();
        if is_shared {
            self.notes.add(volume, &tag).context("cannot note the backup on the node's disk")?;
            self.history.lock().open = Some((volume.to_owned(), tag.clone()));
        }
        let time = jiff::Timestamp::from_millisecond(request.at.cast_signed())?;
        let host = format_host_name(&request.cluster);
        let time = time.strftime("%F %T").to_string();
        // The stack's name can come from a label with any characters, and restic splits tags at commas. So an
        // unusual name is left out.
        let is_plain = request.stack.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        let stack = format!("{STACK_TAG}{}", if is_plain { &request.stack } else { "" });
        let sparse = extras.sparse_bytes.map(|bytes| format!("{SPARSE_TAG}{bytes}"));
        let number = format!("{NUMBER_TAG}{}", request.number);
        let mut args = vec!["backup", "--json", "--quiet", "--host", &host, "--time", &time];
        args.extend(["--tag", &stack, "--tag", &tag]);
        // Restores on all nodes find a backup by this tag, so one that may mix moments gets it later.
        if !is_shared {
            args.extend(["--tag", volume]);
        }
        // `--force` makes restic read all files, because their times miss some writes to mapped memory.
        if !trusts_parent {
            args.push("--force");
        }
        if request.number > 0 {
            args.extend(["--tag", number.as_str()]);
        }
        if request.by_hand {
            args.extend(["--tag", BY_HAND_TAG]);
        }
        if let Some(sparse) = &sparse {
            args.extend(["--tag", sparse.as_str()]);
        }
        args.push("_data");
        if extras.file.is_some() {
            args.push(EXTRAS_FILE);
        }
        let (output, omission) = match self.run_with_lock(&args, Some(directory), LOCK_WAIT).await {
            Ok(output) => (output, None),
            Err(ResticError { code: Some(INCOMPLETE), output, message }) => (output, Some(message)),
            Err(error) => return Err(error.into()),
        };
        let Some(id) = find_backup_id(&output) else {
            bail!(omission.unwrap_or_else(|| "restic has not printed the id of the backup".to_owned()))
        };
        Ok(Attempt { id, tag, omission, is_listed: !is_shared })
    }

    /// Makes an attempt a backup, and deletes the earlier attempts of the job. Returns the id of the backup.
    pub(crate) async fn confirm(&self, volume: &str, attempt: &Attempt) -> Result<String> {
        let id = if attempt.is_listed { attempt.id.clone() } else { self.add_tag(volume, attempt).await? };
        self.notes.remove(volume, &attempt.tag)?;
        self.history.lock().open = None;
        let replaced = self.history.lock().confirmed.replace(attempt.tag.clone());
        if let Some(replaced) = replaced {
            self.notes.add(volume, &replaced)?;
        }
        if let Err(error) = self.forget_attempts(volume).await {
            let error = format!("{error:#}");
            tracing::warn!(volume, error, "cannot delete the attempts of a backup; the next backup retries");
        }
        if let Some(listing) = &self.listing {
            listing.record_success().await;
        }
        Ok(id)
    }

    /// Deletes an attempt at once. `restic restore latest` would pick it, even without the tag of its volume.
    pub(crate) async fn reject(&self, attempt: &Attempt) -> Result<()> {
        let id = attempt.id.as_str();
        let rejected = self.run_with_lock(&["forget", id], /* directory */ None, LOCK_WAIT).await;
        rejected.with_context(|| {
            let cause = attempt.omission.as_deref().unwrap_or("files have changed meanwhile");
            format!("{cause}; the repository has the incomplete backup {id}")
        })?;
        let open = self.history.lock().open.take();
        Ok(open.map_or(Ok(()), |(volume, tag)| self.notes.remove(&volume, &tag))?)
    }

    /// Deletes backups, and frees their space. Returns a warning if only freeing the space has failed, and
    /// otherwise an empty string.
    pub(crate) async fn remove(&self, ids: &[String]) -> Result<String> {
        let args: Vec<&str> =
            ["forget", "--quiet", "--"].into_iter().chain(ids.iter().map(String::as_str)).collect();
        self.run_with_lock(&args, /* directory */ None, SHORT_LOCK_WAIT).await?;
        let pruned = self.run_with_lock(&["prune", "--quiet"], /* directory */ None, SHORT_LOCK_WAIT).await;
        match pruned {
            Ok(_) => Ok(String::new()),
            Err(error) => Ok(format!("their space is not free yet: {}", error.message)),
        }
    }

    /// Checks the structure of the repository, and a random part of its data.
    pub(crate) async fn check(&self) -> Result<()> {
        // Before version 0.12, restic knows no percentage, and can only read one of several fixed parts.
        let part = match self.read_version().await {
            1..=11 => format!("--read-data-subset={}/50", jiff::Timestamp::now().as_second() % 50 + 1),
            _ => "--read-data-subset=2%".to_owned(),
        };
        let args = ["check", "--quiet", part.as_str()];
        self.run_with_lock(&args, /* directory */ None, LOCK_WAIT).await?;
        Ok(())
    }

    /// Returns the minor version of restic 0.x, or 0 if it is unknown.
    pub(crate) async fn read_version(&self) -> u32 {
        // If restic does not run, the next command says why.
        let output = self.launcher.run(&["version"], /* directory */ None).await.unwrap_or_default();
        let text = String::from_utf8_lossy(&output);
        text.strip_prefix("restic 0.").and_then(|rest| rest.split('.').next()?.parse().ok()).unwrap_or(0)
    }

    /// Returns the backups that any cluster has made of a volume, the oldest first.
    pub(crate) async fn list(&self, volume: &str) -> Result<Vec<SavedCopy>> {
        let found: Option<Vec<Snapshot>> =
            self.query(&["snapshots", "--json", "--no-lock", "--tag", volume]).await?;
        let mut found = found.unwrap_or_default();
        let unconfirmed = self.notes.list(volume)?;
        found.retain(|snapshot| !snapshot.tags.iter().any(|tag| unconfirmed.contains(tag)));
        found.sort_by_key(|snapshot| snapshot.time);
        Ok(found.iter().map(|snapshot| snapshot.describe(volume)).collect())
    }

    /// Finds out what the restore of a backup needs.
    pub(crate) async fn plan_download(&self, id: &str) -> Result<Download> {
        #[derive(Deserialize)]
        struct Statistics {
            #[serde(default)]
            total_size: u64,
        }
        let total_bytes =
            self.query::<Statistics>(&["stats", "--json", "--no-lock", "--", id]).await?.total_size;
        let found: Option<Vec<Snapshot>> =
            self.query(&["snapshots", "--json", "--no-lock", "--", id]).await?;
        let mut tags = found.iter().flatten().flat_map(|snapshot| &snapshot.tags);
        let sparse_bytes: Option<u64> = tags.find_map(|tag| tag.strip_prefix(SPARSE_TAG)?.parse().ok());
        let skips_zeros = sparse_bytes.is_some() && {
            let help = self.launcher.run(&["restore", "--help"], /* directory */ None).await?;
            String::from_utf8_lossy(&help).contains("--sparse")
        };
        let needed_bytes = match sparse_bytes {
            Some(sparse_bytes) if skips_zeros => sparse_bytes,
            _ => total_bytes,
        };
        Ok(Download { total_bytes, needed_bytes, is_sparse: sparse_bytes.is_some(), skips_zeros })
    }

    /// Restores a backup to an empty directory.
    pub(crate) async fn download(&self, id: &str, plan: &Download, directory: &Path) -> Result<()> {
        // `--no-lock`, because the lock of a node that has died must not prevent a restore, and the
        // repository may be read-only.
        let mut args = vec!["restore", "--no-lock", "--quiet", "--verify", "--target", "."];
        if plan.skips_zeros {
            args.push("--sparse");
        }
        args.extend(["--", id]);
        self.launcher.run(&args, Some(directory)).await?;
        // Check that the backup has the expected layout. For a volume with a size limit, `_data` existed
        // before the restore, so its presence proves nothing. But a foreign backup would have left other
        // files beside it.
        let has_one_entry = std::fs::read_dir(directory).is_ok_and(|entries| {
            entries.flatten().filter(|entry| entry.file_name() != EXTRAS_FILE).count() == 1
        });
        match directory.join("_data").symlink_metadata() {
            Ok(metadata) if metadata.is_dir() && has_one_entry => Ok(()),
            _ => bail!("backup {id} was not made by Wharf: it must only have the directory _data"),
        }
    }

    async fn query<T: DeserializeOwned>(&self, args: &[&str]) -> Result<T> {
        let output = self.launcher.run(args, /* directory */ None).await?;
        // Some versions print their progress before the result.
        let last_line = output.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        serde_json::from_slice(last_line).context("cannot read the output of restic")
    }
}

/// Returns the cause of a failed step, if the leader acts on it.
pub(crate) fn classify_failure(error: &anyhow::Error) -> Option<StepFailure> {
    if error.is::<DirectoryError>() {
        return Some(StepFailure::RepositoryDirectory);
    }
    if let Some(failure) = super::points::classify_failure(error) {
        return Some(failure);
    }
    error.downcast_ref::<ResticError>()?.is_missing().then_some(StepFailure::NoRepository)
}

/// Looks for the file of the backup with this short id in the directory of a repository. This needs neither
/// restic nor the password.
pub(crate) async fn find_backup_file(directory: String, id: String) -> Result<Option<SavedCopy>> {
    // A mount whose server is gone blocks each search forever, and must not take all threads of the agent.
    static SEARCHES: Semaphore = Semaphore::const_new(4);
    let permit = SEARCHES.try_acquire().context("earlier searches for backups have not ended")?;
    let search = move || {
        let _permit = permit;
        for entry in if_exists(Path::new(&directory).join("snapshots").read_dir())?.into_iter().flatten() {
            if shorten_id(&entry?.file_name().to_string_lossy()) == id {
                return Ok(Some(SavedCopy { id, ..SavedCopy::default() }));
            }
        }
        Ok(None)
    };
    tokio::task::spawn_blocking(search).await?
}

/// Returns the host name of a cluster's backups. It stays the same when a volume moves.
fn format_host_name(cluster: &str) -> String {
    format!("{HOST_PREFIX}{cluster}")
}

/// Returns the short id of the new backup from the output of `restic backup --json`.
fn find_backup_id(output: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Summary {
        snapshot_id: String,
    }
    let mut lines_from_end = output.rsplit(|byte| *byte == b'\n');
    let summary = lines_from_end.find_map(|line| serde_json::from_slice::<Summary>(line).ok())?;
    Some(shorten_id(&summary.snapshot_id))
}

fn shorten_id(id: &str) -> String {
    id.chars().take(SHORT_ID_LENGTH).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Repositories have such tags, so never change this text.
    #[test]
    fn the_stored_tags_of_a_backup_keep_their_meaning() {
        let stored = r#"{"id": "4f1c9a02d3b4e5f6", "time": "2027-01-15T08:00:00Z", "hostname": "wharf-c1-99",
            "tags": ["shop_data", "stack=shop.bind.2f737276", "number=12", "started=by-hand"]}"#;
        let expected = SavedCopy {
            volume: "shop_data".to_owned(),
            id: "4f1c9a02".to_owned(),
            cluster: "c1-99".to_owned(),
            created: 1_800_000_000_000,
            stack: "shop.bind.2f737276".to_owned(),
            by_hand: true,
            number: 12,
        };
        assert_eq!(serde_json::from_str::<Snapshot>(stored).unwrap().describe("shop_data"), expected);
    }
}
