//! Uploads the volumes of a backup, and repeats that until all have the data of one moment.
//!
//! An agent copies only the files that change, and restic reads the others in the volume. If one of those
//! changes meanwhile, the agent discards its backup. All volumes then get a new moment, and this agent copies
//! more. The repository has the data of the first attempt, so the next one uploads little.

use std::{collections::BTreeMap, time::Instant};

use anyhow::{Context, Error, Result, anyhow};
use futures::future::join_all;
use tokio::sync::Semaphore;

use super::{
    Job, JobVolume,
    backups::check_not_paused,
    capture::{OpenVolume, Start, capture},
    csi::DriverSnapshots,
    repositories::Access,
    rounds::is_fresh,
};
use wharf_model::{CopyMode, ids::Timestamp};
use wharf_proto::v1::{NoArguments, UploadBackup, VolumeReply, volume_step::Step};
use wharf_replicated::backup::{CommandTime, describe_backup_owner, find_commands, list_cluster_names};

/// Size up to which an agent copies the unchanged files of a volume, too, so that one attempt suffices.
const FIRST_ALLOWANCE: u64 = 64 << 20;
/// The same for volumes whose tasks each attempt stops.
const STOP_ALLOWANCE: u64 = 1 << 30;
/// For each further attempt, the size of the unchanged files that are copied with those that have changed.
const LATER_ALLOWANCES: [u64; 4] = [1 << 30, 8 << 30, u64::MAX, u64::MAX];
/// Number of repositories that a job works with at once. Each restic needs some hundred megabytes.
const PARALLEL_REPOSITORIES: usize = 2;

/// Decides whether a missing repository is created, or is an error.
pub(super) type ChooseAccess = fn(&Job, &JobVolume) -> Access;

/// Volume of a backup, with its open repository.
pub(super) struct Upload<'a> {
    pub(super) open: OpenVolume<'a>,
    /// True if restic reads the volume while its containers run, without any copy.
    is_direct: bool,
    /// False for agents that copy the whole volume, and can do so only once in a job.
    stages_files: bool,
    /// Start of the round that the agent has taken while it opened the repository, until an attempt uses it.
    first_round: Option<Instant>,
    pub(super) outcome: Outcome,
}

/// Result of the latest attempt.
pub(super) enum Outcome {
    /// None was made yet.
    Pending,
    /// Reply with the backup, and the time of its data.
    Stored(Box<VolumeReply>, Timestamp),
    /// The agent has discarded the backup for this reason.
    Outdated(String),
    /// The agent's job has ended.
    Failed(Error),
}

impl Outcome {
    /// Tells the client about the backup, and returns its id and the time of its data.
    pub(super) fn report(self, job: &Job) -> Result<(String, Timestamp)> {
        match self {
            Outcome::Stored(reply, at) => {
                let id = reply.copies.first().context("the agent has not named the backup")?.id.clone();
                job.send_copies(reply.copies);
                Ok((id, at))
            }
            Outcome::Pending => Err(anyhow!("it was not uploaded")),
            Outcome::Outdated(reason) => Err(anyhow!(
                "none of {} attempts had the files of one moment: {reason}; free some space on its node, so that \
                 more files can be copied, or accept files of different moments with \"programs: run\"",
                LATER_ALLOWANCES.len() + 1
            )),
            Outcome::Failed(error) => Err(error),
        }
    }
}

/// Opens the repositories of the volumes on their nodes.
pub(super) async fn open_all<'a>(
    job: &Job,
    volumes: &'a [JobVolume],
    choose_access: ChooseAccess,
) -> Vec<(&'a JobVolume, Result<Upload<'a>>)> {
    let turns = Semaphore::new(PARALLEL_REPOSITORIES);
    let mut groups: BTreeMap<String, Vec<&JobVolume>> = BTreeMap::new();
    for volume in volumes {
        groups.entry(volume.locate_repository().unwrap_or_default()).or_default().push(volume);
    }
    let mut openings = Vec::new();
    for group in groups.into_values() {
        let turns = &turns;
        openings.push(async move {
            let _turn = turns.acquire().await;
            let mut opened = Vec::new();
            for volume in group {
                opened.push((volume, open(job, volume, choose_access(job, volume)).await));
            }
            opened
        });
    }
    join_all(openings).await.into_iter().flatten().collect()
}

async fn open<'a>(job: &Job, volume: &'a JobVolume, access: Access) -> Result<Upload<'a>> {
    job.running.begin_step(&format!("opening {} on {}", volume.locate_repository()?, volume.node_name));
    // A directory that is used in place always needs a copy, which has the layout of an uploaded directory.
    let is_in_place =
        job.core.published.state().volume(&volume.name).is_some_and(|known| known.find_origin().is_some());
    let is_direct = volume.mode == CopyMode::Run && !is_in_place;
    let mut agent = job.open(volume).await?;
    let mut step = volume.open_repository(&job.core, job.rights.as_ref(), access)?;
    if let Step::OpenRepository(request) = &mut step
        && !is_direct
    {
        request.staging_allowance =
            if volume.mode == CopyMode::Stop { STOP_ALLOWANCE } else { FIRST_ALLOWANCE };
    }
    let begun = Instant::now();
    let VolumeReply { stages_files, bytes, .. } = agent.run(step).await?;
    let first_round = (bytes > 0).then_some(begun);
    Ok(Upload {
        open: OpenVolume { volume, agent },
        is_direct,
        stages_files,
        first_round,
        outcome: Outcome::Pending,
    })
}

/// Makes the backups, and sets their outcomes. Returns why a command after the copy has failed, or an empty
/// text.
pub(super) async fn upload_all(job: &Job, uploads: &mut [Upload<'_>]) -> Result<String> {
    let mut warning = attempt(job, uploads).await?;
    for allowance in LATER_ALLOWANCES {
        let mut is_outdated = false;
        for upload in &*uploads {
            if let Outcome::Outdated(reason) = &upload.outcome {
                job.send_note(format!("{}: {reason}; copying again", upload.open.volume.name));
                is_outdated = true;
            }
        }
        if !is_outdated {
            break;
        }
        for upload in list_active(uploads) {
            if let Err(error) = prepare_repetition(job, upload, allowance).await {
                upload.outcome = Outcome::Failed(error);
            }
        }
        warning = attempt(job, uploads).await?;
    }
    let mut deletions = Vec::new();
    for upload in list_active(uploads) {
        if upload.stages_files {
            deletions.push(upload.open.agent.run(Step::DeleteCopy(NoArguments {})));
        }
    }
    // If one fails, the agent's job has ended, which deletes the copy, too.
    join_all(deletions).await;
    Ok(warning)
}

fn list_active<'a, 'b>(uploads: &'a mut [Upload<'b>]) -> Vec<&'a mut Upload<'b>> {
    uploads.iter_mut().filter(|upload| !matches!(upload.outcome, Outcome::Failed(_))).collect()
}

async fn prepare_repetition(job: &Job, upload: &mut Upload<'_>, allowance: u64) -> Result<()> {
    if upload.stages_files {
        upload.open.agent.run(Step::RepeatStaging(allowance)).await?;
    } else {
        *upload = open(job, upload.open.volume, Access::Write).await?;
    }
    Ok(())
}

async fn attempt(job: &Job, uploads: &mut [Upload<'_>]) -> Result<String> {
    let (mut direct, mut copied, mut volumes) = (Vec::new(), Vec::new(), Vec::new());
    for upload in list_active(uploads) {
        volumes.push(upload.open.volume);
        if upload.is_direct {
            direct.push(upload);
        } else {
            copied.push(upload);
        }
    }
    job.run_commands_before(&volumes).await?;
    // A command may have written a large dump.
    let has_commands = {
        let state = job.core.published.state();
        volumes.iter().any(|volume| !find_commands(&state, &volume.name, CommandTime::Before).is_empty())
    };
    let mut start = if has_commands { Start::Precopy } else { Start::LastRound };
    let mut captured = Vec::new();
    for upload in &mut copied {
        if !upload.first_round.take().is_some_and(|begun| is_fresh(begun.elapsed())) {
            start = Start::Precopy;
        }
        captured.push(&mut upload.open);
    }
    capture(job, captured, &mut DriverSnapshots::none(), start).await?;
    let at = job.core.proposer.now();
    // The direct uploads come before `resume_programs`, because the commands that it runs may delete a dump
    // from the volume.
    upload_each(job, direct, at).await;
    let warning = job.resume_programs().await;
    upload_each(job, copied, at).await;
    Ok(warning)
}

/// Uploads the volumes of one repository in sequence, because the end of an attempt may need its lock.
async fn upload_each(job: &Job, uploads: Vec<&mut Upload<'_>>, at: Timestamp) {
    let turns = Semaphore::new(PARALLEL_REPOSITORIES);
    let mut groups: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for upload in uploads {
        groups.entry(upload.open.volume.locate_repository().unwrap_or_default()).or_default().push(upload);
    }
    let mut running = Vec::new();
    for group in groups.into_values() {
        let turns = &turns;
        running.push(async move {
            let _turn = turns.acquire().await;
            for upload in group {
                upload.outcome = match upload_one(job, &mut upload.open, at).await {
                    Ok(reply) if reply.outdated.is_empty() => Outcome::Stored(Box::new(reply), at),
                    Ok(reply) => Outcome::Outdated(reply.outdated),
                    Err(error) => Outcome::Failed(error),
                };
            }
        });
    }
    join_all(running).await;
}

async fn upload_one(job: &Job, open: &mut OpenVolume<'_>, at: Timestamp) -> Result<VolumeReply> {
    let volume = open.volume;
    job.send_note(format!("storing {} in {}", volume.name, volume.locate_repository()?));
    let state = job.core.published.state();
    check_not_paused(&state, volume)?;
    let known = volume.find_record(&state).with_context(|| format!("volume {} was removed", volume.name))?;
    let request = UploadBackup {
        // The first name is the current one. A restored cluster has had others.
        cluster: list_cluster_names(&state).into_iter().next().unwrap_or_default(),
        at: at.0,
        stack: describe_backup_owner(known),
        // Only a job that a user has started has rights.
        by_hand: job.rights.is_some(),
        // The result of each backup is in the log, so the next backup has a higher index.
        number: job.core.published.view().index,
    };
    open.agent.run(Step::Upload(request)).await
}
