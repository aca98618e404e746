//! Translates a container's `HostConfig`: restarts, limits, isolation, devices and logs. Each field that is
//! set and has no translation is named in the plan, also one that a later Docker adds.

use serde_json::{Map, Value, json};
use wharf_units::format_cpus;

use super::Service;
use crate::docker::{self, entries, is_set, items, put, text, texts};
use crate::draft::Draft;
use crate::model::Content;

/// Fields whose value is that of a key.
const PLAIN: [(&str, &str); 21] = [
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
    ("Memory", "mem_limit"),
    ("MemoryReservation", "mem_reservation"),
    ("OomKillDisable", "oom_kill_disable"),
    ("OomScoreAdj", "oom_score_adj"),
    ("Privileged", "privileged"),
    ("ReadonlyRootfs", "read_only"),
    ("Sysctls", "sysctls"),
    ("UTSMode", "uts"),
    ("UsernsMode", "userns_mode"),
];

/// Fields that code translates, here or in a sibling module, and those that concern only Docker's client.
const HANDLED: &str = "AutoRemove Binds BlkioDeviceReadBps BlkioDeviceReadIOps BlkioDeviceWriteBps \
    BlkioDeviceWriteIOps BlkioWeight BlkioWeightDevice CgroupnsMode ConsoleSize ContainerIDFile DeviceRequests \
    Devices Dns DnsOptions DnsSearch ExtraHosts IpcMode Isolation Links LogConfig MaskedPaths MemorySwap \
    MemorySwappiness Mounts NanoCpus NetworkMode PidMode PidsLimit PortBindings PublishAllPorts ReadonlyPaths \
    RestartPolicy Runtime SecurityOpt ShmSize Tmpfs Ulimits VolumeDriver VolumesFrom";

const DEFAULT_SHM_SIZE: u64 = 64 << 20;

pub(super) fn add(draft: &mut Draft<'_>, service: &Service<'_>, settings: &mut Map<String, Value>) {
    let config = &service.container["HostConfig"];
    for (field, value) in entries(config).filter(|(_, value)| is_set(value)) {
        if let Some((_, key)) = PLAIN.iter().find(|(known, _)| *known == field.as_str()) {
            put(settings, key, value.clone());
        } else if !HANDLED.split(' ').any(|known| known == field.as_str()) {
            draft.note(format!("{} loses Docker's setting {field} ({value})", service.name));
        }
    }
    // Wharf's default is not Docker's.
    let policy = &config["RestartPolicy"];
    let restart = match (text(&policy["Name"]), policy["MaximumRetryCount"].as_u64().unwrap_or(0)) {
        ("", _) => "no".to_owned(),
        ("on-failure", attempts) if attempts > 0 => format!("on-failure:{attempts}"),
        (name, _) => name.to_owned(),
    };
    put(settings, "restart", restart);
    let logs = &config["LogConfig"];
    if is_set(&logs["Config"]) || !["", "json-file"].contains(&text(&logs["Type"])) {
        let mut logging = Map::new();
        put(&mut logging, "driver", logs["Type"].clone());
        put(&mut logging, "options", logs["Config"].clone());
        put(settings, "logging", logging);
    }
    if !["runc", "io.containerd.runc.v2"].contains(&text(&config["Runtime"])) {
        put(settings, "runtime", config["Runtime"].clone());
    }
    add_limits(config, settings);
    add_block_io(config, settings);
    add_devices(config, settings);
    add_security(draft, service, settings);
    add_namespaces(draft, service, settings);
}

fn add_limits(config: &Value, settings: &mut Map<String, Value>) {
    let number = |field: &str| config[field].as_u64().unwrap_or(0);
    if number("NanoCpus") != 0 {
        put(settings, "cpus", format_cpus(number("NanoCpus")));
    }
    put(settings, "pids_limit", number("PidsLimit"));
    // Docker fills in twice the memory.
    if number("Memory") != 0 && number("MemorySwap") != number("Memory").saturating_mul(2) {
        put(settings, "memswap_limit", config["MemorySwap"].clone());
    }
    if let Some(swappiness) = config["MemorySwappiness"].as_u64() {
        settings.insert("mem_swappiness".to_owned(), swappiness.into());
    }
    if number("ShmSize") != DEFAULT_SHM_SIZE {
        put(settings, "shm_size", number("ShmSize"));
    }
    let ulimits = items(&config["Ulimits"]).iter().map(|limit| {
        (text(&limit["Name"]).to_owned(), json!({"soft": limit["Soft"], "hard": limit["Hard"]}))
    });
    put(settings, "ulimits", ulimits.collect::<Map<String, Value>>());
}

fn add_block_io(config: &Value, settings: &mut Map<String, Value>) {
    let mut block_io = Map::new();
    put(&mut block_io, "weight", config["BlkioWeight"].clone());
    let weights = items(&config["BlkioWeightDevice"]).iter();
    let weights = weights.map(|device| json!({"path": device["Path"], "weight": device["Weight"]}));
    put(&mut block_io, "weight_device", Vec::from_iter(weights));
    for (field, key) in [
        ("BlkioDeviceReadBps", "device_read_bps"),
        ("BlkioDeviceReadIOps", "device_read_iops"),
        ("BlkioDeviceWriteBps", "device_write_bps"),
        ("BlkioDeviceWriteIOps", "device_write_iops"),
    ] {
        let rates = items(&config[field]).iter();
        let rates = rates.map(|device| json!({"path": device["Path"], "rate": device["Rate"]}));
        put(&mut block_io, key, Vec::from_iter(rates));
    }
    put(settings, "blkio_config", block_io);
}

fn add_devices(config: &Value, settings: &mut Map<String, Value>) {
    let mut devices = Vec::new();
    for device in items(&config["Devices"]) {
        let mut entry = Map::new();
        put(&mut entry, "source", device["PathOnHost"].clone());
        put(&mut entry, "target", device["PathInContainer"].clone());
        put(&mut entry, "permissions", device["CgroupPermissions"].clone());
        devices.push(Value::Object(entry));
    }
    let mut requests = Vec::new();
    for request in items(&config["DeviceRequests"]) {
        if text(&request["Driver"]) == "cdi" {
            devices.extend(items(&request["DeviceIDs"]).iter().cloned());
            continue;
        }
        let mut entry = Map::new();
        put(&mut entry, "driver", request["Driver"].clone());
        put(&mut entry, "capabilities", request["Capabilities"][0].clone());
        put(&mut entry, "device_ids", request["DeviceIDs"].clone());
        put(&mut entry, "options", request["Options"].clone());
        let is_all = request["Count"].as_i64() == Some(-1);
        put(&mut entry, "count", if is_all { Value::from("all") } else { request["Count"].clone() });
        requests.push(Value::Object(entry));
    }
    put(settings, "devices", devices);
    if !requests.is_empty() {
        put(settings, "deploy", json!({"resources": {"reservations": {"devices": requests}}}));
    }
}

fn add_security(draft: &mut Draft<'_>, service: &Service<'_>, settings: &mut Map<String, Value>) {
    let config = &service.container["HostConfig"];
    let mut options = Vec::new();
    for option in texts(&config["SecurityOpt"]) {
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
    let is_default = texts(&draft.context.host.info["SecurityOptions"]).contains(&"name=no-new-privileges");
    if is_default && !options.iter().any(|option| option.starts_with("no-new-privileges")) {
        options.push("no-new-privileges=true".to_owned());
    }
    // The client has replaced this option by empty lists of paths.
    if config["MaskedPaths"].as_array().is_some_and(Vec::is_empty) && !is_set(&config["Privileged"]) {
        options.push("systempaths=unconfined".to_owned());
    }
    put(settings, "security_opt", options);
}

fn add_namespaces(draft: &mut Draft<'_>, service: &Service<'_>, settings: &mut Map<String, Value>) {
    let config = &service.container["HostConfig"];
    let (host, project) = (draft.context.host, draft.project);
    for (field, key) in [("IpcMode", "ipc"), ("PidMode", "pid"), ("NetworkMode", "network_mode")] {
        let mode = text(&config[field]);
        if ["host", "none"].contains(&mode) {
            put(settings, key, mode);
        } else if mode.starts_with("container:") {
            let owner = docker::find_namespace_owner(host, &config[field]);
            match owner.and_then(|owner| project.find_service(owner)) {
                Some(owner) => put(settings, key, format!("service:{owner}")),
                None => draft.refuse(format!(
                    "{} has {key}: {mode}, which is not of its project: put both into one project",
                    service.name
                )),
            }
        }
    }
    if text(&config["CgroupnsMode"]) != docker::find_default_cgroup_mode(host) {
        put(settings, "cgroup", config["CgroupnsMode"].clone());
    }
}
