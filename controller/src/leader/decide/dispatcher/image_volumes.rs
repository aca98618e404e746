//! The part of a task's assignment about the paths that only its image declares.

use wharf_cluster::{
    model::{ImageVolumeScope, Mount, MountKind, Service, Task},
    state::State,
};
use wharf_proto::v1::ImageVolumePlan;

/// Values for whose change a task is sent again.
#[derive(Debug, PartialEq)]
pub(super) struct Summary {
    scope: Option<ImageVolumeScope>,
    mounts: Vec<Mount>,
}

impl Summary {
    pub(super) fn of(state: &State, task: &Task) -> Self {
        let service = state.service(task.service);
        Summary {
            scope: service.map(|service| state.find_image_volume_scope(service)),
            mounts: service.map(|service| list_mounts(service, task)).unwrap_or_default(),
        }
    }
}

/// Returns the mounts of a task's image volumes. As ordinary mounts, they also work on older agents.
pub(super) fn list_mounts(service: &Service, task: &Task) -> Vec<Mount> {
    let mounts = service.list_task_image_volumes(task).map(|(name, mount)| Mount {
        kind: MountKind::Volume { name: Some(name.to_string()), nocopy: false, subpath: None },
        target: mount.path.clone(),
        read_only: false,
    });
    mounts.collect()
}

/// Returns what the agent has to do with the paths.
pub(super) fn create_plan(state: &State, service: &Service, task: &Task) -> ImageVolumePlan {
    let scope = state.find_image_volume_scope(service);
    let mut last_task_elsewhere = 0;
    // Only replicas leave their data behind on purpose. Any other slot gets its data back.
    if scope == ImageVolumeScope::Node {
        let earlier = state.slot_tasks(task.service, task.slot).filter(|other| other.id < task.id);
        let elsewhere = earlier.filter(|other| other.node != task.node && other.status.has_started());
        last_task_elsewhere = elsewhere.last().map_or(0, |other| other.id.0);
    }
    let volumes = service.list_task_image_volumes(task);
    let of_slot = service.image_volumes.get(&task.slot).into_iter().flatten();
    let superseded = of_slot.filter(|(_, mount)| mount.first_task > task.id);
    ImageVolumePlan {
        superseded_paths: superseded.map(|(_, mount)| mount.path.clone()).collect(),
        follows_slot: scope != ImageVolumeScope::Task,
        is_kept: scope == ImageVolumeScope::Cluster,
        first_tasks: volumes.map(|(_, mount)| (mount.path.clone(), mount.first_task.0)).collect(),
        last_task_elsewhere,
    }
}
