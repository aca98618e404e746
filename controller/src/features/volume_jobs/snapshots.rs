//! Creates, lists and removes snapshots: copies of volumes that stay on their nodes, or in their CSI drivers.
//!
//! A node that has missed the removal of a volume still has its snapshots when another volume gets the name.
//! So each stores the stack and the id of its volume, and permissions follow these as they do for backups.

use anyhow::{Context, Result, bail};

use super::{
    Job, JobVolume,
    agent_job::AgentJob,
    capture::{OpenVolume, Start, capture},
    csi,
    locks::Resource,
    standbys,
};
use wharf_model::ids::Timestamp;
use wharf_proto::v1::{NoArguments, SavedCopy, volume_step::Step};
use wharf_replicated::{
    access::Action,
    backup::{StoredBackup, list_cluster_names},
};

/// Makes a snapshot `name` of each volume. All of them have the data of one moment.
pub(super) async fn create(job: &Job, volumes: &[JobVolume], name: &str) -> Result<()> {
    job.lock_resources(volumes.iter().map(|volume| Resource::Volume(volume.name.clone())).collect()).await;
    let mut opened = Vec::new();
    let mut drivers = csi::DriverSnapshots::new(job, volumes, name)?;
    for volume in volumes.iter().filter(|volume| !volume.is_csi) {
        let mut agent = job.open(volume).await?;
        let existing = agent.run(Step::ListSnapshots(NoArguments {})).await?.copies;
        if existing.iter().any(|snapshot| snapshot.id == name) {
            bail!("volume {} already has a snapshot {name}: choose another name", volume.name);
        }
        opened.push(OpenVolume { volume, agent });
    }
    // Run the services' own commands, such as a database dump. Then copy the volumes, and let the services
    // continue.
    job.run_commands_before(&Vec::from_iter(volumes)).await?;
    capture(job, opened.iter_mut().collect(), &mut drivers, Start::Precopy).await?;
    job.resume_programs().await;
    // The copies are temporary until they are kept as snapshots.
    for OpenVolume { volume, agent } in &mut opened {
        agent
            .run(Step::KeepSnapshot(name.to_owned()))
            .await
            .with_context(|| format!("volume {}", volume.name))?;
    }
    drivers.keep(job).await
}

pub(super) async fn list(job: &Job, volumes: &[JobVolume]) -> Result<()> {
    for volume in volumes {
        // After a failover, older snapshots are on another node. This tells the user where.
        standbys::report_former_nodes(job, volume);
        job.send_copies(if volume.is_csi {
            csi::list_snapshots(job, volume)?
        } else {
            read_list(job, &mut job.open(volume).await?, volume, Action::Read).await?
        });
    }
    Ok(())
}

/// Returns the snapshots on a volume's node with which the job's user may take `action`.
pub(super) async fn read_list(
    job: &Job,
    agent: &mut AgentJob,
    volume: &JobVolume,
    action: Action,
) -> Result<Vec<SavedCopy>> {
    let mut snapshots = agent.run(Step::ListSnapshots(NoArguments {})).await?.copies;
    snapshots.retain(|snapshot| is_allowed(job, volume, snapshot, action));
    Ok(snapshots)
}

/// Fails as for a missing snapshot if the job's user may not use the snapshot `name`.
pub(super) async fn check_access(
    job: &Job,
    agent: &mut AgentJob,
    volume: &JobVolume,
    name: &str,
) -> Result<()> {
    let snapshots = agent.run(Step::ListSnapshots(NoArguments {})).await?.copies;
    if snapshots.iter().any(|found| found.id == name && !is_allowed(job, volume, found, Action::Deploy)) {
        bail!("there is no snapshot {name}; to list them: wharf volume snapshots {}", volume.name);
    }
    Ok(())
}

/// The request was checked for the volume itself. A snapshot without an id, such as the former copy of a
/// standby, cannot be of that volume if it is older.
fn is_allowed(job: &Job, volume: &JobVolume, snapshot: &SavedCopy, action: Action) -> bool {
    let Some(rights) = &job.rights else { return true };
    let state = job.core.published.state();
    let cluster = list_cluster_names(&state).into_iter().next().unwrap_or_default();
    let at = Timestamp(snapshot.created);
    let stored = StoredBackup { cluster, at, ..StoredBackup::with_owner(&snapshot.stack) };
    volume.find_record(&state).is_some_and(|record| stored.is_of(&state, record, &volume.name))
        || stored.is_allowed(&state, rights, action, &volume.name)
}

pub(super) async fn remove(job: &Job, volumes: &[JobVolume], name: &str) -> Result<()> {
    for volume in volumes {
        if volume.is_csi {
            csi::remove_snapshot(job, volume, name).await?;
        } else {
            let mut agent = job.open(volume).await?;
            check_access(job, &mut agent, volume, name).await?;
            agent.run(Step::RemoveSnapshot(name.to_owned())).await?;
        }
    }
    Ok(())
}
