//! Reads repositories and snapshots for other features, without changing or locking anything.

use std::sync::Arc;

use anyhow::{Context, Result, bail};
use tokio::sync::mpsc;

use super::{
    Job, JobVolume, RunningJobs,
    agent_job::{AgentJob, find_step_failure},
    former_names,
    repositories::Access,
    restore::{choose_backups, open_backups},
    running::LIST,
    snapshots,
};
use crate::{access::Call, core::Core, leader::dispatcher::Sessions};
use wharf_model::{ClusterRepository, ids::NodeId};
use wharf_problems::RepositoryReading;
use wharf_proto::v1::{OpenRepository, OpenVolume, StepFailure, open_stream::What, volume_step::Step};
use wharf_replicated::backup::{STATE_TAG, Section, list_cluster_names};

/// Each job of an agent needs the name of a volume, although a probe uses none.
const PROBE_VOLUME: &str = "wharf-reading-probe";

/// Returns a job of the caller that reads the copies of a volume through `node`.
fn start_job(call: &Call, sessions: &Arc<Sessions>, name: &str, node: NodeId) -> Result<(Job, JobVolume)> {
    let state = call.core.published.state();
    let known = state.volume(name).with_context(|| format!("volume {name} was removed"))?;
    let volume = JobVolume::find_for_node(&state, known, node)?;
    let running =
        call.core.extension::<RunningJobs>().add(&state, LIST, vec![name.to_owned()], /* stack */ None);
    // A copy has no way to show the notes of a job.
    let (client, _notes) = mpsc::unbounded_channel();
    let job = Job::new(call.core.clone(), sessions.clone(), running, Some((client, call.rights().clone())));
    Ok((job, volume))
}

/// Fails if the snapshot `wanted` on `node` is of an earlier volume with this name, and not for the caller.
pub(crate) async fn check_snapshot(
    call: &Call,
    sessions: &Arc<Sessions>,
    name: &str,
    node: NodeId,
    wanted: &str,
) -> Result<()> {
    let (job, volume) = start_job(call, sessions, name, node)?;
    snapshots::check_access(&job, &mut job.open(&volume).await?, &volume, wanted).await
}

/// Returns the id of the backup `wanted` of a volume, and what `node` needs to read it. The caller gets only
/// a backup that it could restore.
pub(crate) async fn locate_backup(
    call: &Call,
    sessions: &Arc<Sessions>,
    name: &str,
    node: NodeId,
    wanted: &str,
) -> Result<(String, OpenRepository)> {
    let (job, volume) = start_job(call, sessions, name, node)?;
    let volume = Box::pin(former_names::locate_one(&job, &volume, wanted)).await?;
    let (_, backups) = open_backups(&job, &volume, wanted).await?;
    let chosen =
        choose_backups(&[(name, backups)], wanted, &list_cluster_names(&call.core.published.state()))?;
    match (chosen.into_iter().next(), volume.open_repository(&call.core, Some(call.rights()), Access::Read)?)
    {
        (Some(backup), Step::OpenRepository(repository)) => Ok((backup.id, repository)),
        _ => bail!("cannot open the backups of volume {name}"),
    }
}

/// Has a trusted node list the backups of the state. Returns `None` if it cannot be asked.
pub(crate) async fn read_cluster_repository(
    core: &Core,
    sessions: &Sessions,
    repository: &ClusterRepository,
    node: NodeId,
) -> Option<RepositoryReading> {
    let state = core.published.state();
    let request = core.vault.unlock_section(&state, repository, Section::State, node).ok()?;
    let what = What::Volume(OpenVolume { name: PROBE_VOLUME.to_owned(), ..OpenVolume::default() });
    let mut agent = AgentJob::open_job(sessions, node, &state.node_name(node), what).await.ok()?;
    let read = async {
        let opened =
            agent.run(Step::OpenRepository(OpenRepository { asks_version: true, ..request })).await?;
        agent.run(Step::ListBackups(STATE_TAG.to_owned())).await?;
        anyhow::Ok(opened.restic_version)
    };
    Some(match read.await {
        Ok(restic_version) => RepositoryReading::Read { restic_version },
        Err(error) if find_step_failure(&error) == StepFailure::NoRepository => RepositoryReading::Failed(
            "it finds no backups there: check that it reaches the same storage as the other nodes".to_owned(),
        ),
        Err(error) => RepositoryReading::Failed(format!("{error:#}")),
    })
}
