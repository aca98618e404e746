//! Finds data that a service probably means, but that is under another stack's name or on another node.

use super::{
    DataEffect, EffectKind,
    uses::{Comparison, normalize_path},
};
use std::collections::BTreeSet;
use wharf_model::{
    DataId, DataRecord, DataWriter, ServiceName, Slot, StackSpec, Volume, find_program, ids::NodeId,
};
use wharf_replicated::state::State;

/// Returns the volumes that the project of a new stack has written under another name. They are never
/// mounted in its place, because the new stack may be meant as a fresh copy.
pub(super) fn list_other_stacks(comparison: &Comparison<'_>) -> Vec<DataEffect> {
    let before = comparison.before;
    if before.stack(comparison.stack).is_some() || before.find_source_of_preview(comparison.stack).is_some() {
        return Vec::new();
    }
    let mut effects = Vec::new();
    for volume in before.volumes().filter(|volume| !volume.removing) {
        let Some(writer) = volume.data.find_last_writer().filter(|writer| !writer.is_run()) else { continue };
        let service = ServiceName::new(comparison.stack, &writer.service.service);
        if service != writer.service && starts_empty_instead(comparison, &service, volume, writer) {
            let is_in_use = before.service_named(&writer.service).is_some();
            let kind = EffectKind::OtherStack { target: normalize_path(&writer.target), is_in_use };
            effects.push(DataEffect::new(&service, &DataId::Volume(volume.name.clone()), kind));
        }
    }
    effects
}

/// Returns whether a service has the mount with which `writer` has written a volume, but no data there.
fn starts_empty_instead(
    comparison: &Comparison<'_>,
    name: &ServiceName,
    volume: &Volume,
    writer: &DataWriter,
) -> bool {
    let Some(service) = comparison.after.service_named(name) else { return false };
    match comparison.find_wanted(name, &normalize_path(&writer.target), /* slot */ None) {
        Some(used) => {
            let short_name = volume.name.strip_prefix(&*writer.service.stack);
            // A volume with `o: bind` goes to the directory that the other stack has left.
            let follows = comparison.before.service_named(&writer.service).is_none()
                && volume.spec.find_node_path().is_some()
                && volume.spec.find_node_path() == comparison.after.find_data_path(&used.data);
            short_name.is_some()
                && !follows
                && short_name == used.data.as_str().strip_prefix(comparison.stack)
                && !comparison.after.may_be_written(&used.data)
        }
        None => {
            volume.image_mount.is_some()
                && !service.spec.template.container.is_disposable(&writer.target)
                && find_program(&writer.image) == find_program(&service.spec.template.container.image)
        }
    }
}

/// Returns whether the first slot of a service has written a path, perhaps under a name that `spec` no longer
/// has. Further replicas and other services may be meant to have their own directory on another node.
fn is_own_data(spec: &StackSpec, name: &ServiceName, record: &DataRecord) -> bool {
    record.list_writers().iter().any(|writer| {
        let is_gone =
            writer.service.stack == name.stack && !spec.services.contains_key(&*writer.service.service);
        writer.slot == Slot::Replica(1) && (writer.service == *name || is_gone)
    })
}

/// Returns whether a service of `spec` has no task on the node with its data in an absolute path, as after a
/// `down` or a rename. Only then can [`add_node_effects`] find an effect that needs consent.
#[must_use]
pub fn may_leave_own_path(state: &State, spec: &StackSpec) -> bool {
    spec.services.iter().filter(|(_, service)| !service.mode.is_global()).any(|(name, service)| {
        let (name, container) = (ServiceName::new(&spec.name, name), &service.template.container);
        let has_task_at = |record: &DataRecord| {
            let mut tasks = state.service_named(&name).into_iter().flat_map(|known| state.tasks_of(known.id));
            tasks.any(|task| task.is_wanted() && task.node.is_some_and(|node| record.is_on(node)))
        };
        container.data_directories().next().is_some()
            && state.list_data_mounts(&name, container, Slot::Replica(1)).iter().any(|mount| {
                matches!(mount.data, DataId::Path(_))
                    && state
                        .find_data(&mount.data)
                        .is_some_and(|record| is_own_data(spec, &name, record) && !has_task_at(record))
            })
    })
}

/// Adds the effects that only the nodes of the new tasks show: the same absolute path is other data on
/// another node. A service then does not write beside the users of that data either.
pub fn add_node_effects<'a>(
    state: &State,
    spec: &StackSpec,
    placements: impl Iterator<Item = (&'a ServiceName, Slot, NodeId)>,
    effects: &mut Vec<DataEffect>,
) {
    let (mut separated, mut joined) = (BTreeSet::new(), BTreeSet::new());
    let mut added = BTreeSet::new();
    for (name, slot, node) in placements {
        let Some(service) = spec.services.get(&*name.service) else { continue };
        let container = &service.template.container;
        // A global service uses the directory of each node.
        if service.mode.is_global() || container.data_directories().next().is_none() {
            continue;
        }
        for mount in state.list_data_mounts(name, container, slot) {
            let is_path = mount.is_writable && matches!(mount.data, DataId::Path(_));
            let Some(record) = state.find_data(&mount.data).filter(|_| is_path) else { continue };
            if record.is_used() && !record.is_on(node) && state.may_be_written(&mount.data) {
                let kind = EffectKind::OtherNode { target: mount.target, node: state.node_name(node).into() };
                let is_shown_by_file = slot != Slot::Replica(1) || !is_own_data(spec, name, record);
                added.insert(DataEffect { is_shown_by_file, ..DataEffect::new(name, &mount.data, kind) });
                separated.insert((name.clone(), mount.data));
            } else {
                joined.insert((name.clone(), mount.data));
            }
        }
    }
    effects.retain(|effect| {
        let key = (effect.service.clone(), effect.data.clone());
        let needs_data = matches!(
            effect.kind,
            EffectKind::AnotherWriter { .. }
                | EffectKind::TakenOver { .. }
                | EffectKind::AnotherImage { .. }
                | EffectKind::MajorVersion(_)
        );
        !needs_data || !separated.contains(&key) || joined.contains(&key)
    });
    effects.splice(..0, added);
}
