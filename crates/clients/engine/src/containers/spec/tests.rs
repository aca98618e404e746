//! Tests that convert requests of clients.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::{Value, json};
use wharf_proto::v1::{self, ContainerSpec, mount::Kind};

use super::{ConvertedRequest, References, convert_request, requested_networks};
use crate::{
    containers::{
        container::{Container, tests::container},
        definition::Definition,
        request::{Config, CreateRequest},
    },
    engine::Scope,
    error::ApiError,
    json,
};

/// Returns the definition of a container from the body of a request.
pub(in crate::containers) fn definition(request: &Value) -> Definition {
    let body = request.to_string();
    let config: Config = json::parse(body.as_bytes()).unwrap();
    let request: CreateRequest = json::parse(body.as_bytes()).unwrap();
    Definition {
        config,
        host_config: request.host_config,
        networks: request.networking_config.endpoints_config,
        image_id: "sha256:1".to_owned(),
    }
}

/// Converts a request, with the command `sh` if it has none. All networks in it exist, but only the container
/// `db`.
fn try_convert(scope: &Scope, mut request: Value) -> Result<ConvertedRequest, ApiError> {
    if request.get("Cmd").is_none() {
        request["Cmd"] = json!(["sh"]);
    }
    let definition = definition(&request);
    let networks =
        requested_networks(&definition).into_iter().map(|name| (name.to_owned(), format!("full-{name}")));
    let networks: BTreeMap<String, String> = networks.collect();
    let containers = BTreeMap::from([("db".to_owned(), other())]);
    let references = References { scope, socket: "/run/wharf/docker.sock", networks, containers };
    convert_request(&definition, "box@sha256:2".to_owned(), &references)
}

/// Returns a container with a volume, to which requests refer.
fn other() -> Container {
    let mut other = container("db", "running");
    let volume = v1::VolumeMount { name: Some("data".to_owned()), ..v1::VolumeMount::default() };
    let mount = v1::Mount { target: "/data".to_owned(), read_only: false, kind: Some(Kind::Volume(volume)) };
    let mut service = v1::Service::clone(&other.service);
    let template = service.spec.as_mut().and_then(|spec| spec.template.as_mut());
    template.and_then(|template| template.container.as_mut()).unwrap().mounts = vec![mount];
    other.service = std::sync::Arc::new(service);
    other
}

fn node() -> Scope {
    Scope::Node("a1".to_owned())
}

/// Returns the spec of a container with this `HostConfig`, at the endpoint of a node.
fn spec(host_config: &Value) -> ContainerSpec {
    let converted = try_convert(&node(), json!({ "HostConfig": host_config })).unwrap();
    converted.template.container.unwrap()
}

fn error(host_config: &Value) -> String {
    try_convert(&node(), json!({ "HostConfig": host_config })).unwrap_err().message
}

#[test]
fn settings_of_the_program_are_converted() {
    let request = json!({
        "Env": ["A=1", "B", "A=2"], "Cmd": ["x"], "Entrypoint": ["/e"], "User": "web", "WorkingDir": "/srv", "Tty": true,
        "OpenStdin": true, "StopTimeout": 3, "StopSignal": "INT", "Labels": { "l": "1" },
        "HostConfig": { "ConsoleSize": [24, 80], "Init": true }
    });
    let spec = try_convert(&node(), request).unwrap().template.container.unwrap();
    assert_eq!(spec.environment, BTreeMap::from([("A".to_owned(), "2".to_owned())]));
    assert_eq!(
        (spec.entrypoint.unwrap().items, spec.command.unwrap().items),
        (vec!["/e".to_owned()], vec!["x".to_owned()])
    );
    assert_eq!((spec.stop_grace_period, spec.stop_signal.as_deref(), spec.init), (3000, Some("INT"), true));
    let terminal = spec.terminal.unwrap();
    assert_eq!((terminal.tty, terminal.stdin_open, terminal.rows, terminal.columns), (true, true, 24, 80));
    assert_eq!(spec.isolation.unwrap().no_new_privileges, Some(false), "sudo works");
    // -1 means that the program is never killed, which is stored as a very long time.
    let endless = try_convert(&node(), json!({ "StopTimeout": -1 })).unwrap().template.container.unwrap();
    assert!(endless.stop_grace_period > 1_000_000_000);
    assert!(try_convert(&node(), json!({ "Cmd": [] })).unwrap_err().message.contains("no command"));
    assert!(
        try_convert(&node(), json!({ "WorkingDir": "srv" })).unwrap_err().message.contains("absolute path")
    );
}

#[test]
fn bind_mounts_can_leave_out_the_mounts_below_them() {
    let converted = |read_only: bool, options: serde_json::Value| {
        let mount = json!({
            "Type": "bind", "Source": "/srv", "Target": "/srv", "ReadOnly": read_only, "BindOptions": options
        });
        let converted = try_convert(&node(), json!({ "HostConfig": { "Mounts": [mount] } }));
        converted.map(|request| match request.template.container.unwrap().mounts.remove(0).kind {
            Some(Kind::Bind(bind)) => bind.recursive,
            other => panic!("{other:?}"),
        })
    };
    assert_eq!(converted(true, json!({})).unwrap(), "");
    assert_eq!(converted(false, json!({ "NonRecursive": true })).unwrap(), "disabled");
    assert_eq!(converted(true, json!({ "ReadOnlyNonRecursive": true })).unwrap(), "writable");
    assert_eq!(converted(true, json!({ "ReadOnlyForceRecursive": true })).unwrap(), "readonly");
    let refused = converted(false, json!({ "ReadOnlyForceRecursive": true })).unwrap_err().message;
    assert!(refused.contains("mount options conflict: !ReadOnly"), "{refused}");
}

#[test]
fn binds_are_paths_or_volumes() {
    let spec = spec(&json!({
        "Binds": ["/srv:/srv:ro,rshared", "data:/data", "/var/run/docker.sock:/var/run/docker.sock", "/cache/"],
        "Tmpfs": { "/tmp": "size=1m,mode=1777,noexec,uid=5" }
    }));
    let kinds: BTreeMap<&str, &Kind> =
        spec.mounts.iter().map(|mount| (mount.target.as_str(), mount.kind.as_ref().unwrap())).collect();
    let Kind::Bind(bind) = kinds["/srv"] else { panic!("{kinds:?}") };
    assert!(
        bind.create_host_path && bind.propagation.as_deref() == Some("rshared") && spec.mounts[0].read_only
    );
    let Kind::Volume(volume) = kinds["/data"] else { panic!("{kinds:?}") };
    assert_eq!(volume.name.as_deref(), Some("data"));
    let Kind::Bind(socket) = kinds["/var/run/docker.sock"] else { panic!("{kinds:?}") };
    assert_eq!(socket.source, "/run/wharf/docker.sock");
    let Kind::Volume(anonymous) = kinds["/cache"] else { panic!("{kinds:?}") };
    assert_eq!(anonymous.name.as_ref().unwrap().len(), 64);
    let Kind::Tmpfs(tmpfs) = kinds["/tmp"] else { panic!("{kinds:?}") };
    assert_eq!(
        (tmpfs.size, tmpfs.mode, tmpfs.options.join(",")),
        (Some(1 << 20), Some(0o1777), "uid=5".to_owned())
    );
    for wrong in ["a:b", "/a:/b:nope", "/a:/", "/a:/b/../c", "a/b:/c", "/a:/b:ro:x"] {
        assert!(!error(&json!({ "Binds": [wrong] })).is_empty(), "{wrong}");
    }
    assert!(error(&json!({ "Binds": ["/a:/x", "/b:/x/"] })).contains("Duplicate mount point: /x"));
}

#[test]
fn anonymous_volumes_belong_to_the_container() {
    let request =
        |remove: bool| json!({ "Volumes": { "/a": {}, "/b": {} }, "HostConfig": { "AutoRemove": remove } });
    let converted = try_convert(&node(), request(false)).unwrap();
    let names: BTreeSet<String> =
        converted.template.container.unwrap().mounts.into_iter().filter_map(volume_name).collect();
    assert!(names.len() == 2 && names.iter().eq(converted.volumes.keys()), "{names:?}");
    assert!(
        converted.volumes.values().all(|volume| volume.labels.contains_key("com.docker.volume.anonymous"))
    );
    // Without a name, volumes are removed together with the container's task.
    let removed = try_convert(&node(), request(true)).unwrap();
    assert!(removed.volumes.is_empty());
    assert!(removed.template.container.unwrap().mounts.into_iter().all(|mount| volume_name(mount).is_none()));
}

#[test]
fn mounts_can_define_their_volumes() {
    let mount = |source: &str, driver: &str| {
        let options = json!({ "Labels": { "a": "b" }, "DriverConfig": { "Name": driver, "Options": { "type": "nfs" } } });
        json!({ "Mounts": [{ "Type": "volume", "Source": source, "Target": "/data", "VolumeOptions": options }] })
    };
    let converted = try_convert(&node(), json!({ "HostConfig": mount("data", "local") })).unwrap();
    assert_eq!(
        (converted.volumes["data"].options["type"].as_str(), converted.volumes["data"].labels["a"].as_str()),
        ("nfs", "b")
    );
    let converted = try_convert(&node(), json!({ "HostConfig": mount("data", "rexray") })).unwrap();
    assert_eq!(converted.volumes["data"].driver, "rexray");
    assert!(error(&mount("", "local")).contains("with a name"));
}

fn volume_name(mount: v1::Mount) -> Option<String> {
    match mount.kind {
        Some(Kind::Volume(volume)) => volume.name,
        _ => None,
    }
}

#[test]
fn ports_are_published_on_the_node_or_everywhere() {
    let request = json!({
        "ExposedPorts": { "80/tcp": {}, "9000/tcp": {} },
        "HostConfig": {
            "PublishAllPorts": true,
            "PortBindings": {
                "80/tcp": [{ "HostIp": "", "HostPort": "8080" }, { "HostIp": "::", "HostPort": "8080" }],
                "53/udp": [{ "HostIp": "127.0.0.1", "HostPort": "5300-5310" }],
                "90-91": [{ "HostPort": "190-191" }]
            }
        }
    });
    let ports =
        |scope: &Scope| try_convert(scope, request.clone()).unwrap().template.container.unwrap().ports;
    let find = |ports: &[v1::Port], target: u32| -> v1::Port {
        let found: Vec<&v1::Port> = ports.iter().filter(|port| port.target == target).collect();
        assert_eq!(found.len(), 1, "{target}: {ports:?}");
        found[0].clone()
    };
    let local = ports(&node());
    assert_eq!((find(&local, 80).published, find(&local, 80).mode.as_str()), (Some(8080), "host"));
    assert_eq!(find(&local, 53).among, Some(v1::PortRange { first: 5300, last: 5310 }));
    assert_eq!((find(&local, 91).published, find(&local, 9000).published), (Some(191), None));
    let everywhere = ports(&Scope::Cluster);
    assert_eq!(
        (find(&everywhere, 80).mode, find(&everywhere, 53).mode),
        ("ingress".to_owned(), "host".to_owned())
    );
    for wrong in [
        json!({ "80/sctp": null }),
        json!({ "x": null }),
        json!({ "80": [{ "HostPort": "9-8" }] }),
        json!({ "0": null }),
    ] {
        assert!(!error(&json!({ "PortBindings": wrong })).is_empty(), "{wrong}");
    }
}

#[test]
fn the_number_of_published_ports_is_limited() {
    let exposed = json!({ "ExposedPorts": { "1-5000/tcp": {} }, "HostConfig": { "PublishAllPorts": true } });
    assert!(try_convert(&node(), exposed).unwrap_err().message.contains("2000 ports"));
    assert!(error(&json!({ "PortBindings": { "1-5000/tcp": null } })).contains("2000 ports"));
}

#[test]
fn networks_and_namespaces_refer_to_other_objects() {
    let request = json!({
        "HostConfig": { "NetworkMode": "back", "PidMode": "container:db", "Links": ["db:sql"], "ExtraHosts": ["a:1.2.3.4"] },
        "NetworkingConfig": { "EndpointsConfig": {
            "back": { "Aliases": ["web"], "IPAMConfig": { "IPv4Address": "10.1.0.9" } }, "front": null
        } }
    });
    let converted = try_convert(&node(), request).unwrap();
    let spec = converted.template.container.unwrap();
    assert_eq!(spec.networks.keys().collect::<Vec<_>>(), ["full-back", "full-front"]);
    let back = &spec.networks["full-back"];
    assert_eq!((back.aliases.join(""), back.address.as_str()), ("web".to_owned(), "10.1.0.9"));
    assert_eq!(spec.isolation.unwrap().pid, "service:db");
    assert_eq!(converted.beside, BTreeSet::from(["run/db".to_owned()]));
    let hosts: Vec<String> =
        spec.extra_hosts.iter().map(|host| format!("{}={}", host.name, host.address)).collect();
    // The node resolves `name:db` to the address of the container `db`.
    assert_eq!(hosts, ["a=1.2.3.4", "sql=name:db"]);

    let mode = |mode: &str| self::spec(&json!({ "NetworkMode": mode })).network_mode;
    assert_eq!(["", "default", "host", "none"].map(mode), ["bridge", "bridge", "host", "none"]);
    assert_eq!(mode("container:db"), "service:db");
    let shared = json!({ "NetworkMode": "container:db", "PortBindings": { "80/tcp": [] } });
    assert!(error(&shared).contains("conflicting options"));
    let alias = json!({ "NetworkingConfig": { "EndpointsConfig": { "bridge": { "Aliases": ["x"] } } } });
    assert!(try_convert(&node(), alias).unwrap_err().message.contains("user-defined networks"));
}

#[test]
fn links_work_in_all_networks() {
    let spec = spec(&json!({ "Links": ["/db:/web/sql"] }));
    let hosts = |spec: &ContainerSpec| -> Vec<String> {
        spec.extra_hosts.iter().map(|host| format!("{}={}", host.name, host.address)).collect()
    };
    // The node replaces `task:1x` with the address of the task `1x`, which belongs to the container `db`.
    assert_eq!(hosts(&spec), ["db=task:1x", "sql=task:1x"]);
    assert_eq!(spec.environment["SQL_NAME"], "/db/sql");
    assert!(error(&json!({ "Links": ["none:sql"] })).contains("No such container: none"));
    // In user-defined networks, the other container may be created later.
    let networks = json!({ "EndpointsConfig": { "back": { "Links": ["none:sql", "db"] } } });
    let request = json!({ "HostConfig": { "NetworkMode": "back" }, "NetworkingConfig": networks });
    let spec = try_convert(&node(), request).unwrap().template.container.unwrap();
    assert_eq!((hosts(&spec), spec.environment.len()), (vec!["sql=name:none".to_owned()], 0));
}

#[test]
fn volumes_of_other_containers_are_shared() {
    let spec = spec(&json!({ "VolumesFrom": ["db:ro"] }));
    assert!(spec.mounts[0].read_only && spec.mounts[0].target == "/data");
    assert!(error(&json!({ "VolumesFrom": ["none"] })).contains("No such container: none"));
}

#[test]
fn containers_of_a_cluster_can_be_placed() {
    let request = json!({
        "Env": ["constraint:node==a1", "constraint:disk!=hdd"],
        "Labels": { "wharf.constraints": "[\"node.labels.zone==b\"]", "com.docker.compose.project": "shop" }
    });
    let converted = try_convert(&Scope::Cluster, request.clone()).unwrap();
    let constraints = converted.template.placement.unwrap().constraints;
    assert_eq!(constraints, ["node.labels.zone==b", "node.hostname==a1", "node.labels.disk!=hdd"]);
    // If possible, the node is one that has other containers of the same Compose project.
    assert_eq!(converted.near, "com.docker.compose.project=shop");
    // GitLab's runner expects that all containers of a job are on one node.
    let job = json!({ "Labels": { "com.gitlab.gitlab-runner.job.id": "7" } });
    assert_eq!(try_convert(&Scope::Cluster, job).unwrap().near, "com.gitlab.gitlab-runner.job.id=7");
    let local = try_convert(&node(), request).unwrap();
    assert!(local.near.is_empty() && local.template.placement.unwrap().constraints.is_empty());
}

#[test]
fn limits_are_checked() {
    let converted =
        try_convert(&node(), json!({ "HostConfig": { "Memory": 64 << 20, "NanoCpus": 5, "PidsLimit": -1 } }))
            .unwrap();
    let resources = converted.template.resources.unwrap();
    assert_eq!((resources.limits.unwrap().memory, resources.pids_limit), (64 << 20, 0));
    assert!(error(&json!({ "Memory": 5 })).contains("6MB"));
    assert!(error(&json!({ "NanoCpus": 5, "CpuQuota": 5 })).contains("Conflicting options"));
    assert!(error(&json!({ "CpuPeriod": 5 })).contains("CPU cfs period"));
    assert!(error(&json!({ "CpuQuota": 5 })).contains("CPU cfs quota"));
    assert!(error(&json!({ "Memory": 64 << 20, "MemoryReservation": 65 << 20 })).contains("reservation"));
    assert!(error(&json!({ "Memory": 64 << 20, "MemorySwap": 1 })).contains("memoryswap"));
    assert!(error(&json!({ "RestartPolicy": { "Name": "sometimes" } })).contains("restart policy"));
    assert!(
        error(&json!({ "RestartPolicy": { "Name": "always" }, "AutoRemove": true })).contains("AutoRemove")
    );
}

#[test]
fn invalid_values_are_rejected_before_the_start() {
    assert!(
        error(&json!({ "CapAdd": ["nope"] })).contains("invalid CapAdd: unknown capability: \"CAP_NOPE\"")
    );
    assert!(error(&json!({ "CapDrop": ["CAP_X"] })).contains("\"CAP_X\""));
    assert!(error(&json!({ "Isolation": "hyperv" })).contains("Invalid isolation"));
    assert!(error(&json!({ "OomScoreAdj": 5000 })).contains("oom score"));
    let tmpfs = json!({ "Type": "tmpfs", "Source": "x", "Target": "/y" });
    assert!(error(&json!({ "Mounts": [tmpfs] })).contains("field Source"));
    let signal = try_convert(&node(), json!({ "StopSignal": "NOPE" })).unwrap_err();
    assert_eq!(signal.message, "Invalid signal: NOPE");
    // Valid values do not fail.
    spec(&json!({ "CapAdd": ["ALL"], "CapDrop": ["net_raw", "CAP_KILL"], "Isolation": "default" }));
}

#[test]
fn settings_for_the_default_network_are_ignored() {
    // `docker run --ip` sends such settings for `default` if it names no network. For `bridge`, they are an
    // error.
    let endpoint = json!({ "IPAMConfig": { "IPv4Address": "1.2.3.4" } });
    let request = |name: &str| json!({ "NetworkingConfig": { "EndpointsConfig": { name: endpoint } } });
    assert!(
        try_convert(&node(), request("default")).is_ok() && try_convert(&node(), request("bridge")).is_err()
    );
    // The exception is the hardware address, which clients send only there since version 1.44.
    let address = "02:42:ac:11:00:99";
    for name in ["default", "bridge"] {
        let endpoints = json!({ name: { "MacAddress": address } });
        let converted =
            try_convert(&node(), json!({ "NetworkingConfig": { "EndpointsConfig": endpoints } })).unwrap();
        assert_eq!(converted.template.container.unwrap().mac_address.as_deref(), Some(address), "{name}");
    }
}

#[test]
fn unsupported_settings_are_named() {
    assert!(error(&json!({ "StorageOpt": { "size": "1G" } })).contains("StorageOpt"));
    assert!(error(&json!({ "CpusetMems": "0" })).contains("CpusetMems"));
    assert!(error(&json!({ "MaskedPaths": ["/proc/secret"] })).contains("MaskedPaths"));
    for name in ["MaskedPaths", "ReadonlyPaths"] {
        assert!(error(&json!({ name: [] })).contains("can only be empty together"), "{name}");
        spec(&json!({ name: [], "Privileged": true }));
    }
    let converted =
        try_convert(&node(), json!({ "HostConfig": { "KernelMemory": 5, "CgroupParent": "/x" } })).unwrap();
    assert_eq!(converted.warnings.len(), 2);
}

#[test]
fn isolation_and_devices_are_converted() {
    let spec = spec(&json!({
        "SecurityOpt": ["no-new-privileges", "seccomp=unconfined", "label=disable", "apparmor=mine"], "IpcMode": "host", "UTSMode": "host",
        "MaskedPaths": [], "ReadonlyPaths": [], "Devices": [{ "PathOnHost": "/dev/fuse" }],
        "DeviceRequests": [{ "Count": -1, "Capabilities": [["gpu"]] }, { "Driver": "nvidia", "DeviceIDs": ["0"] }]
    }));
    let isolation = spec.isolation.unwrap();
    assert_eq!(isolation.no_new_privileges, Some(true));
    assert_eq!(isolation.apparmor, "mine");
    assert!(isolation.seccomp.unwrap().profile.is_none() && isolation.unmasked && isolation.host_uts);
    assert_eq!(isolation.ipc, "host");
    let devices = spec.devices.unwrap();
    assert_eq!(
        (devices.nodes[0].target.as_str(), devices.nodes[0].permissions.as_str()),
        ("/dev/fuse", "rwm")
    );
    assert_eq!((devices.requests[0].kind.as_str(), devices.requests[0].count), ("gpu", None));
    assert_eq!(devices.requests[1].name, "nvidia.com/gpu=0");
}

#[test]
fn new_volumes_get_the_driver_of_the_container() {
    for (bind, expected) in [("data:/data", &["nfs"][..]), ("/data", &["nfs"]), ("/srv:/srv", &[])] {
        let host = json!({ "VolumeDriver": "nfs", "Binds": [bind], "AutoRemove": true });
        let volumes = try_convert(&node(), json!({ "HostConfig": host })).unwrap().volumes;
        assert_eq!(volumes.values().map(|spec| &spec.driver).collect::<Vec<_>>(), expected, "{bind}");
    }
}

#[test]
fn a_health_check_has_the_defaults_of_docker() {
    let check = |check: Value| {
        let converted = try_convert(&node(), json!({ "Healthcheck": check }))?;
        Ok::<_, ApiError>(converted.template.container.unwrap().healthcheck.unwrap())
    };
    let found = check(json!({ "Test": ["CMD-SHELL", "a", "b"], "Interval": 2_000_000_000 })).unwrap();
    assert_eq!(found.test, ["CMD-SHELL", "a b"]);
    assert_eq!((found.interval, found.timeout, found.retries), (2_000, 30_000, 3));
    assert_eq!(check(json!({ "Test": ["NONE"] })).unwrap().test, ["NONE"]);
    assert!(
        check(json!({ "Test": ["x"] })).is_err()
            && check(json!({ "Test": ["CMD", "x"], "Timeout": 5 })).is_err()
    );
}

#[test]
fn logs_have_limits() {
    let spec = spec(
        &json!({ "LogConfig": { "Type": "json-file", "Config": { "max-size": "1.5m", "max-file": "5", "tag": "x" } } }),
    );
    let logging = spec.logging.unwrap();
    // 3 << 19 bytes are 1.5 MiB.
    assert_eq!((logging.max_size, logging.max_file, logging.options.len()), (3 << 19, 5, 1));
    assert!(error(&json!({ "LogConfig": { "Config": { "max-size": "much" } } })).contains("max-size"));
    assert!(error(&json!({ "LogConfig": { "Type": "splunk" } })).contains("plugin \"splunk\" not found"));
}

/// Returns a strategy for texts that resemble ports, paths and modes.
fn words() -> impl Strategy<Value = Vec<String>> {
    proptest::collection::vec("[a-z0-9/:,=.\\-]{0,20}|\\PC{0,10}", 0..4)
}

proptest! {
    #[test]
    fn any_texts_are_converted_without_a_panic(words in words(), mode in "(container:)?\\PC{0,9}", number: i64) {
        let ports: BTreeMap<&String, Value> = words.iter().map(|word| (word, json!([{ "HostPort": word }]))).collect();
        let settings = [
            json!({ "Binds": words }),
            json!({ "PortBindings": ports }),
            json!({ "SecurityOpt": words, "NetworkMode": mode }),
            json!({ "ExtraHosts": words, "Links": words }),
            json!({ "VolumesFrom": words }),
            json!({ "Tmpfs": { "/a": words.join(",") } }),
            json!({ "Memory": number, "MemorySwap": number, "ShmSize": number, "PidsLimit": number }),
            json!({ "Mounts": [{ "Type": "bind", "Source": mode, "Target": words.join("/") }] }),
        ];
        for host_config in settings {
            let _ = try_convert(&node(), json!({ "HostConfig": host_config }));
        }
    }
}
