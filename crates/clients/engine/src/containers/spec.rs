//! Converts the settings of a container from Docker's form (`Definition`) to a task template. The functions
//! are pure: the caller has already looked up the image, networks and other containers (`References`).

mod health;
mod isolation;
mod limits;
mod links;
mod mounts;
mod networks;
mod placement;
mod ports;
mod unsupported;
mod values;

use std::collections::{BTreeMap, BTreeSet};

use wharf_model::{LogDriver, ids::Millis};
use wharf_proto::v1::{self, TaskTemplate};
use wharf_units::parse_bytes;

use super::{
    container::Container,
    definition::Definition,
    request::{Config, HostConfig, LogConfig},
};
use crate::{
    engine::Scope,
    error::{ApiError, reject_if},
};

pub(crate) use health::convert_health_check;
pub(super) use isolation::parse_namespace_owner;
pub(crate) use limits::convert_ulimits;
pub(super) use limits::{convert_kernel_settings, convert_scheduler_limits};
pub(super) use links::{parse_address_links, parse_link, replace_named_links};
pub(super) use mounts::parse_volumes_from;
pub(crate) use mounts::{convert_mount, find_defined_volumes};
pub(crate) use networks::convert_endpoint;
pub(super) use networks::{is_predefined, requested_networks};
pub(super) use wharf_model::{MASKED_PATHS, READONLY_PATHS};

/// Time between the stop signal and SIGKILL, as in Docker.
const STOP_TIMEOUT: Millis = Millis::from_secs(10);
/// Longest time between the stop signal and SIGKILL. Containers without a limit get it.
const MAX_STOP_TIMEOUT: Millis = Millis::from_days(365);

/// Objects of the cluster to which a request refers.
pub(super) struct References<'a> {
    /// Containers that the endpoint manages: the containers of one node or of the cluster.
    pub(super) scope: &'a Scope,
    /// Path on nodes of a socket that serves this endpoint. Containers get it when they mount Docker's
    /// socket.
    pub(super) socket: &'a str,
    /// Full names of networks, by the names or ids in the request.
    pub(super) networks: BTreeMap<String, String>,
    /// Other containers, by the names or ids in the request.
    pub(super) containers: BTreeMap<String, Container>,
}

/// Container that the cluster can create.
#[derive(Debug, Default)]
pub(super) struct ConvertedRequest {
    pub(super) template: TaskTemplate,
    /// Other containers that must be on the same node, by full name of the service.
    pub(super) beside: BTreeSet<String>,
    /// Label (`KEY=VALUE`) of other containers that should be on the same node, if possible. It is empty if
    /// there is no preference.
    pub(super) near: String,
    /// Volumes that have to exist before the container is created, by name.
    pub(super) volumes: BTreeMap<String, v1::VolumeSpec>,
    /// Settings without effect, for the user.
    pub(super) warnings: Vec<String>,
}

impl References<'_> {
    /// Returns a container that the request refers to.
    fn container(&self, name: &str) -> Result<&Container, ApiError> {
        self.containers.get(name).ok_or_else(|| ApiError::not_found(format!("No such container: {name}")))
    }
}

/// Converts the settings of a container. `image` is the name that nodes use for its image.
///
/// # Errors
/// If a setting is invalid or not supported. The message names it.
pub(super) fn convert_request(
    definition: &Definition,
    image: String,
    references: &References<'_>,
) -> Result<ConvertedRequest, ApiError> {
    let Definition { config, host_config: host, .. } = definition;
    values::check(config, host)?;
    let mut converted =
        ConvertedRequest { warnings: unsupported::check(host)?, ..ConvertedRequest::default() };
    reject_if(definition.command_line().is_empty(), "no command specified")?;
    if !config.working_dir.is_empty() && !config.working_dir.starts_with('/') {
        return Err(ApiError::invalid(format!(
            "the working directory '{}' is invalid, it needs to be an absolute path",
            config.working_dir
        )));
    }
    let summary = serde_json::to_vec(&definition.summary())
        .map_err(|error| ApiError::internal(format!("cannot encode the container: {error}")))?;
    let mut container = v1::ContainerSpec {
        image,
        entrypoint: Some(v1::StringList { items: config.entrypoint.clone().unwrap_or_default() }),
        command: Some(v1::StringList { items: config.cmd.clone().unwrap_or_default() }),
        environment: parse_environment(config.env.as_deref().unwrap_or_default()),
        labels: config.labels.clone(),
        user: Some(config.user.clone()),
        working_dir: non_empty(&config.working_dir),
        hostname: non_empty(&config.hostname),
        domainname: non_empty(&config.domainname),
        stop_signal: non_empty(&config.stop_signal),
        stop_grace_period: convert_stop_timeout(config),
        terminal: Some(convert_terminal(config, host)),
        healthcheck: config.healthcheck.as_ref().map(convert_health_check).transpose()?,
        // A `lifecycle` marks the container as standalone. It also stores the settings in Docker's form:
        // `request` for `docker inspect`, and `summary` for `docker ps`.
        lifecycle: Some(v1::Lifecycle {
            request: definition.encode()?.into(),
            summary: summary.into(),
            image_name: config.image.clone(),
            ..convert_restart_policy(host)?
        }),
        ..v1::ContainerSpec::default()
    };
    set_host_settings(&mut container, host)?;
    converted.warnings.extend(super::log_config::list_warnings(&host.log_config));
    // Namespaces, volumes and links can tie the container to the node of other containers, so the following
    // functions add to `converted.beside`.
    isolation::set_isolation(&mut container, host, references, &mut converted.beside)?;
    let mounts = mounts::convert_mounts(definition, references, &mut converted.beside)?;
    container.mounts = mounts.mounts;
    converted.volumes = mounts.volumes;
    networks::set_networks(&mut container, definition, references, &mut converted.beside)?;
    let ports = ports::convert_ports(config, host, references.scope)?;
    if networks::can_publish_ports(&container) {
        container.ports = ports;
    } else if !ports.is_empty() {
        converted.warnings.push("Published ports are discarded when using host network mode".to_owned());
    }
    let placement = placement::create_placement(config, references.scope)?;
    converted.near = placement::find_project_label(config, references.scope);
    converted.template = TaskTemplate {
        resources: Some(convert_scheduler_limits(host)?),
        placement: Some(placement),
        container: Some(container),
        ..TaskTemplate::default()
    };
    Ok(converted)
}

/// Converts the fields of `HostConfig` that do not refer to other containers, networks or volumes.
fn set_host_settings(container: &mut v1::ContainerSpec, host: &HostConfig) -> Result<(), ApiError> {
    let list = |list: &Option<Vec<String>>| list.clone().unwrap_or_default();
    container.init = host.init.unwrap_or(false);
    container.read_only = host.readonly_rootfs;
    container.cap_add = list(&host.cap_add);
    container.cap_drop = list(&host.cap_drop);
    container.group_add = list(&host.group_add);
    container.sysctls.clone_from(&host.sysctls);
    container.annotations.clone_from(&host.annotations);
    container.runtime = non_empty(&host.runtime).filter(|runtime| runtime != DEFAULT_RUNTIME);
    container.ulimits = convert_ulimits(host.ulimits.as_deref().unwrap_or_default());
    container.kernel_settings = Some(convert_kernel_settings(host)?);
    container.block_io = Some(limits::convert_block_io(host));
    container.logging = Some(convert_log_config(&host.log_config)?);
    container.dns = Some(v1::Dns {
        servers: list(&host.dns),
        search: list(&host.dns_search),
        options: list(&host.dns_options),
    });
    Ok(())
}

/// Name of the runtime in Docker that stands for the node's default.
pub(super) const DEFAULT_RUNTIME: &str = "runc";

/// Parses `NAME=VALUE`. As in Docker, the last value of a variable applies.
pub(crate) fn parse_environment(variables: &[String]) -> BTreeMap<String, String> {
    let pairs = variables.iter().filter_map(|variable| variable.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Returns the time between the stop signal and SIGKILL in milliseconds.
fn convert_stop_timeout(config: &Config) -> u64 {
    match config.stop_timeout.map(u64::try_from) {
        None => STOP_TIMEOUT.0,
        Some(Ok(seconds)) => seconds.saturating_mul(1000).min(MAX_STOP_TIMEOUT.0),
        // A negative value means that there is no limit.
        Some(Err(_)) => MAX_STOP_TIMEOUT.0,
    }
}

fn convert_terminal(config: &Config, host: &HostConfig) -> v1::Terminal {
    let size = |index: usize| host.console_size.get(index).copied().unwrap_or_default();
    v1::Terminal {
        tty: config.tty,
        stdin_open: config.open_stdin,
        // Docker's clients attach before they start the container, so its output need not wait for them.
        awaits_client: false,
        rows: size(0),
        columns: size(1),
    }
}

/// Converts the restart policy.
pub(super) fn convert_restart_policy(host: &HostConfig) -> Result<v1::Lifecycle, ApiError> {
    let policy = &host.restart_policy;
    let restart = match policy.name.as_str() {
        "" => "no",
        name @ ("no" | "always" | "unless-stopped" | "on-failure") => name,
        name => {
            return Err(ApiError::invalid(format!(
                "invalid restart policy '{name}': use 'no', 'always', 'on-failure', or 'unless-stopped'"
            )));
        }
    };
    let max_retries = u32::try_from(policy.maximum_retry_count)
        .map_err(|_| ApiError::invalid("invalid restart policy: maximum retry count cannot be negative"))?;
    if max_retries > 0 && restart != "on-failure" {
        return Err(ApiError::invalid(
            "invalid restart policy: maximum retry count can only be used with 'on-failure'",
        ));
    }
    if host.auto_remove && restart != "no" {
        return Err(ApiError::invalid("can't create 'AutoRemove' container with restart policy"));
    }
    Ok(v1::Lifecycle { restart: restart.to_owned(), max_retries, ..v1::Lifecycle::default() })
}

/// Converts the log driver and its options. `max-size` and `max-file` become fields of their own.
pub(crate) fn convert_log_config(config: &LogConfig) -> Result<v1::LogConfig, ApiError> {
    let driver = config.driver.as_str();
    if !driver.is_empty() && driver.parse::<LogDriver>().is_err() {
        return Err(ApiError::invalid(format!(
            "error looking up logging plugin {driver}: plugin {driver:?} not found"
        )));
    }
    let mut options = super::log_config::normalise_options(config)?;
    let invalid =
        |name: &str, value: &str| ApiError::invalid(format!("LogConfig: invalid value {value:?} for {name}"));
    // In Docker, -1 means an unlimited file. Wharf does not support that, and uses its default size.
    let max_size = match options.remove("max-size").as_deref() {
        None | Some("-1") => DEFAULT_LOG_SIZE,
        Some(size) => parse_bytes(size).map_err(|_| invalid("max-size", size))?,
    };
    let max_file = match options.remove("max-file") {
        None => DEFAULT_LOG_FILES,
        Some(count) => count.parse().map_err(|_| invalid("max-file", &count))?,
    };
    Ok(v1::LogConfig { max_size, max_file, driver: non_empty(driver), options })
}

/// Wharf's limits for logs, because Docker's default is an unlimited file.
const DEFAULT_LOG_SIZE: u64 = 10 << 20;
const DEFAULT_LOG_FILES: u32 = 3;

/// Returns a text, or `None` if it is empty.
pub(crate) fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

#[cfg(test)]
pub(super) mod tests;
