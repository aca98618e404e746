//! Canaries under load: a good one fails no request, and a bad one reaches at most its share.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

use crate::routes::start_cluster;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use wharf_tests::{Cluster, fetch, import_busybox, wait_until};

/// Pause after each request. Each one starts a process in its task.
const PAUSE: Duration = Duration::from_millis(20);

/// Numbers of the answers, by their status and version, such as `200 v1`.
type Answers = BTreeMap<String, u64>;

/// Returns a stack whose health check passes, and whose other page answers with `status`.
fn write_stack(cluster: &Cluster, image: &str, version: u32, status: u16, settings: &str) -> String {
    let text = format!(
        r#"name: shop
services:
  web:
    image: {image}
    command:
      - sh
      - -c
      - |
        mkdir -p /tmp/cgi-bin && cd /tmp && printf v{version} >index.html
        printf '%s\n' '#!/bin/sh' 'printf "Status: {status} X\r\nContent-Length: 2\r\n\r\nv{version}"' >cgi-bin/page
        chmod +x cgi-bin/page && exec httpd -f -p 8000
    stop_signal: SIGKILL
    ports: ["8080:8000"]
    healthcheck: {{test: [CMD, wget, -qO-, 'http://127.0.0.1:8000/'], interval: 1m, start_period: 5m, start_interval: 300ms}}
    labels:
      traefik.enable: "true"
      traefik.http.routers.web.rule: Host(`shop.test`)
      traefik.http.routers.web.entrypoints: web
      traefik.http.services.web.loadbalancer.server.port: "8000"
    deploy:
      replicas: 2
      update_config: {{monitor: 0s}}
      rollback_config: {{monitor: 0s}}
      x-wharf-canary: {{share: 20%, duration: 1s, min_requests: 10, {settings}}}
"#
    );
    cluster.write_file("compose.yaml", &text)
}

async fn request_page(node: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect((node, 80)).await?;
    let mut text = String::new();
    stream.write_all(b"GET /cgi-bin/page HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n").await?;
    stream.read_to_string(&mut text).await?;
    Ok(format!("{} {}", text.get(9..12).unwrap_or_default(), text.rsplit("\r\n").next().unwrap_or_default()))
}

/// Runs `change` while a client requests the route from both nodes in turn. `change` can read the answers so
/// far.
fn run_under_load(cluster: &mut Cluster, change: impl FnOnce(&mut Cluster, &Mutex<Answers>)) -> Answers {
    let nodes = [0, 1].map(|agent| cluster.agent_host(agent).address.clone());
    let shared = Arc::new((AtomicBool::new(false), Mutex::new(Answers::new())));
    let of_client = shared.clone();
    let client = cluster.client_host().spawn(async move {
        let (has_ended, answers) = &*of_client;
        while !has_ended.load(Relaxed) {
            for node in &nodes {
                let answer = request_page(node).await.unwrap_or_else(|error| error.to_string());
                *answers.lock().unwrap().entry(answer).or_default() += 1;
                tokio::time::sleep(PAUSE).await;
            }
        }
    });
    change(cluster, &shared.1);
    shared.0.store(true, Relaxed);
    client.join().unwrap();
    let answers = shared.1.lock().unwrap().clone();
    println!("{answers:?}");
    answers
}

fn apply(cluster: &Cluster, file: &str) -> (bool, String) {
    let output = cluster.run(&["apply", "--yes", "-f", file]);
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    println!("{printed}");
    (output.status.success(), printed)
}

fn list_tasks(cluster: &Cluster) -> Vec<String> {
    cluster.running_tasks("shop/web").into_iter().map(|task| task.id).collect()
}

#[test]
fn a_bad_version_reaches_at_most_its_share_and_a_good_one_fails_no_request() {
    let mut cluster = start_cluster(2, Vec::new());
    let image = import_busybox(&cluster, "1");
    assert!(apply(&cluster, &write_stack(&cluster, &image, 1, 200, "")).0);
    (0..2).for_each(|agent| drop(cluster.wait_for_route(agent, "http://shop.test/", &[])));

    let old_tasks = list_tasks(&cluster);
    let answers = run_under_load(&mut cluster, |cluster, _| {
        let (has_succeeded, printed) = apply(cluster, &write_stack(cluster, &image, 2, 500, ""));
        assert!(!has_succeeded && printed.contains("rolled back: service web: the canary has more errors: "));
        assert!(printed.contains("requests failed") && printed.contains("(old version: 0 of "));
    });
    assert_eq!(Vec::from_iter(answers.keys()), ["200 v1", "500 v2"]);
    assert!(answers["500 v2"] * 4 <= answers["200 v1"]);
    wait_until("only the old tasks run", 90, || list_tasks(&cluster), |tasks| *tasks == old_tasks);
    // The rollback is complete before the nodes know of it. The canary is stopped once they send it no more
    // requests.
    wait_until(
        "the canary has ended",
        90,
        || cluster.all_tasks("shop/web"),
        |tasks| tasks.iter().all(|task| task.state != "running" || old_tasks.contains(&task.id)),
    );

    let answers = run_under_load(&mut cluster, |cluster, _| {
        assert!(apply(cluster, &write_stack(cluster, &image, 3, 200, "")).0);
    });
    assert_eq!(Vec::from_iter(answers.keys()), ["200 v1", "200 v3"]);
    cluster.wait_for_output("events", &["the canary has passed: 0 of "]);

    let file = write_stack(&cluster, &image, 4, 200, "blue_green: true, auto_promote: false");
    let (has_succeeded, printed) = apply(&cluster, &file);
    assert!(has_succeeded && printed.contains("the update waits for: wharf rollout promote shop/web"));
    assert!(cluster.run_line("get services").contains("canary") && list_tasks(&cluster).len() == 4);

    // A rule of the firewall that changes begins its round anew, which only lowers the share.
    let port = format!("{}:8080", cluster.agent_host(0).address);
    let count_new =
        |requests| (0..requests).filter(|_| fetch(cluster.client_host(), &port).unwrap() == "v4").count();
    wait_until("the published port leads to a canary", 90, || count_new(5), |count| *count > 0);
    let count = count_new(50);
    assert!((1..=10).contains(&count), "{count} of 50 connections");

    let count_new = |answers: &Mutex<Answers>| answers.lock().unwrap().get("200 v4").copied().unwrap_or(0);
    let answers = run_under_load(&mut cluster, |_, answers| {
        wait_until("the canaries get requests", 90, || count_new(answers), |count| *count >= 10);
    });
    assert!(answers["200 v4"] * 4 <= answers["200 v3"] && answers.len() == 2);

    // The next leader finds the requests that were made without one.
    cluster.kill_controller(0);
    let later = run_under_load(&mut cluster, |_, answers| {
        wait_until("the canaries still get requests", 90, || count_new(answers), |count| *count >= 3);
    });
    cluster.start_controller(0);
    let figures = format!("0 of {} requests failed", answers["200 v4"] + later["200 v4"]);
    let read_status =
        || String::from_utf8(cluster.run(&["rollout", "status", "shop/web", "--now"]).stdout).unwrap();
    wait_until(&figures, 120, read_status, |status| status.contains(&figures));

    let answers =
        run_under_load(&mut cluster, |cluster, _| drop(cluster.run_line("rollout promote shop/web")));
    assert!(answers.keys().all(|answer| answer.starts_with("200 ")));
    assert_eq!(list_tasks(&cluster).len(), 2);
    assert_eq!(cluster.fetch_route(0, "http://shop.test/", &[]).unwrap(), "v4");
    cluster.expect_refusal("rollout promote shop/web", "has no canary to promote");

    let global = std::fs::read_to_string(&file).unwrap().replace("replicas: 2", "mode: global");
    let (has_succeeded, printed) = apply(&cluster, &cluster.write_file("global.yaml", &global));
    assert!(!has_succeeded && printed.contains("canary: is only possible with mode: replicated"));
}
