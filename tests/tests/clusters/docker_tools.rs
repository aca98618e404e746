//! Calls of tools that use the Docker Engine API, on a node's socket: Ryuk (testcontainers), Portainer,
//! Traefik, GitLab's runner, and clients that disappear or send too much.

use serde_json::{Value, json};
use std::{
    fmt::Write as _,
    io::Write as _,
    process::{Child, Output, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};
use wharf_tests::{Cluster, Docker, Options, import_busybox, wait_until};

/// Endpoint of a node, for requests that `docker` does not send.
struct Endpoint<'a> {
    cluster: &'a Cluster,
    socket: String,
}

impl<'a> Endpoint<'a> {
    fn of_first_node(cluster: &'a Cluster) -> Self {
        let socket = cluster.agent_dirs(0).0.join("docker.sock").display().to_string();
        Endpoint { cluster, socket }
    }

    /// Sends a request with additional options of curl. Returns the status and the body of the response.
    fn send_with(&self, method: &str, target: &str, options: &[&str]) -> (u16, String) {
        let mut command = self.cluster.agent_host(0).command("curl");
        command.args(["-s", "--max-time", "60", "-w", "\n%{http_code}", "--unix-socket", &self.socket]);
        command.args(["-X", method, "-H", "Content-Type: application/json"]).args(options);
        let output = command.arg(format!("http://docker{target}")).output().expect("nsenter can be run");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let (body, status) = text.rsplit_once('\n').expect("curl prints the status");
        (status.parse().expect("curl prints a number"), body.to_owned())
    }

    /// Sends a request with a JSON body, which must succeed, and returns the response.
    fn send(&self, method: &str, target: &str, body: &Value) -> Value {
        let (status, response) = self.send_with(method, target, &["-d", &body.to_string()]);
        assert!((200..300).contains(&status), "{method} {target}: {status}: {response}");
        serde_json::from_str(&response).unwrap_or_default()
    }

    fn get(&self, target: &str) -> Value {
        let (status, response) = self.send_with("GET", target, &[]);
        assert_eq!(status, 200, "{target}: {response}");
        serde_json::from_str(&response).expect("a response is valid JSON")
    }
}

/// Returns the filter for a label, encoded for a query.
fn label_filter(label: &str) -> String {
    json!({ "label": { label: true } }).to_string().bytes().fold(String::new(), |mut encoded, byte| {
        let _ = write!(encoded, "%{byte:02X}");
        encoded
    })
}

fn start_cluster() -> (Cluster, String) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    (cluster, image)
}

#[test]
fn tools_manage_containers_with_their_own_requests() {
    let (cluster, image) = start_cluster();
    let docker = cluster.docker_on_node(0);
    let endpoint = Endpoint::of_first_node(&cluster);
    docker.run_ok(&["pull", &image]);
    clean_up_a_session(&docker, &endpoint, &image);
    recreate_a_container(&docker, &endpoint, &image);
    run_two_scripts_in_a_container(&docker, &image);
    read_the_end_of_a_busy_log(&docker, &image);
    refuse_large_requests(&endpoint);
}

/// Removes everything with a label, as Ryuk does when a test has ended. Ryuk compares the time of creation
/// with its clock, so each container must have a valid time.
fn clean_up_a_session(docker: &Docker, endpoint: &Endpoint, image: &str) {
    let label = "org.testcontainers.session-id=1";
    docker.run_ok(&["network", "create", "--label", label, "session"]);
    docker.run_ok(&["volume", "create", "--label", label, "session"]);
    let create = ["run", "-d", "--network", "session", "-v", "session:/data", "-v", "/anonymous"];
    for (name, session) in [("first", label), ("second", label), ("other", "org.testcontainers.session-id=2")]
    {
        docker.run_ok(&[&create[..], &["--name", name, "-l", session, image, "sleep", "1000"]].concat());
    }
    let filters = label_filter(label);
    let containers = endpoint.get(&format!("/v1.41/containers/json?all=1&filters={filters}"));
    let containers = containers.as_array().expect("a list");
    assert_eq!(containers.len(), 2, "{containers:?}");
    for container in containers {
        assert!(container["Created"].as_u64().is_some_and(|created| created > 1_000_000_000), "{container}");
        let id = container["Id"].as_str().expect("an id");
        endpoint.send("DELETE", &format!("/v1.41/containers/{id}?force=1&v=1"), &Value::Null);
    }
    docker.run_ok(&["rm", "-f", "-v", "other"]);
    for network in endpoint.get(&format!("/v1.41/networks?filters={filters}")).as_array().expect("a list") {
        let id = network["Id"].as_str().expect("an id");
        endpoint.send("DELETE", &format!("/v1.41/networks/{id}"), &Value::Null);
    }
    let volumes = endpoint.get(&format!("/v1.41/volumes?filters={filters}"));
    assert_eq!(volumes["Volumes"][0]["Name"], "session");
    endpoint.send("DELETE", "/v1.41/volumes/session?force=1", &Value::Null);
    assert_eq!(docker.run_ok(&["volume", "ls", "-q"]), "");
    assert_eq!(docker.run_ok(&["network", "ls", "-q", "-f", "type=custom"]), "");
}

/// Replaces a container with one that has the same settings, as Portainer does.
fn recreate_a_container(docker: &Docker, endpoint: &Endpoint, image: &str) {
    docker.run_ok(&[
        "run",
        "-d",
        "--name",
        "web",
        "-p",
        "8080:80",
        "-e",
        "A=1",
        "--restart",
        "always",
        image,
        "sleep",
        "1000",
    ]);
    let old = endpoint.get("/v1.41/containers/web/json");
    let id = old["Id"].as_str().expect("an id");
    endpoint.send("POST", &format!("/v1.41/containers/{id}/stop"), &Value::Null);
    endpoint.send("POST", &format!("/v1.41/containers/{id}/rename?name=/web-old"), &Value::Null);
    let networks = old["NetworkSettings"]["Networks"].as_object().expect("an object");
    for network in networks.values() {
        let target = format!("/v1.41/networks/{}/disconnect", network["NetworkID"].as_str().expect("an id"));
        endpoint.send("POST", &target, &json!({ "Container": id, "Force": true }));
    }
    let mut settings = old["Config"].clone();
    settings["HostConfig"] = old["HostConfig"].clone();
    settings["NetworkingConfig"] = json!({ "EndpointsConfig": networks });
    endpoint.send("POST", "/v1.41/containers/create?name=/web", &settings);
    docker.run_ok(&["start", "web"]);
    docker.run_ok(&["rm", "web-old"]);
    let new = endpoint.get("/v1.41/containers/web/json");
    assert_eq!((&new["Config"], &new["HostConfig"]), (&old["Config"], &old["HostConfig"]));
    assert_eq!(new["NetworkSettings"]["Ports"], old["NetworkSettings"]["Ports"]);
    docker.run_ok(&["rm", "-f", "web"]);
}

/// Sends a script to the shell of a container, and then another script to the same container, as GitLab's
/// runner does.
fn run_two_scripts_in_a_container(docker: &Docker, image: &str) {
    docker.run_ok(&["create", "-i", "--name", "job", image, "sh"]);
    for (script, code, output) in [("echo one | tee /step", 0, "one\n"), ("cat /step; exit 3", 3, "one\n")] {
        let mut command = docker.command(&["start", "-a", "-i", "job"]);
        let mut client =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("nsenter can be run");
        client
            .stdin
            .take()
            .expect("a pipe")
            .write_all(script.as_bytes())
            .expect("the client reads its input");
        let finished = client.wait_with_output().expect("the client can be waited for");
        assert_eq!((finished.status.code(), finished.stdout.as_slice()), (Some(code), output.as_bytes()));
    }
    docker.run_ok(&["rm", "job"]);
}

/// Reads the last lines of a container that writes without a pause. It must get only as many as it requests.
fn read_the_end_of_a_busy_log(docker: &Docker, image: &str) {
    docker.run_ok(&["run", "-d", "--name", "busy", image, "yes"]);
    wait_until(
        "the container writes",
        20,
        || docker.run_ok(&["logs", "--tail", "3", "busy"]),
        |lines| !lines.is_empty(),
    );
    assert_eq!(docker.run_ok(&["logs", "--tail", "3", "busy"]), "y\ny\ny");
    docker.run_ok(&["rm", "-f", "busy"]);
}

/// Sends requests that are too large or too deep. The endpoint refuses them at once, and continues to work.
fn refuse_large_requests(endpoint: &Endpoint) {
    let file = |name: &str, content: String| format!("@{}", endpoint.cluster.write_file(name, &content));
    let create = |body: &str| endpoint.send_with("POST", "/containers/create", &["--data-binary", body]);
    let (status, answer) = create(&file("long.json", format!(r#"{{"Image": "{}"}}"#, "a".repeat(5 << 20))));
    assert!(status == 400 && answer.contains("the body has more than"), "{status}: {answer}");
    let (status, answer) =
        create(&file("deep.json", format!(r#"{{"Image": "a", "Labels": {}"#, "[".repeat(1 << 20))));
    assert!(status == 400 && answer.contains("invalid JSON"), "{status}: {answer}");
    let headers = file("headers", (0..500).map(|number| format!("X-Header-{number}: a\n")).collect());
    // 431 is the status for too many headers.
    assert_eq!(endpoint.send_with("GET", "/info", &["-H", &headers]).0, 431);
    assert_eq!(endpoint.send_with("GET", "/_ping", &[]), (200, "OK".to_owned()));
}

#[test]
fn clients_of_the_cluster_survive_a_restart_of_the_agent() {
    let (mut cluster, image) = start_cluster();
    // The cluster's endpoint needs a registry for its images.
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let count = "until [ -e /stop ]; do i=$((i + 1)); echo $i; sleep 0.1; done; exit 7";
    let docker = cluster.docker();
    docker.run_ok(&["run", "-d", "--name", "job", &image, "sh", "-c", count]);
    let logs = start_client(&docker, &["logs", "-f", "job"]);
    let wait = start_client(&docker, &["wait", "job"]);
    let exec = start_client(&docker, &["exec", "job", "sleep", "1000"]);
    wait_until(
        "the command runs",
        20,
        || docker.run_ok(&["top", "job"]),
        |processes| processes.contains("sleep 1000"),
    );
    cluster.kill_agent(0);
    cluster.start_agent(0);
    // The connection to the command is lost, and its client must not wait forever.
    assert!(!finish(exec).status.success());
    let docker = cluster.docker();
    wait_until(
        "the agent is back",
        30,
        || docker.run(&["exec", "job", "touch", "/stop"]).status.success(),
        |done| *done,
    );
    assert_eq!(finish(wait).stdout, b"7\n");
    // No line is missing, and none appears twice.
    let lines = String::from_utf8(finish(logs).stdout).expect("the output is text");
    let numbers: Vec<usize> = lines.lines().map(|line| line.parse().expect("a number")).collect();
    assert!(numbers.len() > 1 && numbers.iter().copied().eq(1..=numbers.len()), "{numbers:?}");
}

fn start_client(docker: &Docker, args: &[&str]) -> Child {
    let mut command = docker.command(args);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("nsenter can be run")
}

/// Returns the output of a client, which must end soon.
fn finish(client: Child) -> Output {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(client.wait_with_output()));
    let ended = receiver.recv_timeout(Duration::from_secs(60)).expect("the client ends");
    ended.expect("a child can be waited for")
}
