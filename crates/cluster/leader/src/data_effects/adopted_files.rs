//! Finds the changes that delete data which an adopted container has outside of its mounts.

use super::{
    DataEffect, EffectKind,
    uses::{Comparison, list_services},
};
use wharf_model::DataId;

/// Returns an effect for each such path of a service that is removed, or whose tasks get other settings.
pub(super) fn list_effects(comparison: &Comparison<'_>) -> Vec<DataEffect> {
    let mut effects = Vec::new();
    for service in list_services(comparison.before, comparison.stack) {
        let keeps_files = comparison.after.service(service.id).is_some_and(|after| {
            !after.removing && comparison.after.passes_files(&service.spec.template, &after.spec.template)
        });
        if keeps_files || service.removing {
            continue;
        }
        for path in service.spec.list_adopted_files() {
            let kind = EffectKind::OwnFilesDeleted { target: path.as_str().into() };
            let effect = DataEffect::new(&service.name, &DataId::Path(path.into()), kind);
            effects.push(DataEffect { is_shown_by_file: false, ..effect });
        }
    }
    effects
}
