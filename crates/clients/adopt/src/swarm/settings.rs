//! Translates the settings of a service that refer to no other object.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use wharf_units::{format_cpus, format_duration};

use super::{Draft, Service, prune};
use crate::{
    Content,
    api::{Amounts, Pairs, UpdateConfig},
    document::is_set,
    service::translate_health_check,
};

/// Returns the definition of a service, without its image, networks, mounts, secrets and configs.
pub(super) fn translate(draft: &mut Draft<'_>, service: &Service<'_>) -> Value {
    let spec = service.container();
    // A name without a value unsets the image's variable in Docker, but in Compose it would take the user's.
    let environment: BTreeMap<&str, &str> =
        spec.env.iter().filter_map(|entry| entry.split_once('=')).collect();
    let limits: BTreeMap<&str, Value> = (spec.ulimits.iter())
        .map(|limit| (limit.name.as_str(), json!({"soft": limit.soft, "hard": limit.hard})))
        .collect();
    let ports = service.model.list_ports().iter().map(|port| {
        prune(json!({
            "target": port.target_port,
            "published": keep_nonzero(port.published_port),
            "protocol": port.protocol,
            "mode": port.publish_mode,
        }))
    });
    let driver = &service.template().log_driver;
    let mut definition = json!({
        "entrypoint": spec.command,
        "command": spec.args,
        "hostname": spec.hostname,
        "environment": environment,
        "labels": read_labels(&spec.labels),
        "working_dir": spec.dir,
        "user": spec.user,
        "group_add": spec.groups,
        "init": spec.init,
        "tty": spec.tty,
        "stdin_open": spec.open_stdin,
        "read_only": spec.read_only,
        "stop_signal": spec.stop_signal,
        "stop_grace_period": format_time(spec.stop_grace_period),
    });
    for (key, value) in [
        ("healthcheck", Value::Object(translate_health_check(&spec.healthcheck))),
        ("extra_hosts", translate_hosts(&spec.hosts)),
        ("dns", json!(spec.dns_config.nameservers)),
        ("dns_search", json!(spec.dns_config.search)),
        ("dns_opt", json!(spec.dns_config.options)),
        ("sysctls", json!(spec.sysctls)),
        ("cap_add", json!(spec.capability_add)),
        ("cap_drop", json!(spec.capability_drop)),
        ("oom_score_adj", json!(keep_nonzero(spec.oom_score_adj))),
        ("ulimits", json!(limits)),
        ("ports", ports.collect()),
        ("logging", prune(json!({"driver": driver.name, "options": driver.options}))),
        ("security_opt", translate_privileges(draft, service).into()),
        ("deploy", translate_deploy(service)),
    ] {
        definition[key] = value;
    }
    for (field, value) in &spec.other {
        // Only Windows has kinds of isolation.
        if is_set(value) && field != "Isolation" {
            draft.note(format!("{} loses Docker's setting {field}", service.name));
        }
    }
    if !service.template().resources.reservations.generic_resources.is_empty() {
        draft.refuse(format!(
            "{} reserves generic resources, such as GPUs; move it by hand, with the key gpus",
            service.full_name()
        ));
    }
    definition
}

fn translate_deploy(service: &Service<'_>) -> Value {
    let spec = &service.model.spec;
    let resources = &service.template().resources;
    let restart = &service.template().restart_policy;
    let amounts = |amounts: &Amounts| {
        let cpus = (amounts.nano_cpus > 0).then(|| format_cpus(amounts.nano_cpus.unsigned_abs()));
        let memory = (amounts.memory_bytes > 0).then(|| amounts.memory_bytes.to_string());
        prune(json!({"cpus": cpus, "memory": memory, "pids": keep_nonzero(amounts.pids)}))
    };
    let resources =
        json!({"limits": amounts(&resources.limits), "reservations": amounts(&resources.reservations)});
    // The condition is always written, because Wharf's default depends on the other keys.
    let restart = json!({
        "condition": restart.condition.as_deref().unwrap_or("any"),
        "delay": format_time(restart.delay),
        "max_attempts": keep_nonzero(restart.max_attempts),
        "window": format_time(keep_nonzero(restart.window)),
    });
    let endpoint_mode = &spec.endpoint_spec.mode;
    prune(json!({
        "mode": service.replicas().is_none().then_some("global"),
        "replicas": service.replicas(),
        "labels": read_labels(&spec.labels),
        "endpoint_mode": (endpoint_mode != "vip").then_some(endpoint_mode),
        "resources": prune(resources),
        "restart_policy": prune(restart),
        "update_config": spec.update_config.as_ref().map(translate_update),
        "rollback_config": spec.rollback_config.as_ref().map(translate_update),
    }))
}

fn translate_update(config: &UpdateConfig) -> Value {
    prune(json!({
        "parallelism": config.parallelism,
        "delay": format_time(keep_nonzero(config.delay)),
        "failure_action": config.failure_action,
        "monitor": format_time(keep_nonzero(config.monitor)),
        "max_failure_ratio": keep_nonzero(config.max_failure_ratio),
        "order": config.order,
    }))
}

/// Turns lines of `/etc/hosts`, such as `10.0.0.1 db database`, into `db=10.0.0.1` and `database=10.0.0.1`.
fn translate_hosts(lines: &[String]) -> Value {
    let mut hosts = Vec::new();
    for line in lines {
        let mut words = line.split_whitespace();
        let address = words.next().unwrap_or_default();
        hosts.extend(words.map(|name| format!("{name}={address}")));
    }
    hosts.into()
}

fn translate_privileges(draft: &mut Draft<'_>, service: &Service<'_>) -> Vec<String> {
    let privileges = &service.container().privileges;
    // Wharf's default differs from Docker's.
    let mut options = vec![format!("no-new-privileges={}", privileges.no_new_privileges)];
    match privileges.seccomp.mode.as_str() {
        "unconfined" => options.push("seccomp=unconfined".to_owned()),
        "custom" => {
            // An invalid profile is reported when the file is loaded.
            let profile = BASE64_STANDARD.decode(&privileges.seccomp.profile).unwrap_or_default();
            let path = format!("seccomp-{}.json", service.name);
            options.push(format!("seccomp=./{path}"));
            draft.files.insert(path, Content(profile));
        }
        _ => {}
    }
    if privileges.app_armor.mode == "disabled" {
        options.push("apparmor=unconfined".to_owned());
    }
    let context = &privileges.selinux_context;
    if context.disable {
        options.push("label=disable".to_owned());
    }
    for (part, value) in
        [("user", &context.user), ("role", &context.role), ("type", &context.kind), ("level", &context.level)]
    {
        if !value.is_empty() {
            options.push(format!("label={part}:{value}"));
        }
    }
    options
}

/// Returns labels without those that `docker stack deploy` has added.
fn read_labels(labels: &Pairs) -> Pairs {
    let mut labels = labels.clone();
    labels.retain(|name, _| !name.starts_with("com.docker.stack."));
    labels
}

fn format_time(nanoseconds: Option<i64>) -> Option<String> {
    Some(format_duration(Duration::from_nanos(u64::try_from(nanoseconds?).ok()?)))
}

/// Returns `None` for 0, which stands for the default in Docker's API.
pub(super) fn keep_nonzero<T: Default + PartialEq>(number: T) -> Option<T> {
    (number != T::default()).then_some(number)
}
