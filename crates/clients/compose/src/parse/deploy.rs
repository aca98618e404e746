//! Parses `deploy` and the equivalent keys of services, such as `mem_limit` for
//! `deploy.resources.limits.memory`.
//!
//! Errors are added to the report. An invalid value is then replaced by a default, so that parsing continues
//! and finds further errors.

use wharf_model::{
    Comparison, Constraint, EndpointMode, FailureAction, MAX_COUNTED_RESTARTS, NodeProperty, Order,
    Placement, Preference, Reservation, Resources, RestartCondition, Strategy, keywords::Keyword,
};

use super::canary::parse_canary;
use super::devices;
use super::field::{Field, Object};
use super::neighbours;
use super::scale;
use super::schedule;
use crate::model::{Deploy, DeployMode, DeviceRequest, RestartPolicy, UpdateConfig};
use crate::report::Report;
use crate::schema::find_similar;

/// Smallest memory limit in bytes. Containers with less do not start.
const MIN_MEMORY: u64 = 6 << 20;

/// Node attributes for constraints and preferences.
const NODE_KEYS: &[&str] = &[
    "node.id",
    "node.hostname",
    "node.role",
    "node.platform.os",
    "node.platform.arch",
    "node.labels.<label>",
    "engine.labels.<label>",
];

/// Parses the section `deploy` of a service.
pub(super) fn parse_deploy(service: &Object<'_>, report: &mut Report) -> Deploy {
    let section = service.field("deploy").and_then(|field| field.parse_object(report));
    let get_field = |key: &str| section.as_ref().and_then(|section| section.field(key));
    let declared_mode = get_field("mode")
        .and_then(|field| field.parse_choice(report, &DeployMode::KEYWORDS))
        .unwrap_or_default();
    let mut labels = get_field("labels").map(|field| field.parse_pairs(report)).unwrap_or_default();
    // The labels of swarm-cronjob can also define a schedule. In that case they are removed from `labels`.
    let scheduled_job =
        section.as_ref().and_then(|section| schedule::parse_schedule(section, &mut labels, report));
    let parameters = get_field("x-wharf-parameters")
        .map(|field| parse_parameters(&field, declared_mode, scheduled_job.is_some(), report))
        .unwrap_or_default();
    // A schedule or parameters turn the service into a job, whatever its declared mode. The cluster starts a
    // run of this job at each scheduled time, or when a user provides the parameters.
    let has_runs = scheduled_job.is_some() || !parameters.is_empty();
    let mode = if scheduled_job.is_some() && declared_mode.is_global() {
        DeployMode::GlobalJob
    } else if has_runs {
        DeployMode::ReplicatedJob
    } else {
        declared_mode
    };
    let mut replicas = parse_replicas(get_field("replicas"), service.field("scale"), mode, report);
    // A service for swarm-cronjob declares zero replicas, so the number in its labels has precedence.
    if !mode.is_global()
        && let Some(labelled_replicas) = scheduled_job.as_ref().and_then(|job| job.replicas)
    {
        replicas = Some(labelled_replicas);
    }
    // As with cron, a run that fails is not repeated unless the user sets a restart policy.
    let default_restart_policy =
        has_runs.then_some(RestartPolicy { condition: RestartCondition::None, ..RestartPolicy::default() });
    let (resources, devices) = parse_resources(service, get_field("resources"), report);
    let deploy = Deploy {
        mode,
        replicas,
        scale: get_field("x-wharf-scale")
            .and_then(|field| scale::parse_scale(&field, mode, &resources, report)),
        labels,
        resources,
        devices,
        placement: Placement {
            priority: section
                .as_ref()
                .and_then(|section| neighbours::parse_priority(section, report))
                .unwrap_or(0),
            ..get_field("placement")
                .and_then(|field| parse_placement(&field, mode, report))
                .unwrap_or_default()
        },
        restart_policy: parse_restart_policy(service, get_field("restart_policy"), mode, report)
            .or(default_restart_policy),
        update_config: get_field("update_config")
            .and_then(|field| parse_update_config(&field, ConfigKind::Update, report)),
        rollback_config: get_field("rollback_config")
            .and_then(|field| parse_update_config(&field, ConfigKind::Rollback, report)),
        canary: get_field("x-wharf-canary").and_then(|field| parse_canary(&field, report)),
        endpoint_mode: get_field("endpoint_mode")
            .and_then(|field| field.parse_choice(report, EndpointMode::KEYWORDS))
            .unwrap_or_default(),
        schedule: scheduled_job.map(|job| job.schedule),
        parameters,
    };
    if is_job(mode) {
        // The action decides whether a failed run takes its release back.
        let has_action = deploy.update_config.is_some_and(|config| config.failure_action.is_some());
        for key in ["update_config", "rollback_config"] {
            if let Some(field) = get_field(key).filter(|_| !has_action || key != "update_config") {
                field.warn(report, "has no effect", "a changed job is not updated: it runs again");
            }
        }
    }
    deploy
}

/// Parses `x-wharf-parameters`: the names of the environment variables that a user sets for each run of a
/// job.
fn parse_parameters(
    field: &Field<'_>,
    mode: DeployMode,
    has_schedule: bool,
    report: &mut Report,
) -> Vec<String> {
    if mode.is_global() {
        field.error_hint(
            report,
            "is not possible for a global service",
            "each run has one task: remove mode",
        );
    } else if has_schedule {
        field.error_hint(
            report,
            "cannot be combined with a schedule",
            "declare a second job for the schedule",
        );
    }
    if field.is_map() || (field.is_list() && field.is_empty_value()) {
        field.error_hint(
            report,
            "needs a list of names, such as [FILE, QUALITY]",
            "default values belong in environment",
        );
        return Vec::new();
    }
    let names = field.parse_items(report).into_iter().filter_map(|item| {
        let name = item.parse_text(report)?;
        match wharf_model::check_parameter_name(&name) {
            Ok(()) => Some(name),
            Err(reason) => item.reject(report, reason),
        }
    });
    names.collect()
}

fn is_job(mode: DeployMode) -> bool {
    matches!(mode, DeployMode::ReplicatedJob | DeployMode::GlobalJob)
}

/// Parses `replicas` or the equivalent key `scale`. If both are set, they must be equal. Returns `None`
/// exactly for global modes.
fn parse_replicas(
    field: Option<Field<'_>>,
    scale: Option<Field<'_>>,
    mode: DeployMode,
    report: &mut Report,
) -> Option<u32> {
    if let (Some(field), Some(scale)) = (&field, &scale)
        && field.raw_text() != scale.raw_text()
    {
        scale.error(report, format_args!("differs from {}: set only one of them", field.path()));
    }
    let field = field.or(scale);
    if mode.is_global() {
        if let Some(field) = field {
            let hint = "a global service runs one task on each node: use mode: replicated to set a number";
            field.warn(report, "has no effect", hint);
        }
        return None;
    }
    Some(field.and_then(|field| field.parse_count(report)).unwrap_or(1))
}

/// Parses `resources` and the equivalent keys of the service. If both are set, they must be equal.
fn parse_resources(
    service: &Object<'_>,
    section: Option<Field<'_>>,
    report: &mut Report,
) -> (Resources, Vec<DeviceRequest>) {
    let section = section.and_then(|field| field.parse_object(report));
    let mut get_section = |key: &str| {
        section.as_ref().and_then(|section| section.field(key)).and_then(|field| field.parse_object(report))
    };
    let limits = get_section("limits");
    let reservations = get_section("reservations");
    let devices = reservations.as_ref().and_then(|section| section.field("devices"));
    let devices = devices::parse_device_requests(service, devices, report);
    let get_limit = |key: &str| limits.as_ref().and_then(|section| section.field(key));
    let get_reservation = |key: &str| reservations.as_ref().and_then(|section| section.field(key));
    let parse_cpus: LimitParser = |field, report| field.parse_cpus(report);
    let parse_bytes: LimitParser = |field, report| field.parse_bytes(report);
    let resources = Resources {
        limits: Reservation {
            nano_cpus: parse_limit(get_limit("cpus"), service.field("cpus"), parse_cpus, report),
            memory: parse_limit(get_limit("memory"), service.field("mem_limit"), parse_memory_limit, report),
        },
        pids_limit: parse_limit(get_limit("pids"), service.field("pids_limit"), parse_pids_limit, report),
        reservations: Reservation {
            // Services have no equivalent key for reserved CPUs.
            nano_cpus: parse_limit(get_reservation("cpus"), /* in_service */ None, parse_cpus, report),
            memory: parse_limit(
                get_reservation("memory"),
                service.field("mem_reservation"),
                parse_bytes,
                report,
            ),
        },
    };
    for (key, reserved, limit) in [
        ("memory", resources.reservations.memory, resources.limits.memory),
        ("cpus", resources.reservations.nano_cpus, resources.limits.nano_cpus),
    ] {
        if limit != 0 && reserved > limit {
            let message = "the reservation is larger than the limit";
            match get_reservation(key).or_else(|| service.field("mem_reservation")) {
                Some(field) => field.error(report, message),
                None => report.error(service.pos(), format!("{}: {message}", service.path())),
            }
        }
    }
    (resources, devices)
}

/// Parses a limit. `None` and 0 mean unlimited.
type LimitParser = fn(&Field<'_>, &mut Report) -> Option<u64>;

/// Parses a limit or reservation that can be set by `in_deploy`, a key of `deploy.resources`, or by
/// `in_service`, the equivalent key of the service. Returns 0 if neither is set.
fn parse_limit(
    in_deploy: Option<Field<'_>>,
    in_service: Option<Field<'_>>,
    parse: LimitParser,
    report: &mut Report,
) -> u64 {
    // A malformed value is treated as unlimited, so that the comparison of reservation and limit reports no
    // second error.
    match (in_deploy, in_service) {
        (None, None) => 0,
        (Some(field), None) | (None, Some(field)) => parse(&field, report).unwrap_or(0),
        (Some(in_deploy), Some(in_service)) => {
            let deploy_value = parse(&in_deploy, report).unwrap_or(0);
            let service_value = parse(&in_service, report).unwrap_or(0);
            if deploy_value != service_value {
                in_service
                    .error(report, format_args!("differs from {}: set only one of them", in_deploy.path()));
            }
            deploy_value
        }
    }
}

/// Parses the largest number of processes. As in Docker, -1 means unlimited.
fn parse_pids_limit(field: &Field<'_>, report: &mut Report) -> Option<u64> {
    field.parse_integer(report, -1..=i64::MAX).and_then(|pids| u64::try_from(pids).ok())
}

fn parse_memory_limit(field: &Field<'_>, report: &mut Report) -> Option<u64> {
    let bytes = field.parse_bytes(report)?;
    if bytes != 0 && bytes < MIN_MEMORY {
        return field.reject(report, format_args!("{bytes} bytes are too few: the minimum is 6m"));
    }
    Some(bytes)
}

fn parse_placement(field: &Field<'_>, mode: DeployMode, report: &mut Report) -> Option<Placement> {
    let object = field.parse_object(report)?;
    let constraints = object.field("constraints").map(|field| field.parse_items(report)).unwrap_or_default();
    let preferences = object.field("preferences").map(|field| field.parse_items(report)).unwrap_or_default();
    let max_replicas = match object.field("max_replicas_per_node") {
        Some(max_replicas) if mode.is_global() => {
            max_replicas.warn(report, "has no effect", "a global service always runs one task on each node");
            None
        }
        max_replicas => max_replicas,
    };
    Some(Placement {
        constraints: constraints.iter().filter_map(|item| parse_constraint(item, report)).collect(),
        preferences: preferences.iter().filter_map(|item| parse_preference(item, report)).collect(),
        max_replicas_per_node: max_replicas.and_then(|field| field.parse_count(report)).unwrap_or(0),
        // The platform comes from the service's key `platform`, and is added when the project is converted.
        platforms: Vec::new(),
        // A label can set the priority too, so the caller reads it.
        priority: 0,
        affinities: neighbours::parse_affinities(&object, mode, report),
        strategy: object
            .field("x-wharf-strategy")
            .and_then(|field| field.parse_choice(report, Strategy::KEYWORDS))
            .unwrap_or_default(),
    })
}

/// Parses a constraint such as `node.labels.disk==ssd`. Returns `None` if it is invalid or has no effect.
fn parse_constraint(field: &Field<'_>, report: &mut Report) -> Option<Constraint> {
    let text = field.parse_text(report)?;
    // The value can also contain an operator, so the text is split at the first operator.
    let operators = [("==", Comparison::Equal), ("!=", Comparison::NotEqual)];
    let found = operators
        .into_iter()
        .filter_map(|(operator, comparison)| Some((text.find(operator)?, comparison)))
        .min_by_key(|(position, _)| *position);
    let Some((position, comparison)) = found else {
        return field.reject_with_hint(
            report,
            format_args!("expected key==value or key!=value, found {text:?}"),
            "for example node.labels.disk==ssd",
        );
    };
    let key = text[..position].trim();
    let value = text[position + "==".len()..].trim();
    if value.is_empty() {
        field.warn(report, "has no effect", "the value is empty, so every node matches");
        return None;
    }
    let key = parse_node_key(field, key, report)?;
    // Files for Swarm require a manager node in order to reach Docker's API. Here, containers reach the API
    // from every node, so that constraint is dropped.
    let is_manager_required = match comparison {
        Comparison::Equal => value.eq_ignore_ascii_case("manager"),
        Comparison::NotEqual => value.eq_ignore_ascii_case("worker"),
    };
    if key == NodeProperty::Role && is_manager_required {
        let hint = "every node runs tasks, and gives containers access to the API of the cluster";
        field.warn(report, "has no effect", hint);
        return None;
    }
    Some(Constraint { key, comparison, value: value.to_owned() })
}

/// Parses the node attribute of a constraint or preference. As in Swarm, only the names of labels are
/// case-sensitive.
fn parse_node_key(field: &Field<'_>, key: &str, report: &mut Report) -> Option<NodeProperty> {
    if let Ok(property) = key.parse()
        && !key.contains(char::is_whitespace)
    {
        return Some(property);
    }
    let message = format!("{key:?} is not a node attribute");
    match find_similar(key, NODE_KEYS.iter().copied()) {
        Some(near) => field.error_hint(report, message, format!("did you mean {near:?}?")),
        None => field.error_hint(report, message, format!("node attributes are {}", NODE_KEYS.join(", "))),
    }
    None
}

fn parse_preference(field: &Field<'_>, report: &mut Report) -> Option<Preference> {
    let object = field.parse_object(report)?;
    let Some(spread) = object.field("spread") else {
        return field.reject(report, "the key spread is missing");
    };
    let key = spread.parse_non_empty_text(report)?;
    Some(Preference { spread: parse_node_key(&spread, &key, report)? })
}

/// Parses `restart_policy` or the equivalent key `restart`. Returns `None` if neither is set. `parse_deploy`
/// or `completion.rs` may then choose a policy that suits the service.
fn parse_restart_policy(
    service: &Object<'_>,
    section: Option<Field<'_>>,
    mode: DeployMode,
    report: &mut Report,
) -> Option<RestartPolicy> {
    let short = service.field("restart");
    let Some(section) = section else {
        let short = short?;
        let policy = parse_short_restart(&short, report)?;
        check_job_condition(&short, policy.condition, mode, report);
        check_attempts(&short, policy.max_attempts, report);
        return Some(policy);
    };
    if let Some(short) = short {
        let message = format!("{}: is ignored because of {}", short.path(), section.path());
        report.warn(short.pos(), message, Some("remove one of them".to_owned()));
    }
    let object = section.parse_object(report)?;
    let conditions = [
        ("any", RestartCondition::Any),
        ("on-failure", RestartCondition::OnFailure),
        ("none", RestartCondition::None),
        // Compose also accepts the values of `restart`.
        ("always", RestartCondition::Any),
        ("unless-stopped", RestartCondition::Any),
        ("no", RestartCondition::None),
    ];
    let condition = object.field("condition");
    let policy = RestartPolicy {
        condition: match &condition {
            Some(field) => field.parse_choice(report, &conditions).unwrap_or_default(),
            None if is_job(mode) => RestartCondition::OnFailure,
            None => RestartCondition::Any,
        },
        delay: object.field("delay").and_then(|field| field.parse_duration(report)),
        max_attempts: object.field("max_attempts").and_then(|field| field.parse_count(report)),
        window: object.field("window").and_then(|field| field.parse_duration(report)),
    };
    if let Some(condition) = condition {
        check_job_condition(&condition, policy.condition, mode, report);
    }
    check_attempts(&section, policy.max_attempts, report);
    Some(policy)
}

fn check_attempts(field: &Field<'_>, max_attempts: Option<u32>, report: &mut Report) {
    if max_attempts.is_some_and(|attempts| attempts > MAX_COUNTED_RESTARTS) {
        let hint = format!("the cluster counts at most {MAX_COUNTED_RESTARTS} restarts");
        field.warn(report, "allows any number of restarts", hint);
    }
}

fn check_job_condition(
    field: &Field<'_>,
    condition: RestartCondition,
    mode: DeployMode,
    report: &mut Report,
) {
    if is_job(mode) && condition == RestartCondition::Any {
        field.error_hint(report, "a job that always restarts never ends", "use on-failure or none");
    }
}

/// Parses the service's key `restart`, such as `always` or `on-failure:3`.
fn parse_short_restart(field: &Field<'_>, report: &mut Report) -> Option<RestartPolicy> {
    let text = field.parse_text(report)?;
    if let Some(attempts) = text.strip_prefix("on-failure:") {
        let Ok(attempts) = attempts.parse() else {
            return field.reject(report, format_args!("{attempts:?} is not a number of attempts"));
        };
        return Some(RestartPolicy {
            condition: RestartCondition::OnFailure,
            max_attempts: Some(attempts),
            ..RestartPolicy::default()
        });
    }
    let words = [
        ("no", RestartCondition::None),
        ("always", RestartCondition::Any),
        ("on-failure", RestartCondition::OnFailure),
        ("unless-stopped", RestartCondition::Any),
    ];
    let condition = field.parse_choice(report, &words)?;
    Some(RestartPolicy { condition, ..RestartPolicy::default() })
}

/// Selects `update_config` or `rollback_config`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConfigKind {
    Update,
    Rollback,
}

fn parse_update_config(field: &Field<'_>, kind: ConfigKind, report: &mut Report) -> Option<UpdateConfig> {
    let object = field.parse_object(report)?;
    let default = UpdateConfig::default();
    // A failed rollback cannot be rolled back, so it accepts only the first two actions, `pause` and
    // `continue`.
    let actions =
        if kind == ConfigKind::Rollback { &FailureAction::KEYWORDS[..2] } else { FailureAction::KEYWORDS };
    let get_field = |key: &str| object.field(key);
    Some(UpdateConfig {
        parallelism: get_field("parallelism")
            .and_then(|field| field.parse_count(report))
            .unwrap_or(default.parallelism),
        delay: get_field("delay").and_then(|field| field.parse_duration(report)).unwrap_or(default.delay),
        failure_action: get_field("failure_action").and_then(|field| field.parse_choice(report, actions)),
        monitor: get_field("monitor").and_then(|field| field.parse_duration(report)),
        max_failure_ratio: get_field("max_failure_ratio")
            .and_then(|field| field.parse_ratio(report))
            .unwrap_or(default.max_failure_ratio),
        order: get_field("order")
            .and_then(|field| field.parse_choice(report, Order::KEYWORDS))
            .unwrap_or(default.order),
        start_deadline: get_field("x-wharf-start-deadline").and_then(|field| field.parse_duration(report)),
    })
}
