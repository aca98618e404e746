//! Work on the data of volumes. The leader has the agents do it step by step, and keeps no data itself.
//!
//! * `moves`: moves a volume to another node; `whole_copy`: the same for older agents
//! * `task_moves`: moves a running task with its memory and its volumes; `transfer`: copies files between two agents
//! * `capture`: copies volumes at one moment; `backups`, `snapshots`: keep these copies; `restore`: brings them back
//! * `csi`: the same with the snapshots of CSI drivers
//! * `job`: what these have in common; `job_volume`: their volumes; `turns`: lets them wait for one another
//! * `agent_job`: the steps of one agent; `rounds`: decides when a copy is close enough to its volume

mod agent_job;
mod backups;
mod capture;
mod csi;
mod job;
mod job_volume;
mod moves;
mod restore;
mod rounds;
mod snapshots;
mod task_moves;
mod transfer;
mod turns;
mod whole_copy;

pub(crate) use job::Job;
pub(crate) use job_volume::JobVolume;
pub(crate) use moves::VolumeMover;
pub(crate) use task_moves::TaskMover;
pub(crate) use transfer::MoveClient;
pub(crate) use turns::Turns;

use std::sync::Arc;

use futures::FutureExt;

use crate::{core::Core, leader::dispatcher::Sessions};
use restore::Origin;
use wharf_cluster::backup::DueBackup;
use wharf_proto::v1::volume_job_request::What;

/// Largest number of volumes of a job. Each needs one of the limited streams of its agent.
pub(crate) const MAX_VOLUMES: usize = 32;

/// Runs the job that a client has requested, and sends it the result.
pub(crate) async fn run_request(job: Job, volumes: Vec<JobVolume>, what: What) {
    let work = match &what {
        What::CreateSnapshot(name) => snapshots::create(&job, &volumes, name).boxed(),
        What::ListSnapshots(_) => snapshots::list(&job, &volumes).boxed(),
        What::RemoveSnapshot(name) => snapshots::remove(&job, &volumes, name).boxed(),
        What::RestoreSnapshot(name) => restore::restore(&job, &volumes, Origin::Snapshot(name)).boxed(),
        What::CreateBackup(_) => backups::create(&job, &volumes, None).boxed(),
        What::ListBackups(_) => backups::list(&job, &volumes).boxed(),
        What::RestoreBackup(id) => restore::restore(&job, &volumes, Origin::Backup(id)).boxed(),
    };
    job.run(work).await;
}

/// Makes the backups that a schedule demands, and records their results.
pub(crate) async fn run_due_backup(core: Arc<Core>, sessions: Arc<Sessions>, backup: DueBackup) {
    let job = Job::new(core, sessions, None);
    job.run(backups::create_due(&job, &backup).boxed()).await;
}
