//! Adds the dependencies that other keys imply. A service starts after the services that it links to, takes
//! volumes from or shares a namespace with.

use std::collections::BTreeMap;

use crate::model::SERVICE_PREFIX;
use crate::report::Pos;
use crate::tree::{Entry, Map, Node, Value};

/// Prefix of a container's name in namespace keys and `volumes_from`.
pub(crate) const CONTAINER_PREFIX: &str = "container:";

/// Keys that can refer to the namespace of another service.
const NAMESPACE_KEYS: [&str; 3] = ["network_mode", "ipc", "pid"];

/// Dependency that a key other than `depends_on` implies.
struct ImpliedDependency {
    service: String,
    /// Position of the reference to that service.
    pos: Pos,
    /// Whether a restart of the dependency restarts the dependent service.
    restart: bool,
}

/// Replaces references to containers by references to services, if a service has this `container_name`.
///
/// For a service `db` with `container_name: pg`, `network_mode: container:pg` becomes `service:db`, and the
/// item `container:pg:ro` of `volumes_from` becomes `db:ro`.
pub(crate) fn resolve_container_names(root: &mut Map) {
    let Some(services) = root.get_mut("services").and_then(|entry| entry.value.as_map_mut()) else { return };
    let mut services_by_container = BTreeMap::new();
    for (service, entry) in services.iter() {
        let container = entry.value.as_map().and_then(|service| service.get("container_name"));
        if let Some(name) = container.and_then(|entry| entry.value.as_text()) {
            services_by_container.insert(name.to_owned(), service.clone());
        }
    }
    let find_service = |text: &str| -> Option<String> {
        let container = text.strip_prefix(CONTAINER_PREFIX)?;
        // A reference in `volumes_from` can end in `:ro` or `:rw`, which is kept.
        let (name, mode) =
            container.split_once(':').map_or((container, ""), |(name, _)| (name, &container[name.len()..]));
        services_by_container.get(name).map(|service| format!("{service}{mode}"))
    };
    for service in services.values_mut().filter_map(|entry| entry.value.as_map_mut()) {
        for key in NAMESPACE_KEYS {
            let Some(node) = service.get_mut(key).map(|entry| &mut entry.value) else { continue };
            if let Some(service) = node.as_text().and_then(find_service) {
                *node = Node::text(node.pos, format!("{SERVICE_PREFIX}{service}"));
            }
        }
        let Some(Value::List(items)) = service.get_mut("volumes_from").map(|entry| &mut entry.value.value)
        else {
            continue;
        };
        for item in items {
            if let Some(service) = item.as_text().and_then(find_service) {
                *item = Node::text(item.pos, service);
            }
        }
    }
}

/// Adds implied dependencies to `depends_on`, except for services that are already listed there.
pub(crate) fn add_to_services(root: &mut Map) {
    let Some(services) = root.get_mut("services").and_then(|entry| entry.value.as_map_mut()) else { return };
    for service in services.values_mut().filter_map(|entry| entry.value.as_map_mut()) {
        let implied = find_implied_dependencies(service);
        let Some(ImpliedDependency { pos: first_pos, .. }) = implied.first() else { continue };
        // A missing `depends_on` is created. It gets the position of the first reference, for messages.
        let no_dependencies = Node::new(*first_pos, Value::Map(Map::new()));
        let empty = Entry { key_pos: *first_pos, value: no_dependencies.clone() };
        let declared = &mut service.entry("depends_on".to_owned()).or_insert(empty).value;
        // The key may have no value, or the value of an empty variable.
        if declared.is_null() || declared.as_text() == Some("") {
            *declared = no_dependencies;
        }
        // A list in `depends_on` was already converted to a mapping when its file was read.
        let Some(dependencies) = declared.as_map_mut() else { continue };
        for ImpliedDependency { service: name, pos, restart } in implied {
            let text = |text: &str| Node::text(pos, text);
            dependencies.entry(name).or_insert_with(|| Entry {
                key_pos: pos,
                value: Node::object(
                    pos,
                    [
                        ("condition", text("service_started")),
                        ("restart", text(if restart { "true" } else { "false" })),
                    ],
                ),
            });
        }
    }
}

/// Returns the implied dependencies of a service, by the rules of Docker Compose.
fn find_implied_dependencies(service: &Map) -> Vec<ImpliedDependency> {
    let mut found = Vec::new();
    for (key, restart) in [("links", true), ("volumes_from", false)] {
        let Some(Value::List(items)) = service.get(key).map(|entry| &entry.value.value) else { continue };
        for item in items {
            // An item is `SERVICE`, `SERVICE:ALIAS`, `SERVICE:MODE` or `container:NAME`.
            let name = item.as_text().and_then(|text| text.split(':').next()).unwrap_or_default();
            // References to containers are rejected when `volumes_from` is parsed.
            if !name.is_empty() && name != "container" {
                found.push(ImpliedDependency { service: name.to_owned(), pos: item.pos, restart });
            }
        }
    }
    for key in NAMESPACE_KEYS {
        let Some(node) = service.get(key).map(|entry| &entry.value) else { continue };
        if let Some(name) = node.as_text().and_then(|text| text.strip_prefix(SERVICE_PREFIX)) {
            found.push(ImpliedDependency { service: name.trim().to_owned(), pos: node.pos, restart: true });
        }
    }
    found
}
