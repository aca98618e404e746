//! Services, tasks, nodes, secrets and configs: the cluster in the form of a swarm. A node's endpoint answers
//! as a worker, which has no access to them.
//!
//! * `services`, `tasks`, `nodes`, `files` (secrets and configs), `logs`, `cluster` (the swarm itself):
//!   routes
//! * `schema`: Docker's format of services; `describe`: converts Wharf's specs to that format; `change`:
//!   applies a client's spec to Wharf's spec
//! * `posted`: lets clients read a spec back exactly as they sent it; `old_clients`: preserves the settings
//!   that an old client does not know
//! * `references`, `names`, `images`: objects that services name; `removals`: waits until removed services
//!   release them

mod change;
mod cluster;
mod describe;
mod files;
mod images;
mod logs;
mod names;
mod nodes;
mod old_clients;
mod posted;
mod references;
mod removals;
mod schema;
mod services;
mod tasks;

pub use wharf_proto::docker_names::SwarmTask;

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use serde::Serialize;
use serde_json::Value;
use wharf_model::ids::ServiceId;

use crate::{
    call::Call,
    engine::{Engine, Scope},
    error::ApiError,
    filters::Filters,
    ids,
    reply::Reply,
    route,
};

pub(crate) use cluster::cluster_id;
pub(crate) use names::stack_namespace;
pub(crate) use nodes::join as join_nodes;
pub use posted::{read_image_name, redact_written_settings};
pub(crate) use removals::wait_for_removed_services;

/// Handles all paths below `/swarm`, `/services`, `/tasks`, `/nodes`, `/secrets` and `/configs`.
pub(crate) async fn route(engine: &Arc<Engine>, call: Call) -> Reply {
    let path = call.path.clone();
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let Some((area, rest)) = segments.split_first() else { return Err(route::not_found()) };
    if let Scope::Node(_) = engine.scope {
        return Err(cluster::refuse_on_worker(&segments));
    }
    match *area {
        "swarm" => cluster::route(engine, call, rest).await,
        "services" => services::route(engine, call, rest).await,
        "tasks" => tasks::route(engine, call, rest).await,
        "nodes" => nodes::route(engine, call, rest).await,
        "secrets" => files::route(engine, call, files::Kind::Secret, rest).await,
        "configs" => files::route(engine, call, files::Kind::Config, rest).await,
        _ => Err(route::not_found()),
    }
}

/// Returns Docker's id of a service or task.
fn swarm_id(id: &str) -> String {
    // Ids of services and tasks have the same form, so `ServiceId` parses both.
    id.parse().map_or_else(|_| String::new(), |id: ServiceId| ids::swarm_id(id.0))
}

/// Returns Wharf's id of a service or task, from the number that its Docker id contains.
fn wharf_id(number: u64) -> String {
    ServiceId(number).to_string()
}

/// Returns whether one of the texts starts with a value of the filter, or the filter is absent.
fn matches_prefix(filters: &Filters, name: &str, texts: &[&str]) -> bool {
    !filters.contains(name)
        || filters.values(name).any(|prefix| texts.iter().any(|text| text.starts_with(prefix)))
}

/// Rejects unknown values of a filter.
fn check_values(filters: &Filters, name: &str, known: &[&str]) -> Result<(), ApiError> {
    match filters.values(name).find(|value| !known.contains(value)) {
        None => Ok(()),
        Some(unknown) => Err(ApiError::invalid(format!("Invalid {name} filter: '{unknown}'"))),
    }
}

/// Returns the field `Labels` of a spec.
fn labels_in(spec: &Value) -> BTreeMap<String, String> {
    let labels = spec["Labels"].as_object().into_iter().flatten();
    labels.map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned())).collect()
}

fn to_json(value: &impl Serialize) -> Result<Value, ApiError> {
    serde_json::to_value(value)
        .map_err(|error| ApiError::internal(format!("cannot encode the response: {error}")))
}

/// Returns a version for an object that has no version number of its own: a hash of the settings that clients
/// can change. Clients send it back with a change, which `check_version` checks. The hash is cut to 53 bits,
/// because JavaScript cannot represent larger integers exactly.
fn settings_version(settings: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    settings.hash(&mut hasher);
    hasher.finish() >> 11
}

/// Checks the version that a client sends with a change. It is the version of the object that the client has
/// read.
fn check_version(call: &Call, current: u64) -> Result<(), ApiError> {
    match call.number::<u64>("version")? {
        None => Err(ApiError::invalid("invalid version '': it is missing")),
        Some(version) if version != current => Err(ApiError::conflict("update out of sequence")),
        Some(_) => Ok(()),
    }
}
