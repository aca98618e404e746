//! Measurements of the past and logs of removed tasks on a real cluster: in `wharf` and in the console, after
//! crashes, and for users with few rights.

#![allow(clippy::unwrap_used, reason = "the whole file is a test; clippy only sees that of test functions")]

use serde_json::Value;
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// Applies the stack `shop`, whose services print `word`. `web` runs on a1 and has a route. `worker` runs on
/// a2, and fails once.
fn apply_shop(cluster: &Cluster, image: &str, word: &str, has_worker: bool) {
    let worker = format!(
        "  worker:
    image: {image}
    command: [sh, -c, 'echo work of {word}; [ -e /data/{word} ] && exec sleep 1h; touch /data/{word}; exit 1']
    volumes: ['data:/data']
    stop_signal: SIGKILL
    deploy: {{placement: {{constraints: [node.hostname == a2]}}, restart_policy: {{delay: 100ms}}}}
volumes: {{data: }}
"
    );
    let stack = format!(
        "name: shop
services:
  web:
    image: {image}
    command: [sh, -c, 'echo {word} site; echo hello >/tmp/index.html; exec httpd -f -p 8080 -h /tmp']
    x-wharf-route: ['http://shop.test:8080', 'http://broken.test:9']
    stop_signal: SIGKILL
    deploy: {{placement: {{constraints: [node.hostname == a1]}}}}
{}",
        if has_worker { worker.as_str() } else { "" }
    );
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &cluster.write_file("shop.yaml", &stack)]);
}

/// Returns the sum of a field in all points of the last hour, or the error. `options` select the series.
fn sum_field(cluster: &Cluster, options: &str, field: &str) -> Result<f64, String> {
    let output = cluster.run(&Vec::from_iter(format!("stats --since 1h -o json {options}").split(' ')));
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    let history: Value = serde_json::from_slice(&output.stdout).unwrap();
    let series = history["series"].as_array().unwrap();
    let points = series.iter().flat_map(|series| series["points"].as_array().unwrap());
    Ok(points.map(|point| point[field].as_f64().unwrap()).sum())
}

fn wait_until_removed(cluster: &Cluster, service: &str) {
    let list = || cluster.run_line("get tasks --all");
    wait_until(&format!("{service} has no tasks"), 120, list, |tasks| !tasks.contains(service));
}

/// Starts a cluster with the users ann, who may view `shop`, and bob, who may view `blog`. Returns it with an
/// image.
fn start_cluster() -> (Cluster, String) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    for (name, role) in [("ann", "view:shop"), ("bob", "view:blog")] {
        let file = cluster.path(&format!("{name}.json"));
        cluster.run_line(&format!("user add {name} --role {role} --context-file {file}"));
        cluster.run_line(&format!("context add {file} --name {name}"));
    }
    (cluster, image)
}

/// Sends requests to both routes, and waits for measurements. These appear before their minute has ended.
fn wait_for_measurements(cluster: &Cluster) {
    cluster.wait_for_route(0, "http://shop.test/", &[]);
    cluster.fetch_route(0, "http://broken.test/", &[]).unwrap_err();
    cluster.wait_for_output(
        "--context ann stats --since 1h worker",
        &["shop/worker was deployed", "shop/worker restarted"],
    );
    for (options, field) in [
        ("shop/web", "cpus"),
        ("shop/web", "memory"),
        ("shop/web", "sent"),
        ("--nodes a1", "cpus"),
        ("--nodes a1", "disk_used"),
        ("--routes shop", "errors"),
        ("--routes shop", "request_micros"),
    ] {
        let _ = wait_until(
            &format!("{options} has {field}"),
            120,
            || sum_field(cluster, options, field),
            |sum| sum.as_ref().is_ok_and(|sum| *sum > 0.0),
        );
    }
    cluster.wait_for_output("stats --since 7d", &["MAX AVG CPU", "shop/web", "shop/worker"]);
    for object in ["nodes a1", "services shop/web", "tasks shop/web.1"] {
        let read =
            || cluster.run_line(&format!("get {object} --no-headers -o custom-columns=USED:.used.memory"));
        wait_until("the list has the used memory", 120, read, |text| {
            text.trim().parse::<u64>().is_ok_and(|bytes| bytes > 0)
        });
    }
}

/// Takes the worker out of its stack after its restart, and returns the ID of its last task.
fn remove_worker(cluster: &Cluster, image: &str) -> String {
    let list = || cluster.all_tasks("shop/worker");
    wait_until("the worker has failed", 120, list, |tasks| tasks.iter().any(|task| task.state == "failed"));
    let task = cluster.wait_for_running("shop/worker", 1, 120).remove(0).id;
    cluster.wait_for_output(&format!("logs {task}"), &["work of first"]);
    apply_shop(cluster, image, "first", false);
    wait_until_removed(cluster, "shop/worker");
    task
}

#[test]
fn measurements_outlive_their_tasks_and_only_their_users_read_them() {
    let (mut cluster, image) = start_cluster();
    apply_shop(&cluster, &image, "first", true);
    wait_for_measurements(&cluster);
    cluster.expect_refusal("--context bob stats --since 1h", "there are no measurements of services");
    cluster.expect_refusal("--context bob stats --since 1h --routes", "there are no measurements of routes");
    let node = cluster.wait_for_output("--context bob stats --since 1h --nodes a2", &["the agent started"]);
    assert!(!node.contains("shop"), "{node}");
    remove_worker(&cluster, &image);

    // Samples survive a crash of their agent, and are missing meanwhile.
    let directory = cluster.agent_dirs(1).1.join("history/1m");
    let has_stored_worker = || {
        let mut files = std::fs::read_dir(&directory).into_iter().flatten().flatten();
        files
            .any(|file| String::from_utf8_lossy(&std::fs::read(file.path()).unwrap()).contains("shop/worker"))
    };
    wait_until("a2 has stored a sample of the worker", 120, has_stored_worker, |has| *has);
    cluster.kill_agent(1);
    cluster.wait_for_output("stats --since 1h shop", &["shop/web", "node a2 does not answer"]);
    cluster.start_agent(1);
    cluster.wait_for_output("stats --since 1h shop/worker", &["shop/worker was deployed"]);

    // The name of the stack gets a new meaning.
    cluster.run_line("rm stack shop --yes");
    wait_until_removed(&cluster, "shop/web");
    apply_shop(&cluster, &image, "second", false);
    let measured = cluster.wait_for_output("--context ann stats --since 1h -o name", &["shop/web"]);
    assert_eq!(measured, "shop/web\n");
    // The new route has no measurements until its first sample.
    match sum_field(&cluster, "--context ann --routes", "requests") {
        Ok(requests) => assert_eq!(requests, 0.0),
        Err(error) => assert!(error.contains("there are no measurements of routes"), "{error}"),
    }
    assert!(sum_field(&cluster, "--routes", "requests").unwrap() > 0.0);
}

#[test]
fn logs_outlive_their_tasks_and_only_their_users_read_them() {
    let (mut cluster, image) = start_cluster();
    apply_shop(&cluster, &image, "first", true);
    cluster.wait_for_output("logs shop/web", &["first site"]);
    let task = remove_worker(&cluster, &image);
    for target in [
        "shop/worker",
        "worker",
        "shop/worker.1",
        &task,
        "--all shop",
        "--since 1h shop",
        "-f --tail 1 shop/worker",
    ] {
        cluster.wait_for_output(&format!("--context ann logs {target}"), &["shop/worker.1 | work of first"]);
    }
    assert_eq!(cluster.run_line("logs shop/worker").lines().count(), 2, "each of the two tasks has one line");
    assert!(!cluster.run_line("logs shop").contains("work of"));
    for target in ["shop/worker", &task] {
        cluster.expect_refusal(&format!("--context bob logs {target}"), "there is no service or task");
    }

    // Logs survive a crash of their agent, and are missing meanwhile.
    cluster.kill_agent(1);
    cluster.wait_for_exit("logs shop/worker", 4, &["node a2 does not answer"]);
    cluster.start_agent(1);
    cluster.wait_for_output("logs shop/worker", &["work of first"]);

    // The name of the stack gets a new meaning.
    cluster.run_line("rm stack shop --yes");
    wait_until_removed(&cluster, "shop/web");
    cluster.wait_for_output("logs shop", &["first site", "work of first"]);
    cluster.expect_refusal("--context ann logs shop", "there is no service or task");
    apply_shop(&cluster, &image, "second", false);
    let logs = cluster.wait_for_output("--context ann logs --all shop", &["second site"]);
    assert!(!logs.contains("first"), "{logs}");
    cluster.wait_for_output("logs --all shop", &["first site", "second site", "work of first"]);
}

#[test]
fn the_console_shows_graphs_and_the_logs_of_removed_tasks() {
    let (cluster, image) = start_cluster();
    apply_shop(&cluster, &image, "first", true);
    wait_for_measurements(&cluster);
    remove_worker(&cluster, &image);
    cluster.wait_for_output("logs shop/worker", &["work of first"]);
    let mut script = cluster.python_command("tests/clusters/console/history.py");
    assert!(script.status().unwrap().success(), "a step of console/history.py has failed");
}

#[test]
fn a_project_without_a_record_exists_since_its_oldest_container() {
    let (cluster, image) = start_cluster();
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache", "--default"]);
    let docker = cluster.docker();
    let create = |command: &str, name: &str| {
        let line =
            format!("{command} --name {name} -l com.docker.compose.project=blog {image} echo {name} post");
        docker.run_ok(&Vec::from_iter(line.split(' ')));
    };
    create("run --rm", "earlier");
    create("create", "oldest");
    create("run --rm", "later");
    cluster.wait_for_output("logs --all blog", &["earlier post", "later post"]);
    let logs = cluster.wait_for_output("--context bob logs --all blog", &["later post"]);
    assert!(!logs.contains("earlier post"), "{logs}");
    docker.run_ok(&["rm", "oldest"]);
}

#[test]
fn a_team_finds_its_slow_replica_its_failed_requests_and_its_changes() {
    let (mut cluster, image) = start_cluster();
    let apply = |level: u8| {
        let script = "#!/bin/sh\\n[ $$SLOT = 1 ] || sleep 2\\necho Content-Type: text/plain\\necho\\n";
        cluster.apply(&format!(
            r#"name: shop
services:
  web:
    image: {image}
    command:
      - sh
      - -c
      - |
        mkdir -p /tmp/cgi-bin && cd /tmp/cgi-bin && printf "{script}" >order && chmod +x order
        exec httpd -f -p 8080 -h /tmp
    environment: {{SLOT: '{{{{.Task.Slot}}}}'}}
    x-wharf-route: ['http://shop.test:8080']
    stop_signal: SIGKILL
    deploy: {{replicas: 2}}
  mailer: {{image: '{image}', command: [sleep, 1d], stop_signal: SIGKILL, environment: {{LEVEL: {level}}}}}
"#
        ));
    };
    apply(1);
    apply(2);
    let request = |path: &str| cluster.fetch_route(0, &format!("http://shop.test{path}"), &[]);
    let list_slow = || {
        let _ = request("/cgi-bin/order");
        cluster.run_line("--context ann proxy logs --since 1h --status 2xx --slower-than 2s shop/web.2")
    };
    wait_until("the second replica has answered slowly", 120, list_slow, |log| {
        log.contains("/cgi-bin/order")
    });
    request("/missing").unwrap_err();
    request("/.well-known/wharf/health").unwrap();
    cluster.fetch_route(0, "http://unrouted.test/", &[]).unwrap_err();
    let all = cluster.wait_for_output("proxy logs", &["/missing", "unrouted.test"]);
    assert!(!all.contains("/health"), "{all}");
    let failed =
        cluster.wait_for_output("--context ann proxy logs --status 404 shop/", &["/missing", "shop/web."]);
    assert!(!failed.contains("unrouted") && !failed.contains(" 200 "), "{failed}");
    assert_eq!(cluster.run_line("--context bob proxy logs -o json"), "");
    let burst = vec!["http://shop.test/missing"; 50];
    cluster.fetch_route(0, burst[0], &burst).unwrap_err();
    cluster.wait_for_output("proxy logs", &["only the last 50 requests", "add --until"]);

    // A team gets no measurements of requests from the minute in which its stack was created.
    let count = |options: &str, field| {
        let _ = request("/cgi-bin/order");
        sum_field(&cluster, &format!("--context ann {options}"), field)
    };
    for (options, field) in [("--routes shop/web.2", "slow_requests"), ("web.2", "memory")] {
        let is_measured = |sum: &Result<f64, String>| sum.as_ref().is_ok_and(|sum| *sum > 0.0);
        let _ = wait_until(&format!("{options} has {field}"), 120, || count(options, field), is_measured);
    }
    cluster.wait_for_output("--context ann stats --since 1h --replicas shop/", &["shop/web.1", "shop/web.2"]);
    cluster.wait_for_output("--context ann stats --since 1h --replicas --routes", &["REPLICA", "shop/web.2"]);
    cluster.expect_refusal("--context bob stats --since 1h shop/web.2", "there are no measurements");

    let audit = cluster.run_line("--context ann audit --stack shop -o json");
    let entries = Vec::from_iter(audit.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    assert!(entries.iter().all(|entry| entry["stack"] == "shop" && entry["address"] == ""), "{audit}");
    let last = entries.iter().rfind(|entry| entry["action"] == "stack.apply").unwrap();
    let detail = last["detail"].as_str().unwrap();
    assert!(
        detail.starts_with("release ") && detail.contains(": mailer (") && detail.contains("/busybox"),
        "{detail}"
    );
    assert!(!detail.contains("web ("), "{detail}");
    cluster.expect_refusal("--context bob audit --stack shop", "you may not");
    cluster.expect_refusal("--context ann audit", "only an admin");

    let blog = format!(
        "name: blog\nservices:\n  leak: {{image: '{image}', restart: 'no', command: [tail, /dev/zero], mem_limit: 16M, \
         memswap_limit: 16M}}"
    );
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &cluster.write_file("blog.yaml", &blog)]);
    cluster.wait_for_output("--context bob events --action out-of-memory", &["blog/leak.1"]);
    cluster.wait_for_output("--context bob stats --since 1h --replicas blog", &["PEAK/REPLICA", "16MiB"]);
    assert!(!cluster.run_line("--context ann events --action out-of-memory").contains("blog"));

    cluster.kill_agent(1);
    cluster.wait_for_output("node rm a2 --force --yes", &["node a2: its logs and measurements go"]);
}
