//! Translates a container's `HostConfig`: restarts, limits, isolation, devices and logs. Each field that is
//! set and has no translation is named in the plan, also one that a later Docker adds.

use serde_json::{Map, Value, json};
use wharf_units::format_cpus;

use super::Service;
use crate::api::HostConfig;
use crate::docker;
use crate::document::{is_set, put, to_object};
use crate::draft::Draft;
use crate::model::Content;

/// Fields whose value is that of a key.
const PLAIN: [(&str, &str); 18] = [
    ("Annotations", "annotations"),
    ("CapAdd", "cap_add"),
    ("CapDrop", "cap_drop"),
    ("CpuPeriod", "cpu_period"),
    ("CpuQuota", "cpu_quota"),
    ("CpuRealtimePeriod", "cpu_rt_period"),
    ("CpuRealtimeRuntime", "cpu_rt_runtime"),
    ("CpuShares", "cpu_shares"),
    ("CpusetCpus", "cpuset"),
    ("DeviceCgroupRules", "device_cgroup_rules"),
    ("GroupAdd", "group_add"),
    ("Init", "init"),
    ("MemoryReservation", "mem_reservation"),
    ("OomKillDisable", "oom_kill_disable"),
    ("OomScoreAdj", "oom_score_adj"),
    ("ReadonlyRootfs", "read_only"),
    ("Sysctls", "sysctls"),
    ("UsernsMode", "userns_mode"),
];

/// Fields that concern only Docker's client, or whose effect shows in other fields.
const IGNORED: [&str; 6] =
    ["ConsoleSize", "ContainerIDFile", "Isolation", "ReadonlyPaths", "VolumeDriver", "VolumesFrom"];

const DEFAULT_SHM_SIZE: i64 = 64 << 20;

pub(super) fn add(draft: &mut Draft<'_>, service: &Service<'_>, settings: &mut Map<String, Value>) {
    let config = &service.container.host_config;
    for (field, value) in config.other.iter().filter(|(_, value)| is_set(value)) {
        if let Some((_, key)) = PLAIN.iter().find(|(known, _)| *known == field.as_str()) {
            put(settings, key, value.clone());
        } else if !IGNORED.contains(&field.as_str()) {
            draft.note(format!("{} loses Docker's setting {field} ({value})", service.name));
        }
    }
    // Wharf's default is not Docker's.
    let policy = &config.restart_policy;
    let restart = match (policy.name.as_str(), policy.maximum_retry_count) {
        ("", _) => "no".to_owned(),
        ("on-failure", attempts) if attempts > 0 => format!("on-failure:{attempts}"),
        (name, _) => name.to_owned(),
    };
    put(settings, "restart", restart);
    let logs = &config.log_config;
    if !logs.config.is_empty() || !["", "json-file"].contains(&logs.driver.as_str()) {
        let mut logging = Map::new();
        put(&mut logging, "driver", logs.driver.as_str());
        put(&mut logging, "options", to_object(&logs.config));
        put(settings, "logging", logging);
    }
    if !["runc", "io.containerd.runc.v2"].contains(&config.runtime.as_str()) {
        put(settings, "runtime", config.runtime.as_str());
    }
    add_limits(config, settings);
    add_block_io(config, settings);
    add_devices(config, settings);
    add_security(draft, service, settings);
    add_namespaces(draft, service, settings);
}

fn add_limits(config: &HostConfig, settings: &mut Map<String, Value>) {
    if config.nano_cpus > 0 {
        put(settings, "cpus", format_cpus(config.nano_cpus.unsigned_abs()));
    }
    put(settings, "pids_limit", config.pids_limit.max(0));
    put(settings, "mem_limit", config.memory);
    // Docker fills in twice the memory.
    if config.memory != 0 && config.memory_swap != config.memory.saturating_mul(2) {
        put(settings, "memswap_limit", config.memory_swap);
    }
    if let Some(swappiness) = config.memory_swappiness.filter(|swappiness| *swappiness >= 0) {
        settings.insert("mem_swappiness".to_owned(), swappiness.into());
    }
    if config.shm_size != DEFAULT_SHM_SIZE {
        put(settings, "shm_size", config.shm_size);
    }
    let ulimits = config.ulimits.iter();
    let ulimits = ulimits.map(|limit| (limit.name.clone(), json!({"soft": limit.soft, "hard": limit.hard})));
    put(settings, "ulimits", ulimits.collect::<Map<String, Value>>());
}

fn add_block_io(config: &HostConfig, settings: &mut Map<String, Value>) {
    let mut block_io = Map::new();
    put(&mut block_io, "weight", config.blkio_weight);
    let weights = config.blkio_weight_device.iter();
    let weights = weights.map(|device| json!({"path": device.path, "weight": device.weight}));
    put(&mut block_io, "weight_device", Vec::from_iter(weights));
    for (key, rates) in [
        ("device_read_bps", &config.blkio_device_read_bps),
        ("device_read_iops", &config.blkio_device_read_iops),
        ("device_write_bps", &config.blkio_device_write_bps),
        ("device_write_iops", &config.blkio_device_write_iops),
    ] {
        let rates = rates.iter().map(|device| json!({"path": device.path, "rate": device.rate}));
        put(&mut block_io, key, Vec::from_iter(rates));
    }
    put(settings, "blkio_config", block_io);
}

fn add_devices(config: &HostConfig, settings: &mut Map<String, Value>) {
    let mut devices = Vec::new();
    for device in &config.devices {
        let mut entry = Map::new();
        put(&mut entry, "source", device.path_on_host.as_str());
        put(&mut entry, "target", device.path_in_container.as_str());
        put(&mut entry, "permissions", device.cgroup_permissions.as_str());
        devices.push(Value::Object(entry));
    }
    let mut requests = Vec::new();
    for request in &config.device_requests {
        if request.driver == "cdi" {
            devices.extend(request.device_ids.iter().cloned().map(Value::String));
            continue;
        }
        let mut entry = Map::new();
        put(&mut entry, "driver", request.driver.as_str());
        put(&mut entry, "capabilities", request.capabilities.first().cloned().flatten());
        put(&mut entry, "device_ids", request.device_ids.clone());
        put(&mut entry, "options", to_object(&request.options));
        put(&mut entry, "count", if request.count == -1 { json!("all") } else { json!(request.count) });
        requests.push(Value::Object(entry));
    }
    put(settings, "devices", devices);
    if !requests.is_empty() {
        put(settings, "deploy", json!({"resources": {"reservations": {"devices": requests}}}));
    }
}

fn add_security(draft: &mut Draft<'_>, service: &Service<'_>, settings: &mut Map<String, Value>) {
    let config = &service.container.host_config;
    put(settings, "privileged", config.privileged);
    let mut options = Vec::new();
    for option in config.security_opt.iter().map(String::as_str) {
        match option.split_once(['=', ':']).unwrap_or((option, "")) {
            // Docker adds this to privileged containers, and Wharf's containers have no label.
            ("label", "disable") => {}
            // The client has replaced the path by the content.
            ("seccomp", profile) if profile.trim_start().starts_with('{') => {
                let file = format!("seccomp-{}.json", crate::projects::to_name(service.name));
                options.push(format!("seccomp=./{file}"));
                draft.files.insert(file, Content(profile.as_bytes().to_vec()));
            }
            _ => options.push(option.to_owned()),
        }
    }
    let is_default = draft.context.host.info.has_security_option("name=no-new-privileges");
    if is_default && !options.iter().any(|option| option.starts_with("no-new-privileges")) {
        options.push("no-new-privileges=true".to_owned());
    }
    // The client has replaced this option by empty lists of paths.
    if config.masked_paths.as_ref().is_some_and(Vec::is_empty) && !config.privileged {
        options.push("systempaths=unconfined".to_owned());
    }
    put(settings, "security_opt", options);
}

fn add_namespaces(draft: &mut Draft<'_>, service: &Service<'_>, settings: &mut Map<String, Value>) {
    let config = &service.container.host_config;
    let (host, project) = (draft.context.host, draft.project);
    put(settings, "uts", config.uts_mode.as_str());
    for (key, mode) in
        [("ipc", &config.ipc_mode), ("pid", &config.pid_mode), ("network_mode", &config.network_mode)]
    {
        let mode = mode.as_str();
        if ["host", "none"].contains(&mode) {
            put(settings, key, mode);
        } else if mode.starts_with("container:") {
            let owner = docker::find_namespace_owner(host, mode);
            match owner.and_then(|owner| project.find_service(owner)) {
                Some(owner) => put(settings, key, format!("service:{owner}")),
                None => draft.refuse(format!(
                    "{} has {key}: {mode}, which is not of its project: put both into one project",
                    service.name
                )),
            }
        }
    }
    if config.cgroupns_mode != docker::find_default_cgroup_mode(host) {
        put(settings, "cgroup", config.cgroupns_mode.as_str());
    }
}
