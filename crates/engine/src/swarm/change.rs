//! Applies a Swarm service spec from a Docker client to Wharf's own spec (`v1::ServiceSpec`).
//!
//! Docker's clients update a service by reading its whole spec, changing a field, and sending everything
//! back. Docker's format cannot express all of Wharf's settings, so converting the whole spec would lose
//! some. The functions here compare `before`, the spec that the API has shown, with `after`, the spec that
//! the client has sent, and convert only the settings that differ. For a new service, `before` is the
//! description of `new_spec`.

mod container;
mod mounts;
mod schedule;

use wharf_cluster::{
    ids::{Millis, NodeId},
    model::{self, Comparison, Constraint, NodeProperty},
};
use wharf_proto::v1::{self, service_spec::Mode as WharfMode};

use super::{
    describe::{NANOS_PER_MILLI, convert_device_request, convert_spec, describe_port},
    posted,
    references::{FoundNetwork, References},
    schema::{
        Amounts, EndpointSpec, GenericResource, Mode, NetworkAttachment, Placement, Port, RestartPolicy,
        ServiceSpec, TaskSpec, UpdateConfig,
    },
};
use crate::{
    containers::{LogConfig, convert_log_config},
    error::{ApiError, reject_if},
    ids,
};

pub(super) use mounts::new_volumes;

/// Time between the stop signal and SIGKILL, as in Docker.
const STOP_TIMEOUT: Millis = Millis::from_secs(10);
/// Smallest amount of memory that services can request, as in Docker.
const MIN_MEMORY: u64 = 4 << 20;
/// Kinds of devices that names of generic resources mean.
const DEVICE_KINDS: [(&str, &str); 3] =
    [("gpu", "gpu"), ("nvidia-gpu", "nvidia.com/gpu"), ("amd-gpu", "amd.com/gpu")];

/// Objects to which a spec refers.
pub(super) struct Context<'a> {
    pub(super) references: &'a References,
    /// Path on nodes of a socket that serves this endpoint.
    pub(super) socket: &'a str,
    /// Name under which nodes pull the new image; empty if the image stays.
    pub(super) image: String,
}

/// Returns the spec of a new service without any settings.
pub(super) fn new_spec() -> v1::ServiceSpec {
    let mut spec = v1::ServiceSpec::from(&model::ServiceSpec::default());
    let container = spec.template.get_or_insert_default().container.get_or_insert_default();
    container.stop_grace_period = STOP_TIMEOUT.0;
    // Programs such as sudo gain privileges unless the request forbids it.
    container.isolation = Some(v1::Isolation { no_new_privileges: Some(false), ..v1::Isolation::default() });
    spec
}

/// Returns a spec in the form in which the cluster stores it. Its field `posted` contains what the client
/// wrote, because clients expect to read it again.
///
/// # Errors
/// If a setting is invalid.
pub(super) fn complete_spec(
    full_name: &str,
    spec: v1::ServiceSpec,
    mut written: ServiceSpec,
    references: &References,
) -> Result<v1::ServiceSpec, ApiError> {
    let model = model::ServiceSpec::try_from(spec).map_err(|error| ApiError::invalid(error.to_string()))?;
    let mut spec = v1::ServiceSpec::from(&model);
    let shown = convert_spec(full_name, &spec, references);
    // Clients need the number of tasks, which requests may omit.
    written.mode = schedule::find_shown_mode(&written).unwrap_or_else(|| shown.mode.clone());
    spec.posted = posted::encode(&shown, &written)?;
    Ok(spec)
}

/// Replaces names of networks by their ids, which clients expect to read.
pub(super) fn set_network_ids(spec: &mut ServiceSpec, references: &References) -> Result<(), ApiError> {
    for network in spec.networks.iter_mut().chain(&mut spec.task_template.networks) {
        network.target = match references.find_network(&network.target)? {
            FoundNetwork::Cluster(name) => references.network_id(&name),
            FoundNetwork::Predefined(name) => references.network_id(name),
        };
    }
    Ok(())
}

/// Applies the differences between two specs of a client to Wharf's spec. Returns warnings for the user.
///
/// # Errors
/// If a setting is invalid or not supported. The message names it.
pub(super) fn apply_changes(
    spec: &mut v1::ServiceSpec,
    before: &ServiceSpec,
    after: &ServiceSpec,
    context: &Context<'_>,
) -> Result<Vec<String>, ApiError> {
    let task = &after.task_template;
    if task.plugin_spec.is_some() || !matches!(task.runtime.as_str(), "" | "container") {
        return Err(ApiError::invalid("TaskTemplate.Runtime: only containers are supported by Wharf"));
    }
    if before.mode != after.mode {
        spec.mode = Some(convert_mode(&after.mode)?);
    }
    if before.labels != after.labels {
        spec.labels.clone_from(&after.labels);
    }
    if before.update_config != after.update_config {
        spec.update =
            convert_update_config("UpdateConfig", after.update_config.as_ref(), spec.update.as_ref())?;
    }
    if before.rollback_config != after.rollback_config {
        spec.rollback =
            convert_update_config("RollbackConfig", after.rollback_config.as_ref(), spec.rollback.as_ref())?;
    }
    let template = spec.template.get_or_insert_default();
    let container = template.container.get_or_insert_default();
    if before.endpoint_spec != after.endpoint_spec {
        let endpoint = after.endpoint_spec.clone().unwrap_or_default();
        container.ports = convert_ports(&endpoint, &container.ports)?;
        spec.endpoint_mode = endpoint.mode;
    }
    if requested_networks(before) != requested_networks(after) {
        set_networks(container, requested_networks(after), context.references)?;
    }
    let mut warnings = change_template(template, &before.task_template, task, context)?;
    if before.endpoint_spec != after.endpoint_spec && !spec.allowed_sources.is_empty() {
        warnings.push(
            "x-wharf-allow of this service still applies: its ports are closed to all other addresses"
                .to_owned(),
        );
    }
    let priority = after.labels.get(model::PRIORITY_LABEL);
    if before.labels.get(model::PRIORITY_LABEL) != priority {
        let parsed = priority.map(|text| model::parse_priority(text)).transpose();
        let parsed =
            parsed.map_err(|error| ApiError::invalid(format!("label {}: {error}", model::PRIORITY_LABEL)))?;
        template.placement.get_or_insert_default().priority = parsed.unwrap_or(0);
    }
    warnings.extend(schedule::apply_labels(spec, before, after)?);
    Ok(warnings)
}

fn change_template(
    template: &mut v1::TaskTemplate,
    before: &TaskSpec,
    after: &TaskSpec,
    context: &Context<'_>,
) -> Result<Vec<String>, ApiError> {
    let mut warnings = Vec::new();
    // Tasks are replaced when this counter changes.
    template.restarted = after.force_update;
    if before.restart_policy != after.restart_policy {
        template.restart = Some(convert_restart_policy(after.restart_policy.clone().unwrap_or_default())?);
    }
    if before.placement != after.placement {
        // Docker's API has no fields for these settings, so they stay.
        let v1::Placement { strategy, priority, affinities, .. } =
            template.placement.take().unwrap_or_default();
        let placement = convert_placement(&after.placement.clone().unwrap_or_default(), &mut warnings)?;
        template.placement = Some(v1::Placement { strategy, priority, affinities, ..placement });
    }
    let container = template.container.get_or_insert_default();
    if before.resources != after.resources {
        let resources = after.resources.clone().unwrap_or_default();
        let limits = resources.limits.unwrap_or_default();
        let reservations = resources.reservations.unwrap_or_default();
        template.resources = Some(v1::Resources {
            limits: Some(convert_amounts("Limits", &limits)?),
            // Docker's -1 and Wharf's 0 mean no limit.
            pids_limit: u64::try_from(limits.pids).unwrap_or(0),
            reservations: Some(convert_amounts("Reservations", &reservations)?),
        });
        set_devices(container, &reservations.generic_resources)?;
    }
    if before.log_driver != after.log_driver {
        let driver = after.log_driver.clone().unwrap_or_default();
        container.logging =
            Some(convert_log_config(&LogConfig { driver: driver.name, config: driver.options })?);
    }
    let wanted = after.container_spec.as_ref();
    let wanted = wanted.ok_or_else(|| ApiError::invalid("TaskTemplate.ContainerSpec is missing"))?;
    container::apply_changes(container, &before.container_spec.clone().unwrap_or_default(), wanted, context)?;
    Ok(warnings)
}

fn convert_mode(mode: &Mode) -> Result<WharfMode, ApiError> {
    let count = |name: &str, count: u64| {
        u32::try_from(count).map_err(|_| ApiError::invalid(format!("Mode.{name}: {count} is too large")))
    };
    Ok(match mode {
        Mode { replicated, global: None, replicated_job: None, global_job: None } => {
            let replicas = replicated.as_ref().and_then(|mode| mode.replicas).unwrap_or(1);
            WharfMode::Replicated(v1::Replicated { replicas: count("Replicas", replicas)? })
        }
        Mode { replicated: None, global: Some(_), replicated_job: None, global_job: None } => {
            WharfMode::Global(v1::Global {})
        }
        Mode { replicated: None, global: None, replicated_job: None, global_job: Some(_) } => {
            WharfMode::GlobalJob(v1::GlobalJob {})
        }
        Mode { replicated: None, global: None, replicated_job: Some(job), global_job: None } => {
            let concurrent = job.max_concurrent.unwrap_or(1);
            WharfMode::ReplicatedJob(v1::ReplicatedJob {
                completions: count("TotalCompletions", job.total_completions.unwrap_or(concurrent))?,
                concurrent: count("MaxConcurrent", concurrent)?,
            })
        }
        _ => return Err(ApiError::invalid("must specify only one service mode")),
    })
}

/// Converts settings of updates or rollbacks. `known` contains the current ones, if the service exists.
fn convert_update_config(
    field: &str,
    config: Option<&UpdateConfig>,
    known: Option<&v1::UpdateConfig>,
) -> Result<Option<v1::UpdateConfig>, ApiError> {
    let Some(config) = config else { return Ok(None) };
    if !(0.0..=1.0).contains(&config.max_failure_ratio) {
        return Err(ApiError::invalid(format!("{field}: MaxFailureRatio must lie between 0 and 1")));
    }
    let monitor = match config.monitor {
        0 => model::UpdateConfig::default().monitor.0,
        monitor => to_millis(&format!("{field}.Monitor"), monitor)?,
    };
    Ok(Some(v1::UpdateConfig {
        parallelism: u32::try_from(config.parallelism).unwrap_or(0),
        delay: to_millis(&format!("{field}.Delay"), config.delay)?,
        failure_action: config.failure_action.clone(),
        monitor,
        // A request cannot show that the user has chosen the time: `docker service create` also sends the
        // default if the user has set any other option of updates. So the flag only survives if it was set
        // and the time is unchanged.
        monitor_chosen: known.is_some_and(|known| known.monitor_chosen && known.monitor == monitor),
        max_failure_ppm: (config.max_failure_ratio * 1_000_000.0).round() as u32,
        order: config.order.clone(),
    }))
}

fn convert_restart_policy(policy: RestartPolicy) -> Result<v1::RestartPolicy, ApiError> {
    let default = model::RestartPolicy::default();
    let time = |field: &str, nanos: Option<i64>, default: Millis| {
        nanos.map_or(Ok(default.0), |nanos| to_millis(&format!("RestartPolicy.{field}"), nanos))
    };
    // In Docker's API, 0 means no limit.
    let max_attempts = policy.max_attempts.filter(|attempts| *attempts > 0);
    Ok(v1::RestartPolicy {
        delay: time("Delay", policy.delay, default.delay)?,
        max_attempts: max_attempts.map(|attempts| u32::try_from(attempts).unwrap_or(u32::MAX)),
        window: time("Window", policy.window, default.window)?,
        condition: policy.condition,
    })
}

fn convert_amounts(field: &str, amounts: &Amounts) -> Result<v1::Reservation, ApiError> {
    let positive = |name: &str, value: i64| {
        u64::try_from(value)
            .map_err(|_| ApiError::invalid(format!("Resources.{field}.{name} must not be negative")))
    };
    let memory = positive("MemoryBytes", amounts.memory_bytes)?;
    if memory > 0 && memory < MIN_MEMORY {
        return Err(ApiError::invalid(format!("invalid memory value {memory}: Must be at least 4MiB")));
    }
    Ok(v1::Reservation { nano_cpus: positive("NanoCPUs", amounts.nano_cpus)?, memory })
}

/// Replaces the requests for devices, except requests that the API cannot express.
fn set_devices(container: &mut v1::ContainerSpec, resources: &[GenericResource]) -> Result<(), ApiError> {
    let devices = container.devices.get_or_insert_default();
    devices.requests.retain(|request| convert_device_request(request).is_none());
    for resource in resources {
        let request = match (&resource.named_resource_spec, &resource.discrete_resource_spec) {
            (Some(named), _) => v1::DeviceRequest {
                name: format!("{}={}", find_device_kind(&named.kind)?, named.value),
                ..v1::DeviceRequest::default()
            },
            (None, Some(discrete)) => v1::DeviceRequest {
                kind: find_device_kind(&discrete.kind)?,
                count: Some(u32::try_from(discrete.value).unwrap_or(0)),
                ..v1::DeviceRequest::default()
            },
            (None, None) => continue,
        };
        devices.requests.push(request);
    }
    Ok(())
}

fn find_device_kind(name: &str) -> Result<String, ApiError> {
    let known = DEVICE_KINDS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    match known {
        Some((_, kind)) => Ok((*kind).to_owned()),
        None if name.contains('/') => Ok(name.to_owned()),
        None => Err(ApiError::invalid(format!(
            "GenericResources: {name:?} is not supported by Wharf: use gpu, or the name of a device such as nvidia.com/gpu"
        ))),
    }
}

fn convert_placement(placement: &Placement, warnings: &mut Vec<String>) -> Result<v1::Placement, ApiError> {
    let mut constraints = Vec::new();
    for text in &placement.constraints {
        let constraint: Constraint =
            text.parse().map_err(|error| ApiError::invalid(format!("Placement: {error}")))?;
        if is_for_managers(&constraint) {
            // Such a constraint is for services that need this API. In Docker, only managers have it; in
            // Wharf, every node does.
            warnings.push(format!(
                "constraint {text} is ignored: tasks run on all nodes, also on those without a controller"
            ));
            continue;
        }
        constraints.push(with_node_id(constraint).to_string());
    }
    let spread = placement.preferences.iter().filter_map(|preference| preference.spread.as_ref());
    // An entry with an empty value matches any platform, so the list then restricts nothing.
    let allows_any_platform =
        placement.platforms.iter().any(|platform| platform.os.is_empty() || platform.architecture.is_empty());
    let required_platforms: &[_] = if allows_any_platform { &[] } else { &placement.platforms };
    let platforms = required_platforms.iter().map(|platform| v1::Platform {
        os: platform.os.clone(),
        architecture: match platform.architecture.as_str() {
            "x86_64" => "amd64".to_owned(),
            "aarch64" => "arm64".to_owned(),
            other => other.to_owned(),
        },
    });
    Ok(v1::Placement {
        constraints,
        spread: spread.map(|spread| spread.spread_descriptor.clone()).collect(),
        max_replicas_per_node: u32::try_from(placement.max_replicas).unwrap_or(u32::MAX),
        platforms: platforms.collect(),
        ..v1::Placement::default()
    })
}

/// Returns whether a constraint excludes workers, such as `node.role==manager` or `node.role!=worker`.
fn is_for_managers(constraint: &Constraint) -> bool {
    let is_worker = constraint.value.eq_ignore_ascii_case("worker");
    let excludes_workers = if constraint.comparison == Comparison::Equal { !is_worker } else { is_worker };
    constraint.key == NodeProperty::Role && excludes_workers
}

/// Replaces Docker's id of a node by Wharf's.
fn with_node_id(constraint: Constraint) -> Constraint {
    match ids::parse_node_id(&constraint.value) {
        Some(id) if constraint.key == NodeProperty::Id => {
            Constraint { value: NodeId(id).to_string(), ..constraint }
        }
        _ => constraint,
    }
}

/// Returns the networks of a service, which older clients write into another field.
fn requested_networks(spec: &ServiceSpec) -> &[NetworkAttachment] {
    if spec.task_template.networks.is_empty() { &spec.networks } else { &spec.task_template.networks }
}

fn set_networks(
    container: &mut v1::ContainerSpec,
    wanted: &[NetworkAttachment],
    references: &References,
) -> Result<(), ApiError> {
    let mut before = std::mem::take(&mut container.networks);
    "bridge".clone_into(&mut container.network_mode);
    for network in wanted {
        reject_if(!network.driver_opts.is_empty(), "Networks.DriverOpts is not supported by Wharf")?;
        match references.find_network(&network.target)? {
            FoundNetwork::Predefined(mode) => mode.clone_into(&mut container.network_mode),
            FoundNetwork::Cluster(name) => {
                let used = before.remove(&name).unwrap_or_default();
                container.networks.insert(name, v1::NetworkUse { aliases: network.aliases.clone(), ..used });
            }
        }
    }
    Ok(())
}

/// Converts published ports. Ports that did not change keep settings that the API cannot express.
fn convert_ports(endpoint: &EndpointSpec, before: &[v1::Port]) -> Result<Vec<v1::Port>, ApiError> {
    let mut before = before.to_vec();
    let convert = |port: &Port| {
        let port = Port { name: String::new(), ..port.clone() };
        let protocol = if port.protocol.is_empty() { "tcp".to_owned() } else { port.protocol.clone() };
        let mode =
            if port.publish_mode.is_empty() { "ingress".to_owned() } else { port.publish_mode.clone() };
        if !matches!(protocol.as_str(), "tcp" | "udp") {
            return Err(ApiError::invalid(format!(
                "EndpointSpec.Ports: the protocol {protocol:?} is not supported by Wharf"
            )));
        }
        let wanted = Port { protocol, publish_mode: mode, ..port };
        if let Some(index) = before.iter().position(|known| describe_port(known) == wanted) {
            return Ok(before.swap_remove(index));
        }
        Ok(v1::Port {
            target: wanted.target_port,
            published: Some(wanted.published_port).filter(|number| *number > 0),
            protocol: wanted.protocol,
            mode: wanted.publish_mode,
            ..v1::Port::default()
        })
    };
    endpoint.ports.iter().map(convert).collect()
}

/// Converts nanoseconds to milliseconds. Less than a millisecond is rounded up to 1.
fn to_millis(field: &str, nanos: i64) -> Result<u64, ApiError> {
    let nanos =
        u64::try_from(nanos).map_err(|_| ApiError::invalid(format!("{field} must not be negative")))?;
    Ok(nanos.div_ceil(NANOS_PER_MILLI))
}

#[cfg(test)]
mod tests;
