//! Makes and lists backups: copies of volumes in a repository. The result for each volume is recorded in the state.

use std::{collections::BTreeMap, time::Duration};

use super::{
    Job, JobVolume, MAX_VOLUMES,
    agent_job::AgentJob,
    capture::{OpenVolume, capture},
    csi::DriverSnapshots,
};
use wharf_cluster::{
    backup::DueBackup,
    command::Command,
    ids::Timestamp,
    level::Level,
    model::{BackupResult, CopyMode},
};
use wharf_proto::v1::{SavedCopy, UploadBackup, volume_step::Step};

/// Longest time for a backup. A server that hangs would otherwise prevent all later ones, without an event.
const MAX_DURATION: Duration = Duration::from_secs(24 * 3600);

/// Makes the backups that a schedule demands.
pub(super) async fn create_due(job: &Job, backup: &DueBackup) -> Result<(), String> {
    let (state, mut volumes) = (job.core.published.state(), Vec::new());
    // The others stay due.
    for volume in backup.volumes.iter().take(MAX_VOLUMES).filter_map(|name| state.volume(name)) {
        match JobVolume::find(&state, volume) {
            Ok(found) => volumes.push(found),
            Err(reason) => record(job, &volume.name, Some(backup.due), describe_failure(job, &reason)).await,
        }
    }
    create(job, &volumes, Some(backup.due)).await
}

/// Makes a backup of each volume. A volume whose node or repository cannot be reached does not prevent those of the others.
pub(super) async fn create(job: &Job, volumes: &[JobVolume], due: Option<Timestamp>) -> Result<(), String> {
    if job.core.published.state().level() < Level::FIFTH {
        return Err(format!("backups need feature level {}: upgrade all controllers", Level::FIFTH));
    }
    job.wait_for_turn(volumes.iter().flat_map(JobVolume::list_resources).collect()).await;
    let mut results = Results { job, due, by_volume: BTreeMap::new() };
    let ended = tokio::time::timeout(MAX_DURATION, Box::pin(copy_and_upload(volumes, &mut results))).await;
    let too_long = |_| Err(format!("it took longer than {}", humantime::format_duration(MAX_DURATION)));
    if let Err(reason) = ended.unwrap_or_else(too_long) {
        for volume in volumes {
            if !results.by_volume.contains_key(&volume.name) {
                results.add(volume, Err(reason.clone())).await;
            }
        }
    }
    let failures = results.by_volume.iter().filter(|(_, result)| result.id.is_none());
    let failures: Vec<String> =
        failures.map(|(name, result)| format!("no backup of volume {name}: {}", result.message)).collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
}

/// Results that were recorded so far.
struct Results<'a> {
    job: &'a Job,
    due: Option<Timestamp>,
    by_volume: BTreeMap<String, BackupResult>,
}

impl Results<'_> {
    async fn add(&mut self, volume: &JobVolume, result: Result<BackupResult, String>) {
        let result = result.unwrap_or_else(|reason| describe_failure(self.job, &reason));
        record(self.job, &volume.name, self.due, result.clone()).await;
        self.by_volume.insert(volume.name.clone(), result);
    }
}

async fn copy_and_upload(volumes: &[JobVolume], results: &mut Results<'_>) -> Result<(), String> {
    let (job, mut opened) = (results.job, Vec::new());
    for volume in volumes {
        match open_repository(job, volume, true).await {
            Ok(agent) => opened.push((volume, agent)),
            Err(reason) => results.add(volume, Err(reason)).await,
        }
    }
    job.run_commands_before(&opened.iter().map(|(volume, _)| *volume).collect::<Vec<_>>()).await?;
    // Volumes whose programs keep running need no copy. They are read before the commands after the copy run.
    let (mut direct, mut copied): (Vec<_>, Vec<_>) =
        opened.into_iter().partition(|(volume, _)| volume.mode == CopyMode::Run);
    capture(job, copied.iter_mut().collect(), &mut DriverSnapshots::none()).await?;
    let at = job.core.proposer.now();
    let mut uploads = Vec::new();
    for open in &mut direct {
        uploads.push((open.0, upload(job, open, at).await));
    }
    let warning = job.resume_programs().await;
    let describe = |(id, other_warning): (String, String)| {
        let warnings: Vec<&str> =
            [&*warning, &*other_warning].into_iter().filter(|warning| !warning.is_empty()).collect();
        BackupResult { at, id: Some(id.into()), message: warnings.join("; ").into() }
    };
    for (volume, uploaded) in uploads {
        results.add(volume, uploaded.map(describe)).await;
    }
    for open in &mut copied {
        let uploaded = upload(job, open, at).await;
        results.add(open.0, uploaded.map(describe)).await;
    }
    Ok(())
}

/// Uploads a volume or its copy. Returns the id of the backup, and a warning that may be empty.
async fn upload(
    job: &Job,
    (volume, agent): &mut OpenVolume<'_>,
    at: Timestamp,
) -> Result<(String, String), String> {
    let policy = volume.find_policy()?;
    job.send_note(format!("storing {} in {}", volume.name, policy.repository));
    let reply = agent
        .run(Step::Upload(UploadBackup { cluster: job.find_cluster(), keep: policy.keep.clone(), at: at.0 }))
        .await?;
    let id = reply.copies.first().ok_or("the agent has not named the backup")?.id.clone();
    if !reply.warning.is_empty() {
        job.send_note(format!("warning: {}", reply.warning));
    }
    job.send_copies(reply.copies);
    Ok((id, reply.warning))
}

fn describe_failure(job: &Job, reason: &str) -> BackupResult {
    BackupResult { at: job.core.proposer.now(), id: None, message: reason.into() }
}

async fn record(job: &Job, name: &str, due: Option<Timestamp>, result: BackupResult) {
    // If this fails, the volume was removed, or the next leader repeats a backup that is due.
    let _ = job
        .core
        .proposer
        .propose_with_retry(Command::RecordBackup { name: name.to_owned(), due, result })
        .await;
}

/// Starts the job of a volume's agent, and opens the repository in it. With `create`, a missing repository is created.
pub(super) async fn open_repository(job: &Job, volume: &JobVolume, create: bool) -> Result<AgentJob, String> {
    let mut agent = job.open(volume).await?;
    agent.run(volume.open_repository(&job.core, create)?).await?;
    Ok(agent)
}

/// Returns the backups of a volume in the open repository, the oldest first.
pub(super) async fn read_list(agent: &mut AgentJob, volume: &JobVolume) -> Result<Vec<SavedCopy>, String> {
    Ok(agent.run(Step::ListBackups(volume.source.clone())).await?.copies)
}

pub(super) async fn list(job: &Job, volumes: &[JobVolume]) -> Result<(), String> {
    for volume in volumes {
        job.send_copies(read_list(&mut open_repository(job, volume, false).await?, volume).await?);
    }
    Ok(())
}
