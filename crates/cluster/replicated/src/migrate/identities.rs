//! Gives volumes and their restore points the ids that they lack below feature level 10.

use crate::state::{State, domain::change, volumes::identities::set_point_volumes};
use std::sync::Arc;
use wharf_model::{DataId, DataRecord, PointData, RestorePoint, find_volume_owner, ids::VolumeId};

/// Gives existing data its identity.
pub(super) fn migrate(state: &mut State) {
    assign_ids(state);
    set_point_volumes(state, find_volume_of_point);
    let points = state.stacks().flat_map(|stack| stack.list_points());
    let parts = points.flat_map(|(_, point)| &point.data).filter(|entry| entry.volume.is_some());
    for (name, node) in Vec::from_iter(parts.map(|entry| (Arc::<str>::from(entry.data.as_str()), entry.node)))
    {
        change(&mut state.volumes, &name, |volume| {
            if !volume.data.is_on(node) {
                volume.former_homes.insert(node);
            }
        });
    }
    for path in Vec::from_iter(state.paths.keys().cloned()) {
        state.change_data(&DataId::Path(path), DataRecord::split_backup_omission);
    }
}

/// Assigns the ids in the order of creation. A backup of the state from before the migration then leads to
/// the same ids.
fn assign_ids(state: &mut State) {
    let present = state.volumes().map(|volume| (volume.created, volume.name.clone(), None));
    let deleted = state
        .deleted_volumes()
        .map(|record| (record.volume.created, record.volume.name.clone(), Some(record.id)));
    let mut all = Vec::from_iter(present.chain(deleted));
    all.sort();
    for (created, name, deletion) in all {
        let id = Some(state.take_volume_id(created));
        match deletion {
            None => change(&mut state.volumes, &name, |volume| volume.id = id),
            Some(deletion) => {
                change(&mut state.deleted_volumes, &deletion, |record| {
                    Arc::make_mut(&mut record.volume).id = id;
                });
            }
        }
    }
}

/// Returns the present volume with the name in a point, if the point was taken of it. Its age does not prove
/// that, because another stack may have undeleted an old volume under this name.
fn find_volume_of_point(
    state: &State,
    stack: &str,
    point: &RestorePoint,
    entry: &PointData,
) -> Option<VolumeId> {
    let DataId::Volume(name) = &entry.data else { return None };
    let volume = state.volume(name)?;
    let is_of_stack = find_volume_owner(volume) == stack
        || volume.data.list_writers().iter().any(|writer| *writer.service.stack == *stack)
        || state.services_using_volume(name).iter().any(|user| *user.stack == *stack);
    if is_of_stack && volume.created <= point.taken.unwrap_or(point.since) { volume.id } else { None }
}
