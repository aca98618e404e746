//! Handles `GET /info`, which `docker info` shows. A node's endpoint describes that node. The cluster's
//! endpoint shows the sums of CPUs and memory of all nodes, and takes other properties from a single node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use http::StatusCode;
use serde_json::{Value, json};
use wharf_client::objects::list_request;
use wharf_model::{LogDriver, ids::NodeId};
use wharf_proto::v1::{self, GetRequest, Kind, NodeDetails};

use super::{architecture, describe_node, kernel_version};
use crate::{
    containers::{self, Container},
    engine::{Engine, Scope},
    ids, images,
    reply::{self, Reply},
    swarm, times,
    version::DOCKER_VERSION,
};

/// Address that clients use to log in to Docker Hub.
const INDEX_SERVER: &str = "https://index.docker.io/v1/";

/// Data for the response. Parts that cannot be read stay empty instead of failing the request, because many
/// clients send it when they start.
#[derive(Default)]
struct Facts {
    nodes: Vec<v1::Node>,
    controllers: Vec<v1::Controller>,
    containers: Vec<Container>,
    images: usize,
    details: NodeDetails,
    /// Id of the cluster; empty at the endpoint of a node.
    cluster_id: String,
}

pub(super) async fn info(engine: &Arc<Engine>) -> Reply {
    let is_cluster = engine.scope == Scope::Cluster;
    let names = if is_cluster { Vec::new() } else { vec![engine.node().to_owned()] };
    let cluster = async {
        if !is_cluster {
            return (Vec::new(), String::new());
        }
        let (controllers, id) =
            tokio::join!(engine.get(list_request(Kind::Controller)), swarm::cluster_id(engine));
        (controllers.unwrap_or_default(), id.unwrap_or_default())
    };
    let (nodes, (controllers, cluster_id), containers, images, details) = tokio::join!(
        engine.get(GetRequest { names, ..list_request(Kind::Node) }),
        cluster,
        containers::list(engine),
        images::list(engine),
        describe_node(engine, engine.node())
    );
    let facts = Facts {
        nodes: nodes.unwrap_or_default(),
        controllers,
        containers: containers.unwrap_or_default(),
        images: images.map_or(0, |images| images.len()),
        details: details.unwrap_or_default(),
        cluster_id,
    };
    reply::json(StatusCode::OK, &describe(&engine.scope, &facts))
}

fn describe(scope: &Scope, facts: &Facts) -> Value {
    let descriptions = || facts.nodes.iter().filter_map(|node| node.description.as_ref());
    let count =
        |status: &str| facts.containers.iter().filter(|container| container.show_state() == status).count();
    let running = count("running") + count("restarting");
    let paused = count("paused");
    let first_node = descriptions().next();
    let runtimes: Vec<&String> = first_node.map_or_else(Vec::new, |node| node.runtimes.iter().collect());
    // Nodes list their default runtime first.
    let default_runtime = runtimes.first().map_or("crun", |name| name.as_str());
    let kernel = first_node.map_or_else(kernel_version, |node| node.kernel.clone());
    let cgroups = first_node.map_or("v2", |node| node.cgroups.as_str());
    let name = match (scope, facts.nodes.first()) {
        (Scope::Cluster, _) => "wharf",
        (Scope::Node(_), Some(node)) => &node.name,
        (Scope::Node(id), None) => id,
    };
    let details = &facts.details;
    let security = details.security.iter().map(|option| match option.as_str() {
        "seccomp" => "name=seccomp,profile=builtin".to_owned(),
        other => format!("name={other}"),
    });
    let labels: Vec<String> = match scope {
        Scope::Node(_) => facts
            .nodes
            .iter()
            .flat_map(|node| &node.labels)
            .map(|(key, value)| format!("{key}={value}"))
            .collect(),
        Scope::Cluster => Vec::new(),
    };
    let registry = json!({
        "InsecureRegistryCIDRs": ["127.0.0.0/8", "::1/128"],
        "IndexConfigs": { "docker.io": { "Name": "docker.io", "Mirrors": [], "Secure": true, "Official": true } },
        "Mirrors": [],
    });
    let plugins = descriptions().flat_map(crate::volumes::list_drivers);
    let volume_drivers: BTreeSet<&str> = plugins.chain([wharf_model::LOCAL_DRIVER]).collect();
    let commit = json!({ "ID": "", "Expected": "" });
    let mut info = json!({
        "ID": ids::object_id("endpoint", name, 0),
        "Name": name,
        "ServerVersion": DOCKER_VERSION,
        "OSType": "linux",
        "OperatingSystem": if details.os_name.is_empty() { "Linux" } else { &details.os_name },
        "OSVersion": details.os_version,
        // This field has the kernel's name, unlike the one in `/version`.
        "Architecture": match architecture() { "amd64" => "x86_64", "arm64" => "aarch64", other => other },
        "KernelVersion": kernel,
        "NCPU": descriptions().map(|node| node.nano_cpus / 1_000_000_000).sum::<u64>(),
        "MemTotal": descriptions().map(|node| node.memory).sum::<u64>(),
        "Containers": facts.containers.len(),
        "ContainersRunning": running,
        "ContainersPaused": paused,
        "ContainersStopped": facts.containers.len() - running - paused,
        "Images": facts.images,
        "Driver": "overlay2",
        "DriverStatus": [],
        "SystemStatus": null,
        "Plugins": {
            "Volume": volume_drivers,
            "Network": ["bridge", "host", "null", "overlay"],
            "Authorization": null,
            "Log": BTreeSet::from(LogDriver::ALL.map(LogDriver::as_str)),
        },
        "LoggingDriver": "json-file",
        "CgroupDriver": "cgroupfs",
        "CgroupVersion": if cgroups == "v2" { "2" } else { "1" },
        "Runtimes": runtimes.iter().map(|name| ((*name).clone(), json!({ "path": name }))).collect::<BTreeMap<_, _>>(),
        "DefaultRuntime": default_runtime,
        "SecurityOptions": security.collect::<Vec<_>>(),
        "DockerRootDir": details.data_dir,
        "Labels": labels,
        "IndexServerAddress": INDEX_SERVER,
        "RegistryConfig": registry,
        "Swarm": describe_swarm(scope, facts),
        "SystemTime": times::rfc3339(times::now() / 1_000_000),
        "HttpProxy": "",
        "HttpsProxy": "",
        "NoProxy": "",
        "Isolation": "",
        "InitBinary": "",
        "ContainerdCommit": commit,
        "RuncCommit": commit,
        "InitCommit": commit,
        "GenericResources": null,
        "Warnings": [],
    });
    let supported = [
        "MemoryLimit",
        "SwapLimit",
        "CpuCfsPeriod",
        "CpuCfsQuota",
        "CPUShares",
        "CPUSet",
        "PidsLimit",
        "IPv4Forwarding",
        // Wharf's networks do not depend on these two kernel settings, but clients warn if they are false.
        "BridgeNfIptables",
        "BridgeNfIp6tables",
        "OomKillDisable",
        "LiveRestoreEnabled",
    ];
    for name in supported {
        info[name] = Value::Bool(true);
    }
    for name in ["Debug", "ExperimentalBuild"] {
        info[name] = Value::Bool(false);
    }
    info
}

/// Describes the cluster as a swarm. A node's endpoint is a worker of it, and the cluster's endpoint is its
/// leader.
fn describe_swarm(scope: &Scope, facts: &Facts) -> Value {
    let mut swarm = json!({
        "NodeID": "",
        "NodeAddr": "",
        "LocalNodeState": "active",
        "ControlAvailable": *scope == Scope::Cluster,
        "Error": "",
        "RemoteManagers": null,
    });
    if let Scope::Node(_) = scope {
        if let Some(node) = facts.nodes.first() {
            let id = node.id.parse().map_or_else(|_| String::new(), |id: NodeId| ids::node_id(id.0));
            swarm["NodeID"] = json!(id);
            swarm["NodeAddr"] = json!(node.description.as_ref().map_or("", |node| node.address.as_str()));
        }
        return swarm;
    }
    let nodes = swarm::join_nodes(facts.nodes.clone(), facts.controllers.clone());
    let mut managers: Vec<_> = nodes.iter().filter_map(|node| Some((node.id(), node.manager()?))).collect();
    // The leader comes first, because `false` is less than `true`.
    managers.sort_by_key(|(_, controller)| controller.role != "leader");
    if let Some((id, leader)) = managers.first() {
        swarm["NodeID"] = json!(id);
        swarm["NodeAddr"] = json!(leader.address.rsplit_once(':').map_or("", |(host, _)| host));
    }
    swarm["Nodes"] = json!(nodes.len());
    swarm["Managers"] = json!(managers.len());
    let remote = managers.iter().map(|(id, controller)| json!({ "NodeID": id, "Addr": controller.address }));
    swarm["RemoteManagers"] = remote.collect();
    swarm["Cluster"] = json!({ "ID": facts.cluster_id });
    swarm
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_fields_are_present_without_any_facts() {
        let facts = Facts::default();
        let info = describe(&Scope::Node("a1".to_owned()), &facts);
        for field in ["ID", "Name", "KernelVersion", "OperatingSystem", "CgroupVersion", "DefaultRuntime"] {
            assert!(info[field].as_str().is_some_and(|text| !text.is_empty()), "{field}");
        }
        assert_eq!((&info["Swarm"]["ControlAvailable"], &info["MemoryLimit"]), (&json!(false), &json!(true)));
        assert_eq!(describe(&Scope::Cluster, &facts)["Swarm"]["ControlAvailable"], true);
    }

    #[test]
    fn resources_of_all_nodes_are_added() {
        let node = v1::Node {
            description: Some(v1::NodeDescription {
                nano_cpus: 2_000_000_000,
                memory: 1 << 30,
                runtimes: vec!["runc".to_owned()],
                ..v1::NodeDescription::default()
            }),
            ..v1::Node::default()
        };
        let facts = Facts {
            nodes: vec![node.clone(), node],
            controllers: ["follower", "leader"]
                .map(|role| v1::Controller {
                    name: role.to_owned(),
                    address: format!("{role}:7400"),
                    role: role.to_owned(),
                    ..v1::Controller::default()
                })
                .into(),
            containers: Vec::new(),
            images: 3,
            details: NodeDetails { security: vec!["seccomp".to_owned()], ..NodeDetails::default() },
            cluster_id: "c".to_owned(),
        };
        let info = describe(&Scope::Cluster, &facts);
        assert_eq!(
            (&info["NCPU"], &info["MemTotal"], &info["Images"]),
            (&json!(4), &json!(2u64 << 30), &json!(3))
        );
        let swarm = &info["Swarm"];
        // The two agents and the two controllers are on four machines.
        assert_eq!((&swarm["Nodes"], &swarm["Managers"]), (&json!(4), &json!(2)));
        assert_eq!(swarm["NodeAddr"], "leader");
        assert_eq!(swarm["NodeID"], swarm["RemoteManagers"][0]["NodeID"]);
        assert_eq!(
            (&info["DefaultRuntime"], &info["Runtimes"]["runc"]["path"]),
            (&json!("runc"), &json!("runc"))
        );
        assert_eq!(info["SecurityOptions"], json!(["name=seccomp,profile=builtin"]));
    }
}
