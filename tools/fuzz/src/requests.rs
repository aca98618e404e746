//! Fuzz target for requests of the Docker Engine API. The first line of an input has the method and the
//! target (path and query), the second one the credentials in `X-Registry-Auth` and `X-Registry-Config`. The
//! rest is the body.

use std::{str, sync::Arc, time::Duration};

use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    runtime::{Builder, Runtime},
    time::timeout,
};
use wharf_engine::{Engine, Scope, serve_connection};

use crate::control_api::{self, SharedState};

/// Longest time for a response, without the content of a stream. The control API answers at once.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Bytes that can wait in each direction of a connection.
const BUFFER_BYTES: usize = 64 << 10;
/// Largest response. The cluster has one object of each kind.
const MAX_RESPONSE_BYTES: u64 = 16 << 20;

/// Endpoint of the API with a cluster that accepts everything.
struct Endpoint {
    runtime: Runtime,
    engine: Arc<Engine>,
    cluster: SharedState,
}

thread_local! {
    static ENDPOINT: Endpoint = Endpoint::start();
}

/// Sends the request. It must get a response, and an error must have a message. If it creates a container,
/// the settings that `docker inspect` returns must create the same container again, because tools update
/// containers in this way.
pub fn check(data: &[u8]) {
    let (target, rest) = split_line(data);
    let (credentials, body) = split_line(rest);
    let (Some(target), Some(credentials)) = (target, credentials) else { return };
    ENDPOINT.with(|endpoint| {
        *endpoint.cluster.lock() = control_api::State::default();
        let response = endpoint.send(target, credentials, body);
        if response.status == 201 && endpoint.has_container() {
            endpoint.check_definition();
        }
    });
}

/// Returns the first line and the rest. The line is `None` if it has characters that are not allowed in the
/// head of an HTTP request.
fn split_line(data: &[u8]) -> (Option<&str>, &[u8]) {
    let end = data.iter().position(|byte| *byte == b'\n');
    let (line, rest) = end.map_or((data, &[][..]), |end| (&data[..end], &data[end + 1..]));
    let is_valid = line.iter().all(|byte| matches!(byte, b' '..=b'~'));
    let text = if is_valid { str::from_utf8(line).ok() } else { None };
    (text, rest)
}

/// Response to a request.
struct Response {
    status: u16,
    /// Empty for a stream.
    body: Vec<u8>,
}

#[allow(clippy::expect_used, reason = "a failed check must stop the fuzzer")]
impl Endpoint {
    fn start() -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime can be created");
        let cluster = SharedState::default();
        let engine = {
            let _runtime = runtime.enter();
            Engine::new(control_api::connect(&cluster), Scope::Cluster, "/run/docker.sock")
        };
        Endpoint { runtime, engine, cluster }
    }

    /// Returns whether a request has created a container.
    fn has_container(&self) -> bool {
        self.cluster.lock().is_created
    }

    /// Creates the container again from its description, which must not change.
    fn check_definition(&self) {
        let first = self.inspect();
        let mut request = first["Config"].clone();
        request["HostConfig"] = first["HostConfig"].clone();
        request["NetworkingConfig"] = json!({ "EndpointsConfig": first["NetworkSettings"]["Networks"] });
        // The fake cluster calls its only container `web`, whatever name the request has.
        let created = self.send("POST /containers/create?name=again", "", request.to_string().as_bytes());
        assert_eq!(created.status, 201, "{}: {request}", String::from_utf8_lossy(&created.body));
        let second = self.inspect();
        for part in ["Config", "HostConfig", "NetworkSettings"] {
            assert_eq!(first[part], second[part], "{part} after {request}");
        }
    }

    fn inspect(&self) -> Value {
        let described = self.send("GET /containers/web/json", "", b"");
        assert_eq!(described.status, 200, "{}", String::from_utf8_lossy(&described.body));
        serde_json::from_slice(&described.body).expect("a description is valid JSON")
    }

    /// Sends a request and returns the response. `target` has the method and the target, such as `GET /info`.
    fn send(&self, target: &str, credentials: &str, body: &[u8]) -> Response {
        let (mut client, server) = tokio::io::duplex(BUFFER_BYTES);
        let head = format!(
            "{target} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\nX-Registry-Auth: {credentials}\r\nX-Registry-Config: {credentials}\r\n\r\n",
            body.len()
        );
        let request = [head.as_bytes(), body].concat();
        let exchange = async {
            // The server may answer before it has read everything.
            let _ = client.write_all(&request).await;
            read_response(&mut client).await
        };
        self.runtime.block_on(async {
            let served = serve_connection(self.engine.clone(), server);
            let both = async {
                // The server may end before the client has read the response, so its end does not end the
                // exchange.
                tokio::select! {
                    biased;
                    response = exchange => response,
                    () = async { served.await; std::future::pending().await } => unreachable!("the client is connected"),
                }
            };
            timeout(TIMEOUT, both).await.expect("each request gets a response")
        })
    }
}

/// Reads a response, without the content of a stream. Checks that errors have a message.
#[allow(clippy::expect_used, reason = "a failed check must stop the fuzzer")]
async fn read_response(client: &mut DuplexStream) -> Response {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(client.read_u8().await.expect("a response has headers"));
    }
    let head = str::from_utf8(&head).expect("the headers are text");
    // The head starts with `HTTP/1.1 ` and the three digits of the status.
    let status = head.get(9..12).and_then(|status| status.parse().ok()).expect("a response has a status");
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    // A stream has no length.
    let length: u64 = length.unwrap_or_default();
    assert!(length <= MAX_RESPONSE_BYTES, "{head}");
    let mut body = Vec::new();
    client.take(length).read_to_end(&mut body).await.expect("a body is complete");
    // The HTTP library rejects some requests itself, without this header.
    if status >= 400 && !body.is_empty() && head.contains("Api-Version: ") {
        let error: Value = serde_json::from_slice(&body).expect("errors are JSON");
        assert!(error["message"].as_str().is_some_and(|message| !message.is_empty()), "{status}: {error}");
    }
    Response { status, body }
}

/// Returns requests of common clients, and one with many options of each kind of object.
pub fn seeds() -> Vec<Vec<u8>> {
    let request = |target: &str, body: Value| {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        format!("{target}\n\n{body}").into_bytes()
    };
    let get = |target: &str| request(target, Value::Null);
    let container = json!({
        "Image": "web:1", "Cmd": ["sh", "-c", "exit"], "Entrypoint": "/init", "Env": ["A=1", "B"], "User": "1:2",
        "Hostname": "h", "Labels": {"a": "b"}, "ExposedPorts": {"80/tcp": {}, "53/udp": {}}, "Volumes": {"/v": {}},
        "Healthcheck": {"Test": ["CMD", "true"], "Interval": 1_000_000_000}, "StopSignal": "SIGINT", "StopTimeout": 3,
        "WorkingDir": "/w", "Tty": true, "OpenStdin": true,
        "HostConfig": {
            "Binds": ["/a:/b:ro", "data:/data"], "Mounts": [{"Type": "tmpfs", "Target": "/t", "TmpfsOptions": {"SizeBytes": 4096}}],
            "PortBindings": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8080"}], "53/udp": [{"HostPort": ""}]},
            "RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 2}, "NetworkMode": "back", "Memory": 16_777_216,
            "NanoCpus": 500_000_000, "CapAdd": ["NET_ADMIN"], "CapDrop": ["ALL"], "Dns": ["10.0.0.1"], "ExtraHosts": ["h:10.0.0.2"],
            "Ulimits": [{"Name": "nofile", "Soft": 10, "Hard": 20}], "Sysctls": {"net.core.somaxconn": "64"}, "Tmpfs": {"/s": "size=1m"},
            "LogConfig": {"Type": "json-file", "Config": {"max-size": "1m"}}, "SecurityOpt": ["no-new-privileges"], "ShmSize": 65536,
            "Devices": [{"PathOnHost": "/dev/null", "PathInContainer": "/dev/n", "CgroupPermissions": "rwm"}], "Init": true
        },
        "NetworkingConfig": {"EndpointsConfig": {"back": {"Aliases": ["db"], "IPAMConfig": {"IPv4Address": ""}}}}
    });
    let service = json!({
        "Name": "web", "Labels": {"a": "b"}, "Mode": {"Replicated": {"Replicas": 2}},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "web:1", "Args": ["a"], "Env": ["A=1"], "Mounts": [{"Type": "volume", "Source": "data", "Target": "/data"}]},
            "Resources": {"Limits": {"NanoCPUs": 1_000_000_000, "MemoryBytes": 16_777_216}}, "RestartPolicy": {"Condition": "any"},
            "Placement": {"Constraints": ["node.hostname==a1"]}, "Networks": [{"Target": "back"}]
        },
        "UpdateConfig": {"Parallelism": 1, "Order": "start-first"}, "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}
    });
    let mut seeds = vec![
        get(
            "GET /v1.41/containers/json?all=1&filters=%7B%22label%22%3A%7B%22a%3Db%22%3Atrue%7D%2C%22name%22%3A%5B%22w.b%22%5D%7D",
        ),
        get("GET /events?since=1&until=2.5&filters=%7B%22type%22%3A%5B%22container%22%5D%7D"),
        get("GET /containers/web/logs?stdout=1&since=1.5&tail=10&timestamps=1"),
        get("GET /containers/web/top?ps_args=-eo%20pid,comm"),
        get("POST /containers/web/stop?t=1&signal=SIGTERM"),
        get("HEAD /containers/web/archive?path=%2Fetc%2Fpasswd"),
        get("DELETE /v1.30/containers/web?force=1&v=1"),
        get("GET /images/host%3A5000%2Fa%2Fb/json"),
        get("GET /networks?filters=%7B%22driver%22%3A%5B%22bridge%22%5D%7D"),
        get("GET /services?status=true&filters=%7B%22mode%22%3A%5B%22replicated%22%5D%7D"),
        get("GET /tasks?filters=%7B%22desired-state%22%3A%5B%22running%22%5D%7D"),
        request("POST /containers/create?name=web&platform=linux%2Famd64", container),
        request("POST /services/create", service),
        request(
            "POST /containers/web/exec",
            json!({"Cmd": ["sh"], "Env": ["A=1"], "User": "0", "AttachStdout": true, "DetachKeys": "ctrl-p,q"}),
        ),
        request(
            "POST /containers/web/update",
            json!({"Memory": 33_554_432, "RestartPolicy": {"Name": "always"}}),
        ),
        request(
            "POST /networks/create",
            json!({"Name": "n", "Driver": "bridge", "IPAM": {"Config": [{"Subnet": "10.1.0.0/16"}]}}),
        ),
        request(
            "POST /networks/back/connect",
            json!({"Container": "web", "EndpointConfig": {"Aliases": ["a"]}}),
        ),
        request(
            "POST /volumes/create",
            json!({"Name": "v", "DriverOpts": {"type": "tmpfs", "device": "tmpfs", "o": "size=1m"}}),
        ),
        request("POST /secrets/create", json!({"Name": "s", "Data": "YQ==", "Labels": {"a": "b"}})),
        request(
            "POST /nodes/a1/update?version=1",
            json!({"Availability": "drain", "Role": "worker", "Labels": {"a": "b"}}),
        ),
    ];
    // The second line contains credentials: a JSON document in Base64.
    seeds.push(
        b"POST /images/create?fromImage=web&tag=1\neyJ1c2VybmFtZSI6ImEiLCJwYXNzd29yZCI6ImIifQ==\n".to_vec(),
    );
    seeds
}
