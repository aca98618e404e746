//! Translates the settings of a service that refer to no other object.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use wharf_units::{format_cpus, format_duration};

use super::{Draft, Service, list_ports, prune, read_pairs};
use crate::{
    Content,
    docker::{items, text, texts},
};

/// Returns the definition of a service, without its image, networks, mounts, secrets and configs.
pub(super) fn translate(draft: &mut Draft<'_>, service: &Service<'_>) -> Value {
    let spec = service.container();
    // A name without a value unsets the image's variable in Docker, but in Compose it would take the user's.
    let environment: BTreeMap<&str, &str> =
        texts(&spec["Env"]).into_iter().filter_map(|entry| entry.split_once('=')).collect();
    let limits = items(&spec["Ulimits"]).iter();
    let limits: BTreeMap<&str, Value> = limits
        .map(|limit| (text(&limit["Name"]), json!({"soft": limit["Soft"], "hard": limit["Hard"]})))
        .collect();
    let ports = list_ports(service.json).iter().map(|port| {
        prune(json!({
            "target": port["TargetPort"],
            "published": keep_nonzero(&port["PublishedPort"]),
            "protocol": port["Protocol"],
            "mode": port["PublishMode"],
        }))
    });
    let driver = &service.template()["LogDriver"];
    let mut definition = json!({
        "entrypoint": spec["Command"],
        "command": spec["Args"],
        "hostname": spec["Hostname"],
        "environment": environment,
        "labels": read_labels(&spec["Labels"]),
        "working_dir": spec["Dir"],
        "user": spec["User"],
        "group_add": spec["Groups"],
        "init": spec["Init"],
        "tty": spec["TTY"],
        "stdin_open": spec["OpenStdin"],
        "read_only": spec["ReadOnly"],
        "stop_signal": spec["StopSignal"],
        "stop_grace_period": format_time(&spec["StopGracePeriod"]),
    });
    for (key, value) in [
        ("healthcheck", translate_health(&spec["Healthcheck"])),
        ("extra_hosts", translate_hosts(&spec["Hosts"])),
        ("dns", spec["DNSConfig"]["Nameservers"].clone()),
        ("dns_search", spec["DNSConfig"]["Search"].clone()),
        ("dns_opt", spec["DNSConfig"]["Options"].clone()),
        ("sysctls", spec["Sysctls"].clone()),
        ("cap_add", spec["CapabilityAdd"].clone()),
        ("cap_drop", spec["CapabilityDrop"].clone()),
        ("oom_score_adj", keep_nonzero(&spec["OomScoreAdj"])),
        ("ulimits", json!(limits)),
        ("ports", ports.collect()),
        ("logging", prune(json!({"driver": driver["Name"], "options": driver["Options"]}))),
        ("security_opt", translate_privileges(draft, service).into()),
        ("deploy", translate_deploy(service)),
    ] {
        definition[key] = value;
    }
    if !items(&service.template()["Resources"]["Reservations"]["GenericResources"]).is_empty() {
        draft.refuse(format!(
            "{} reserves generic resources, such as GPUs; move it by hand, with the key gpus",
            service.full_name()
        ));
    }
    definition
}

fn translate_deploy(service: &Service<'_>) -> Value {
    let spec = &service.json["Spec"];
    let resources = &service.template()["Resources"];
    let restart = &service.template()["RestartPolicy"];
    let amounts = |amounts: &Value| {
        let cpus = amounts["NanoCPUs"].as_u64().filter(|cpus| *cpus != 0).map(format_cpus);
        let memory =
            amounts["MemoryBytes"].as_u64().filter(|bytes| *bytes != 0).map(|bytes| bytes.to_string());
        prune(json!({"cpus": cpus, "memory": memory, "pids": keep_nonzero(&amounts["Pids"])}))
    };
    let resources =
        json!({"limits": amounts(&resources["Limits"]), "reservations": amounts(&resources["Reservations"])});
    // The condition is always written, because Wharf's default depends on the other keys.
    let restart = json!({
        "condition": restart["Condition"].as_str().unwrap_or("any"),
        "delay": format_time(&restart["Delay"]),
        "max_attempts": keep_nonzero(&restart["MaxAttempts"]),
        "window": format_time(&keep_nonzero(&restart["Window"])),
    });
    prune(json!({
        "mode": service.replicas().is_none().then_some("global"),
        "replicas": service.replicas(),
        "labels": read_labels(&spec["Labels"]),
        "endpoint_mode": spec["EndpointSpec"]["Mode"].as_str().filter(|mode| *mode != "vip"),
        "resources": prune(resources),
        "restart_policy": prune(restart),
        "update_config": translate_update(&spec["UpdateConfig"]),
        "rollback_config": translate_update(&spec["RollbackConfig"]),
    }))
}

fn translate_update(config: &Value) -> Value {
    prune(json!({
        "parallelism": config["Parallelism"],
        "delay": format_time(&keep_nonzero(&config["Delay"])),
        "failure_action": config["FailureAction"],
        "monitor": format_time(&keep_nonzero(&config["Monitor"])),
        "max_failure_ratio": keep_nonzero(&config["MaxFailureRatio"]),
        "order": config["Order"],
    }))
}

fn translate_health(check: &Value) -> Value {
    if texts(&check["Test"]) == ["NONE"] {
        return json!({"disable": true});
    }
    // Zero stands for the image's value.
    let time = |field: &str| format_time(&keep_nonzero(&check[field]));
    prune(json!({
        "test": check["Test"],
        "interval": time("Interval"),
        "timeout": time("Timeout"),
        "start_period": time("StartPeriod"),
        "start_interval": time("StartInterval"),
        "retries": keep_nonzero(&check["Retries"]),
    }))
}

/// Turns lines of `/etc/hosts`, such as `10.0.0.1 db database`, into `db=10.0.0.1` and `database=10.0.0.1`.
fn translate_hosts(lines: &Value) -> Value {
    let mut hosts = Vec::new();
    for line in texts(lines) {
        let mut words = line.split_whitespace();
        let address = words.next().unwrap_or_default();
        hosts.extend(words.map(|name| format!("{name}={address}")));
    }
    hosts.into()
}

fn translate_privileges(draft: &mut Draft<'_>, service: &Service<'_>) -> Vec<String> {
    let privileges = &service.container()["Privileges"];
    // Wharf's default differs from Docker's.
    let mut options = vec![format!("no-new-privileges={}", privileges["NoNewPrivileges"] == true)];
    match text(&privileges["Seccomp"]["Mode"]) {
        "unconfined" => options.push("seccomp=unconfined".to_owned()),
        "custom" => {
            // An invalid profile is reported when the file is loaded.
            let profile = BASE64_STANDARD.decode(text(&privileges["Seccomp"]["Profile"])).unwrap_or_default();
            let path = format!("seccomp-{}.json", service.name);
            options.push(format!("seccomp=./{path}"));
            draft.files.insert(path, Content(profile));
        }
        _ => {}
    }
    if privileges["AppArmor"]["Mode"] == "disabled" {
        options.push("apparmor=unconfined".to_owned());
    }
    let context = &privileges["SELinuxContext"];
    if context["Disable"] == true {
        options.push("label=disable".to_owned());
    }
    for field in ["User", "Role", "Type", "Level"] {
        if !text(&context[field]).is_empty() {
            options.push(format!("label={}:{}", field.to_ascii_lowercase(), text(&context[field])));
        }
    }
    options
}

/// Returns labels without those that `docker stack deploy` has added.
fn read_labels(labels: &Value) -> BTreeMap<String, String> {
    let mut labels = read_pairs(labels);
    labels.retain(|name, _| !name.starts_with("com.docker.stack."));
    labels
}

fn format_time(nanoseconds: &Value) -> Option<String> {
    nanoseconds.as_u64().map(|nanoseconds| format_duration(Duration::from_nanos(nanoseconds)))
}

/// Returns null for 0, which stands for the default in Docker's API.
pub(super) fn keep_nonzero(number: &Value) -> Value {
    if number.as_f64().is_some_and(f64::is_normal) { number.clone() } else { Value::Null }
}
