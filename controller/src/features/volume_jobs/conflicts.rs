//! Ends conflicts in projects' directories: files that both a container and the project have changed.

use anyhow::Result;
use tonic::Status;

use super::{Job, JobVolume, locks::Resource};
use wharf_cluster::state::State;
use wharf_proto::v1::{ResolveConflicts, volume_step::Step};

/// Refuses volumes without conflicts. In a plain volume, the agent would delete a user's own directory.
pub(super) fn check(state: &State, volumes: &[JobVolume]) -> Result<(), Status> {
    let has_conflicts = |name: &str| {
        let known = state.volume(name);
        known
            .is_some_and(|volume| volume.spec.directory.is_some() && !state.list_conflicts(volume).is_empty())
    };
    match volumes.iter().find(|volume| !has_conflicts(&volume.name)) {
        Some(volume) => Err(Status::failed_precondition(format!(
            "volume {} has no file that both a container and its project have changed",
            volume.name
        ))),
        None => Ok(()),
    }
}

pub(super) async fn resolve(job: &Job, volumes: &[JobVolume], choice: ResolveConflicts) -> Result<()> {
    job.lock_resources(volumes.iter().map(|volume| Resource::Volume(volume.name.clone())).collect()).await;
    for volume in volumes {
        drop(job.open(volume).await?.run(Step::ResolveConflicts(choice)).await?);
    }
    Ok(())
}
