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

use wharf_model as model;
use wharf_model::{
    Comparison, Constraint, NodeProperty,
    ids::{Millis, NodeId},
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
/// Names of Swarm's generic resources, each with the kind of device that it stands for in Wharf.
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

/// Returns the spec to store: validated, normalized, and with the field `posted` filled in. `written` is the
/// spec that the client has sent. `posted` records how it differs from Wharf's description of the stored
/// spec, because clients expect to read back what they wrote.
///
/// # Errors
/// If a setting is invalid.
pub(super) fn complete_spec(
    full_name: &str,
    spec: v1::ServiceSpec,
    mut written: ServiceSpec,
    references: &References,
) -> Result<v1::ServiceSpec, ApiError> {
    // The round trip through the model validates the spec and gives it the form that the cluster will store.
    let model = model::ServiceSpec::try_from(spec).map_err(|error| ApiError::invalid(error.to_string()))?;
    let mut spec = v1::ServiceSpec::from(&model);
    let shown = convert_spec(full_name, &spec, references);
    // The mode is not returned as it was written: a request may omit the number of replicas, but clients need
    // it. A scheduled job has a mode of its own (see `find_shown_mode`).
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
    let had_allow_label = has_allow_label(spec);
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
    // `allowed_sources` limits who may connect to published ports. Docker's API cannot show it, so a client
    // that changes ports is reminded of it.
    if before.endpoint_spec != after.endpoint_spec && !spec.allowed_sources.is_empty() {
        warnings.push(
            "x-wharf-allow of this service still applies: its ports are closed to all other addresses"
                .to_owned(),
        );
    }
    change_priority(template, before, after)?;
    warnings.extend(schedule::apply_labels(spec, before, after)?);
    // The controller cannot tell this from a client that drops the rules, so it keeps them.
    if had_allow_label && !has_allow_label(spec) {
        let label = model::ALLOW_LABEL;
        warnings.push(format!("the limit of {label} still applies: set {label}=everybody to open the ports"));
    }
    Ok(warnings)
}

/// Returns whether a service or its container has the label that limits its published ports.
fn has_allow_label(spec: &v1::ServiceSpec) -> bool {
    let container = spec.template.as_ref().and_then(|template| template.container.as_ref());
    spec.labels.contains_key(model::ALLOW_LABEL)
        || container.is_some_and(|container| container.labels.contains_key(model::ALLOW_LABEL))
}

/// Applies a change of the label with the service's priority, for which Docker's API has no field.
fn change_priority(
    template: &mut v1::TaskTemplate,
    before: &ServiceSpec,
    after: &ServiceSpec,
) -> Result<(), ApiError> {
    let label = after.labels.get(model::PRIORITY_LABEL);
    if before.labels.get(model::PRIORITY_LABEL) == label {
        return Ok(());
    }
    let priority = match label {
        Some(text) => model::parse_priority(text)
            .map_err(|error| ApiError::invalid(format!("label {}: {error}", model::PRIORITY_LABEL)))?,
        None => 0,
    };
    template.placement.get_or_insert_default().priority = priority;
    Ok(())
}

/// Applies the differences in `TaskTemplate`, except for its networks. Returns warnings for the user.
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
    // At most one of the four fields may be set. With none, the service is replicated.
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

/// Converts the settings of updates or rollbacks. `field` is their name for error messages, and `current` has
/// the service's present settings.
fn convert_update_config(
    field: &str,
    config: Option<&UpdateConfig>,
    current: Option<&v1::UpdateConfig>,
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
        // `monitor_chosen` says that a user has chosen the time explicitly, and the rollout then waits that
        // long after each batch. A request cannot express this, because `docker service create` also sends
        // the default time whenever any other update option is set. So the flag is never set here, and is
        // kept only while the time is unchanged.
        monitor_chosen: current.is_some_and(|current| current.monitor_chosen && current.monitor == monitor),
        start_deadline: current.map_or(0, |current| current.start_deadline),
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
    let not_negative = |name: &str, value: i64| {
        u64::try_from(value)
            .map_err(|_| ApiError::invalid(format!("Resources.{field}.{name} must not be negative")))
    };
    let memory = not_negative("MemoryBytes", amounts.memory_bytes)?;
    if memory > 0 && memory < MIN_MEMORY {
        return Err(ApiError::invalid(format!("invalid memory value {memory}: Must be at least 4MiB")));
    }
    Ok(v1::Reservation { nano_cpus: not_negative("NanoCPUs", amounts.nano_cpus)?, memory })
}

/// Replaces the requests for devices, except requests that the API cannot express.
fn set_devices(container: &mut v1::ContainerSpec, resources: &[GenericResource]) -> Result<(), ApiError> {
    let devices = container.devices.get_or_insert_default();
    // A request that has no form in Docker's API was not shown to the client, so it stays.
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
        // Swarm users write this constraint for services that need the swarm API, which only Docker's
        // managers offer. In Wharf, every node offers it, so the constraint is dropped.
        if is_for_managers(&constraint) {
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
    let names_worker = constraint.value.eq_ignore_ascii_case("worker");
    let excludes_workers =
        if constraint.comparison == Comparison::Equal { !names_worker } else { names_worker };
    constraint.key == NodeProperty::Role && excludes_workers
}

/// Replaces Docker's id of a node by Wharf's in a constraint on `node.id`.
fn with_node_id(constraint: Constraint) -> Constraint {
    match ids::parse_node_id(&constraint.value) {
        Some(id) if constraint.key == NodeProperty::Id => {
            Constraint { value: NodeId(id).to_string(), ..constraint }
        }
        _ => constraint,
    }
}

/// Returns the networks of a service, which Docker's older clients write into another field.
fn requested_networks(spec: &ServiceSpec) -> &[NetworkAttachment] {
    if spec.task_template.networks.is_empty() { &spec.networks } else { &spec.task_template.networks }
}

/// Replaces the networks of a container. A network that stays keeps the settings that the API cannot express.
fn set_networks(
    container: &mut v1::ContainerSpec,
    wanted: &[NetworkAttachment],
    references: &References,
) -> Result<(), ApiError> {
    let mut previous = std::mem::take(&mut container.networks);
    // `bridge` means that the container has its own network namespace. Only `host` or `none` changes that.
    "bridge".clone_into(&mut container.network_mode);
    for network in wanted {
        reject_if(!network.driver_opts.is_empty(), "Networks.DriverOpts is not supported by Wharf")?;
        match references.find_network(&network.target)? {
            FoundNetwork::Predefined(mode) => mode.clone_into(&mut container.network_mode),
            FoundNetwork::Cluster(name) => {
                let kept = previous.remove(&name).unwrap_or_default();
                container.networks.insert(name, v1::NetworkUse { aliases: network.aliases.clone(), ..kept });
            }
        }
    }
    Ok(())
}

/// Converts published ports. Ports that did not change keep settings that the API cannot express.
fn convert_ports(endpoint: &EndpointSpec, current: &[v1::Port]) -> Result<Vec<v1::Port>, ApiError> {
    // Each current port is reused at most once.
    let mut unmatched = current.to_vec();
    let mut ports = Vec::new();
    for port in &endpoint.ports {
        let wanted = normalize_port(port)?;
        ports.push(match unmatched.iter().position(|candidate| describe_port(candidate) == wanted) {
            Some(index) => unmatched.swap_remove(index),
            None => v1::Port {
                target: wanted.target_port,
                // 0 means any free port.
                published: Some(wanted.published_port).filter(|number| *number > 0),
                protocol: wanted.protocol,
                mode: wanted.publish_mode,
                ..v1::Port::default()
            },
        });
    }
    Ok(ports)
}

/// Returns a client's port in the form of `describe_port`, so that the two can be compared: with Docker's
/// defaults filled in, and without its name, which Wharf's spec does not have.
fn normalize_port(port: &Port) -> Result<Port, ApiError> {
    let protocol = if port.protocol.is_empty() { "tcp".to_owned() } else { port.protocol.clone() };
    let publish_mode =
        if port.publish_mode.is_empty() { "ingress".to_owned() } else { port.publish_mode.clone() };
    if !matches!(protocol.as_str(), "tcp" | "udp") {
        return Err(ApiError::invalid(format!(
            "EndpointSpec.Ports: the protocol {protocol:?} is not supported by Wharf"
        )));
    }
    Ok(Port { name: String::new(), protocol, publish_mode, ..*port })
}

/// Converts nanoseconds to milliseconds, rounding up. `field` is the name for the error about a negative
/// time.
fn to_millis(field: &str, nanos: i64) -> Result<u64, ApiError> {
    let nanos =
        u64::try_from(nanos).map_err(|_| ApiError::invalid(format!("{field} must not be negative")))?;
    Ok(nanos.div_ceil(NANOS_PER_MILLI))
}

#[cfg(test)]
mod tests;
