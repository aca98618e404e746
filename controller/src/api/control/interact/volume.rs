//! Authorizes a copy of files out of a volume or into it, and finds the node that has the volume.

use tonic::Status;

use super::target::InteractionTarget;
use crate::{access::refuse, features::volume_jobs::JobVolume};
use wharf_cluster::{
    access::{Rights, Subject},
    backup::check_path_permit,
    model::{StandbyPhase, Volume},
    state::State,
};
use wharf_proto::{
    missing_error,
    v1::{CopiedVolume, CopyVolume, copy_volume::Direction},
};

/// Checks that a client may read and change the files of a volume. It needs the same rights as for a
/// container that mounts the volume.
pub(super) fn check_access(state: &State, rights: &Rights, name: &str) -> Result<(), Status> {
    if rights.is_admin() {
        return Ok(());
    }
    Subject::Volume(name).check_change(state, rights).map_err(refuse)?;
    state.volume(name).map_or(Ok(()), |volume| check_path_permit(state, volume).map_err(refuse))
}

/// Returns the node of the volume `name`, and writes into `request` what its agent has to know.
pub(super) fn find_target(
    state: &State,
    name: &str,
    request: &mut CopyVolume,
) -> Result<InteractionTarget, Status> {
    let volume = state.volume(name).ok_or_else(|| missing_error("volume", name))?;
    if !volume.spec.can_be_copied() {
        return Err(Status::failed_precondition(format!(
            "volume {name} has a driver or driver_opts, so only a task can mount it; copy from or to such a task"
        )));
    }
    let found =
        JobVolume::find(state, volume).map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
    // New files would make the node's empty directory look like the data.
    if volume.data.is_missing_on(found.node) {
        return Err(Status::failed_precondition(format!(
            "the data of volume {name} is missing on {}; for the next step: wharf status",
            found.node_name
        )));
    }
    if matches!(request.direction, Some(Direction::CopyIn(_))) && is_busy(volume) {
        return Err(Status::failed_precondition(format!(
            "volume {name} is being moved, copied or restored; to see when that has ended: wharf volume ls"
        )));
    }
    request.volume = Some(CopiedVolume {
        name: name.to_owned(),
        has_limit: volume.spec.size_limit().is_some() && volume.spec.standby.is_none(),
        path: volume.spec.find_node_path().unwrap_or_default().to_owned(),
        is_project_copy: volume.spec.directory.is_some() && volume.spec.is_directory(),
    });
    Ok(InteractionTarget { task: None, node: found.node, node_name: found.node_name })
}

fn is_busy(volume: &Volume) -> bool {
    let changes_writer =
        volume.standby.as_ref().is_some_and(|record| record.order.phase != StandbyPhase::Steady);
    volume.moving.is_some() || volume.hold.is_some() || changes_writer
}
