//! `GET /containers/json` (`docker ps`): the list of containers with its filters.
//!
//! `Selection` applies the filters, and `Entry` is one container in the response.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use serde::Serialize;
use serde_json::Value;
use wharf_proto::v1::NodeDetails;

use super::{
    compose_names,
    container::{Container, Status},
    lookup,
    mounts::{describe_mounts, list_nodes_with_volumes},
    networking::{self, JoinedNetworks, Networks, network_names},
    stored_names::find_network_mode,
};
use crate::{
    call::Call,
    engine::{Engine, Scope},
    error::ApiError,
    filters::Filters,
    images,
    reply::{self, Reply},
    system, times,
    version::ApiVersion,
    volumes::Mountpoints,
};

const FILTERS: [&str; 14] = [
    "ancestor", "before", "exited", "expose", "health", "id", "is-task", "label", "name", "network",
    "publish", "since", "status", "volume",
];
const HEALTH_STATES: [&str; 4] = ["none", "starting", "healthy", "unhealthy"];
const STATES: [&str; 8] =
    ["created", "running", "paused", "restarting", "removing", "exited", "dead", "unknown"];
/// Label with the name of the node, which lists of a whole cluster add.
const NODE_LABEL: &str = "wharf.node";

pub(super) async fn list(engine: &Arc<Engine>, call: &Call) -> Reply {
    let filters = Filters::of(call)?;
    let selection = Selection::new(engine, call, &filters).await?;
    let mut containers = lookup::list(engine).await?;
    if compose_names::would_adopt_tasks(call) {
        containers.retain(|container| !container.task.is_compose_container || container.run_name().is_some());
    }
    let networks = networking::read_networks(engine, &containers).await?;
    let sizes = if call.flag("size") { Some(super::sizes::read_sizes(engine).await?) } else { None };
    // Learn the data directories of the nodes, from which the paths of volumes are derived.
    engine.load_mountpoints(list_nodes_with_volumes(&containers)).await;
    let now = times::now();
    let selected = selection.select(&containers, &networks)?;
    let node = read_node(engine, &selected).await;
    let reply = reply::json_list(&selected, |container| {
        let mut entry = describe(container, &networks, &node, &engine.mountpoints, call.version, now);
        if engine.scope == Scope::Cluster {
            entry.labels.insert(NODE_LABEL.to_owned(), container.task.node.clone());
        }
        if let Some(sizes) = &sizes {
            entry.size_rw = Some(sizes.bytes_of(container));
            entry.size_root_fs = Some(sizes.total_bytes_of(container));
        }
        entry
    });
    // It takes long to free thousands of containers. The client need not wait for it.
    tokio::spawn(async move { drop(containers) });
    reply
}

/// Reads the gateway and the container addresses of the node's default bridge network. Programs in containers
/// use the gateway to reach their node. The result is empty if no listed container runs in that network, and
/// at the cluster's endpoint, because each node has its own bridge.
async fn read_node(engine: &Arc<Engine>, containers: &[&Container]) -> NodeDetails {
    let is_needed = engine.scope != Scope::Cluster
        && containers.iter().any(|container| container.is_running() && network_names(container).is_empty());
    let node = if is_needed { system::describe_node(engine, engine.node()).await.ok() } else { None };
    node.unwrap_or_default()
}

/// Container in a list, in the form that clients expect. Fields that are `None` are omitted. Lists can be
/// long, so this is a struct: a `serde_json::Value` would take longer to create and encode.
#[derive(Serialize, Default)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Entry<'a> {
    id: String,
    names: Vec<String>,
    image: &'a str,
    #[serde(rename = "ImageID")]
    image_id: &'a str,
    command: &'a str,
    created: u64,
    ports: Vec<Value>,
    labels: BTreeMap<String, String>,
    state: &'static str,
    status: String,
    mounts: Vec<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    host_config: Option<HostConfig>,
    #[serde(skip_serializing_if = "Option::is_none")]
    network_settings: Option<NetworkSettings>,
    /// Size of the container's own files in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) size_rw: Option<u64>,
    /// Size of these files and of the image in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    size_root_fs: Option<u64>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct HostConfig {
    network_mode: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NetworkSettings {
    networks: JoinedNetworks,
}

/// Returns the entry of a container with its networks. `node` has the addresses in the default bridge
/// network, which the controllers do not know.
fn describe<'a>(
    container: &'a Container,
    networks: &Networks,
    node: &NodeDetails,
    mountpoints: &Mountpoints,
    version: ApiVersion,
    now: u64,
) -> Entry<'a> {
    let mut endpoints = networking::describe_endpoints(container, networks, /* details */ None, version);
    if let Some(bridge) = endpoints.get_mut("bridge")
        && let Some(address) = node.addresses.get(&container.task.id)
    {
        bridge.gateway.clone_from(&node.gateway);
        bridge.ip_address.clone_from(address);
        bridge.ip_prefix_len = networking::BRIDGE_PREFIX;
    }
    let network_mode = match container.summary().network_mode.as_str() {
        "" => "bridge",
        mode => mode,
    };
    Entry {
        host_config: Some(HostConfig { network_mode: find_network_mode(network_mode, container) }),
        network_settings: Some(NetworkSettings { networks: endpoints }),
        ..summarize(container, mountpoints, now)
    }
}

/// Returns the fields that a container has in every list. `now` is the current time in nanoseconds.
pub(crate) fn summarize<'a>(container: &'a Container, mountpoints: &Mountpoints, now: u64) -> Entry<'a> {
    let summary = container.summary();
    Entry {
        id: container.id(),
        names: container.list_names(),
        image: &summary.image,
        image_id: &summary.image_id,
        command: &summary.command,
        created: container.task.created / 1000,
        ports: networking::list_ports(container),
        labels: container.labels(),
        state: container.show_state(),
        status: container.describe_status(now),
        mounts: describe_mounts(container, mountpoints, &[]),
        ..Entry::default()
    }
}

/// Containers that a request selects.
struct Selection<'a> {
    filters: &'a Filters,
    /// True to include containers that do not run.
    all: bool,
    /// Largest number of containers.
    limit: usize,
    /// Filter `is-task`: true selects only tasks of services, false only the other containers.
    is_task: Option<bool>,
    exit_codes: Vec<i32>,
    /// Ids of the images in the filter `ancestor`.
    images: Vec<String>,
}

impl<'a> Selection<'a> {
    async fn new(engine: &Arc<Engine>, call: &Call, filters: &'a Filters) -> Result<Self, ApiError> {
        filters.check(&FILTERS)?;
        if let Some(state) = filters.values("status").find(|state| !STATES.contains(state)) {
            return Err(ApiError::invalid(format!("invalid filter 'status={state}'")));
        }
        if let Some(health) = filters.values("health").find(|health| !HEALTH_STATES.contains(health)) {
            return Err(ApiError::invalid(format!("Unrecognised filter value for health: {health}")));
        }
        for name in ["publish", "expose"] {
            if let Some(port) = filters.values(name).find(|port| parse_port_filter(port).is_none()) {
                return Err(ApiError::invalid(format!(
                    "invalid filter '{name}={port}': use PORT[-PORT][/PROTOCOL]"
                )));
            }
        }
        let codes = filters.values("exited").map(|code| {
            code.parse()
                .map_err(|_| ApiError::invalid(format!("invalid filter 'exited={code}': use an exit code")))
        });
        let exit_codes = codes.collect::<Result<_, _>>()?;
        let mut images = Vec::new();
        for name in filters.values("ancestor") {
            // An image that is not found is not an error. It adds no id that could match.
            if let Ok(image) = images::find(engine, name).await {
                images.push(image.id);
            }
        }
        let is_task = filters.flag("is-task")?;
        let limit: i64 = call.number("limit")?.unwrap_or(-1);
        // As in Docker, 0 and negative numbers mean that there is no limit.
        let limit = usize::try_from(limit).ok().filter(|limit| *limit > 0);
        // With a limit or a filter for the status, stopped containers are listed even without `all`.
        let all = call.flag("all") || limit.is_some() || filters.contains("status");
        Ok(Selection { filters, all, limit: limit.unwrap_or(usize::MAX), is_task, exit_codes, images })
    }

    /// Returns the selected containers. `containers` are sorted by age, the newest first.
    fn select<'c>(
        &self,
        containers: &'c [Container],
        networks: &Networks,
    ) -> Result<Vec<&'c Container>, ApiError> {
        // `before` selects older containers, which come later in the list. `since` selects newer containers,
        // which come earlier.
        let start = self.find_position("before", containers)?.map_or(0, |position| position + 1);
        let end = self.find_position("since", containers)?.unwrap_or(containers.len());
        let includes_stopped = self.all || self.filters.contains("before") || self.filters.contains("since");
        let range = containers.get(start..end).unwrap_or_default().iter();
        let selected = range.filter(|container| {
            (includes_stopped || container.is_running()) && self.matches(container, networks)
        });
        Ok(selected.take(self.limit).collect())
    }

    /// Returns the index of the container that the filter `before` or `since` names, or `None` if the request
    /// does not have this filter.
    fn find_position(&self, filter: &str, containers: &[Container]) -> Result<Option<usize>, ApiError> {
        let Some(name) = self.filters.values(filter).next() else { return Ok(None) };
        let plain = name.trim_start_matches('/');
        let found = lookup::find_in_list(containers, plain, /* client */ None)?;
        let found = found.ok_or_else(|| ApiError::not_found(format!("No such container: {name}")))?;
        Ok(containers.iter().position(|container| container.task.id == found.task.id))
    }

    /// Returns whether a container passes all filters. A filter that the request does not have accepts every
    /// container.
    fn matches(&self, container: &Container, networks: &Networks) -> bool {
        let filters = self.filters;
        let status = container.status();
        let health = if container.health().is_empty() { "none" } else { container.health() };
        // Only containers of `docker run` and `wharf run` have a `run_name`.
        let is_service_task = container.run_name().is_none();
        filters.matches("status", container.show_state())
&& filters.matches("health", health)
&& self.is_task.is_none_or(|wanted| wanted == is_service_task)
            && (self.exit_codes.is_empty()
                || (status == Status::Exited && self.exit_codes.contains(&container.exit_code())))
            // The following functions compute a property only if the request has a filter for it.
            && self.matches_id(container)
            && self.matches_name(container)
            && self.matches_labels(container)
            && self.matches_image(container)
            && self.matches_network(container, networks)
            && self.matches_volume(container)
            && self.matches_ports(container)
    }

    fn matches_id(&self, container: &Container) -> bool {
        !self.filters.contains("id") || self.filters.matches_pattern("id", &container.id())
    }

    fn matches_name(&self, container: &Container) -> bool {
        if !self.filters.contains("name") {
            return true;
        }
        let matches = |name: &String| {
            self.filters.matches_any_pattern("name", &[name.as_str(), name.trim_start_matches('/')])
        };
        container.list_names().iter().any(matches)
    }

    fn matches_labels(&self, container: &Container) -> bool {
        let has_filter = self.filters.contains("label") || self.filters.contains("label!");
        !has_filter || self.filters.matches_labels(&container.labels())
    }

    fn matches_image(&self, container: &Container) -> bool {
        if !self.filters.contains("ancestor") {
            return true;
        }
        let summary = container.summary();
        self.images.contains(&summary.image_id) || self.filters.matches("ancestor", &summary.image)
    }

    fn matches_network(&self, container: &Container, networks: &Networks) -> bool {
        if !self.filters.contains("network") {
            return true;
        }
        let endpoints =
            networking::describe_endpoints(container, networks, /* details */ None, ApiVersion::MAX);
        // A network matches by its name, or by at least three characters of its id.
        endpoints.iter().any(|(name, endpoint)| {
            let is_id = |wanted: &str| wanted.len() > 2 && endpoint.network_id.starts_with(wanted);
            self.filters.values("network").any(|wanted| wanted == name || is_id(wanted))
        })
    }

    fn matches_volume(&self, container: &Container) -> bool {
        if !self.filters.contains("volume") {
            return true;
        }
        // As in Docker, a volume matches by its name, so its path on the node is not looked up.
        describe_mounts(container, &Mountpoints::default(), &[]).iter().any(|mount| {
            let mut fields =
                ["Name", "Destination", "Source"].iter().filter_map(|field| mount.get(field)?.as_str());
            fields.any(|value| !value.is_empty() && self.filters.matches("volume", value))
        })
    }

    /// Compares ports with the filters `publish` and `expose`: `80`, `80/udp` or `8000-8080/tcp`.
    fn matches_ports(&self, container: &Container) -> bool {
        self.matches_port_filter(container, "publish", "PublicPort")
            && self.matches_port_filter(container, "expose", "PrivatePort")
    }

    /// Returns whether one of the container's ports is in a range of `filter`. `field` selects the number to
    /// compare in the JSON of a port.
    fn matches_port_filter(&self, container: &Container, filter: &str, field: &str) -> bool {
        if !self.filters.contains(filter) {
            return true;
        }
        networking::list_ports(container).iter().any(|port| {
            let Some(number) = port.get(field).and_then(Value::as_u64) else { return false };
            let protocol = port.get("Type").and_then(Value::as_str).unwrap_or_default();
            let mut wanted = self.filters.values(filter).filter_map(parse_port_filter);
            wanted.any(|(range, wanted_protocol)| range.contains(&number) && protocol == wanted_protocol)
        })
    }
}

/// Parses a value of the filters `publish` and `expose` into a range and a protocol: `80` is `(80..=80,
/// "tcp")`.
fn parse_port_filter(text: &str) -> Option<(RangeInclusive<u64>, &str)> {
    let (range, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    Some((first.parse().ok()?..=last.parse().ok()?, protocol))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::container::tests::container;
    use http::StatusCode;

    fn names(filters: &str, all: bool, limit: usize) -> Result<Vec<String>, ApiError> {
        let filters = Filters::parse(filters).unwrap();
        let mut containers: Vec<Container> = [("c", "running"), ("b", "exited"), ("a", "running")]
            .map(|(name, phase)| container(name, phase))
            .into();
        for (number, container) in containers.iter_mut().enumerate() {
            container.task.id = number.to_string();
            container.task.exit_code = Some(3);
        }
        let codes = filters.values("exited").map(|code| code.parse().unwrap()).collect();
        let selection =
            Selection { filters: &filters, all, limit, is_task: None, exit_codes: codes, images: Vec::new() };
        let selected = selection.select(&containers, &Networks::new())?;
        Ok(selected.into_iter().map(Container::name).collect())
    }

    #[test]
    fn ports_in_filters_may_be_ranges() {
        assert_eq!(parse_port_filter("80"), Some((80..=80, "tcp")));
        assert_eq!(parse_port_filter("8000-8080/udp"), Some((8000..=8080, "udp")));
        assert_eq!(["abc", "80-", ""].map(parse_port_filter), [None, None, None]);
    }

    #[test]
    fn filters_select_containers() {
        let all = usize::MAX;
        assert_eq!(names("{}", false, all).unwrap(), ["c", "a"]);
        assert_eq!(names("{}", true, 2).unwrap(), ["c", "b"]);
        assert_eq!(names(r#"{"name":["^/a$","b"]}"#, true, all).unwrap(), ["b", "a"]);
        assert_eq!(names(r#"{"exited":["3"]}"#, true, all).unwrap(), ["b"]);
        assert_eq!(names(r#"{"exited":["0"]}"#, true, all).unwrap(), [""; 0]);
        // `before` and `since` also select containers that do not run.
        assert_eq!(names(r#"{"before":["c"]}"#, false, all).unwrap(), ["b", "a"]);
        assert_eq!(names(r#"{"since":["a"]}"#, false, all).unwrap(), ["c", "b"]);
        assert_eq!(names(r#"{"network":["bridge"],"status":["running"]}"#, true, all).unwrap(), ["c", "a"]);
        assert_eq!(names(r#"{"since":["none"]}"#, true, all).unwrap_err().status, StatusCode::NOT_FOUND);
    }
}
