//! Adapts the handlers to older feature levels. Old logs are replayed with this code, so it must not change.
//!
//! * `effects`: the commands that have other rules at an older level
//! * `events`: what the events of an older level lack
//! * this file: the migrations that run once, when a cluster reaches a level

mod effects;
mod events;

pub(super) use effects::derive_older_events;
pub(super) use events::lower_events;

use crate::{
    access::{has_limited_routes, limit_routes},
    event::Event,
    level::Level,
    model::{AddressRange, ProxyRecord, Service, VolumeSpec},
    peer_paths::SITE_LABEL,
    state::State,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_routes::labels::is_traefik_label;

/// Returns the events of all migrations on the way to the level `to`.
pub(super) fn migrate(state: &State, to: Level) -> Vec<Event> {
    let reaches = |level: Level| state.level() < level && to >= level;
    let mut events = Vec::new();
    if reaches(Level::VOLUMES) {
        events.extend(record_existing_volumes(state));
    }
    events.extend(choose_settings(state, to));
    if reaches(Level::CONTAINER_ROUTES) {
        events.extend(limit_existing_containers(state));
    }
    if reaches(Level::RELEASES) {
        events.extend(super::releases::recording::record_existing_stacks(state));
    }
    if reaches(Level::ENCRYPTION_WITHIN_SITE) {
        events.extend(super::networks::encryption::derive_range_change(state, list_named_sites(state)));
    }
    events
}

/// Returns the addresses of the nodes that have the same site label as another node. Below level 10, that
/// was how an admin chose plain traffic.
fn list_named_sites(state: &State) -> Vec<AddressRange> {
    let mut sites: BTreeMap<&String, Vec<AddressRange>> = BTreeMap::new();
    for node in state.nodes() {
        if let Some(site) = node.labels.get(SITE_LABEL)
            && let Ok(address) = node.description.address.parse::<AddressRange>()
            && address.first().is_ipv4()
            // An agent must not declare a whole range by reporting it as its address.
            && address.prefix_length() == 32
        {
            sites.entry(site).or_default().push(address);
        }
    }
    sites.into_values().filter(|addresses| addresses.len() > 1).flatten().collect()
}

/// Returns the events that make the routes of existing standalone containers need permits, when the level
/// rises to 6.
///
/// Below that level, a container also got route labels from its image, and the author of an image must not
/// choose a host name. `limit_routes` marks a spec as needing permits if it has route labels.
fn limit_existing_containers(state: &State) -> impl Iterator<Item = Event> {
    let containers = state.services().filter(|service| service.is_standalone() && !service.removing);
    containers.filter(|container| !has_limited_routes(&container.spec)).filter_map(|container| {
        let mut spec = (*container.spec).clone();
        limit_routes(&mut spec);
        // Without route labels, nothing was marked. The mark is not in the template, so no rollout starts.
        has_limited_routes(&spec).then(|| Event::ServiceUpdated {
            id: container.id,
            spec: Arc::new(spec),
            template_version: container.template_version,
            rollout: None,
        })
    })
}

/// Returns the event with the proxies' settings for a cluster whose level rises, if they change.
///
/// Wharf's proxies read Traefik's labels: the labels of services from level 5 on, and the labels of single
/// containers from level 6 on. Labels that exist before are meant for a real Traefik, which may protect the
/// services in ways that the labels do not show. So the proxies are told to ignore Traefik's labels in such a
/// cluster.
fn choose_settings(state: &State, to: Level) -> Option<Event> {
    let has_labels = |service: &&Arc<Service>| {
        let mut labels = service.spec.labels.keys().chain(service.spec.template.container.labels.keys());
        labels.any(|label| is_traefik_label(label))
    };
    let mut settings = state.proxy_settings().clone();
    if state.level() < Level::FIFTH && to >= Level::FIFTH {
        settings.ignores_traefik_labels = state.services().any(|service| has_labels(&service));
        // The cluster has served no routes yet, so the default of level 6 can be used without breaking any.
        settings.prefers_https = to >= Level::SIXTH;
    } else if state.level() == Level::FIFTH {
        let (containers, services): (Vec<_>, Vec<_>) =
            state.services().filter(has_labels).partition(|service| service.is_run());
        let is_of_cluster =
            |service: &&Arc<Service>| service.spec.run.is_some_and(|run| !run.created_by_node_user);
        // If services have the labels, the proxies may be serving them already, so the setting stays.
        // Containers that were created at a node's socket never get routes, so they do not count.
        if services.is_empty() && containers.iter().any(is_of_cluster) {
            settings.ignores_traefik_labels = true;
        }
    }
    (settings != *state.proxy_settings())
        .then(|| Event::ProxyRecordStored { record: ProxyRecord::Settings(Arc::new(settings)) })
}

/// Returns the events that add the volumes that stacks declare or tasks use. They are needed when the cluster
/// reaches feature level 3, because controllers manage volumes from this level on.
fn record_existing_volumes(state: &State) -> Vec<Event> {
    let mut events = Vec::new();
    let mut recorded = BTreeSet::new();
    for stack in state.stacks() {
        for (name, spec) in &stack.volumes {
            if recorded.insert(name.as_str()) {
                let name = name.as_str().into();
                let stack = Some(stack.name.as_str().into());
                // `external` only says that this stack does not create the volume.
                let spec = VolumeSpec { external: false, ..spec.clone() };
                events.push(Event::VolumeRecorded { name, stack, spec });
            }
        }
    }
    let mut placed = BTreeSet::new();
    for task in state.tasks().filter(|task| !task.is_final()) {
        let (Some(node), Some(template)) = (task.node, state.template_of(task)) else { continue };
        for name in template.container.volume_names() {
            if recorded.insert(name) {
                let stack = state.service(task.service).map(|service| service.name.stack.clone());
                events.push(Event::VolumeRecorded { name: name.into(), stack, spec: VolumeSpec::default() });
            }
            if placed.insert((name, node)) {
                events.push(Event::VolumePlaced { name: name.into(), node });
            }
        }
    }
    events
}
