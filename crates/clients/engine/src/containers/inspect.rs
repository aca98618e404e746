//! `GET /containers/{id}/json` (`docker inspect`): everything about a container. Fields without a counterpart
//! in Wharf are empty, or have the value that Docker usually returns.
//!
//! The response has three sources:
//!
//! * `Container`: the task and its state, as the controllers know them.
//! * `Definition`: the settings in Docker's form, as they were stored at the creation.
//! * `Live`: what only the container's node knows, such as paths and later changes of the settings. It is
//!   absent if the node cannot be reached.

use std::sync::Arc;

use http::StatusCode;
use serde_json::{Map, Value, json};
use wharf_model::{TaskState, choose_hostname};
use wharf_proto::v1::{self, Inspect, Live, interaction::What, server_frame::Frame};

use super::{
    container::{Container, Status},
    definition::Definition,
    lookup,
    mounts::{describe_mounts, list_nodes_with_volumes},
    networking::{self, Details, Networks},
    request::{Config, HostConfig},
    spec::{DEFAULT_RUNTIME, MASKED_PATHS, READONLY_PATHS, parse_link, requested_networks},
    stored_names::use_stored_names,
};
use crate::{
    call::Call,
    engine::{Engine, Scope},
    error::ApiError,
    ids,
    reply::{self, Reply},
    times,
    version::ApiVersion,
};

/// Docker's default size of `/dev/shm` in bytes.
const DEFAULT_SHM_SIZE: i64 = 64 << 20;

pub(super) async fn inspect(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let container = lookup::find(engine, name).await?;
    let (live, networks) =
        tokio::join!(read_live(engine, &container), networking::read_networks(engine, [&container]));
    let definition = current_definition(&container, live.as_ref());
    let mut details = describe(&container, &definition, live.as_ref(), &networks?, call.version);
    let volume_paths = live.and_then(|live| live.paths).map(|paths| paths.volumes).unwrap_or_default();
    // If the node has not reported the paths of the volumes, they are derived from its data directory.
    if volume_paths.is_empty() {
        engine.load_mountpoints(list_nodes_with_volumes(std::slice::from_ref(&container))).await;
    }
    details
        .insert("Mounts".to_owned(), json!(describe_mounts(&container, &engine.mountpoints, &volume_paths)));
    details.insert("ExecIDs".to_owned(), engine.execs.ids_of(&container.id()));
    if engine.scope == Scope::Cluster {
        let node = json!({ "Name": container.task.node, "ID": container.task.node_id });
        details.insert("Node".to_owned(), node);
    }
    if call.flag("size") {
        let sizes = super::sizes::read_sizes(engine).await?;
        details.insert("SizeRw".to_owned(), json!(sizes.bytes_of(&container)));
        details.insert("SizeRootFs".to_owned(), json!(sizes.total_bytes_of(&container)));
    }
    reply::json(StatusCode::OK, &details)
}

/// Reads the properties that only the node knows. Returns `None` if it cannot be reached.
pub(super) async fn read_live(engine: &Engine, container: &Container) -> Option<Live> {
    match request_live(engine, container).await {
        Ok(live) => Some(live),
        Err(error) => {
            tracing::debug!(task = container.task.name, %error, "cannot inspect a container");
            None
        }
    }
}

async fn request_live(engine: &Engine, container: &Container) -> Result<Live, ApiError> {
    let mut session = engine.interact(&container.task.id, What::Inspect(Inspect {})).await?;
    loop {
        match session.next_frame().await? {
            Frame::Live(live) => return Ok(live),
            Frame::Ended(_) => return Err(ApiError::internal("the node returned no properties")),
            _ => {}
        }
    }
}

/// Returns the current settings of a container. `docker update` changes them only on the node; the cluster
/// keeps the settings from the creation.
pub(super) fn current_definition(container: &Container, live: Option<&Live>) -> Definition {
    // `Lifecycle::request` holds an encoded definition.
    let changed_lifecycle = live.and_then(|live| live.changed.as_ref()?.lifecycle.as_ref());
    let changed_definition = changed_lifecycle.and_then(|lifecycle| Definition::decode(&lifecycle.request));
    changed_definition.or_else(|| container.definition()).unwrap_or_else(|| describe_spec(container.spec()))
}

/// Returns the settings of a container that no client of Docker has created, such as a task of a service.
fn describe_spec(spec: &v1::ContainerSpec) -> Definition {
    let list = |list: &Option<v1::StringList>| list.clone().map(|list| list.items);
    let config = Config {
        image: spec.image.clone(),
        entrypoint: list(&spec.entrypoint),
        cmd: list(&spec.command),
        env: Some(spec.environment.iter().map(|(name, value)| format!("{name}={value}")).collect()),
        labels: spec.labels.clone(),
        user: spec.user.clone().unwrap_or_default(),
        working_dir: spec.working_dir.clone().unwrap_or_default(),
        hostname: spec.hostname.clone().unwrap_or_default(),
        tty: spec.terminal.as_ref().is_some_and(|terminal| terminal.tty),
        open_stdin: spec.terminal.as_ref().is_some_and(|terminal| terminal.stdin_open),
        ..Config::default()
    };
    let host_config = HostConfig {
        network_mode: spec.network_mode.clone(),
        readonly_rootfs: spec.read_only,
        cap_add: Some(spec.cap_add.clone()),
        cap_drop: Some(spec.cap_drop.clone()),
        privileged: spec.isolation.as_ref().is_some_and(|isolation| isolation.privileged),
        init: Some(spec.init),
        ..HostConfig::default()
    };
    Definition { config, host_config, ..Definition::default() }
}

/// Returns the response without the mounts, execs, node and sizes, which `inspect` adds.
fn describe(
    container: &Container,
    definition: &Definition,
    live: Option<&Live>,
    networks: &Networks,
    version: ApiVersion,
) -> Map<String, Value> {
    let id = container.id();
    let mut config = definition.config.clone();
    // The default host name is the short id, except in the host's network.
    if config.hostname.is_empty() && definition.host_config.network_mode != "host" {
        config.hostname = if container.task.is_compose_container {
            choose_hostname(/* given */ None, &container.task.name)
        } else {
            ids::short(&id).to_owned()
        };
    }
    config.labels = container.labels();
    let command = definition.command_line();
    let mut host_config = add_default_settings(&definition.host_config);
    // A container that was created at a node's socket names a volume `data`. The cluster's endpoint shows it
    // as `data@node`.
    use_stored_names(&mut host_config, container);
    host_config.links = describe_links(container, definition);
    if let Some(live) = live.filter(|live| !live.log_driver.is_empty()) {
        // Show the driver that the node really uses. It is the node's default if the client has named none.
        host_config.log_config.driver.clone_from(&live.log_driver);
    }
    let paths = live.and_then(|live| live.paths.clone()).unwrap_or_default();
    // Only containers that a client of Docker has created have the image's id in their definition.
    let live_image_id = live.map_or("", |live| &live.image_id);
    let image_id = if definition.image_id.is_empty() { live_image_id } else { &definition.image_id };
    let details = json!({
        "Id": id,
        "Created": times::rfc3339(container.task.created),
        "Path": command.first().copied().unwrap_or_default(),
        "Args": command.get(1..).unwrap_or_default(),
        "State": describe_state(container, live),
        "Image": image_id,
        "ResolvConfPath": paths.resolv_conf,
        "HostnamePath": paths.hostname,
        "HostsPath": paths.hosts,
        "LogPath": paths.log,
        "Name": format!("/{}", container.name()),
        "RestartCount": container.task.container.as_ref().map_or(0, |state| state.restarts),
        "Driver": "overlay2",
        "Platform": "linux",
        "MountLabel": "",
        "ProcessLabel": "",
        "AppArmorProfile": live.map_or("", |live| &live.apparmor_profile),
        "HostConfig": host_config,
        "GraphDriver": { "Name": "overlay2", "Data": { "MergedDir": live.map_or("", |live| &live.rootfs) } },
        "Config": config,
        "NetworkSettings": describe_network_settings(container, definition, live, networks, version),
    });
    match details {
        Value::Object(details) => details,
        _ => Map::new(),
    }
}

/// Returns the links of a container in the default network, as `/DB:/WEB/ALIAS`. Tools such as Watchtower
/// parse this form. Returns `None` for a container in user-defined networks, where a link is only an
/// additional name.
fn describe_links(container: &Container, definition: &Definition) -> Option<Vec<String>> {
    let links = definition.host_config.links.as_ref()?;
    if !requested_networks(definition).is_empty() {
        return None;
    }
    let describe = |link: &String| {
        let (linked, alias) = parse_link(link);
        format!("/{linked}:/{}/{alias}", container.name())
    };
    Some(links.iter().map(describe).collect())
}

fn describe_state(container: &Container, live: Option<&Live>) -> Value {
    let status = container.status();
    let task = &container.task;
    let error: &str = match &task.container {
        // Only standalone containers have this state.
        Some(state) => &state.error,
        // If the cluster has stopped the task, the message is not an error.
        None if status == Status::Exited && task.state() != Some(TaskState::Shutdown) => &task.message,
        None => "",
    };
    let mut state = json!({
        "Status": container.show_state(),
        "Running": status.is_running() && !container.is_out_of_reach(),
        "Paused": status == Status::Paused,
        "Restarting": status == Status::Restarting,
        "OOMKilled": task.oom_killed,
        "Dead": false,
        "Pid": if status.is_running() { task.pid.unwrap_or(0) } else { 0 },
        "ExitCode": container.exit_code(),
        "Error": error,
        "StartedAt": times::rfc3339(if status == Status::Created { 0 } else { task.started.unwrap_or(0) }),
        "FinishedAt": times::rfc3339(container.finished()),
    });
    if !container.health().is_empty() {
        state["Health"] = describe_health(container.health(), live);
    }
    state
}

fn describe_health(status: &str, live: Option<&Live>) -> Value {
    let results = live.map(|live| live.health.as_slice()).unwrap_or_default();
    let results = results.iter().map(|result| {
        json!({
            "Start": times::rfc3339(result.started),
            "End": times::rfc3339(result.ended),
            "ExitCode": result.code,
            "Output": result.output,
        })
    });
    json!({
        "Status": status,
        "FailingStreak": live.map_or(0, |live| live.failing_streak),
        "Log": results.collect::<Vec<_>>(),
    })
}

/// Returns the settings with Docker's defaults, because tools expect them.
fn add_default_settings(host: &HostConfig) -> HostConfig {
    let mut host = host.clone();
    let defaults = [
        (&mut host.log_config.driver, "json-file"),
        (&mut host.restart_policy.name, "no"),
        (&mut host.network_mode, "bridge"),
        (&mut host.ipc_mode, "private"),
        (&mut host.cgroupns_mode, "private"),
        (&mut host.runtime, DEFAULT_RUNTIME),
    ];
    for (field, default) in defaults {
        if matches!(field.as_str(), "" | "default") {
            default.clone_into(field);
        }
    }
    if !host.privileged {
        let paths = |paths: &[&str]| Some(paths.iter().map(|path| (*path).to_owned()).collect());
        host.masked_paths = host.masked_paths.or_else(|| paths(&MASKED_PATHS));
        host.readonly_paths = host.readonly_paths.or_else(|| paths(&READONLY_PATHS));
    }
    // If the user has set no value, clients send a process limit of 0 and a negative swappiness. Both are
    // shown as null.
    host.pids_limit = host.pids_limit.filter(|limit| *limit != 0);
    host.memory_swappiness = host.memory_swappiness.filter(|swappiness| *swappiness >= 0);
    if host.shm_size == 0 {
        host.shm_size = DEFAULT_SHM_SIZE;
    }
    // Clients expect exactly a height and a width.
    if host.console_size.len() != 2 {
        host.console_size = vec![0, 0];
    }
    host
}

fn describe_network_settings(
    container: &Container,
    definition: &Definition,
    live: Option<&Live>,
    networks: &Networks,
    version: ApiVersion,
) -> Value {
    let endpoints =
        networking::describe_endpoints(container, networks, Some(Details { definition, live }), version);
    // The fields on the top level belong to the default network.
    let bridge = endpoints.get("bridge").cloned().unwrap_or_default();
    json!({
        "Bridge": "",
        "SandboxID": if container.is_running() { container.id() } else { String::new() },
        "SandboxKey": "",
        "Ports": networking::inspect_ports(container, definition),
        "HairpinMode": false,
        "LinkLocalIPv6Address": "",
        "LinkLocalIPv6PrefixLen": 0,
        "SecondaryIPAddresses": null,
        "SecondaryIPv6Addresses": null,
        "EndpointID": bridge.endpoint_id,
        "Gateway": bridge.gateway,
        "GlobalIPv6Address": "",
        "GlobalIPv6PrefixLen": 0,
        "IPAddress": bridge.ip_address,
        "IPPrefixLen": bridge.ip_prefix_len,
        "IPv6Gateway": "",
        "MacAddress": bridge.mac_address,
        "Networks": endpoints,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::{container::tests::container, spec::tests::definition};

    #[test]
    fn a_new_container_has_the_state_that_clients_expect() {
        let container = container("web", "created");
        let definition = definition(&json!({ "Image": "box", "Cmd": ["sh", "-c", "x"] }));
        let details = describe(&container, &definition, None, &Networks::new(), ApiVersion::MAX);
        let state = &details["State"];
        assert_eq!(
            (&state["Status"], &state["Running"], &state["ExitCode"]),
            (&json!("created"), &json!(false), &json!(0))
        );
        assert_eq!((&state["StartedAt"], &state["FinishedAt"]), (&json!(times::UNSET), &json!(times::UNSET)));
        assert!(state.get("Health").is_none());
        assert_eq!(
            (&details["Name"], &details["Path"], &details["Args"]),
            (&json!("/web"), &json!("sh"), &json!(["-c", "x"]))
        );
        assert_eq!(details["Config"]["Hostname"], json!(ids::short(&container.id())));
        let host = &details["HostConfig"];
        assert_eq!(
            (&host["LogConfig"]["Type"], &host["NetworkMode"]),
            (&json!("json-file"), &json!("bridge"))
        );
        assert_eq!(details["NetworkSettings"]["Ports"], json!({}));
    }

    #[test]
    fn results_of_the_health_check_are_shown() {
        let mut container = container("web", "running");
        if let Some(state) = &mut container.task.container {
            "unhealthy".clone_into(&mut state.health);
        }
        let result = v1::HealthResult { started: 1000, ended: 2000, code: 1, output: "no".to_owned() };
        let live = Live { health: vec![result], failing_streak: 4, ..Live::default() };
        let health = &describe_state(&container, Some(&live))["Health"];
        assert_eq!((&health["Status"], &health["FailingStreak"]), (&json!("unhealthy"), &json!(4)));
        assert_eq!(health["Log"][0]["ExitCode"], json!(1));
    }
}
