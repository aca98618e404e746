//! Migrations that run once, when a cluster reaches a feature level. They are part of `RaiseLevel`, so all
//! replicas agree on them. Old logs are replayed with them, so a released one must not change.

mod identities;
mod stored_texts;
mod trials;

use crate::{
    access::{has_limited_routes, limit_routes},
    event::Event,
    handlers::{networks::encryption::derive_range_change, releases::recording::record_existing_stacks},
    peer_paths::SITE_LABEL,
    replay::stop_labels,
    state::State,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    AddressRange, DataId, DataRecord, DirectoryEvidence, ProxyRecord, ProxySettings, Service, VolumeSpec,
    level::Level,
};
use wharf_routes::labels::is_traefik_label;

/// Way in which a migration changes the state.
enum Migration {
    /// Derives events from the state before the rise, and from the new level.
    Events(fn(&State, Level) -> Vec<Event>),
    /// Fills new fields when `LevelRaised` is applied, which is before the events of all migrations.
    Fields(fn(&mut State)),
}

/// All migrations in their order, each with the level at which it runs.
const MIGRATIONS: &[(Level, Migration)] = &[
    (Level::VOLUMES, Migration::Events(|state, _| record_existing_volumes(state))),
    (Level::ROUTES, Migration::Events(choose_proxy_settings)),
    (Level::CONTAINER_ROUTES, Migration::Events(|state, _| ignore_container_labels(state))),
    (Level::CONTAINER_ROUTES, Migration::Events(|state, _| limit_existing_containers(state).collect())),
    (Level::RELEASES, Migration::Events(|state, _| record_existing_stacks(state))),
    (Level::PATH_HOMES, Migration::Fields(record_existing_paths)),
    (Level::PINNED_IMAGES, Migration::Fields(State::record_images_before_pins)),
    (Level::PRIVATE_PORTS, Migration::Fields(State::record_inherited_ports)),
    (Level::DATA_IDENTITIES, Migration::Fields(identities::migrate)),
    (Level::TYPED_FACTS, Migration::Fields(stored_texts::migrate)),
    (Level::TRIALS_WITH_RELEASES, Migration::Fields(trials::migrate)),
    (Level::ENCRYPTION_WITHIN_SITE, Migration::Events(|state, _| keep_plain_sites(state))),
    (Level::CONVERTED_STOPS, Migration::Events(|state, _| stop_labels::convert(state))),
];

fn list_migrations(from: Level, to: Level) -> impl Iterator<Item = &'static Migration> {
    MIGRATIONS.iter().filter(move |(level, _)| from < *level && *level <= to).map(|(_, migration)| migration)
}

/// Returns the events of all migrations on the way to the level `to`.
pub fn derive_events(state: &State, to: Level) -> Vec<Event> {
    let mut events = Vec::new();
    for migration in list_migrations(state.level(), to) {
        if let Migration::Events(derive) = migration {
            events.extend(derive(state, to));
        }
    }
    events
}

/// Fills the fields that the state gets when its level rises.
pub(crate) fn fill_fields(state: &mut State, from: Level, to: Level) {
    for migration in list_migrations(from, to) {
        if let Migration::Fields(fill) = migration {
            fill(state);
        }
    }
}

/// Gives the used host paths their records. No node has looked for writes so far, so each counts as written.
fn record_existing_paths(state: &mut State) {
    for directory in Vec::from_iter(state.directories.values().cloned()) {
        state.update_path_home(&directory.key, directory.node);
        let data = DataId::parse(&state.directory_path(&directory));
        if directory.evidence != DirectoryEvidence::Placed && matches!(data, DataId::Path(_)) {
            state.change_data(&data, DataRecord::assume_written);
        }
    }
}

/// Returns the events that keep the traffic within named sites unencrypted.
fn keep_plain_sites(state: &State) -> Vec<Event> {
    derive_range_change(state, list_named_sites(state))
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
fn choose_proxy_settings(state: &State, to: Level) -> Vec<Event> {
    let mut settings = state.proxy_settings().clone();
    settings.ignores_traefik_labels = state.services().any(|service| has_traefik_labels(service));
    // The cluster has served no routes yet, so the default of level 6 can be used without breaking any.
    settings.prefers_https = to >= Level::SIXTH;
    store_proxy_settings(state, settings)
}

/// Does the same for the labels of containers, in a cluster that has run at level 5.
fn ignore_container_labels(state: &State) -> Vec<Event> {
    let (containers, services): (Vec<_>, Vec<_>) =
        state.services().filter(|service| has_traefik_labels(service)).partition(|service| service.is_run());
    let is_of_cluster =
        |service: &&Arc<Service>| service.spec.run.is_some_and(|run| !run.created_by_node_user);
    let mut settings = state.proxy_settings().clone();
    // If services have the labels, the proxies may be serving them already, so the setting stays.
    // Containers that were created at a node's socket never get routes, so they do not count.
    if state.level() == Level::FIFTH && services.is_empty() && containers.iter().any(is_of_cluster) {
        settings.ignores_traefik_labels = true;
    }
    store_proxy_settings(state, settings)
}

fn has_traefik_labels(service: &Service) -> bool {
    let mut labels = service.spec.labels.keys().chain(service.spec.template.container.labels.keys());
    labels.any(|label| is_traefik_label(label))
}

fn store_proxy_settings(state: &State, settings: ProxySettings) -> Vec<Event> {
    if settings == *state.proxy_settings() {
        return Vec::new();
    }
    vec![Event::ProxyRecordStored { record: ProxyRecord::Settings(Arc::new(settings)) }]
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
