//! Authorizes a copy of files out of a volume or into it, and finds the node that has the volume.

use std::sync::Arc;

use tonic::Status;

use super::target::InteractionTarget;
use crate::{
    access::{Call, refuse},
    features::volume_jobs::{JobVolume, check_snapshot, locate_backup},
    leader::dispatcher::Sessions,
};
use wharf_leader::releases::points::find_point_with_data;
use wharf_model::{NodeState, StandbyPhase, Volume, ids::NodeId};
use wharf_proto::{
    missing_error,
    v1::{CopiedVolume, CopyVolume, copy_saved::Origin, copy_volume::Direction},
};
use wharf_replicated::{
    access::{Rights, Subject},
    backup::{VolumePoint, check_path_permit, list_nodes_with_restic, list_volume_points},
    state::State,
    trust::choose_trusted_nodes,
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
    let origin = match &request.direction {
        Some(Direction::CopySaved(copy)) => copy.origin.clone(),
        _ => None,
    };
    let reader = match &mut request.direction {
        Some(Direction::CopySaved(copy)) => match &mut copy.origin {
            Some(Origin::Backup(_)) => choose_reader(state, volume),
            Some(Origin::Point(wanted)) => {
                let found = find_point(state, volume, wanted)?;
                wanted.clone_from(&found.point.name);
                Some(found.node)
            }
            Some(Origin::Snapshot(_)) | None => None,
        },
        _ => None,
    };
    let found = match reader {
        Some(node) => JobVolume::find_for_node(state, volume, node),
        None => JobVolume::find(state, volume),
    };
    let found = found.and_then(|found| found.check_is_on_node(state).map(|()| found));
    let found = found.map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
    // New files would make the node's empty directory look like the data.
    if origin.is_none() && volume.data.is_missing_on(found.node) {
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
    let has_copy_layout = matches!(origin, Some(Origin::Backup(_) | Origin::Snapshot(_)));
    request.volume = Some(CopiedVolume {
        name: name.to_owned(),
        has_limit: volume.spec.size_limit().is_some() && volume.spec.standby.is_none(),
        path: volume.spec.find_node_path().unwrap_or_default().to_owned(),
        // Snapshots and backups of a directory in place have the layout of an uploaded one.
        is_project_copy: volume.spec.directory.is_some() && (volume.spec.is_directory() || has_copy_layout),
    });
    Ok(InteractionTarget { task: None, node: found.node, node_name: found.node_name })
}

/// Returns the part of a volume in the point with the data of a release. Those of its own stack come first.
fn find_point<'a>(state: &'a State, volume: &Volume, release: &str) -> Result<VolumePoint<'a>, Status> {
    let mut points = list_volume_points(state, &volume.name);
    points.retain(|found| found.point.is_kept());
    // After a rename, the numbers of the removed stack would stand for other data than the history shows.
    if points.iter().any(|found| state.stack(found.stack).is_some()) {
        points.retain(|found| state.stack(found.stack).is_some());
    }
    points.sort_by_key(|found| volume.stack.as_deref() != Some(found.stack));
    let mut numbered = Vec::new();
    for found in points {
        let Some(stack) = state.find_point_owner(found.stack) else { continue };
        let numbers = stack.releases.iter().rev().map(|own| own.number);
        let has_data = |number: &u64| {
            find_point_with_data(stack, *number).is_some_and(|point| point.name == found.point.name)
        };
        numbered.extend(numbers.filter(has_data).map(|number| (number, found)));
    }
    let wanted = release.parse::<u64>().ok();
    numbered.iter().find(|(number, _)| wanted == Some(*number)).map(|(_, found)| *found).ok_or_else(|| {
        let numbers = Vec::from_iter(numbered.iter().map(|(number, _)| number.to_string()));
        let others = if numbers.is_empty() { "none".to_owned() } else { numbers.join(", ") };
        Status::not_found(format!(
            "release {release} has no restore point of volume {}; the releases with one: {others}",
            volume.name
        ))
    })
}

/// Returns a trusted node that reads the backups of a volume, if no node of the volume is ready.
fn choose_reader(state: &State, volume: &Volume) -> Option<NodeId> {
    let is_ready = |id| state.node(id).is_some_and(|node| node.status.state == NodeState::Ready);
    if volume.data.list_homes().any(is_ready) {
        return None;
    }
    let with_restic = list_nodes_with_restic(state);
    let nodes = choose_trusted_nodes(state, |node| is_ready(node.id).then(|| with_restic.contains(&node.id)));
    nodes.first().map(|node| node.id)
}

/// Checks that the client may read the snapshot or backup of the volume `name` out of which it copies. For a
/// backup, writes its id and its repository into `request`.
pub(super) async fn unlock_origin(
    call: &Call,
    sessions: &Arc<Sessions>,
    name: &str,
    node: NodeId,
    request: &mut CopyVolume,
) -> Result<(), Status> {
    let Some(Direction::CopySaved(copy)) = &mut request.direction else { return Ok(()) };
    copy.repository = None;
    let convert =
        |error: anyhow::Error| call.confine_error(Status::failed_precondition(format!("{error:#}")));
    match &mut copy.origin {
        Some(Origin::Backup(wanted)) => {
            let (id, repository) =
                Box::pin(locate_backup(call, sessions, name, node, wanted)).await.map_err(convert)?;
            *wanted = id;
            copy.repository = Some(repository);
        }
        Some(Origin::Snapshot(wanted)) if !call.rights().is_admin() => {
            Box::pin(check_snapshot(call, sessions, name, node, wanted)).await.map_err(convert)?;
        }
        Some(Origin::Snapshot(_) | Origin::Point(_)) | None => {}
    }
    Ok(())
}

fn is_busy(volume: &Volume) -> bool {
    let changes_writer =
        volume.standby.as_ref().is_some_and(|record| record.order.phase != StandbyPhase::Steady);
    volume.moving.is_some() || volume.hold.is_some() || changes_writer
}
