//! The differences from a Docker daemon that the manual lists, as users of `docker` see them.

use crate::audit_entries::expect_entries;
use std::process::Command;
use wharf_tests::{Cluster, Docker, wait_for};

/// Commands that fail, each with a part of its message. `box` is a container, `plain` a service, and `TASK`
/// the container of that service.
const REJECTED: [(&str, &str); 35] = [
    ("create --cpuset-mems 0 IMAGE", "CpusetMems"),
    ("create --storage-opt size=1G IMAGE", "StorageOpt"),
    ("create --network back --ip6 fd00::5 IMAGE", "IPv6Address"),
    ("create --network back --link-local-ip 169.254.0.5 IMAGE", "LinkLocalIPs"),
    ("create --network name=back,driver-opt=com.docker.network.endpoint.sysctls=a IMAGE", "DriverOpts"),
    ("create --mount type=image,src=a,dst=/a IMAGE", "mount type \"image\""),
    ("create --mount dst=/a,volume-label=a=b IMAGE", "volumes with a name"),
    ("create -p 80:80/sctp IMAGE", "\"sctp\""),
    ("create --gpus all IMAGE", "no device gpu"),
    ("create --runtime other IMAGE", "no runtime \"other\""),
    ("run -d -p [::1]:8085:80 IMAGE", "only IPv4 addresses"),
    ("update --blkio-weight 100 box", "BlkioWeight"),
    ("update --cpuset-mems 0 box", "CpusetMems"),
    ("checkpoint ls --checkpoint-dir /tmp box", "--checkpoint-dir"),
    ("restart TASK", "which the cluster manages"),
    ("rename TASK other", "which the cluster manages"),
    ("update -m 64m TASK", "which the cluster manages"),
    ("network connect back TASK", "which the cluster manages"),
    ("create --network container:TASK IMAGE", "cannot be shared"),
    ("network create --config-only other", "ConfigOnly"),
    ("network create --ipam-opt a=b other", "IPAM.Options"),
    ("network create -o com.docker.network.bridge.enable_ip_masquerade=false other", "enable_ip_masquerade"),
    ("network connect host box", "host network"),
    ("network disconnect bridge box", "while it runs without another one"),
    ("search busybox", "does not search"),
    ("import http://127.0.0.1:1/root.tar", "does not download"),
    ("plugin install --grant-all-permissions 127.0.0.1:1/plugin", "plugins of Docker"),
    ("swarm init", "wharf token show"),
    ("swarm leave", "wharf rm node"),
    ("swarm update --task-history-limit 3", "only the join tokens"),
    ("node promote a1", "has no controller"),
    ("service create -d --constraint node.colour==red IMAGE", "node.colour"),
    ("service create -d --network name=over,driver-opt=a=b IMAGE", "DriverOpts"),
    ("service create -d --generic-resource ssd=1 IMAGE", "GenericResources"),
    ("service create -d --credential-spec file://a IMAGE", "CredentialSpec"),
];

/// Commands that succeed, each with a part of its warning.
const ACCEPTED: [(&str, &str); 8] = [
    ("create --cgroup-parent /a IMAGE", "CgroupParent has no effect"),
    ("create --memory-reservation 64m IMAGE", "MemoryReservation has no effect"),
    ("create --log-opt cache-disabled=true IMAGE", "cache-disabled has no effect"),
    ("create --runtime runc IMAGE", ""),
    ("create --network name=back,driver-opt=a=b IMAGE", ""),
    ("volume create a", ""),
    ("builder prune -f", ""),
    ("service create -d --replicas 0 --endpoint-mode dnsrr -p 8099:80 IMAGE", ""),
];

fn split(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs all checks on a cluster with the one node `a1`.
pub(super) fn check_differences(cluster: &Cluster, docker: &Docker, image: &str) {
    let run = |line: &str| docker.run_ok(&split(line));
    run("network create back");
    run("network create -d overlay over");
    run(&format!("run -d --init --name box {image} sleep 1000"));
    run(&format!("service create -d --init --name plain {image} sleep 1000"));
    let task = wait_for("the service has a container", 60, || {
        Some(run("ps -q -f label=com.docker.swarm.service.name=plain")).filter(|id| !id.is_empty())
    });
    let expand = |line: &str| line.replace("IMAGE", image).replace("TASK", &task);
    for (line, expected) in REJECTED {
        let (_, error) = docker.run_err(&split(&expand(line)));
        assert!(error.contains(expected), "docker {line}: {error}");
    }
    for (line, expected) in ACCEPTED {
        let output = docker.run(&split(&expand(line)));
        let warning = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && warning.contains(expected), "docker {line}: {warning}");
    }
    let unnamed: Vec<String> = (0..=100).map(|number| format!("--volume=/{number}")).collect();
    let (_, error) = docker.run_err(&split(&format!("create {} {image}", unnamed.join(" "))));
    assert!(error.contains("more than 100 volumes"), "{error}");

    let variables = run("exec box env");
    for variable in
        ["NODE=a1", "STACK=run", "SERVICE=run/box", "TASK_ID=", "TASK_NAME=run/box.1", "TASK_SLOT=1"]
    {
        assert!(variables.contains(&format!("WHARF_{variable}")), "{variable}: {variables}");
    }
    let token = run("swarm join-token -q worker");
    assert_eq!(token, cluster.run_ok(&["token", "show", "--role", "agent"]).trim());
    assert_ne!(run("swarm join-token -q --rotate worker"), token);

    check_rollbacks(cluster, docker);
    check_requests_of_other_clients(cluster);
    check_audit_log(cluster, docker, image);
}

fn check_rollbacks(cluster: &Cluster, docker: &Docker) {
    let run = |line: &str| docker.run_ok(&split(line));
    let inspect = |field: &str| run(&format!("service inspect -f {{{{{field}}}}} plain"));
    let version = inspect(".Version.Index");
    run("service update -d plain");
    assert_eq!(inspect(".Version.Index"), version, "an update without a change makes no version");

    run("service scale -d plain=2");
    let (_, error) = docker.run_err(&split("service rollback -d plain"));
    assert!(error.contains("has replaced no tasks"), "{error}");
    run("service update -d --env-add A=1 plain");
    run("service rollback -d plain");
    let variables = || inspect(".Spec.TaskTemplate.ContainerSpec.Env");
    assert_eq!([variables(), inspect(".Spec.Mode.Replicated.Replicas")], ["[]", "2"]);

    cluster.run_ok(&split("rollout undo docker/plain --to 2 --detach"));
    assert_eq!(variables(), "[A=1]");
    let (code, error) = cluster.run_err(&split("rollout undo docker/plain --to 99 --detach"));
    assert!(code == 4 && error.contains("available versions"), "{error}");
}

/// Sends a request to the Docker socket of the controller, and returns the body of the response.
fn send(cluster: &Cluster, path: &str, body: Option<&str>) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-s", "--max-time", "60", "--noproxy", "*", "--unix-socket", &cluster.path("c1/docker.sock")]);
    if let Some(body) = body {
        curl.args(["-H", "Content-Type: application/json", "-d", body]);
    }
    let output = curl.arg(format!("http://docker/{path}")).output().expect("curl can be run");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn check_requests_of_other_clients(cluster: &Cluster) {
    let with_priority = r#"{"Container": "box", "EndpointConfig": {"GwPriority": 5}}"#;
    for (path, body, expected) in [
        ("v1.23/version", None, "is too old"),
        ("v1.24/version", None, "MinAPIVersion"),
        ("v1.51/version", None, "MinAPIVersion"),
        ("v1.52/version", None, "is too new"),
        ("containers/box/attach/ws", None, "does not support WebSockets"),
        ("networks/back/connect", Some(with_priority), "GwPriority is only supported"),
    ] {
        let response = send(cluster, path, body);
        assert!(response.contains(expected), "{path}: {response}");
    }
}

/// Each endpoint names its user in its own way.
fn check_audit_log(cluster: &Cluster, docker: &Docker, image: &str) {
    send(cluster, "volumes/create", Some(r#"{"Name": "of-root"}"#));
    cluster.docker_on_node(0).run_ok(&split("volume create of-node"));
    for line in ["stop box", "rm box", &format!("run --name once {image} true")] {
        docker.run_ok(&split(line));
    }
    expect_entries(
        cluster,
        &[
            "admin docker: volume.create of-root done",
            "node a1: volume.create of-node@a1 done",
            "container.create run/box done",
            "task.start run/box.1 allowed",
            "task.stop run/box.1 allowed",
            "service.remove run/box done",
            "task.attach run/once.1 allowed",
        ],
    );
}
