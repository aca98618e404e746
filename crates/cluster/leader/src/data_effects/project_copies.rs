//! Finds a service that mounts the copy of a project's path by the name of its volume, as a stack does that
//! takes over the `./data` of another one. The files are one level deeper there, so its program would start
//! empty.

use super::{DataEffect, EffectKind, uses::Comparison};
use wharf_model::{DataId, MountKind};

/// Returns an effect for each such writable mount that the change adds.
pub(super) fn list_effects(comparison: &Comparison<'_>) -> Vec<DataEffect> {
    let before = comparison.before;
    let mut effects = Vec::new();
    for service in comparison.after.services_of(comparison.stack).filter(|service| !service.is_run()) {
        let present = before.service_named(&service.name);
        for mount in service.spec.template.container.mounts.iter().filter(|mount| !mount.read_only) {
            let MountKind::Volume { name: Some(name), subpath: None, .. } = &mount.kind else { continue };
            let Some(volume) = before.volume(name) else { continue };
            let is_copy = volume.spec.is_directory() && volume.spec.directory.is_some();
            let is_new =
                present.is_none_or(|present| !present.spec.template.container.mounts.contains(mount));
            if is_copy && is_new {
                let kind = EffectKind::AboveFiles { target: mount.target.as_str().into() };
                let effect = DataEffect::new(&service.name, &DataId::Volume(volume.name.clone()), kind);
                effects.push(DataEffect { is_shown_by_file: false, ..effect });
            }
        }
    }
    effects
}
