//! Requests every route of Docker's API with every role.

use super::table::{Answer, read_calls};
use serde_json::{Value, json};
use std::{
    io::{BufRead, BufReader},
    process::Stdio,
};
use wharf_identity::ClientContext;
use wharf_tests::Cluster;

/// Sends a request as a caller. Returns the status, and the first line of a JSON body unless the route
/// streams.
fn send(cluster: &Cluster, caller: &str, method: &str, path: &str, body: &Value) -> (u16, String) {
    let file = cluster.path(&format!("{caller}.pem"));
    let host = cluster.controller_addresses()[0].replace(":7400", ":2376");
    let mut command = cluster.client_host().command("curl");
    // Unlike `-i`, `-D-` prints the headers of a stream before its first data.
    command.args(["-sSND-", "--noproxy", "*", "--max-time", "60", "--cacert", &cluster.path("ca.pem")]);
    command.args(if method == "HEAD" { ["-I", "-s"] } else { ["-X", method] });
    if caller != "stranger" {
        command.args(["--cert", &file]);
    }
    if path.contains("/attach?") {
        // Only such a connection has an input.
        command.args(["-H", "Connection: Upgrade", "-H", "Upgrade: tcp"]);
    }
    if !body.is_null() {
        command.args(["-H", "Content-Type: application/json", "-d", &body.to_string()]);
    }
    let mut curl = command.arg(format!("https://{host}{path}")).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(curl.stdout.take().unwrap()).lines().map_while(Result::ok);
    let head: Vec<String> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
    let has_length = head.iter().any(|line| line.starts_with("Content-Length"));
    let text = has_length.then(|| lines.next()).flatten().unwrap_or_default();
    // Fails if it has ended.
    let _ = curl.kill();
    curl.wait().unwrap();
    (head.first().and_then(|line| line.split(' ').nth(1)?.parse().ok()).unwrap_or(0), text)
}

fn read(cluster: &Cluster, path: &str) -> Value {
    serde_json::from_str(&send(cluster, "admin", "GET", path, &Value::Null).1).unwrap_or_default()
}

/// Returns the query and the body with which a route does something.
fn create_request(cluster: &Cluster, route: &str, path: &str, image: &str) -> (String, Value) {
    let labels = json!({ "wharf.stack": "shop" });
    let file = json!({ "Name": "shop_created", "Data": "eA==" });
    let own = &*format!("repo={}/shop/copy", cluster.registry_address());
    let (query, body) = match route.split_once(' ').unwrap().1 {
        "/containers/create" => ("", json!({ "Image": image, "Cmd": ["true"], "Labels": labels })),
        "/containers/{container}" => ("force=1", Value::Null),
        "/containers/{container}/exec" => ("", json!({ "Cmd": ["true"] })),
        "/containers/{container}/attach" => ("stream=1&stdin=1&stdout=1", Value::Null),
        "/containers/{container}/resize" | "/exec/{exec}/resize" => ("w=9&h=9", Value::Null),
        "/containers/{container}/archive" => ("path=/etc", Value::Null),
        "/containers/{container}/checkpoints" if route.starts_with("POST") => {
            ("", json!({ "CheckpointID": "one" }))
        }
        "/containers/{container}/kill" => ("signal=CONT", Value::Null),
        "/containers/{container}/update" => ("", json!({ "CpuShares": 512 })),
        "/containers/{container}/rename" => ("name=renamed", Value::Null),
        "/containers/{container}/logs" | "/services/{service}/logs" | "/tasks/{task}/logs" => {
            ("stdout=1", Value::Null)
        }
        "/containers/prune" | "/networks/prune" | "/volumes/prune" | "/images/prune" => {
            ("filters=%7B%22label%22:%5B%22pruned%22%5D%7D", Value::Null)
        }
        "/exec/{exec}/start" => ("", json!({ "Detach": true })),
        "/networks/create" | "/volumes/create" => ("", json!({ "Name": "shop_created" })),
        "/networks/{network}/connect" | "/networks/{network}/disconnect" => {
            ("", json!({ "Container": "renamed" }))
        }
        "/secrets/create" | "/configs/create" => ("", file),
        "/services/create" => {
            let labels = json!({ "com.docker.stack.namespace": "shop" });
            let template = json!({ "ContainerSpec": { "Image": image } });
            let mode = json!({ "Replicated": { "Replicas": 0 } });
            ("", json!({ "Name": "shop_created", "Labels": labels, "TaskTemplate": template, "Mode": mode }))
        }
        "/images/create" => return (format!("fromImage={image}"), Value::Null),
        "/commit" => return (format!("container=renamed&{own}"), Value::Null),
        "/images/{image}/tag" => (own, Value::Null),
        "/build" => ("t=shop/copy", Value::Null),
        "/images/get" => return (format!("names={image}"), Value::Null),
        "/auth" => {
            ("", json!({ "username": "ann", "password": "x", "serveraddress": cluster.registry_address() }))
        }
        "/swarm/update" => ("version=1&rotateWorkerToken=true", json!({})),
        other if other.ends_with("/update") => {
            let mut object = read(cluster, path.trim_end_matches("/update"));
            object["Spec"]["Labels"]["changed"] = fastrand::u32(..).to_string().into();
            return (format!("version={}", object["Version"]["Index"]), object["Spec"].take());
        }
        _ => ("", Value::Null),
    };
    (query.to_owned(), body)
}

/// Returns the differences from the table. This removes the objects named `shop_docker`. No service runs the
/// image `unused`.
pub fn compare_routes(cluster: &Cluster, image: &str, unused: &str) -> Vec<String> {
    for caller in &super::table::CALLERS[1..] {
        let context = ClientContext::load(cluster.path(&format!("{caller}.json")).as_ref()).unwrap();
        cluster.write_file(&format!("{caller}.pem"), &format!("{}{}", context.cert_pem, context.key_pem));
        cluster.write_file("ca.pem", &context.ca_pem);
    }
    let id = |value: &Value| value.as_str().unwrap_or("missing").to_owned();
    let container = id(&read(cluster, "/containers/docker/json")["Id"]);
    let task = id(&read(cluster, "/tasks?filters=%7B%22service%22:%5B%22shop_docker%22%5D%7D")[0]["ID"]);
    let create_exec = |caller: &str| {
        let (_, created) = send(
            cluster,
            caller,
            "POST",
            &format!("/containers/{container}/exec"),
            &json!({ "Cmd": ["sleep", "1h"], "Tty": true }),
        );
        id(&serde_json::from_str::<Value>(&created).unwrap_or_default()["Id"])
    };
    let mut differences = Vec::new();
    let own = format!("{}/shop/copy", cluster.registry_address());
    for entry in read_calls("**Docker's API:**") {
        let (method, pattern) = entry.name.split_once(' ').unwrap();
        let image = if matches!(pattern, "/images/get" | "/images/{image}/get") { unused } else { image };
        let names = [
            ("{container}", &*container),
            ("{task}", &task),
            ("{image}", image),
            ("{node}", "a1"),
            ("{own}", &own),
        ];
        let others =
            ["{network}", "{volume}", "{service}", "{secret}", "{config}"].map(|name| (name, "shop_docker"));
        let path = names
            .iter()
            .chain(&others)
            .fold(pattern.to_owned(), |path, (name, value)| path.replace(name, value));
        let (query, body) = create_request(cluster, &entry.name, &path, image);
        differences.extend(entry.compare(|caller| {
            let path = if path.contains("{exec}") {
                path.replace("{exec}", &create_exec(caller))
            } else {
                path.clone()
            };
            // Only a command that runs has a terminal.
            let start = path.strip_prefix("/exec/").and_then(|rest| rest.strip_suffix("/resize")).map(|id| {
                send(cluster, caller, "POST", &format!("/exec/{id}/start"), &json!({ "Detach": true }))
            });
            let refusal = start.filter(|(status, _)| *status != 200);
            let (status, text) =
                refusal.unwrap_or_else(|| send(cluster, caller, method, &format!("{path}?{query}"), &body));
            assert!(status != 0 && !text.contains("page not found"), "{method} {path}: {status} {text}");
            // Docker also uses this status for a container that is in a network already, or is not.
            let is_conflict = text.contains("already exists in network") || text.contains("is not connected");
            Answer {
                is_refused: status == 403 && !is_conflict,
                is_missing: status == 404,
                text: format!("{status} {text}"),
            }
        }));
    }
    differences
}
