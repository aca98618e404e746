//! Finds data that a new service may have written under an earlier name that the cluster does not know.
//!
//! The volume of an image's path keeps its name when its service is renamed. In a new cluster, or after a
//! restore, only that name is left. It does not tell which image has written the data, so a person decides.
//! That holds too if nodes have data under both names, or under the usual one and with the suffix of a task.

use super::{
    DataEffect, EffectKind,
    uses::{Comparison, list_services},
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    DataId, ImageVolumeScope, Service, ServiceName, Volume, format_slot_volume_name, ids::TaskId,
};

/// Returns the images whose paths decide about such data.
pub(super) fn list_deciding_images(comparison: &Comparison<'_>) -> BTreeSet<String> {
    let newcomers = list_newcomers(comparison);
    if newcomers.is_empty() || list_volumes(comparison).is_empty() {
        return BTreeSet::new();
    }
    newcomers.iter().map(|service| service.spec.template.container.image.clone()).collect()
}

pub(super) fn list_effects(comparison: &Comparison<'_>) -> Vec<DataEffect> {
    let (before, stack) = (comparison.before, comparison.stack);
    let mut effects = Vec::new();
    let newcomers = list_newcomers(comparison);
    let volumes = if newcomers.is_empty() { Vec::new() } else { list_volumes(comparison) };
    if volumes.is_empty() {
        return effects;
    }
    for service in newcomers {
        for path in list_open_paths(comparison, service) {
            // Without a service, the name is `STACK__PATH-1`.
            let nameless = format_slot_volume_name(stack, "", &path, "1");
            let (start, end) = nameless.split_at(stack.len() + 1);
            let usual = format_slot_volume_name(stack, &service.name.service, &path, "1");
            let replacement = before.volume(&usual).map(|volume| DataId::Volume(volume.name.clone()));
            for volume in &volumes {
                let earlier =
                    strip_task(&volume.name).strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
                let is_meant =
                    earlier.map(|earlier| ServiceName::new(stack, earlier)).is_some_and(|earlier| {
                        let is_of_other =
                            earlier != service.name && comparison.after.service_named(&earlier).is_some();
                        // A stack that runs has done without the data of a service that it has lost long ago.
                        !is_of_other
                            && (before.stack(stack).is_none() || before.service_named(&earlier).is_some())
                    });
                if is_meant {
                    let kind = EffectKind::OtherData {
                        target: path.as_str().into(),
                        replacement: replacement.clone(),
                    };
                    let effect = DataEffect::new(&service.name, &DataId::Volume(volume.name.clone()), kind);
                    effects.push(DataEffect { is_shown_by_file: false, ..effect });
                }
            }
        }
    }
    effects
}

/// Returns an effect for each path at which the replicas of a new service have left volumes, as after a
/// `down`. No slot takes them, because each would then be bound to its node.
pub(super) fn list_left_by_replicas(comparison: &Comparison<'_>) -> Vec<DataEffect> {
    let after = comparison.after;
    let mut effects = BTreeMap::new();
    let prefix = format!("{}_", comparison.stack);
    for volume in after.list_volumes_with_prefix(&prefix).filter(|volume| volume.found && !volume.removing) {
        let Some((service, path, _)) = after.parse_image_volume_name(&volume.name) else { continue };
        if *service.name.stack == *comparison.stack
            && !effects.contains_key(&(service.id, path.clone()))
            && comparison.before.service_named(&service.name).is_none()
            && after.find_image_volume_scope(service) == ImageVolumeScope::Node
            && service.spec.template.container.keeps_image_path(&path)
            && after.services_using_volume(&volume.name).is_empty()
        {
            let kind = EffectKind::LeftByReplicas { target: path.as_str().into() };
            let effect = DataEffect::new(&service.name, &DataId::Volume(volume.name.clone()), kind);
            effects.insert((service.id, path), effect);
        }
    }
    effects.into_values().collect()
}

/// Returns a name without the id of a task, which a volume gets if its usual name is taken.
fn strip_task(name: &str) -> &str {
    let parts = name.rsplit_once('.').filter(|(_, task)| task.parse::<TaskId>().is_ok());
    parts.map_or(name, |(usual, _)| usual)
}

/// Returns the found or restored volumes with the stack's prefix that no service gets.
fn list_volumes<'a>(comparison: &Comparison<'a>) -> Vec<&'a Volume> {
    let after = comparison.after;
    let is_ownerless = |volume: &&Volume| {
        volume.stack.is_none()
            && volume.image_mount.is_none()
            && !volume.removing
            && (volume.found || volume.data.has_home())
            && after.parse_image_volume_name(&volume.name).is_none_or(|(_, _, slot)| slot.contains('.'))
            && after.services_using_volume(&volume.name).is_empty()
    };
    let prefix = format!("{}_", comparison.stack);
    after.list_volumes_with_prefix(&prefix).map(|volume| &**volume).filter(is_ownerless).collect()
}

/// Returns the new services whose data at an image's path would become a volume.
fn list_newcomers<'a>(comparison: &Comparison<'a>) -> Vec<&'a Service> {
    let mut services = list_services(comparison.after, comparison.stack);
    services.retain(|service| {
        comparison.before.service_named(&service.name).is_none()
            && !service.spec.mode.is_global()
            && comparison.after.find_image_volume_scope(service) == ImageVolumeScope::Cluster
    });
    services
}

/// Returns the paths of its image and of its anonymous volumes for which a service has no volume, or only
/// a found one. A user who has restored a volume has chosen it.
fn list_open_paths(comparison: &Comparison<'_>, service: &Service) -> BTreeSet<String> {
    let container = &service.spec.template.container;
    let mut paths = service.list_anonymous_paths();
    for path in comparison.find_declared(&container.image).unwrap_or_default() {
        if container.keeps_image_path(&path) {
            paths.insert(path.to_string());
        }
    }
    paths.retain(|path| {
        let usual = format_slot_volume_name(comparison.stack, &service.name.service, path, "1");
        let mut own = service.image_volumes.values().flatten();
        comparison.before.volume(&usual).is_none_or(|volume| volume.found)
            && !own.any(|(_, mount)| mount.path == *path)
    });
    paths
}
