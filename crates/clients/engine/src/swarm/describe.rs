//! Converts Wharf's specs of services to the format of Docker's API.
//!
//! The conversion alone does not return a spec exactly as a client of Docker sent it. So the field `posted`
//! of Wharf's spec records the differences, and `restore_spec` applies them (see the module `posted`).

mod container;

use wharf_model::{Comparison, Constraint, NodeProperty, ids::NodeId};
use wharf_proto::v1::{self, service_spec::Mode as WharfMode};

use super::{
    names::{NAMESPACE_LABEL, service_name, stack_namespace},
    posted,
    references::References,
    schema::{
        Amounts, DiscreteResource, EndpointSpec, GenericResource, Global, LogDriver, Mode, NamedResource,
        NetworkAttachment, Placement, Platform, Port, Preference, Replicated, ReplicatedJob, Resources,
        RestartPolicy, ServiceSpec, Spread, TaskSpec, UpdateConfig,
    },
};
use crate::ids;

pub(super) use container::SECRETS_DIRECTORY;

/// Clients use nanoseconds, Wharf milliseconds.
pub(super) const NANOS_PER_MILLI: u64 = 1_000_000;
/// Default size of each of Wharf's log files in bytes.
const DEFAULT_LOG_SIZE: u64 = 10 << 20;
/// Default number of these files.
const DEFAULT_LOG_FILES: u32 = 3;
/// Name of the driver for Wharf's own logs.
const LOG_DRIVER: &str = "json-file";

/// Converts the spec of the service with this full name. If a client of Docker wrote it, returns what the
/// client wrote.
pub(super) fn restore_spec(full_name: &str, spec: &v1::ServiceSpec, references: &References) -> ServiceSpec {
    posted::restore(convert_spec(full_name, spec, references), &spec.posted)
}

/// Returns the same spec as [`restore_spec`], but includes the settings that the client did not write, with
/// their values.
pub(super) fn restore_spec_with_defaults(
    full_name: &str,
    spec: &v1::ServiceSpec,
    references: &References,
) -> ServiceSpec {
    posted::restore_with_defaults(convert_spec(full_name, spec, references), &spec.posted)
}

/// Converts the spec of the service with this full name, without regard to what a client wrote.
pub(super) fn convert_spec(full_name: &str, spec: &v1::ServiceSpec, references: &References) -> ServiceSpec {
    let mut labels = spec.labels.clone();
    if let Some(stack) = stack_namespace(full_name) {
        labels.entry(NAMESPACE_LABEL.to_owned()).or_insert_with(|| stack.to_owned());
    }
    let container = spec.template.as_ref().and_then(|template| template.container.as_ref());
    let mode = if spec.endpoint_mode.is_empty() { "vip" } else { spec.endpoint_mode.as_str() };
    ServiceSpec {
        name: service_name(full_name),
        labels,
        task_template: spec
            .template
            .as_ref()
            .map(|template| convert_template(template, references))
            .unwrap_or_default(),
        mode: convert_mode(spec.mode.as_ref()),
        update_config: spec.update.as_ref().map(convert_update_config),
        rollback_config: spec.rollback.as_ref().map(convert_update_config),
        // This field is deprecated. The networks are in `task_template`.
        networks: Vec::new(),
        endpoint_spec: Some(EndpointSpec {
            mode: mode.to_owned(),
            ports: container.iter().flat_map(|container| &container.ports).map(describe_port).collect(),
        }),
    }
}

fn convert_mode(mode: Option<&WharfMode>) -> Mode {
    match mode {
        None => Mode { replicated: Some(Replicated { replicas: Some(1) }), ..Mode::default() },
        Some(WharfMode::Replicated(mode)) => {
            Mode { replicated: Some(Replicated { replicas: Some(mode.replicas.into()) }), ..Mode::default() }
        }
        Some(WharfMode::Global(_)) => Mode { global: Some(Global {}), ..Mode::default() },
        Some(WharfMode::GlobalJob(_)) => Mode { global_job: Some(Global {}), ..Mode::default() },
        Some(WharfMode::ReplicatedJob(job)) => {
            let job = ReplicatedJob {
                max_concurrent: Some(job.concurrent.into()),
                total_completions: Some(job.completions.into()),
            };
            Mode { replicated_job: Some(job), ..Mode::default() }
        }
    }
}

fn convert_update_config(config: &v1::UpdateConfig) -> UpdateConfig {
    UpdateConfig {
        parallelism: config.parallelism.into(),
        delay: to_nanos(config.delay),
        failure_action: config.failure_action.clone(),
        monitor: to_nanos(config.monitor),
        max_failure_ratio: f64::from(config.max_failure_ppm) / 1_000_000.0,
        order: config.order.clone(),
    }
}

/// Converts a published port. A port that is chosen from a range has no number yet.
pub(super) fn describe_port(port: &v1::Port) -> Port {
    let or_default =
        |text: &str, default: &str| if text.is_empty() { default.to_owned() } else { text.to_owned() };
    Port {
        name: String::new(),
        protocol: or_default(&port.protocol, "tcp"),
        target_port: port.target,
        published_port: port.published.unwrap_or(0),
        publish_mode: or_default(&port.mode, "host"),
    }
}

/// Converts the template of a service's tasks.
fn convert_template(template: &v1::TaskTemplate, references: &References) -> TaskSpec {
    let container = template.container.clone().unwrap_or_default();
    TaskSpec {
        resources: template.resources.as_ref().and_then(|resources| convert_resources(resources, &container)),
        restart_policy: template.restart.as_ref().map(|policy| RestartPolicy {
            condition: policy.condition.clone(),
            delay: Some(to_nanos(policy.delay)),
            max_attempts: Some(policy.max_attempts.unwrap_or(0).into()),
            window: Some(to_nanos(policy.window)).filter(|window| *window > 0),
        }),
        placement: template
            .placement
            .as_ref()
            .map(convert_placement)
            .filter(|placement| *placement != Placement::default()),
        networks: convert_networks(&container, references),
        log_driver: container.logging.as_ref().and_then(convert_log_driver),
        container_spec: Some(container::convert_container(&container, references)),
        force_update: template.restarted,
        runtime: "container".to_owned(),
        ..TaskSpec::default()
    }
}

/// Converts limits and reservations. As in Docker, parts without any value are omitted.
fn convert_resources(resources: &v1::Resources, container: &v1::ContainerSpec) -> Option<Resources> {
    let amounts = |amounts: Option<v1::Reservation>, pids: u64| Amounts {
        nano_cpus: amounts.map_or(0, |amounts| to_signed(amounts.nano_cpus)),
        memory_bytes: amounts.map_or(0, |amounts| to_signed(amounts.memory)),
        pids: to_signed(pids),
        generic_resources: Vec::new(),
    };
    let requests = container.devices.iter().flat_map(|devices| &devices.requests);
    let reservations = Amounts {
        generic_resources: requests.filter_map(convert_device_request).collect(),
        ..amounts(resources.reservations, 0)
    };
    let limits = amounts(resources.limits, resources.pids_limit);
    let unless_empty = |amounts: Amounts| (amounts != Amounts::default()).then_some(amounts);
    let converted = Resources { limits: unless_empty(limits), reservations: unless_empty(reservations) };
    (converted != Resources::default()).then_some(converted)
}

/// Converts a request for one named device, such as `nvidia.com/gpu=0`, or for a number of devices of a kind.
/// Returns `None` for requests that Docker cannot express: for a fraction of a device (`share`), or for all
/// devices of a kind (no `count`).
pub(super) fn convert_device_request(request: &v1::DeviceRequest) -> Option<GenericResource> {
    if request.share > 0 {
        return None;
    }
    if let Some((kind, value)) = request.name.split_once('=') {
        let named = NamedResource { kind: kind.to_owned(), value: value.to_owned() };
        return Some(GenericResource { named_resource_spec: Some(named), ..GenericResource::default() });
    }
    let discrete = DiscreteResource { kind: request.kind.clone(), value: request.count?.into() };
    Some(GenericResource { discrete_resource_spec: Some(discrete), ..GenericResource::default() })
}

fn convert_placement(placement: &v1::Placement) -> Placement {
    let preference = |key: &String| Preference { spread: Some(Spread { spread_descriptor: key.clone() }) };
    let platform = |platform: &v1::Platform| Platform {
        architecture: platform.architecture.clone(),
        os: platform.os.clone(),
    };
    Placement {
        constraints: placement.constraints.iter().map(|text| convert_constraint(text)).collect(),
        preferences: placement.spread.iter().map(preference).collect(),
        max_replicas: placement.max_replicas_per_node.into(),
        platforms: placement.platforms.iter().map(platform).collect(),
    }
}

/// Converts a constraint. In `node.id==ID`, Wharf's id of the node is replaced by the id that Docker's
/// clients see.
fn convert_constraint(text: &str) -> String {
    match text.parse::<Constraint>() {
        Ok(Constraint { key: NodeProperty::Id, comparison, value }) => {
            let sign = if comparison == Comparison::Equal { "==" } else { "!=" };
            let id = value.parse().map_or(value, |id: NodeId| ids::node_id(id.0));
            format!("node.id{sign}{id}")
        }
        _ => text.to_owned(),
    }
}

fn convert_networks(container: &v1::ContainerSpec, references: &References) -> Vec<NetworkAttachment> {
    if let mode @ ("host" | "none") = container.network_mode.as_str() {
        return vec![NetworkAttachment {
            target: references.network_id(mode),
            ..NetworkAttachment::default()
        }];
    }
    let attachment = |(name, used): (&String, &v1::NetworkUse)| NetworkAttachment {
        target: references.network_id(name),
        aliases: used.aliases.clone(),
        ..NetworkAttachment::default()
    };
    container.networks.iter().map(attachment).collect()
}

/// Converts the log settings. Returns `None` if they are all defaults.
fn convert_log_driver(logging: &v1::LogConfig) -> Option<LogDriver> {
    let mut options = logging.options.clone();
    if logging.max_size != DEFAULT_LOG_SIZE {
        options.insert("max-size".to_owned(), logging.max_size.to_string());
    }
    if logging.max_file != DEFAULT_LOG_FILES {
        options.insert("max-file".to_owned(), logging.max_file.to_string());
    }
    if logging.driver.is_none() && options.is_empty() {
        return None;
    }
    Some(LogDriver { name: logging.driver.clone().unwrap_or_else(|| LOG_DRIVER.to_owned()), options })
}

/// Converts milliseconds to nanoseconds.
fn to_nanos(millis: u64) -> i64 {
    to_signed(millis.saturating_mul(NANOS_PER_MILLI))
}

fn to_signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
