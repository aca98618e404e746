//! Makes backups of volumes in a restic repository, on a schedule, on request, or before an image update.
//!
//! `copy_and_upload` opens each repository on the volume's node, has `attempts` store the data of one moment,
//! and deletes expired backups. The result for each volume is recorded in the state.
//!
//! The backups of a volume are *paused* after its data was replaced by something other than a backup, because
//! new backups would push out the good ones. A user resumes them by accepting the current data.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Error, Result, anyhow, bail};

use super::{
    Job, JobVolume, MAX_VOLUMES,
    attempts::{self, ChooseAccess, Upload},
    capture::OpenVolume,
    former_names,
    repositories::{self, Access},
    sharing::{read_last_warning, warn_if_same_disk, warn_if_unshared},
};
use wharf_model::{BackupResult, BackupWarnings, ids::Timestamp};
use wharf_proto::v1::VolumeJobRequest;
use wharf_replicated::{
    backup::{DueBackup, add_saved_together, describe_pause, find_due_backups},
    command::Command,
    state::State,
};

/// Longest time for a backup. This also ends a backup whose agent is too old to report its progress.
const MAX_DURATION: Duration = Duration::from_secs(24 * 3600);

/// Makes the backups that a schedule demands.
pub(super) async fn create_due(job: &Job, backup: &DueBackup) -> Result<()> {
    let state = job.core.published.state();
    let mut volumes = Vec::new();
    // Volumes beyond the limit stay due for the next job.
    for volume in backup.volumes.iter().take(MAX_VOLUMES).filter_map(|name| state.volume(name)) {
        match JobVolume::find(&state, volume) {
            Ok(found) => volumes.push(found),
            Err(reason) => {
                record(job, &volume.name, Some(backup.due), describe_failure(job, &reason), "").await;
            }
        }
    }
    create(job, &volumes, Some(backup.due), repositories::choose_access).await
}

/// Makes the backups that an update of an image needs. Fails unless all are good.
pub(super) async fn create_before_update(job: &Job, names: &[Arc<str>]) -> Result<()> {
    let state = job.core.published.state();
    let mut names = names.to_vec();
    add_saved_together(&state, &mut names);
    names.truncate(MAX_VOLUMES);
    let found =
        names.iter().filter_map(|name| state.volume(name)).map(|volume| JobVolume::find(&state, volume));
    let volumes = found.collect::<Result<Vec<_>>>()?;
    volumes.iter().try_for_each(|volume| check_not_paused(&state, volume))?;
    create(job, &volumes, /* due */ None, repositories::choose_access).await
}

/// Makes the backups that a user has requested.
pub(super) async fn create_by_hand(
    job: &Job,
    volumes: &[JobVolume],
    request: &VolumeJobRequest,
) -> Result<()> {
    job.core.published.state().check_active("make backups")?;
    for volume in volumes {
        check_not_missing(&job.core.published.state(), volume)?;
        let checked = check_not_paused(&job.core.published.state(), volume);
        // Paused backups are an error only without `resume`. With it, the present data is accepted, which
        // ends the pause.
        if checked.is_err() && request.resume {
            job.core.proposer.propose(/* request */ None, volume.create_acceptance()).await?;
        } else {
            checked?;
        }
    }
    let choose_access: ChooseAccess =
        if request.new_repository { |_, _| Access::Create } else { repositories::choose_access };
    create(job, volumes, /* due */ None, choose_access).await
}

/// Makes a backup of each volume. A volume whose node or repository cannot be reached does not prevent the
/// other backups. `due` is the time in the schedule, or `None` for a backup outside of it.
async fn create(
    job: &Job,
    volumes: &[JobVolume],
    due: Option<Timestamp>,
    choose_access: ChooseAccess,
) -> Result<()> {
    // Retention also deletes in the repositories of former names.
    let former = Vec::from_iter(volumes.iter().flat_map(|volume| former_names::list(job, volume)));
    let resources = volumes.iter().chain(&former).flat_map(JobVolume::list_resources).collect();
    job.lock_resources(resources).await;
    let mut results = Results { job, due, by_volume: BTreeMap::new() };
    let ended =
        tokio::time::timeout(MAX_DURATION, Box::pin(copy_and_upload(volumes, choose_access, &mut results)))
            .await;
    let too_long = |_| Err(anyhow!("it took longer than {}", humantime::format_duration(MAX_DURATION)));
    // If the job has failed as a whole, record that for each volume that has no result yet.
    if let Err(reason) = ended.unwrap_or_else(too_long) {
        for volume in volumes {
            if !results.by_volume.contains_key(&volume.name) {
                results.add(volume, Err(anyhow!("{reason:#}"))).await;
            }
        }
    }
    let failures = results.by_volume.iter().filter(|(_, result)| result.id.is_none());
    let failures: Vec<String> =
        failures.map(|(name, result)| format!("no backup of volume {name}: {}", result.message)).collect();
    if failures.is_empty() { Ok(()) } else { Err(anyhow!(failures.join("; "))) }
}

/// Results that were recorded in the state so far. A result without an id is a failure.
struct Results<'a> {
    job: &'a Job,
    due: Option<Timestamp>,
    by_volume: BTreeMap<String, BackupResult>,
}

impl Results<'_> {
    async fn add(&mut self, volume: &JobVolume, result: Result<BackupResult>) {
        let result = result.unwrap_or_else(|reason| describe_failure(self.job, &reason));
        let repository = volume.locate_repository().unwrap_or_default();
        if volume.find_record(&self.job.core.published.state()).is_some() {
            record(self.job, &volume.name, self.due, result.clone(), &repository).await;
        }
        self.by_volume.insert(volume.name.clone(), result);
    }
}

async fn copy_and_upload(
    volumes: &[JobVolume],
    choose_access: ChooseAccess,
    results: &mut Results<'_>,
) -> Result<()> {
    let job = results.job;
    let mut uploads = Vec::new();
    for (volume, opened) in attempts::open_all(job, volumes, choose_access).await {
        match opened {
            Ok(upload) => uploads.push(upload),
            Err(reason) => results.add(volume, Err(reason)).await,
        }
    }
    let warning = attempts::upload_all(job, &mut uploads).await?;
    for Upload { mut open, outcome, .. } in uploads {
        let result = finish(job, &mut open, outcome.report(job), &warning).await;
        results.add(open.volume, result).await;
    }
    Ok(())
}

/// Deletes expired backups if the upload has succeeded, and returns the result of the new backup. `warning`
/// is added to its message.
async fn finish(
    job: &Job,
    OpenVolume { volume, agent }: &mut OpenVolume<'_>,
    uploaded: Result<(String, Timestamp)>,
    warning: &str,
) -> Result<BackupResult> {
    let (id, at) = uploaded?;
    let location = volume.locate_repository()?;
    // A repository that the request has named says nothing about the volume's own repository.
    let unshared = warn_if_unshared(job, &location, volume.node, &id)
        .await
        .filter(|_| !volume.is_policy_requested)
        .or_else(|| Some(read_last_warning(&job.core.published.state().volume(&volume.name)?.backups)))
        .unwrap_or_default();
    let mut same_disk = warn_if_same_disk(job, agent, &location, volume.node);
    if volume.is_policy_requested {
        let state = job.core.published.state();
        let last = state.volume(&volume.name).and_then(|known| known.backups.find_same_disk_warning());
        last.unwrap_or_default().clone_into(&mut same_disk);
    }
    let deleted = repositories::delete_expired(job, agent, volume).await;
    if !deleted.is_empty() {
        job.send_note(format!("{}: {deleted}", volume.name));
    }
    let parts: Vec<&str> = [unshared.as_str(), same_disk.as_str(), warning, deleted.as_str()]
        .into_iter()
        .filter(|part| !part.is_empty())
        .collect();
    let message = parts.join("; ").into();
    let warnings = BackupWarnings { unshared, same_disk, ..BackupWarnings::default() };
    Ok(BackupResult { at, id: Some(id.into()), message, warnings: Some(warnings.into()) })
}

/// Rejects a volume at whose directory a task has found other data or none.
fn check_not_missing(state: &State, volume: &JobVolume) -> Result<()> {
    let name = &volume.name;
    if state.volume(name).is_some_and(|found| found.data.find_waiting_task(volume.node).is_some()) {
        let node = state.node_name(volume.node);
        bail!(
            "the data of volume {name} is missing on {node}: mount its disk; to go on with what is there now: wharf \
             volume use {name} --node {node}"
        );
    }
    Ok(())
}

pub(super) fn check_not_paused(state: &State, volume: &JobVolume) -> Result<()> {
    check_not_missing(state, volume)?;
    if state.volume(&volume.name).is_some_and(|volume| volume.backups.paused) {
        Err(anyhow!("the backups of volume {} are paused: {}", volume.name, describe_pause(&volume.name)))
    } else {
        Ok(())
    }
}

pub(super) fn describe_failure(job: &Job, reason: &Error) -> BackupResult {
    BackupResult {
        at: job.core.proposer.now(),
        id: None,
        message: format!("{reason:#}").into(),
        warnings: None,
    }
}

/// Records the result of a backup. From feature level 6 on, a successful backup also names its repository.
async fn record(job: &Job, name: &str, due: Option<Timestamp>, result: BackupResult, repository: &str) {
    let repository = if result.id.is_some() { repository.to_owned() } else { String::new() };
    // An error can be ignored. Either the volume was removed, or the leader has changed, and the next leader
    // repeats a backup that is due.
    let _ = job
        .core
        .proposer
        .propose_with_retry(Command::RecordBackup { name: name.to_owned(), due, result, repository })
        .await;
}

/// Records a failure for the volumes whose backup is still due.
pub(super) async fn record_cancellation(job: &Job, backup: &DueBackup, reason: &Error) {
    let due = find_due_backups(&job.core.published.state(), job.core.proposer.now());
    for name in due.iter().flat_map(|due| &due.volumes).filter(|name| backup.volumes.contains(name)) {
        record(job, name, Some(backup.due), describe_failure(job, reason), "").await;
    }
}
