//! Finds the changes of a plan in the events of its command.

use super::{Action, Change, ObjectChange};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    CONTAINER_NAME_LABEL, INGRESS_NETWORK, ServiceName, ServiceSpec, StackSpec,
    keywords::Keyword,
    planted_bugs::{self, Bug},
};
use wharf_replicated::{
    diff::{Difference, copy_authorship, diff_networks, diff_specs, diff_volumes},
    event::Event,
    state::State,
};

/// Returns the changes of the stack's services that `events` contain, by name.
pub(super) fn collect_changes(state: &State, spec: &StackSpec, events: &[Event]) -> Vec<Change> {
    let mut changes: BTreeMap<ServiceName, Change> = spec
        .services
        .keys()
        .map(|service| ServiceName::new(&spec.name, service))
        .map(|service| (service.clone(), Change { service, action: Action::Unchanged, fields: Vec::new() }))
        .collect();
    for event in events {
        let (service, action, fields) = match event {
            Event::ServiceCreated { name, .. } => (name.clone(), Action::Create, Vec::new()),
            Event::ServiceUpdated { id, spec, rollout, .. } => {
                let Some(service) = state.service(*id) else { continue };
                let before = copy_authorship(&service.spec, spec);
                let only_changes_author = rollout.is_none() && before == **spec;
                if only_changes_author || only_records_container_name(&before, spec) {
                    continue;
                }
                let fields = diff_specs(&service.name.stack, &before, spec);
                let action = match rollout {
                    Some(_) if planted_bugs::is_active(Bug::UpdateUnplanned) => Action::Unchanged,
                    Some(_) => Action::Update,
                    None if service.spec.mode != spec.mode => Action::Scale,
                    None => Action::Configure,
                };
                (service.name.clone(), action, fields)
            }
            Event::ServiceSwitched { id, stop: None } => {
                let Some(service) = state.service(*id) else { continue };
                let changed =
                    changes.remove(&service.name).filter(|change| change.action != Action::Unchanged);
                match changed {
                    Some(Change { service, action, mut fields }) => {
                        let [before, after] = ["stopped", "started"].map(|word| Some(word.to_owned()));
                        fields.push(Difference::between("state", before, after));
                        (service, action, fields)
                    }
                    None => (service.name.clone(), Action::Start, Vec::new()),
                }
            }
            Event::ServiceRemoving { id, .. } => {
                let Some(service) = state.service(*id) else { continue };
                (service.name.clone(), Action::Remove, Vec::new())
            }
            _ => continue,
        };
        changes.insert(service.clone(), Change { service, action, fields });
    }
    changes.into_values().collect()
}

/// Returns whether `new` only adds the label with the `container_name` to `old`. A client that did not send
/// this label may have applied the same file, so that is no change for the user.
fn only_records_container_name(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    if !new.labels.contains_key(CONTAINER_NAME_LABEL) {
        return false;
    }
    let mut without_name =
        ServiceSpec { author: old.author.clone(), rollback_hints: old.rollback_hints.clone(), ..new.clone() };
    without_name.labels.remove(CONTAINER_NAME_LABEL);
    without_name == *old
}

/// Returns the changes of networks, volumes, secrets and configs that `events` contain, by kind and name.
pub(super) fn collect_object_changes(state: &State, events: &[Event]) -> Vec<ObjectChange> {
    // `fields` is `None` for an object that does not exist yet.
    let create_or_configure = |fields: Option<Vec<Difference>>| {
        fields.map_or((Action::Create, Vec::new()), |fields| (Action::Configure, fields))
    };
    let removal = || (Action::Remove, Vec::new());
    let mut changes: BTreeMap<(&'static str, &Arc<str>), ObjectChange> = BTreeMap::new();
    for event in events {
        let (kind, name, (action, fields)) = match event {
            // Services create this network when they publish ports. No stack declares it.
            Event::NetworkRecorded { name, .. } if **name == *INGRESS_NETWORK => continue,
            Event::NetworkRecorded { name, spec, .. } => {
                let fields = state.network(name).map(|network| diff_networks(&network.spec, spec));
                ("network", name, create_or_configure(fields))
            }
            Event::NetworkRemoving { name } | Event::NetworkRemoved { name } => ("network", name, removal()),
            Event::VolumeRecorded { name, spec, .. } => {
                let fields = state.volume(name).map(|volume| diff_volumes(&volume.spec, spec));
                ("volume", name, create_or_configure(fields))
            }
            Event::FileStored { kind, name, .. } => {
                (kind.keyword(), name, create_or_configure(state.file(*kind, name).map(|_| Vec::new())))
            }
            Event::FileRemoved { kind, name } => (kind.keyword(), name, removal()),
            _ => continue,
        };
        changes.insert((kind, name), ObjectChange { kind, name: name.clone(), action, fields });
    }
    changes.into_values().collect()
}
