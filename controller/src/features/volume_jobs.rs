//! Jobs that work on the data of volumes: snapshots, backups, restores and moves. The leader coordinates each
//! job by sending steps to agents, and stores no data itself. A job ends when the leader changes.
//!
//! Starting jobs:
//! * `api`, `state_api`: for clients; `schedule`: the leader's loop that starts scheduled jobs
//! * `unfinished`: continues restores, and the commands after a copy, whose job has ended too early
//!
//! Kinds of jobs:
//! * `snapshots`, `backups`, `restore`; `capture`: makes the consistent copies for the first two
//! * `attempts`: uploads the volumes of a backup, until all have the data of one moment
//! * `inner_volumes`: chooses the nested directories of a restore; `kept_files`: guards a node's directory
//! * `conflicts`: finds and ends the conflicts in the copies of a project's paths
//! * `repositories`: lists, deletes and checks backups; `state_backups`: backs up the cluster's own state
//! * `reading`: finds the backup for `wharf cp`, and tests whether a node can read the cluster's repository
//! * `registry_backups`: adds the images of the cluster's registry to each backup of the state
//! * `points`: takes the steps of the restore points of releases, and of the returns to them
//! * `moves`: moves a volume to another node; `handover`: to a standby
//! * `task_moves`: moves a running task with its memory and its volumes
//! * `upload`: stores the existing data that a client has for a path of its project
//! * `csi`, `csi_record`, `standbys`: the special steps for CSI volumes and for volumes with a standby
//!
//! Shared parts:
//! * `job`, `job_volume`: the state of a job and of its volumes; `running`: lists and cancels jobs
//! * `locks`: lets jobs wait for one another; `agent_job`: sends steps to one agent
//! * `sharing`: tests whether other nodes see a repository in a directory
//! * `path_sizes`: has nodes measure the host paths that may get default backups
//! * `path_backups`: finds the backups of a host path whose stand-in is missing or new
//! * `probes`: tests whether the node of a volume has that directory, before the first backup
//! * `transfer`: copies files between two agents; `rounds`: decides when to end the pre-copy

mod agent_job;
pub(crate) mod api;
mod attempts;
mod backups;
mod capture;
mod conflicts;
mod csi;
mod csi_record;
mod former_names;
mod handover;
mod inner_volumes;
mod job;
mod job_volume;
mod kept_files;
mod later_backups;
mod locks;
mod moves;
mod path_backups;
mod path_sizes;
mod points;
mod probes;
mod reading;
mod registry_backups;
mod repositories;
mod restore;
mod rounds;
mod running;
mod schedule;
mod sharing;
mod snapshots;
mod standbys;
pub(crate) mod state_api;
mod state_backups;
mod task_moves;
mod transfer;
mod unfinished;
mod upload;

pub(crate) use conflicts::{Delivery, check_deliveries};
pub(crate) use csi_record::change_csi_record;
pub(crate) use job::Job;
pub(crate) use job_volume::JobVolume;
pub(crate) use locks::ResourceLocks;
pub(crate) use moves::VolumeMover;
pub(crate) use reading::{check_snapshot, locate_backup, read_cluster_repository};
pub(crate) use running::RunningJobs;
pub(crate) use state_backups::{StateWork, run_due_state_backup};
pub(crate) use task_moves::TaskMover;
pub(crate) use transfer::MoveClient;
pub(crate) use upload::{Uploader, check_directory};

use std::sync::Arc;

use futures::FutureExt;

use crate::{
    core::Core,
    leader::{Feature, Loops, dispatcher::Sessions, spawn_outward},
};
use restore::Origin;
use running::RunningJob;
use wharf_proto::v1::{VolumeJobRequest, volume_job_request::What};
use wharf_replicated::backup::{DueBackup, DueCheck};

/// Largest number of volumes of a job. Each volume needs a stream to its agent, and an agent accepts only a
/// limited number of streams.
pub(crate) const MAX_VOLUMES: usize = 32;

pub(super) struct Hooks;

impl Feature for Hooks {
    fn spawn_loops(&self, loops: &mut Loops, core: &Arc<Core>, sessions: &Arc<Sessions>) {
        spawn_outward(loops, core, schedule::run(core.clone(), sessions.clone()));
        spawn_outward(loops, core, probes::run(core.clone(), sessions.clone()));
        loops.spawn(unfinished::run(core.clone(), sessions.clone()));
        loops.spawn(points::run(core.clone(), sessions.clone()));
    }
}

/// Returns the word for the job of a request in the list of jobs.
pub(crate) fn describe_job_kind(request: &VolumeJobRequest) -> &'static str {
    match request.what {
        Some(What::CreateSnapshot(_)) => "snapshot",
        Some(What::CreateBackup(_)) => "backup",
        Some(What::RestoreSnapshot(_) | What::RestoreBackup(_)) => "restore",
        Some(What::RemoveSnapshot(_) | What::RemoveBackup(_) | What::CancelJob(_)) => "removal",
        Some(What::CheckRepository(_)) => "check",
        Some(What::ResolveConflicts(_)) => "resolution",
        Some(What::ListSnapshots(_) | What::ListBackups(_) | What::ListJobs(_)) | None => running::LIST,
    }
}

/// Runs the job that a client has requested, and sends it the result.
pub(crate) async fn run_request(job: Job, volumes: Vec<JobVolume>, request: VolumeJobRequest) {
    let work = match &request.what {
        Some(What::CreateSnapshot(name)) => snapshots::create(&job, &volumes, name).boxed(),
        Some(What::ListSnapshots(_)) => snapshots::list(&job, &volumes).boxed(),
        Some(What::RemoveSnapshot(name)) => snapshots::remove(&job, &volumes, name).boxed(),
        Some(What::RestoreSnapshot(name)) => restore::restore(&job, &volumes, Origin::Snapshot(name)).boxed(),
        Some(What::CreateBackup(_)) => backups::create_by_hand(&job, &volumes, &request).boxed(),
        Some(What::ListBackups(_)) => repositories::list(&job, &volumes).boxed(),
        Some(What::RestoreBackup(id)) => async {
            let volumes = Box::pin(former_names::locate(&job, &volumes, id)).await?;
            Box::pin(restore::restore(&job, &volumes, Origin::Backup(id))).await
        }
        .boxed(),
        Some(What::RemoveBackup(id)) => repositories::remove(&job, &volumes, id).boxed(),
        Some(What::CheckRepository(_)) => repositories::check(&job, &volumes).boxed(),
        Some(What::ResolveConflicts(choice)) => conflicts::resolve(&job, &volumes, *choice).boxed(),
        // `api::start_job` handles these without a job.
        Some(What::ListJobs(_) | What::CancelJob(_)) | None => return,
    };
    job.run(work).await;
}

/// Makes the backups that a schedule demands, and records their results.
pub(crate) async fn run_due_backup(core: Arc<Core>, sessions: Arc<Sessions>, backup: DueBackup) {
    let job = Job::for_schedule(core, sessions, "scheduled backup", &backup.volumes);
    job.run(backups::create_due(&job, &backup).boxed()).await;
    // A cancelled job has recorded no result. Record a failure, or the backup would still be due and begin
    // again at once.
    if let Err(reason) = job.running.check_not_cancelled() {
        backups::record_cancellation(&job, &backup, &reason).await;
    }
}

/// Makes a backup of each volume, before a service that uses them gets a new image.
pub(crate) async fn back_up_before_update(
    core: &Arc<Core>,
    sessions: &Arc<Sessions>,
    volumes: &[Arc<str>],
) -> anyhow::Result<()> {
    for names in volumes.chunks(MAX_VOLUMES) {
        let job = Job::for_schedule(core.clone(), sessions.clone(), "backup before an update", names);
        // `Job::run` returns no result, so the work stores it here. This value remains if the work is
        // cancelled.
        let mut failure = Some("the backup was interrupted".to_owned());
        let work = async {
            let result = backups::create_before_update(&job, names).await;
            failure = result.as_ref().err().map(|error| format!("{error:#}"));
            result
        };
        job.run(work.boxed()).await;
        if let Some(reason) = failure {
            anyhow::bail!(reason);
        }
    }
    Ok(())
}

/// Checks a repository, and records the result.
pub(crate) async fn run_due_check(core: Arc<Core>, sessions: Arc<Sessions>, check: DueCheck) {
    let job = Job::for_schedule(core, sessions, "scheduled check", &check.volumes);
    let state = job.core.published.state();
    let found = check.volumes.iter().filter_map(|name| state.volume(name));
    // `repositories::check` records its own results. Only a check that could not start, or was cancelled, is
    // recorded here.
    let failure = match found.map(|volume| JobVolume::find(&state, volume)).collect::<Result<Vec<_>, _>>() {
        Ok(volumes) => {
            job.run(repositories::check(&job, &volumes).boxed()).await;
            job.running.check_not_cancelled().err()
        }
        Err(reason) => Some(reason),
    };
    if let Some(reason) = failure {
        repositories::record_check(&job, job.running.volumes.clone(), Some(&reason)).await;
    }
}
