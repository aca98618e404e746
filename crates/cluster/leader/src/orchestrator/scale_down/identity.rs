//! Finds the slots of a service that are not interchangeable, because they have data of their own, or because
//! their number has a meaning.

use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{DataId, DirectoryEvidence, Service, Slot, expand, ids::NodeId};
use wharf_replicated::{feasibility::Locations, state::State};

/// Slots of a service that have an identity.
pub(super) struct Identities {
    /// True if all slots have one: the settings contain the number.
    are_numbered: bool,
    /// True if the number pairs each slot with that of another service, with which it shares namespaces.
    are_paired: bool,
    /// True if each slot writes to a mount of its own, which may still be empty.
    have_own_mounts: bool,
    with_data: BTreeSet<Slot>,
}

impl Identities {
    pub(super) fn new(state: &State, service: &Service, slots: &BTreeSet<Slot>) -> Self {
        let container = &service.spec.template.container;
        let are_numbered = expand::names_slot(container);
        let are_paired =
            !container.shared_namespaces.is_empty() || Locations::new(state).has_namespace_users(service.id);
        let (have_own_mounts, with_data) = examine_data(state, service, slots);
        Identities { are_numbered, are_paired, have_own_mounts, with_data }
    }

    pub(super) fn includes(&self, slot: Slot) -> bool {
        self.are_numbered || self.are_paired || self.has_data(slot)
    }

    pub(super) fn has_data(&self, slot: Slot) -> bool {
        self.with_data.contains(&slot)
    }

    /// Returns whether no slot has data of its own, a mount for it, or a partner in another service.
    pub(super) fn are_only_numbers(&self) -> bool {
        !self.are_paired && !self.have_own_mounts && self.with_data.is_empty()
    }
}

/// Returns those of the `slots` that have data of their own.
pub(in crate::orchestrator) fn list_slots_with_data(
    state: &State,
    service: &Service,
    slots: &BTreeSet<Slot>,
) -> BTreeSet<Slot> {
    examine_data(state, service, slots).1
}

/// Returns whether the `slots` write to mounts of their own, and which of them have data of their own.
fn examine_data(state: &State, service: &Service, slots: &BTreeSet<Slot>) -> (bool, BTreeSet<Slot>) {
    let container = &service.spec.template.container;
    let of_image = service.list_all_image_volumes(container).map(|(_, mount)| mount.slot);
    let mut with_data = BTreeSet::from_iter(of_image.filter(|slot| slots.contains(slot)));
    let mut have_own_mounts = false;
    if container.writes_data() {
        // No task has the slot 0, so all slots have the mounts that they share with it.
        let common = state.list_data_mounts(&service.name, container, Slot::Replica(0));
        for slot in slots {
            let mounts = state.list_data_mounts(&service.name, container, *slot);
            for mount in mounts.iter().filter(|mount| mount.is_writable && !common.contains(mount)) {
                have_own_mounts = true;
                if is_written(state, &mount.data) {
                    with_data.insert(*slot);
                }
            }
        }
        with_data.extend(list_directory_owners(state, service, slots));
    }
    (have_own_mounts, with_data)
}

fn is_written(state: &State, data: &DataId) -> bool {
    // Without a record, the answer would cost a search through all tasks.
    state.find_data(data).is_some() && state.may_be_written(data)
}

/// Returns the first slot on each node, if the replicas write to the same host path on several nodes. Each of
/// these nodes has other data there.
fn list_directory_owners(state: &State, service: &Service, slots: &BTreeSet<Slot>) -> Vec<Slot> {
    let sources = service.spec.template.container.data_directories();
    let written = Vec::from_iter(sources.filter(|source| is_written(state, &DataId::parse(source))));
    let mut owners: BTreeMap<NodeId, Slot> = BTreeMap::new();
    for slot in slots {
        let Slot::Replica(number) = slot else { continue };
        for directory in state.directories_of(&service.name, *number) {
            if directory.evidence != DirectoryEvidence::Placed && written.contains(&&*directory.key.source) {
                owners.entry(directory.node).or_insert(*slot);
            }
        }
    }
    if owners.len() > 1 { owners.into_values().collect() } else { Vec::new() }
}
