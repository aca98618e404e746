//! Finds the restore points that have a volume. They may need one of its backups, and `wharf cp` reads them.

use crate::state::State;
use wharf_model::{DataId, RestorePoint, ids::NodeId};

/// Part of a restore point that one node has of a volume.
#[derive(Clone, Copy, Debug)]
pub struct VolumePoint<'a> {
    /// Name of the stack.
    pub stack: &'a str,
    /// Number of the release.
    pub release: u64,
    /// The whole point.
    pub point: &'a RestorePoint,
    /// Node that keeps this part, also if the volume has moved since.
    pub node: NodeId,
}

/// Returns the points of the volume that has this name now, if they are kept or are being taken.
#[must_use]
pub fn list_volume_points<'a>(state: &'a State, name: &str) -> Vec<VolumePoint<'a>> {
    let data = DataId::Volume(name.into());
    let id = state.find_volume_id(&data);
    let mut found = Vec::new();
    for stack in state.list_point_owners() {
        for (release, point) in
            stack.list_points().filter(|(_, point)| point.is_kept() || point.is_in_progress())
        {
            let parts = point.data.iter().filter(|entry| entry.data == data && entry.volume == id);
            let nodes = parts.map(|entry| entry.node);
            let (stack, release) = (stack.name.as_str(), release.number);
            found.extend(nodes.map(|node| VolumePoint { stack, release, point, node }));
        }
    }
    found
}
