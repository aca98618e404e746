//! Ends conflicts in projects' directories: files that both a container and the project have changed.

use anyhow::Result;
use tonic::Status;

use super::{Job, JobVolume, locks::Resource};
use wharf_cluster::state::State;
use wharf_proto::v1::{ResolveConflicts, VolumeJobRequest, volume_step::Step};

/// Returns the copies of the named volume that have conflicts. A global service has a copy on each node.
pub(super) fn find_copies(state: &State, request: &VolumeJobRequest) -> Result<Vec<JobVolume>, Status> {
    let ([name], "") = (&request.names[..], request.node.as_str()) else {
        return Err(Status::invalid_argument("conflicts are resolved for one volume, on all its nodes"));
    };
    let mut copies = Vec::new();
    // In a plain volume, the agent would delete a user's own directory.
    if let Some(volume) = state.volume(name).filter(|volume| volume.spec.directory.is_some()) {
        let nodes = volume.data.list_homes().filter_map(|id| state.node(id));
        let conflicting = nodes.filter(|node| node.volumes.conflicts.contains_key(&volume.name));
        copies.extend(conflicting.map(|node| JobVolume::new(state, volume, node.id)));
    }
    if copies.is_empty() {
        return Err(Status::failed_precondition(format!(
            "volume {name} has no file that both a container and its project have changed"
        )));
    }
    Ok(copies)
}

pub(super) async fn resolve(job: &Job, volumes: &[JobVolume], choice: ResolveConflicts) -> Result<()> {
    job.lock_resources(volumes.iter().map(|volume| Resource::Volume(volume.name.clone())).collect()).await;
    for volume in volumes {
        drop(job.open(volume).await?.run(Step::ResolveConflicts(choice)).await?);
    }
    Ok(())
}
