//! Gives a generated stack the volumes with a standby of [`crate::scenario::copies`].

use super::Role;
use crate::scenario::copies::VOLUMES;
use wharf_model::{Mount, MountKind, Placement, RestartCondition, StackSpec, VolumeSpec};

/// Services with data, and their volumes. None has both, because the scenario decides when units are joined.
const USERS: [(Role, &str); 5] = [
    (Role::Db, VOLUMES[0]),
    (Role::Migrate, VOLUMES[0]),
    (Role::Api, VOLUMES[1]),
    (Role::Cron, VOLUMES[1]),
    (Role::Queue, VOLUMES[1]),
];

/// Replaces the mounts of all services. The volumes are external, so previews use them, too, and must leave
/// them when they go.
pub(super) fn use_host_volumes(spec: &mut StackSpec) {
    let external = VolumeSpec { external: true, ..VolumeSpec::default() };
    spec.volumes = VOLUMES.map(|name| (name.to_owned(), external.clone())).into();
    for service in spec.services.values_mut() {
        service.template.container.mounts.clear();
        service.template.container.labels.remove("wharf.backup.before");
    }
    for (role, volume) in USERS {
        let Some(service) = spec.services.get_mut(role.name()) else { continue };
        let template = &mut service.template;
        let kind = MountKind::Volume { name: Some(volume.to_owned()), nocopy: false, subpath: None };
        template.container.mounts.push(Mount { kind, target: "/data".to_owned(), read_only: false });
        // Other rules could replace the standby at any time, and an older disk goes unnoticed until the new
        // standby has a copy.
        template.placement = Placement { priority: template.placement.priority, ..Placement::default() };
        template.container.devices.requests.clear();
        // A server without restarts would keep the data from ever entering or leaving a unit.
        if !role.is_job() {
            template.restart.condition = RestartCondition::Any;
            template.restart.max_attempts = None;
        }
        service.canary = service.canary.filter(|canary| canary.check(service).is_ok());
        if service.check_scale().is_err() {
            service.scale = None;
        }
    }
}
