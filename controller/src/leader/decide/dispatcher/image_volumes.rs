//! The part of a task's assignment about the paths that only its image declares.

use wharf_model::{DesiredState, ImageVolumeScope, Mount, MountKind, Service, Task};
use wharf_proto::v1::ImageVolumePlan;
use wharf_replicated::state::State;

/// Values for whose change a task is sent again.
#[derive(Debug, PartialEq)]
pub(super) struct Summary {
    scope: Option<ImageVolumeScope>,
    mounts: Vec<Mount>,
    is_spared: bool,
}

impl Summary {
    pub(super) fn of(state: &State, task: &Task) -> Self {
        let service = state.service(task.service);
        Summary {
            scope: service.map(|service| state.find_image_volume_scope(service)),
            mounts: service.map(|service| list_mounts(service, task)).unwrap_or_default(),
            is_spared: service.is_some_and(|service| is_spared(state, service, task)),
        }
    }
}

/// Returns the mounts of a task's image volumes.
pub(super) fn list_mounts(service: &Service, task: &Task) -> Vec<Mount> {
    let mounts = service.list_task_image_volumes(task).map(|(name, mount)| Mount {
        kind: MountKind::Volume { name: Some(name.to_string()), nocopy: false, subpath: None },
        target: mount.path.clone(),
        read_only: false,
    });
    mounts.collect()
}

/// Returns whether a task's data stays on its node as a volume when the task is removed. Otherwise each
/// update and each step of autoscaling would leave one, so data goes if its slot has gone on without it, or
/// if the load no longer needs the slot.
fn is_spared(state: &State, service: &Service, task: &Task) -> bool {
    let goes_on =
        |later: &Task| later.status.has_started() || (later.node.is_some() && later.node != task.node);
    let is_scaled_away =
        task.desired == DesiredState::Remove && !service.removing && service.spec.active_scale().is_some();
    !service.removes_volumes
        && !is_scaled_away
        && state.find_image_volume_scope(service) != ImageVolumeScope::Task
        && !state
            .slot_tasks(task.service, task.slot)
            .any(|other| other.id > task.id && other.is_wanted() && goes_on(other))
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
        is_spared: is_spared(state, service, task),
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::Fixture;
    use super::*;
    use wharf_model::level::Level;
    use wharf_replicated::command::Command;

    #[test]
    fn data_is_spared_unless_the_stack_is_removed_with_it() {
        let stack = || "shop".to_owned();
        let removals = [
            (Command::RemoveStack { stack: stack() }, true),
            (Command::RemoveStackWithData { stack: stack() }, false),
        ];
        for (removal, expected) in removals {
            let mut fixture = Fixture::new();
            fixture.execute(Command::RaiseLevel { to: Level::NEWEST });
            let task = fixture.place();
            fixture.execute(removal);
            fixture.desire(task, DesiredState::Remove);
            let task = fixture.state.task(task).unwrap();
            let service = fixture.state.service(task.service).unwrap();
            assert_eq!(create_plan(&fixture.state, service, task).is_spared, expected);
        }
    }
}
