//! Docker's API for networks: all routes below `/networks`. There are three kinds of networks:
//!
//! * Predefined networks: `bridge`, `host` and `none`. Every node has them, and the cluster does not store
//!   them.
//! * Node networks, which were created at the socket of a node. The cluster stores `net` as `net@NODE`, and
//!   that node's socket shows it as `net`.
//! * Cluster-wide networks, whose names have no node.
//!
//! The cluster lists the members of a network as services. A standalone container is a service with one task.

mod describe;
mod settings;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock},
    time::Duration,
};

use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;
use wharf_client::objects::list_request;
use wharf_model::local_name::{creating_node, local_name};
use wharf_proto::v1::{
    self, ConnectTaskRequest, CreateNetworkRequest, DisconnectTaskRequest, Kind, NodeDetails,
    RemoveNetworkRequest,
};

use crate::{
    call::Call,
    containers::{self, Container, Endpoint, convert_endpoint},
    engine::{Engine, Scope},
    error::ApiError,
    filters::Filters,
    ids,
    local_names::PROJECT_LABEL,
    reply::{self, Reply},
    route,
    swarm::wait_for_removed_services,
    system, times,
};
use settings::CreateRequest;

/// Networks that every node has.
const PREDEFINED: [&str; 3] = ["bridge", "host", "none"];
/// Longest time in which a new network must become readable.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between the attempts to read it.
const READ_INTERVAL: Duration = Duration::from_millis(100);
const LIST_FILTERS: [&str; 8] = ["dangling", "driver", "id", "label", "label!", "name", "scope", "type"];

/// Handles all paths below `/networks`.
pub(crate) async fn route(engine: &Arc<Engine>, call: Call) -> Reply {
    let method = call.method.clone();
    let path = call.path.clone();
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    match (method, segments.as_slice()) {
        (Method::GET, ["networks"]) => list(engine, &call).await,
        (Method::POST, ["networks", "create"]) => create(engine, call).await,
        (Method::POST, ["networks", "prune"]) => prune(engine, &call).await,
        (Method::GET, ["networks", name]) => inspect(engine, &call, name).await,
        (Method::DELETE, ["networks", name]) => remove(engine, name).await,
        (Method::POST, ["networks", name, "connect"]) => connect(engine, name, call).await,
        (Method::POST, ["networks", name, "disconnect"]) => disconnect(engine, name, call).await,
        _ => Err(route::not_found()),
    }
}

/// Returns the id of a network of the cluster.
pub(crate) fn id_of(network: &v1::Network) -> String {
    ids::network_id(&network.name, network.vni, network.created)
}

/// Returns the name that clients of an endpoint see for a network. A node's socket removes `@NODE`. This is
/// not ambiguous, because it never shows the node networks of other nodes.
pub(crate) fn shown_name<'a>(network: &'a v1::Network, scope: &Scope) -> &'a str {
    match scope {
        Scope::Node(_) => local_name(&network.name),
        Scope::Cluster => &network.name,
    }
}

/// Returns the id of a network that every node has.
pub(crate) fn id_of_predefined(name: &str) -> String {
    // Lists need this id for almost every container, so it is computed only once.
    static BRIDGE: LazyLock<String> = LazyLock::new(|| ids::network_id("bridge", 0, 0));
    if name == "bridge" { BRIDGE.clone() } else { ids::network_id(name, 0, 0) }
}

/// Finds a network of the cluster by its id, its name, or a prefix of its id.
///
/// # Errors
/// 404 if there is none, 400 if several match.
pub(crate) async fn find(engine: &Engine, text: &str) -> Result<v1::Network, ApiError> {
    let networks = read_usable(engine).await?;
    let is_named = |network: &v1::Network, name: &str| shown_name(network, &engine.scope) == name;
    let found = ids::find(&networks, text, id_of, is_named)?;
    found.cloned().ok_or_else(|| ApiError::not_found(format!("network {text} not found")))
}

/// Returns the name of the predefined network that a name or id refers to.
pub(crate) fn find_predefined(text: &str) -> Option<&'static str> {
    let is_id = |name: &str| text.len() >= ids::SHORT_LENGTH && id_of_predefined(name).starts_with(text);
    PREDEFINED.into_iter().find(|name| *name == text || is_id(name))
}

/// Reads the networks that users of the endpoint can name. A node's socket hides two kinds of cluster-wide
/// networks:
///
/// * a network `net` if there is also a node network `net@NODE`, which is shown under the same name
/// * the networks of Compose projects, which are only for the containers of those projects
async fn read_usable(engine: &Engine) -> Result<Vec<v1::Network>, ApiError> {
    let mut networks = read(engine).await?;
    if engine.scope == Scope::Cluster {
        return Ok(networks);
    }
    let shadowed_names: BTreeSet<String> = networks
        .iter()
        .filter(|network| is_node_network(network))
        .map(|network| local_name(&network.name).to_owned())
        .collect();
    let has_project = |network: &v1::Network| {
        network.spec.as_ref().is_some_and(|spec| spec.labels.contains_key(PROJECT_LABEL))
    };
    let is_hidden = |network: &v1::Network| shadowed_names.contains(&network.name) || has_project(network);
    networks.retain(|network| is_node_network(network) || !is_hidden(network));
    Ok(networks)
}

/// Returns whether a network was created at the socket of a node.
fn is_node_network(network: &v1::Network) -> bool {
    creating_node(&network.name).is_some()
}

/// Reads the networks of the cluster.
pub(crate) async fn read(engine: &Engine) -> Result<Vec<v1::Network>, ApiError> {
    engine.get(list_request(Kind::Network)).await
}

async fn list(engine: &Arc<Engine>, call: &Call) -> Reply {
    let filters = Filters::of(call)?;
    filters.check(&LIST_FILTERS)?;
    let dangling = filters.flag("dangling")?;
    if let Some(kind) = filters.values("type").find(|kind| !matches!(*kind, "builtin" | "custom")) {
        return Err(ApiError::invalid(format!("invalid filter 'type={kind}'")));
    }
    let mut described = describe::predefined(engine).await;
    let networks = read_usable(engine).await?;
    let stopped = if dangling.is_some() { list_stopped(engine).await? } else { BTreeSet::new() };
    // The filter `dangling` selects the unused networks. Predefined networks are never among them.
    let unused_ids: Vec<String> =
        networks.iter().filter(|network| is_unused(network, &stopped)).map(id_of).collect();
    described.extend(networks.iter().map(|network| describe::network(network, &engine.scope)));
    described.retain(|network| {
        let text = |field: &str| network[field].as_str().unwrap_or_default();
        let labels: BTreeMap<String, String> =
            serde_json::from_value(network["Labels"].clone()).unwrap_or_default();
        let kind = if PREDEFINED.contains(&text("Name")) { "builtin" } else { "custom" };
        filters.matches_pattern("name", text("Name"))
            && filters.matches_pattern("id", text("Id"))
            && filters.matches("driver", text("Driver"))
            && filters.matches("scope", text("Scope"))
            && filters.matches("type", kind)
            && filters.matches_labels(&labels)
            && dangling.is_none_or(|dangling| dangling == unused_ids.iter().any(|id| id == text("Id")))
    });
    reply::json(StatusCode::OK, &described)
}

/// Returns the service names of the standalone containers that do not run. As in Docker, such a container
/// does not count as a user of its networks.
async fn list_stopped(engine: &Engine) -> Result<BTreeSet<String>, ApiError> {
    let containers = containers::list(engine).await?.into_iter();
    let stopped = containers.filter(|container| container.is_standalone() && !container.is_running());
    Ok(stopped.map(|container| container.task.service.clone()).collect())
}

/// Returns whether a network has no other members than the `stopped` ones.
fn is_unused(network: &v1::Network, stopped: &BTreeSet<String>) -> bool {
    network.services.iter().all(|member| stopped.contains(&member.service))
}

async fn inspect(engine: &Arc<Engine>, call: &Call, text: &str) -> Reply {
    let predefined = find_predefined(text);
    let (name, mut described) = match predefined {
        Some(name) => {
            let all = describe::predefined(engine).await;
            let described = all.into_iter().find(|network| network["Name"] == name);
            (name.to_owned(), described.unwrap_or_default())
        }
        None => {
            let network = find(engine, text).await?;
            let described = describe::network(&network, &engine.scope);
            (network.name, described)
        }
    };
    if call.param("scope").is_some_and(|scope| described["Scope"] != scope) {
        return Err(ApiError::not_found(format!("network {text} not found")));
    }
    let containers = containers::list(engine).await?;
    // Only the node knows the addresses of containers in a predefined network.
    let node = match predefined {
        Some(_) => system::describe_node(engine, engine.node()).await.unwrap_or_default(),
        None => NodeDetails::default(),
    };
    described["Containers"] = describe::members(&name, &described, &containers, &node.addresses);
    reply::json(StatusCode::OK, &described)
}

async fn create(engine: &Arc<Engine>, mut call: Call) -> Reply {
    let request: CreateRequest = call.json().await?;
    let name = request.name.clone();
    if PREDEFINED.contains(&name.as_str()) || name == "default" {
        let message = format!("operation is not permitted on predefined {name} network");
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }
    let (spec, warnings) = request.into_spec(&engine.scope)?;
    let create = CreateNetworkRequest { request_id: ids::request_id(), name: name.clone(), spec: Some(spec) };
    if let Err(status) = engine.api().create_network(create).await {
        let error = ApiError::from(status);
        // An overlapping subnet also causes a conflict, so check that the name is really taken.
        let exists = error.status == StatusCode::CONFLICT && find_named(engine, &name).await?.is_some();
        return Err(if exists {
            ApiError::conflict(format!("network with name {name} already exists"))
        } else {
            error
        });
    }
    let id = id_of(&wait_for_network(engine, &name).await?);
    reply::json(StatusCode::CREATED, &json!({ "Id": id, "Warning": warnings.join("; ") }))
}

async fn find_named(engine: &Engine, name: &str) -> Result<Option<v1::Network>, ApiError> {
    Ok(read_usable(engine).await?.into_iter().find(|network| shown_name(network, &engine.scope) == name))
}

/// Returns a network that was just created, and retries until it can be read. While no controller responds,
/// an agent answers from its own copy of the state, which does not have the network yet.
async fn wait_for_network(engine: &Engine, name: &str) -> Result<v1::Network, ApiError> {
    let deadline = Instant::now() + READ_TIMEOUT;
    loop {
        match find_named(engine, name).await? {
            Some(network) => return Ok(network),
            None if Instant::now() > deadline => {
                return Err(ApiError::internal(format!(
                    "network {name} was created, but cannot be read, because no controller responds"
                )));
            }
            None => tokio::time::sleep(READ_INTERVAL).await,
        }
    }
}

async fn remove(engine: &Arc<Engine>, text: &str) -> Reply {
    if let Some(name) = find_predefined(text) {
        let message = format!("{name} is a pre-defined network and cannot be removed");
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }
    let network = find(engine, text).await?;
    let is_used = !network.services.is_empty();
    // Clients remove a network right after its services, whose tasks may still be stopping. So wait for the
    // members that are being removed.
    let users = network.services.iter().map(|member| member.service.clone()).collect();
    wait_for_removed_services(engine, &users).await?;
    let name = shown_name(&network, &engine.scope).to_owned();
    remove_named(engine, network.name).await.map_err(|error| match error.status {
        // `remove_named` returns 403 for a network in use. Tools search for Docker's text in that case.
        StatusCode::FORBIDDEN if is_used => ApiError {
            message: format!(
                "error while removing network: network {name} has active endpoints ({})",
                error.message
            ),
            ..error
        },
        _ => error,
    })?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

async fn remove_named(engine: &Engine, name: String) -> Result<(), ApiError> {
    let request = RemoveNetworkRequest { request_id: ids::request_id(), name };
    let removed = engine.api().remove_network(request).await.map_err(ApiError::from);
    removed.map(drop).map_err(|error| match error.status {
        // The cluster reports a network in use as a conflict, but clients expect Docker's 403.
        StatusCode::CONFLICT => ApiError::new(StatusCode::FORBIDDEN, error.message),
        _ => error,
    })
}

async fn prune(engine: &Arc<Engine>, call: &Call) -> Reply {
    let filters = Filters::of(call)?;
    filters.check(&["until", "label", "label!"])?;
    let now = times::now();
    let until = filters.values("until").next().map(|text| times::parse_time(text, now)).transpose()?;
    let mut removed = Vec::new();
    let stopped = list_stopped(engine).await?;
    // A node's socket does not prune cluster-wide networks, because containers on other nodes may need them.
    let may_prune = |network: &v1::Network| engine.scope == Scope::Cluster || is_node_network(network);
    for network in read(engine).await?.into_iter().filter(may_prune) {
        // The networks of stacks and the ingress network stay even without members.
        let is_removable =
            is_unused(&network, &stopped) && network.stack.is_empty() && network.name != describe::INGRESS;
        // `created` is in milliseconds, `until` in nanoseconds.
        let is_old = until.is_none_or(|until| network.created.saturating_mul(1_000_000) < until);
        if !(is_removable && is_old && filters.matches_labels(&describe::labels(&network, &engine.scope))) {
            continue;
        }
        // A failed removal is not an error. For example, a container may have joined the network in the
        // meantime.
        if remove_named(engine, network.name.clone()).await.is_ok() {
            removed.push(shown_name(&network, &engine.scope).to_owned());
        }
    }
    reply::json(StatusCode::OK, &json!({ "NetworksDeleted": removed }))
}

/// Body of a request to connect or disconnect a container.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ConnectRequest {
    container: String,
    endpoint_config: Endpoint,
}

async fn connect(engine: &Arc<Engine>, text: &str, mut call: Call) -> Reply {
    let request: ConnectRequest = call.json().await?;
    let container = containers::find(engine, &request.container).await?;
    if let Some(name) = find_predefined(text) {
        return connect_predefined(&container, name).map(|()| reply::empty(StatusCode::OK));
    }
    let network = find(engine, text).await?;
    container.require_standalone("connect")?;
    if container.task.networks.contains_key(&network.name) {
        let name = container.name();
        let network = shown_name(&network, &engine.scope);
        let message = format!("endpoint with name {name} already exists in network {network}");
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }
    let settings = convert_endpoint(text, &request.endpoint_config)?;
    if settings.priority != 0 {
        return Err(ApiError::invalid(
            "GwPriority is only supported when a container is created: docker run --network name=NETWORK,gw-priority=N",
        ));
    }
    let connect = ConnectTaskRequest {
        request_id: ids::request_id(),
        network: network.name.clone(),
        task: container.task.id.clone(),
        aliases: settings.aliases,
        address: settings.address,
    };
    engine.api().connect_task(connect).await?;
    // The cluster has stored the aliases and the address. The container's node stores the other settings,
    // such as links.
    containers::change_endpoint(engine, &container, &network, Some(request.endpoint_config)).await?;
    containers::wait_for_connection(engine, &container, &network.name, /* is_connected */ true).await;
    Ok(reply::empty(StatusCode::OK))
}

async fn disconnect(engine: &Arc<Engine>, text: &str, mut call: Call) -> Reply {
    let request: ConnectRequest = call.json().await?;
    let container = containers::find(engine, &request.container).await?;
    if let Some(name) = find_predefined(text) {
        return disconnect_predefined(&container, name).map(|()| reply::empty(StatusCode::OK));
    }
    let network = find_network_to_leave(engine, &container, text).await?;
    container.require_standalone("disconnect")?;
    if !container.task.networks.contains_key(&network.name) {
        return Err(not_connected(&container, shown_name(&network, &engine.scope)));
    }
    let disconnect = DisconnectTaskRequest {
        request_id: ids::request_id(),
        network: network.name.clone(),
        task: container.task.id.clone(),
    };
    engine.api().disconnect_task(disconnect).await?;
    // The container has left the network already, so the request succeeds even if its settings there remain.
    if let Err(error) = containers::change_endpoint(engine, &container, &network, /* endpoint */ None).await {
        tracing::debug!(%error, "cannot remove the settings of a container in a network that it has left");
    }
    containers::wait_for_connection(engine, &container, &network.name, /* is_connected */ false).await;
    Ok(reply::empty(StatusCode::OK))
}

/// Finds the network that a container should leave. If it was removed while the container was stopped, only
/// the container still has its name. The result then has no other field than that name.
async fn find_network_to_leave(
    engine: &Engine,
    container: &Container,
    text: &str,
) -> Result<v1::Network, ApiError> {
    match find(engine, text).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => {
            let mut joined = container.task.networks.iter();
            match joined.find(|(name, settings)| settings.removed && container.shown_name(name) == text) {
                Some((name, _)) => Ok(v1::Network { name: name.clone(), ..v1::Network::default() }),
                None => Err(error),
            }
        }
        found => found,
    }
}

/// Answers a request to connect a container to a predefined network, without changing anything. A container
/// is in a predefined network only while it has no other networks, and its creation determines in which one.
/// So the request succeeds only for a stopped container that is in this network already.
fn connect_predefined(container: &Container, name: &str) -> Result<(), ApiError> {
    let forbidden = |message: String| Err(ApiError::new(StatusCode::FORBIDDEN, message));
    let mode = find_predefined_network(container);
    if mode == Some(name) && container.task.networks.is_empty() {
        // Tools disconnect a stopped container and connect it again later, so both requests must succeed.
        return if container.is_running() {
            forbidden(format!("endpoint with name {} already exists in network {name}", container.name()))
        } else {
            Ok(())
        };
    }
    if name == "host" || mode == Some("host") {
        return forbidden(
            "container cannot be disconnected from host network or connected to host network".to_owned(),
        );
    }
    if name == "none" || mode == Some("none") {
        return forbidden(
            "container cannot be connected to multiple networks with one of the networks in private (none) mode"
                .to_owned(),
        );
    }
    forbidden(format!("container {} cannot join network {name} after its creation", container.name()))
}

/// Answers a request to disconnect a container from a predefined network, without changing anything. A
/// container leaves that network by itself when it joins another network.
fn disconnect_predefined(container: &Container, name: &str) -> Result<(), ApiError> {
    if find_predefined_network(container) != Some(name) {
        return Err(not_connected(container, name));
    }
    // Only a running container is refused. For a stopped one the request must succeed, because tools
    // disconnect it from all its networks before they replace it.
    if container.is_running() && container.task.networks.is_empty() {
        return Err(ApiError::unsupported(format!(
            "container {} cannot leave network {name} while it runs without another one",
            container.name()
        )));
    }
    Ok(())
}

fn not_connected(container: &Container, network: &str) -> ApiError {
    let message = format!("container {} is not connected to network {network}", container.id());
    ApiError::new(StatusCode::FORBIDDEN, message)
}

/// Returns the predefined network that a container was created in.
pub(crate) fn find_predefined_network(container: &Container) -> Option<&'static str> {
    match container.summary().network_mode.as_str() {
        "" | "default" => Some("bridge"),
        mode => PREDEFINED.into_iter().find(|name| *name == mode),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn predefined_networks_are_found_by_name_and_id() {
        let id = id_of_predefined("bridge");
        assert_eq!(find_predefined("bridge"), Some("bridge"));
        assert_eq!(find_predefined(&id), Some("bridge"));
        assert_eq!(find_predefined(&id[..12]), Some("bridge"));
        assert_eq!((find_predefined(&id[..3]), find_predefined("back")), (None, None));
        let network = v1::Network { name: "bridge".to_owned(), vni: 7, ..v1::Network::default() };
        assert_ne!(id_of(&network), id);
    }

    #[test]
    fn a_container_leaves_its_predefined_network_when_it_is_stopped_or_has_another_one() {
        let container = |phase: &str, networks: &[&str]| {
            let uses = networks.iter().map(|name| ((*name).to_owned(), v1::NetworkUse::default()));
            let state = v1::ContainerState { phase: phase.to_owned(), ..v1::ContainerState::default() };
            let state = Some(state);
            let networks = uses.collect();
            let state_name = "running".to_owned();
            Container {
                task: v1::Task { container: state, networks, state: state_name, ..v1::Task::default() },
                ..Container::default()
            }
        };
        let (running, stopped, joined) =
            (container("running", &[]), container("exited", &[]), container("running", &["back"]));
        assert!(disconnect_predefined(&running, "bridge").is_err());
        assert!(disconnect_predefined(&stopped, "bridge").is_ok());
        assert!(disconnect_predefined(&joined, "bridge").is_ok());
        assert_eq!(disconnect_predefined(&stopped, "host").unwrap_err().status, StatusCode::FORBIDDEN);
        assert!(connect_predefined(&stopped, "bridge").is_ok());
        for (container, network) in [(&running, "bridge"), (&joined, "bridge"), (&running, "host")] {
            assert_eq!(connect_predefined(container, network).unwrap_err().status, StatusCode::FORBIDDEN);
        }
    }
}
