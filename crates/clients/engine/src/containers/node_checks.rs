//! Checks of settings that depend on the container's node: files that have to exist there, its number of
//! CPUs, and the features of its kernel.
//!
//! At a node's socket, the checks run before the container is created, as in Docker. At the cluster's
//! endpoint, the node is not chosen yet, so files and CPUs are not checked here, and the node reports the
//! problem later.

use std::path::{Path, PathBuf};

use wharf_proto::v1::{self, GetRequest, Kind, NodeDetails, mount};

use super::request::HostConfig;
use crate::{
    engine::{Engine, Scope},
    error::ApiError,
    system,
};

/// One CPU in the unit of `NanoCpus`.
const ONE_CPU: i64 = 1_000_000_000;

/// Rejects more CPUs than the node has.
pub(super) async fn check_cpus(engine: &Engine, host: &HostConfig) -> Result<(), ApiError> {
    let Scope::Node(node) = &engine.scope else { return Ok(()) };
    if host.nano_cpus <= 0 {
        return Ok(());
    }
    let request = GetRequest { kind: Kind::Node.into(), names: vec![node.clone()], ..GetRequest::default() };
    let capacity =
        engine.get::<v1::Node>(request).await?.into_iter().find_map(|node| Some(node.description?.nano_cpus));
    // The capacity is unknown until the node has reported it.
    match capacity {
        Some(nanos) if nanos > 0 => check_cpu_range(host.nano_cpus, nanos),
        _ => Ok(()),
    }
}

fn check_cpu_range(requested: i64, capacity: u64) -> Result<(), ApiError> {
    let capacity = i64::try_from(capacity).unwrap_or(i64::MAX);
    if (ONE_CPU / 100..=capacity).contains(&requested) {
        return Ok(());
    }
    let count = capacity / ONE_CPU;
    Err(ApiError::invalid(format!(
        "Range of CPUs is from 0.01 to {count}.00, as there are only {count} CPUs available"
    )))
}

/// Removes the settings that a node's kernel does not support. Returns Docker's warnings about them.
pub(super) async fn discard_unsupported(engine: &Engine, node: &str, host: &mut HostConfig) -> Vec<String> {
    let supports_nothing = NodeDetails {
        ignores_io_weight: true,
        ignores_io_device_weights: true,
        ignores_memory_tuning: true,
        ..NodeDetails::default()
    };
    // Ask the node only if the container has a setting that some node could ignore. Few containers have one.
    if node.is_empty() || discard_ignored(&supports_nothing, &mut host.clone()).is_empty() {
        return Vec::new();
    }
    // If the node does not answer, nothing is removed. The node then skips the unsupported settings when it
    // starts the container.
    let details = system::describe_node(engine, node).await.unwrap_or_default();
    discard_ignored(&details, host).into_iter().map(str::to_owned).collect()
}

/// Resets the settings that `node` would ignore, and returns a warning for each.
fn discard_ignored(node: &NodeDetails, host: &mut HostConfig) -> Vec<&'static str> {
    let mut warnings = Vec::new();
    if node.ignores_io_weight && host.blkio_weight != 0 {
        host.blkio_weight = 0;
        warnings.push(
            "Your kernel does not support Block I/O weight or the cgroup is not mounted. Weight discarded.",
        );
    }
    if node.ignores_io_device_weights
        && host.blkio_weight_device.as_ref().is_some_and(|weights| !weights.is_empty())
    {
        host.blkio_weight_device = None;
        warnings.push(
            "Your kernel does not support Block I/O weight_device or the cgroup is not mounted. Weight-device discarded.",
        );
    }
    // A swappiness of -1 means the kernel's default, so it needs no warning.
    if node.ignores_memory_tuning && matches!(host.memory_swappiness, Some(0..=100)) {
        host.memory_swappiness = None;
        warnings.push("Your kernel does not support memory swappiness: it needs cgroup v1. Memory swappiness discarded.");
    }
    if node.ignores_memory_tuning && host.oom_kill_disable == Some(true) {
        host.oom_kill_disable = None;
        warnings.push(
            "Your kernel does not support OomKillDisable: it needs cgroup v1. OomKillDisable discarded.",
        );
    }
    warnings
}

/// Rejects mounts and devices that do not exist on the node. A node's socket is served by its agent, so this
/// process can look at the node's files.
pub(super) async fn check_files(engine: &Engine, spec: &v1::ContainerSpec) -> Result<(), ApiError> {
    if engine.scope == Scope::Cluster {
        return Ok(());
    }
    for (path, message) in list_required_files(spec, &engine.socket) {
        // The node reports other errors, such as a missing permission, when it creates the container.
        if matches!(tokio::fs::try_exists(&path).await, Ok(false)) {
            return Err(ApiError::invalid(message));
        }
    }
    Ok(())
}

/// Returns the files that a container needs on its node, each with the error if it is missing. The texts are
/// Docker's, because clients derive their exit code from the ending of some of them.
fn list_required_files(spec: &v1::ContainerSpec, socket: &str) -> Vec<(PathBuf, String)> {
    let mut files = Vec::new();
    let mut require = |path: &str, message: String| files.push((Path::new(path).to_owned(), message));
    for mount in &spec.mounts {
        // The node creates two kinds of sources itself: those with `create_host_path`, and the socket that
        // replaces Docker's socket.
        if let Some(mount::Kind::Bind(bind)) = &mount.kind
            && !bind.create_host_path
            && bind.source != socket
        {
            let path = &bind.source;
            let message =
                format!("invalid mount config for type \"bind\": bind source path does not exist: {path}");
            require(path, message);
        }
    }
    for device in spec.devices.iter().flat_map(|devices| &devices.nodes) {
        let path = &device.source;
        let message = format!(
            "error gathering device information while adding custom device \"{path}\": no such file or directory"
        );
        require(path, message);
    }
    if let Some(limits) = &spec.block_io {
        let rates = [&limits.read_bps, &limits.write_bps, &limits.read_iops, &limits.write_iops];
        for device in rates.into_iter().flatten().chain(&limits.device_weights) {
            require(&device.path, format!("stat {}: no such file or directory", device.path));
        }
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_cpus_than_those_of_the_node_are_accepted() {
        let capacity = 2_000_000_000;
        assert!(
            check_cpu_range(2 * ONE_CPU, capacity).is_ok()
                && check_cpu_range(ONE_CPU / 100, capacity).is_ok()
        );
        assert!(check_cpu_range(ONE_CPU / 1000, capacity).is_err());
        let error = check_cpu_range(3 * ONE_CPU, capacity).unwrap_err().message;
        assert_eq!(error, "Range of CPUs is from 0.01 to 2.00, as there are only 2 CPUs available");
    }

    #[test]
    fn files_that_the_node_creates_are_not_required() {
        let bind = |source: &str, create_host_path: bool| v1::Mount {
            kind: Some(mount::Kind::Bind(v1::BindMount {
                source: source.to_owned(),
                create_host_path,
                propagation: None,
                recursive: String::new(),
            })),
            ..v1::Mount::default()
        };
        let device = v1::DeviceNode { source: "/dev/a".to_owned(), ..v1::DeviceNode::default() };
        let rate = v1::DeviceValue { path: "/dev/b".to_owned(), value: 1 };
        let spec = v1::ContainerSpec {
            mounts: vec![bind("/new", true), bind("/run/socket", false), bind("/srv", false)],
            devices: Some(v1::Devices { nodes: vec![device], ..v1::Devices::default() }),
            block_io: Some(v1::BlockIo { read_bps: vec![rate], ..v1::BlockIo::default() }),
            ..v1::ContainerSpec::default()
        };
        let files = list_required_files(&spec, "/run/socket");
        let paths: Vec<&str> = files.iter().filter_map(|(path, _)| path.to_str()).collect();
        assert_eq!(paths, ["/srv", "/dev/a", "/dev/b"]);
    }

    #[test]
    fn cgroup_v2_discards_the_tuning_of_memory_with_warnings() {
        let tuned =
            HostConfig { memory_swappiness: Some(0), oom_kill_disable: Some(true), ..HostConfig::default() };
        assert!(discard_ignored(&NodeDetails::default(), &mut tuned.clone()).is_empty());
        let node = NodeDetails { ignores_memory_tuning: true, ..NodeDetails::default() };
        let mut host = tuned;
        assert_eq!(discard_ignored(&node, &mut host).len(), 2);
        assert_eq!((host.memory_swappiness, host.oom_kill_disable), (None, None));
        // `docker run` sends these values without any option.
        let mut plain = HostConfig { memory_swappiness: Some(-1), oom_kill_disable: Some(false), ..host };
        assert!(discard_ignored(&node, &mut plain).is_empty());
    }
}
