//! Tells data from other data with its name (docs/adr/0063-data-has-an-identity.md). A volume is its id, and
//! the data of a path is that path on one node.

use crate::state::{State, domain::change};
use std::sync::Arc;
use wharf_model::{
    DataId, PointData, RestorePoint, Volume,
    ids::{NodeId, Timestamp, VolumeId},
};

impl State {
    /// Returns the id for a volume that is created `at` this time: the first unused millisecond from then on.
    /// So a state that is restored from a backup does not repeat the ids of volumes that it lacks.
    pub(crate) fn take_volume_id(&mut self, at: Timestamp) -> VolumeId {
        let id = VolumeId(self.last_volume_id.map_or(0, |last| last.0.saturating_add(1)).max(at.0));
        self.last_volume_id = Some(id);
        id
    }

    /// Returns the id of the volume that has this name now.
    #[must_use]
    pub fn find_volume_id(&self, data: &DataId) -> Option<VolumeId> {
        match data {
            DataId::Volume(name) => self.volume(name)?.id,
            DataId::Path(_) => None,
        }
    }

    /// Returns the volume with this id, even if it is deleted or has another name now. It searches all
    /// volumes.
    pub(crate) fn find_volume_by_id(&self, id: VolumeId) -> Option<&Arc<Volume>> {
        let deleted = self.deleted_volumes().map(|record| &record.volume);
        self.volumes().chain(deleted).find(|volume| volume.id == Some(id))
    }

    /// Returns whether the name or path in a point still stands for the data of which it was taken.
    pub fn has_data_of_point(&self, entry: &PointData) -> bool {
        match &entry.data {
            DataId::Volume(name) => {
                self.volume(name).is_some_and(|volume| !volume.removing && volume.id == entry.volume)
            }
            // Its writers may have gone to another node, while another stack keeps the path on this one.
            DataId::Path(path) => {
                let is_at_home = |stack: &str| {
                    let homes = self.list_path_homes(stack, path);
                    homes.is_empty() || homes.contains(&entry.node)
                };
                entry.writers.is_empty() || entry.writers.iter().any(|own| is_at_home(&own.service.stack))
            }
        }
    }
}

/// Records that `node` deletes its part of all points of the volume `name`. If the volume is undeleted, its
/// id would otherwise fit them again.
pub(super) fn end_points(state: &mut State, name: &str, node: NodeId) {
    set_point_volumes(state, |_, _, _, entry| {
        entry.volume.filter(|_| entry.node != node || entry.data.as_str() != name)
    });
}

/// Gives each part of each point the volume that `choose` returns. That gets the name of the point's stack.
pub(crate) fn set_point_volumes(
    state: &mut State,
    choose: impl Fn(&State, &str, &RestorePoint, &PointData) -> Option<VolumeId>,
) {
    let mut changes = Vec::new();
    for (name, stack) in state.stacks.iter().chain(&state.removed_stacks) {
        for (position, release) in stack.releases.iter().enumerate() {
            let Some(point) = release.point.as_deref() else { continue };
            for (index, entry) in point.data.iter().enumerate() {
                let chosen = choose(state, name, point, entry);
                if chosen != entry.volume {
                    changes.push((name.clone(), position, index, chosen));
                }
            }
        }
    }
    for (name, position, index, chosen) in changes {
        change(state.find_stack_records(&name), &name, |stack| {
            if let Some(point) = &mut Arc::make_mut(&mut stack.releases[position]).point {
                Arc::make_mut(point).data[index].volume = chosen;
            }
        });
    }
}
