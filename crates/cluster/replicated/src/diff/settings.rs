//! Converts a service's spec to a flat map of settings with the names and formats of a Compose file, such as
//! `deploy.resources.limits.memory`, so that two specs can be compared and their differences shown.
//!
//! Most settings are found generically: the spec is serialized to JSON, each leaf becomes a setting, and the
//! tables below rename and format it. So a new field appears without a change here. The parts in
//! `CUSTOM_FORMATS` have their own code.

use super::{
    ports::{self, format_port},
    values::{Notation, to_kebab_case},
};
use serde_json::Value;
use std::collections::BTreeMap;
use wharf_model::{
    Condition, Dependency, FileUse, HealthTest, Mode, MountKind, ServiceSpec, SourceRule, TrafficPolicy,
    ids::Millis,
};

/// Settings of a service, by name.
pub(super) type Settings = BTreeMap<String, Setting>;

/// Value of a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Setting {
    /// Single value.
    Text(String),
    /// Several values in any order.
    List(Vec<String>),
    /// Secret, config, or files of the project.
    File {
        /// Version of the content.
        version: String,
        /// Path, mode and owner of the file.
        location: String,
    },
}

/// Prefixes of paths in the serialized spec, with their names in Compose. The first match counts. Some fields
/// are serialized under another name, such as `kernel_settings` as `bounds`.
const NAMES: &[(&str, &str)] = &[
    ("template.container.joins_ingress", "in the network ingress for its routes"),
    ("template.container.socket_account", "account for Docker's socket"),
    ("template.container.disposable_paths", "x-wharf-disposable"),
    ("template.container.isolation.", ""),
    ("template.container.bounds.", ""),
    ("template.container.terminal.", ""),
    ("template.container.hooks.", ""),
    ("template.container.block_io.", "blkio_config."),
    ("template.container.devices.nodes", "devices"),
    ("template.container.devices.rules", "device_cgroup_rules"),
    ("template.container.dns.servers", "dns"),
    ("template.container.dns.search", "dns_search"),
    ("template.container.dns.options", "dns_opt"),
    ("template.container.", ""),
    ("template.resources.pids_limit", "deploy.resources.limits.pids"),
    ("template.resources.limits.nano_cpus", "deploy.resources.limits.cpus"),
    ("template.resources.reservations.nano_cpus", "deploy.resources.reservations.cpus"),
    ("template.resources.", "deploy.resources."),
    ("template.restart.", "deploy.restart_policy."),
    ("template.placement.", "deploy.placement."),
    ("update.start_deadline", "deploy.update_config.x-wharf-start-deadline"),
    ("update.max_failure_ppm", "deploy.update_config.max_failure_ratio"),
    ("update.", "deploy.update_config."),
    ("rollback.max_failure_ppm", "deploy.rollback_config.max_failure_ratio"),
    ("rollback.", "deploy.rollback_config."),
    ("canary.", "deploy.x-wharf-canary."),
    ("parameters", "deploy.x-wharf-parameters"),
    ("labels.wharf.container_name", "container_name"),
    ("labels.", "deploy.labels."),
    ("image_policy.", "x-wharf-update."),
    ("schedule.", "deploy.x-wharf-schedule."),
];

/// Settings that are times in milliseconds.
const DURATIONS: [&str; 18] = [
    "deploy.restart_policy.delay",
    "deploy.restart_policy.window",
    "deploy.rollback_config.delay",
    "deploy.rollback_config.monitor",
    "deploy.update_config.delay",
    "deploy.update_config.monitor",
    "deploy.update_config.x-wharf-start-deadline",
    "deploy.x-wharf-canary.duration",
    "deploy.x-wharf-schedule.start_deadline",
    "healthcheck.interval",
    "healthcheck.start_interval",
    "healthcheck.start_period",
    "healthcheck.timeout",
    "stop_grace_period",
    "x-wharf-backup.start_deadline",
    "x-wharf-standby.max_loss",
    "x-wharf-update.interval",
    "x-wharf-update.min_age",
];

/// Settings that are sizes in bytes, besides those whose names end in `_size`.
const SIZES: [&str; 3] =
    ["deploy.resources.limits.memory", "deploy.resources.reservations.memory", "memory_swap"];

/// Settings with a fixed set of values.
const KEYWORDS: [&str; 17] = [
    "cgroup",
    "deploy.placement.strategy",
    "deploy.restart_policy.condition",
    "deploy.rollback_config.failure_action",
    "deploy.rollback_config.order",
    "deploy.update_config.failure_action",
    "deploy.update_config.order",
    "deploy.x-wharf-schedule.overlap",
    "endpoint_mode",
    "ipc",
    "network_mode",
    "pull_policy",
    "seccomp",
    "x-cluster-spec.scope",
    "x-cluster-spec.sharing",
    "x-wharf-backup.overlap",
    "x-wharf-backup.programs",
];

/// Lists whose order matters. They are shown as one value.
const ORDERED: [&str; 2] = ["command", "entrypoint"];

/// Settings that are maps with keys of the user's choice. An entry counts even if its value is empty, 0 or
/// false.
const MAPS: [&str; 7] =
    ["environment", "labels", "deploy.labels", "annotations", "sysctls", "logging.options", "driver_opts"];

/// Parts of the spec that the general conversion skips, as JSON pointers. [`collect_settings`] formats most
/// of them itself. It shows neither the number of restarts nor `docker_settings`, which is serialized as
/// `posted` and only contains what a client of Docker's API wrote.
const CUSTOM_FORMATS: &[&str] = &[
    "/update/chose_default_monitor",
    "/rollback/chose_default_monitor",
    "/rollback_hints",
    "/mode",
    "/posted",
    "/scale",
    "/depends_on",
    "/allowed_sources",
    "/restart_origin",
    "/local_traffic",
    "/near_traffic",
    "/template/restarted",
    "/template/placement/constraints",
    "/template/placement/preferences",
    "/template/placement/platforms",
    "/template/container/ports",
    "/template/container/devices/requests",
    "/template/container/mounts",
    "/template/container/files",
    "/template/container/initial_files",
    "/template/container/healthcheck/test",
];

/// Returns the settings of `spec`, a service of `stack`.
pub(crate) fn collect_settings(stack: &str, spec: &ServiceSpec, notation: Notation) -> Settings {
    let mut settings = Settings::new();
    add_serialized_settings(spec, notation, &mut settings);
    add_lists(stack, spec, notation, &mut settings);
    add_texts(spec, &mut settings);
    if spec.has_default_restart(&spec.template) {
        settings.insert("deploy.restart_policy.condition".to_owned(), Setting::Text("default".to_owned()));
    }
    add_files(stack, spec, &mut settings);
    settings
}

/// Adds everything that has no custom format, and the command of the health check.
fn add_serialized_settings(spec: &ServiceSpec, notation: Notation, settings: &mut Settings) {
    // This cannot fail, because the model has only string keys and no floats. If it failed, no settings would
    // be shown.
    let mut value = serde_json::to_value(spec).unwrap_or(Value::Null);
    let test = value.pointer("/template/container/healthcheck/test");
    let mut health_command = test.map(|test| notation.format_value(test)).unwrap_or_default();
    // Otherwise, a line for the shell would look like a command of one word.
    let check = spec.template.container.healthcheck.as_ref();
    if notation == Notation::Exact && check.is_some_and(|check| matches!(check.test, HealthTest::Shell(_))) {
        health_command.insert_str(0, "CMD-SHELL ");
    }
    for path in CUSTOM_FORMATS {
        if let Some(part) = value.pointer_mut(path) {
            *part = Value::Null;
        }
    }
    add_settings(NAMES, "", &value, notation, settings);
    settings.insert("healthcheck.test".to_owned(), Setting::Text(health_command));
}

/// Removes the stack's prefix from the name of an object: `shop_data` becomes `data`.
fn strip_stack(stack: &str, name: &str) -> String {
    name.strip_prefix(&format!("{stack}_")).unwrap_or(name).to_owned()
}

/// Adds ports, mounts, networks and placement rules.
fn add_lists(stack: &str, spec: &ServiceSpec, notation: Notation, settings: &mut Settings) {
    let short_name = |name: &str| strip_stack(stack, name);
    let container = &spec.template.container;
    let placement = &spec.template.placement;
    // Mounts of the project's files and directories are left to `add_files`.
    let mounts: Vec<_> = container
        .mounts
        .iter()
        .filter(|mount| !matches!(mount.kind, MountKind::Project { .. } | MountKind::Directory(_)))
        .collect();
    let mounts = serde_json::to_value(mounts).unwrap_or(Value::Null);
    let mut add_list =
        |name: &str, values: Vec<String>| settings.insert(name.to_owned(), Setting::List(values));
    add_list(ports::SETTING, container.ports.iter().map(format_port).collect());
    add_list("x-wharf-allow", spec.allowed_sources.rules().iter().flat_map(format_sources).collect());
    add_list(
        "volumes",
        mounts
            .as_array()
            .into_iter()
            .flatten()
            .map(|mount| short_name(&notation.format_value(mount)))
            .collect(),
    );
    add_list("devices.requests", container.devices.requests.iter().map(ToString::to_string).collect());
    add_list("networks", container.networks.keys().map(|name| short_name(name)).collect());
    add_list("deploy.placement.constraints", placement.constraints.iter().map(ToString::to_string).collect());
    add_list("deploy.placement.platforms", placement.platforms.iter().map(ToString::to_string).collect());
    let preferences = placement.preferences.iter().map(|preference| preference.spread.to_string());
    add_list("deploy.placement.preferences", preferences.collect());
    add_list("deploy.placement.affinities", placement.affinities.iter().map(ToString::to_string).collect());
}

/// Adds dependencies, monitor times and the number of replicas.
fn add_texts(spec: &ServiceSpec, settings: &mut Settings) {
    let mut add_text = |name: &str, value: String| {
        settings.insert(name.to_owned(), Setting::Text(value));
    };
    if spec.traffic_policy() != TrafficPolicy::Cluster {
        add_text("x-wharf-traffic", spec.traffic_policy().to_string());
    }
    for (name, dependency) in &spec.depends_on {
        add_text(&format!("depends_on.{name}"), format_condition(*dependency));
    }
    for (name, config) in [("update_config", &spec.update), ("rollback_config", &spec.rollback)] {
        // A time that a user has chosen also applies between batches, even if it equals the default. So this
        // choice has to show up as a difference.
        if config.chose_default_monitor {
            let monitor = format_duration(config.monitor);
            add_text(&format!("deploy.{name}.monitor"), format!("{monitor} (also between batches)"));
        }
    }
    if let Some(policy) = &spec.scale {
        for (key, value) in policy.list_settings() {
            add_text(&format!("deploy.x-wharf-scale.{key}"), value);
        }
    }
    match spec.mode {
        Mode::Replicated { .. } if spec.scale.as_ref().is_some_and(|policy| policy.suspended) => {
            add_text("deploy.replicas", "0 (stopped by hand)".to_owned());
        }
        Mode::Replicated { replicas } => add_text("deploy.replicas", replicas.to_string()),
        Mode::ReplicatedJob { completions, concurrent } => {
            add_text("deploy.replicas", completions.to_string());
            add_text("deploy.max_concurrent", concurrent.to_string());
        }
        Mode::Global | Mode::GlobalJob => {}
    }
}

/// Adds the mounts of the project's files, the secrets and the configs.
fn add_files(stack: &str, spec: &ServiceSpec, settings: &mut Settings) {
    let container = &spec.template.container;
    for mount in &container.mounts {
        let (source, version, location) = match &mount.kind {
            MountKind::Project { source, version } => {
                let access = if mount.read_only { " (read-only)" } else { "" };
                (source, version, format!("{}{access}", mount.target))
            }
            MountKind::Directory(directory) => {
                let access = if mount.read_only { "read-only" } else { "writable" };
                let location = format!("{} ({access}, in volume {})", mount.target, directory.volume);
                (&directory.source, &directory.version, location)
            }
            MountKind::Bind { .. } | MountKind::Volume { .. } | MountKind::Tmpfs { .. } => continue,
        };
        let name = format!("mount {source}");
        let name = if settings.contains_key(&name) { format!("{name} at {}", mount.target) } else { name };
        settings.insert(name, Setting::File { version: version.clone(), location });
    }
    for file in &container.files {
        let name = format!("{} {}", file.kind, strip_stack(stack, &file.source));
        // A file that is used twice is distinguished by its path.
        let name = if settings.contains_key(&name) { format!("{name} at {}", file.target) } else { name };
        settings
            .insert(name, Setting::File { version: file.version.clone(), location: describe_location(file) });
    }
}

/// Adds the part `value` of the spec, which has this path, to `settings`. `names` renames paths.
pub(super) fn add_settings(
    names: &[(&str, &str)],
    path: &str,
    value: &Value,
    notation: Notation,
    settings: &mut Settings,
) {
    // Only the fields of an object are settings.
    if let Value::Object(parts) = value {
        for (key, part) in parts.iter().filter(|(_, part)| !part.is_null()) {
            let path = if path.is_empty() { key.clone() } else { [path, ".", key.as_str()].concat() };
            add_settings(names, &path, part, notation, settings);
        }
        return;
    }
    let name = get_compose_name(names, path);
    let setting = match value {
        Value::Null => return,
        Value::Array(values) if !ORDERED.contains(&&*name) => {
            Setting::List(values.iter().map(|item| notation.format_item(item)).collect())
        }
        // An empty command overrides that of the image, and so differs from a missing one.
        Value::Array(values) if values.is_empty() => Setting::Text("[]".to_owned()),
        Value::String(text) if split_map_entry(&name).is_some() => Setting::Text(notation.format_text(text)),
        Value::Number(number) => Setting::Text(format_number(&name, &number.to_string())),
        Value::String(text) if KEYWORDS.contains(&&*name) => Setting::Text(to_kebab_case(text)),
        other => Setting::Text(notation.format_value(other)),
    };
    settings.insert(name, setting);
}

/// Returns the name in a Compose file for a path in the serialized spec: `template.restart.delay` becomes
/// `deploy.restart_policy.delay`.
fn get_compose_name(names: &[(&str, &str)], path: &str) -> String {
    for (prefix, replacement) in names {
        if let Some(rest) = path.strip_prefix(prefix) {
            return [*replacement, rest].concat();
        }
    }
    path.to_owned()
}

/// Splits the name of an entry of one of the `MAPS` into the map and the key: `environment.PORT` becomes
/// `environment` and `PORT`.
pub(crate) fn split_map_entry(name: &str) -> Option<(&str, &str)> {
    MAPS.into_iter().find_map(|map| Some((map, name.strip_prefix(map)?.strip_prefix('.')?)))
}

fn format_number(name: &str, number: &str) -> String {
    let Ok(value) = number.parse::<u64>() else { return number.to_owned() };
    if DURATIONS.contains(&name) {
        format_duration(Millis(value))
    } else if SIZES.contains(&name) || name.ends_with("_size") {
        wharf_units::format_exact_bytes(value)
    } else if name.ends_with(".cpus") && name.starts_with("deploy.resources.") {
        // The value is in billionths of a CPU.
        format_decimal(value, 9)
    } else if name.ends_with(".max_failure_ratio") {
        // The value is in parts per million.
        format_decimal(value, 6)
    } else if name == "deploy.x-wharf-canary.share" {
        format!("{value}%")
    } else {
        number.to_owned()
    }
}

/// Formats a duration as in a Compose file: `1m30s`.
fn format_duration(Millis(millis): Millis) -> String {
    let parts = [
        (millis / 3_600_000, "h"),
        (millis / 60_000 % 60, "m"),
        (millis / 1000 % 60, "s"),
        (millis % 1000, "ms"),
    ];
    let text: String = parts
        .iter()
        .filter(|(number, _)| *number > 0)
        .map(|(number, unit)| format!("{number}{unit}"))
        .collect();
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// Formats `value` divided by ten to the power of `digits`: 1500 with 3 digits is `1.5`.
fn format_decimal(value: u64, digits: usize) -> String {
    let text = format!("{value:0width$}", width = digits + 1);
    let (whole, fraction) = text.split_at(text.len() - digits);
    let fraction = fraction.trim_end_matches('0');
    if fraction.is_empty() { whole.to_owned() } else { format!("{whole}.{fraction}") }
}

/// Returns an item for each range of addresses that a rule of `x-wharf-allow` lets connect.
fn format_sources(rule: &SourceRule) -> Vec<String> {
    let ports = if rule.targets == SourceRule::ALL_PORTS {
        String::new()
    } else {
        format!(" for port {}", rule.targets)
    };
    let sources = rule.sources.iter().map(|source| format!("{source}{ports}"));
    sources.chain(rule.sources.is_empty().then(|| format!("nobody{ports}"))).collect()
}

fn format_condition(dependency: Dependency) -> String {
    let condition = match dependency.condition {
        Condition::Started => "service_started",
        Condition::Healthy => "service_healthy",
        Condition::Completed => "service_completed_successfully",
    };
    let required = if dependency.required { "" } else { ", not required" };
    let restart = if dependency.restart { ", restarts with it" } else { "" };
    format!("{condition}{required}{restart}")
}

fn describe_location(file: &FileUse) -> String {
    if file.is_environment() {
        return "encrypted values of the environment".to_owned();
    }
    let owner =
        if (file.uid, file.gid) == (0, 0) { String::new() } else { format!(" of {}:{}", file.uid, file.gid) };
    format!("{} mode {:04o}{owner}", file.target, file.mode)
}
