//! Creates the spec of a container for the runtime, from the task that a controller has assigned and the
//! configuration of its image. The functions are pure: the caller provides what the node has created.

mod files;
mod health;
mod isolation;
mod limits;
mod log_drivers;
mod log_fields;
mod logging;
mod mounts;
mod pre_start;
mod process;
mod tool;

use std::path::{Path, PathBuf};

use thiserror::Error;
use wharf_image::ImageConfig;
use wharf_model::{ContainerSpec, NetworkMode};
use wharf_runtime::spec as runtime;
use wharf_units::parse_signal;

pub use files::{
    adapt_resolv_conf, create_hosts_file, create_network_resolv_conf, format_extra_hosts, remove_hosts,
    replace_host_address,
};
pub use health::find_health_check;
pub use isolation::check_user_namespace;
pub use limits::{choose_cgroup_limits, convert_ulimit};
pub use log_fields::LogContext;
pub use logging::create_log_options;
pub(crate) use mounts::replace_cluster_socket;
pub use mounts::{
    MountRequest, MountSource, anonymous_volumes_dir, list_mount_requests, list_task_mounts, volume_data_dir,
};
pub(crate) use pre_start::{create_step_container, describe_step};
pub use process::{build_environment, choose_command};
pub(crate) use tool::{create_tool_container, parse_process_user};
pub use wharf_model::choose_hostname;

use crate::tasks::task::TaskAssignment;

/// Reason why a task cannot run on this node. A retry would fail too.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct SpecError(pub String);

impl SpecError {
    fn new(field: &str, reason: impl std::fmt::Display) -> Self {
        SpecError(format!("{field}: {reason}"))
    }
}

/// Resources that the node has created for a container.
#[derive(Debug, Clone)]
pub struct NodeContext<'a> {
    /// Mounted root filesystem.
    pub rootfs: &'a Path,
    /// Network namespace; `None` for the node's own.
    pub netns: Option<&'a Path>,
    /// Directory with the files `hosts`, `resolv.conf` and `hostname`.
    pub files: &'a Path,
    /// Bind mounts, volumes and tmpfs mounts.
    pub mounts: Vec<runtime::Mount>,
    /// Parent of the container's cgroup.
    pub cgroup_parent: &'a str,
    /// Name of the node.
    pub node: &'a str,
    /// Range of the node's ids to which the container's users are mapped; `None` if the container uses the
    /// node's ids.
    pub users: Option<runtime::IdRange>,
}

/// Empty file in the root directory of each container, by which programs detect that they run in one.
pub const CONTAINER_MARK: &str = ".dockerenv";
/// Name of the file that is mounted as `/etc/hosts` of a container.
pub const HOSTS: &str = "hosts";
/// Name of the file that is mounted as `/etc/resolv.conf` of a container.
pub const RESOLV_CONF: &str = "resolv.conf";
/// Name of the file that is mounted as `/etc/hostname` of a container.
pub const HOSTNAME: &str = "hostname";

/// Creates the spec of a task's container.
///
/// # Errors
/// If the task or the image contains something that cannot run.
pub fn create_container_spec(
    task: &TaskAssignment,
    spec: &ContainerSpec,
    image: &ImageConfig,
    context: NodeContext<'_>,
) -> Result<runtime::ContainerSpec, SpecError> {
    let args = choose_command(spec, image)?;
    let mut container = runtime::ContainerSpec::new(task.id.to_string(), context.rootfs, args);
    let working_dir = spec.working_dir.as_deref().unwrap_or(&image.working_dir);
    container.cwd = PathBuf::from("/").join(working_dir);
    container.env = build_environment(task, spec, image, context.node);
    let user = spec.user.as_deref().unwrap_or(&image.user);
    if !user.is_empty() {
        container.user = runtime::User::Name(user.to_owned());
    }
    // A container in the node's network or UTS namespace has the node's host name, unless its spec contains a
    // host name.
    let shares_node_name = spec.network_mode == NetworkMode::Host || spec.isolation.host_uts;
    container.hostname = if shares_node_name && spec.hostname.is_none() {
        None
    } else {
        Some(choose_hostname(spec.hostname.as_deref(), &task.name))
    };
    container.network = match (&spec.network_mode, context.netns) {
        (NetworkMode::Host, _) => runtime::Network::Host,
        (NetworkMode::Bridge, Some(path)) => runtime::Network::Path(path.to_owned()),
        // `Bridge` without a namespace does not occur, because the caller always creates one for that mode.
        (NetworkMode::Bridge | NetworkMode::None, _) => runtime::Network::Isolated,
    };
    container.read_only = spec.read_only;
    container.mounts = context.mounts;
    container.sysctls.clone_from(&spec.sysctls);
    isolation::set_isolation(&mut container, spec);
    limits::set_limits(&mut container, task, spec)?;
    container.cgroup_parent = context.cgroup_parent.to_owned();
    container.init = spec.init;
    container.users = context.users;
    container.hosts_file = Some(context.files.join(HOSTS));
    container.resolv_conf_file = Some(context.files.join(RESOLV_CONF));
    container.hostname_file = container.hostname.is_some().then(|| context.files.join(HOSTNAME));
    // Labels are not passed as annotations, because OCI runtimes act on some annotations, and the author of
    // an image chooses its labels. `crun`, for example, lets an annotation replace the seccomp filter.
    container.annotations.clone_from(&spec.annotations);
    container.annotations.extend([
        ("wharf.stack".to_owned(), task.stack.clone()),
        ("wharf.service".to_owned(), task.service.clone()),
        ("wharf.task".to_owned(), task.id.to_string()),
        ("wharf.task.name".to_owned(), task.name.clone()),
        ("wharf.slot".to_owned(), task.slot.to_string()),
    ]);
    Ok(container)
}

/// Returns the signal that asks the container to stop.
///
/// # Errors
/// If the given signal does not exist.
pub fn find_stop_signal(spec: &ContainerSpec, image: &ImageConfig) -> Result<i32, SpecError> {
    let text = spec.stop_signal.as_deref().unwrap_or(&image.stop_signal);
    if text.is_empty() {
        return Ok(libc::SIGTERM);
    }
    parse_signal(text).map_err(|error| SpecError::new("stop_signal", error))
}

/// Returns the hardware address for the container's network interface, if the task specifies one.
///
/// # Errors
/// If it is not valid, or the container has no interface of its own.
pub fn parse_mac_address(spec: &ContainerSpec) -> Result<Option<[u8; 6]>, SpecError> {
    let Some(text) = &spec.mac_address else { return Ok(None) };
    if spec.network_mode != NetworkMode::Bridge {
        return Err(SpecError::new("mac_address", "the container has no network interface of its own"));
    }
    // Controllers have checked the form already, so this only converts the digits.
    let octets: Vec<u8> = text.split(':').filter_map(|pair| u8::from_str_radix(pair, 16).ok()).collect();
    let address = octets.try_into();
    address
        .map(Some)
        .map_err(|_| SpecError::new("mac_address", format!("{text:?} is not a hardware address")))
}

#[cfg(test)]
mod tests;
