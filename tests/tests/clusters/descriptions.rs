//! Tests the output of clients: logs of stacks, descriptions, versions, projects of Docker Compose, and
//! refusals.

use std::time::{Duration, Instant};
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

const SHOP: &str = r#"
name: shop
services:
  web:
    image: IMAGE
    init: true
    command: [sh, -c, 'echo "uses $$DB_HOST"; sleep 1h']
    environment: {COLOUR: teal, DEBUG: "0", DB_HOST: '{{ index .Service.Labels "com.docker.stack.namespace" }}_db'}
    volumes: ["data:/srv/data"]
    x-wharf-route: shop.test:80
    healthcheck: {test: [CMD, "true"], interval: 1s}
  sick:
    image: IMAGE
    init: true
    command: [sleep, 1h]
    restart: "no"
    healthcheck: {test: [CMD, sh, -c, 'printf "\033[31mno answer\033[0m"; exit 1'], interval: 1s, retries: 1}
  late:
    image: IMAGE
    depends_on: {sick: {condition: service_healthy}}
volumes: {data: }
"#;

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing:\n{text}");
    }
}

fn split(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn clients_show_what_the_cluster_has() {
    let mut cluster =
        Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_timeouts() });
    let image = import_busybox(&cluster, "1");
    let file = cluster.write_file("shop.yaml", &SHOP.replace("IMAGE", &image));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    let context = cluster.path("ann.json");
    cluster.run_ok(&split(&format!(
        "user add ann --role view:shop --role deploy:team-* --context-file {context}"
    )));
    cluster.run_ok(&["context", "add", &context, "--name", "ann"]);
    check_logs(&cluster);
    check_descriptions(&cluster);
    check_project(&cluster, &image);
    check_user(&cluster, &image, &file);
    check_network_events(&cluster);

    let version = env!("CARGO_PKG_VERSION");
    let expected = format!("wharf {version}\ncontrollers {version}: c1\nnodes {version}: a1\nfeature level ");
    assert_contains(&cluster.run_ok(&["version", "--timeout", "60s"]), &[&expected]);
    cluster.kill_agent(0);
    let (code, error) = cluster.run_err(&["logs", "shop/web.1"]);
    assert!(code == 1 && error.contains("cannot read the log"), "{code} {error}");
    cluster.kill_controller(0);
    assert_eq!(cluster.run_ok(&["--timeout", "1s", "version"]), format!("wharf {version}\n"));
}

fn check_logs(cluster: &Cluster) {
    wait_until("web has printed", 60, || cluster.run_ok(&["logs", "shop/web"]), |logs| logs.contains("uses"));
    // The wait for a task would take a minute.
    let started = Instant::now();
    let output = cluster.run(&["logs", "shop"]);
    cluster.run_ok(&["logs", "shop/late"]);
    assert!(started.elapsed() < Duration::from_secs(50));
    assert_contains(&String::from_utf8_lossy(&output.stdout), &["shop/web.1 | uses shop_db"]);
    assert_contains(
        &String::from_utf8_lossy(&output.stderr),
        &["shop/late: no task has started yet: ", "sick"],
    );
    let read = || cluster.run_ok(&["get", "tasks", "shop/sick", "-o", "json"]);
    wait_until("the health check has failed", 60, read, |tasks| tasks.contains("no answer"));
    assert!(!read().contains("[31m"), "{}", read());
}

fn check_descriptions(cluster: &Cluster) {
    let shared = ["shop_data:/srv/data", "healthcheck.interval: 1s", "Route:"];
    let text = cluster.run_ok(&["describe", "shop/web"]);
    assert_contains(&text, &shared);
    assert_contains(&text, &["COLOUR=teal", "DEBUG=0", "command: sh -c 'echo \"uses $DB_HOST\"; sleep 1h'"]);
    let text = cluster.run_ok(&split("--context ann describe shop"));
    assert_contains(&text, &shared);
    assert!(text.contains("COLOUR=") && !text.contains("teal"), "{text}");
    assert!(text.contains("command: ") && !text.contains("sleep 1h"), "{text}");
}

fn check_project(cluster: &Cluster, image: &str) {
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let yaml = format!(
        "services:\n  web: {{image: '{image}', init: true, command: [sleep, 1h], volumes: ['data:/data']}}\nvolumes: {{data: }}\n"
    );
    let file = cluster.write_file("compose.yaml", &yaml);
    cluster.docker().run_ok(&["compose", "-p", "blog", "-f", &file, "up", "-d"]);
    let is_listed =
        |list: &String| list.lines().any(|line| line.starts_with("blog ") && line.contains(" 1/1 "));
    wait_until("the project is a stack", 60, || cluster.run_ok(&["get", "stacks"]), is_listed);
    assert_eq!(cluster.run_ok(&split("--context ann get stacks -o name")), "shop\n");
    assert_contains(
        &cluster.run_ok(&["describe", "blog"]),
        &["Stack:          blog", "run/blog-web-1", "command: sleep 1h"],
    );
    assert_contains(&cluster.run_ok(&["inspect", "blog"]), &["\"undeclared\": true"]);
    for (command, expected) in [
        ("get services --stack blog", "run/blog-web-1\n"),
        ("volume ls --stack blog", "blog_data\n"),
        ("network ls --stack blog", "blog_default\n"),
    ] {
        assert_eq!(cluster.run_ok(&split(&format!("{command} -o name"))), expected);
    }
    assert_contains(&cluster.run_ok(&split("events --stack blog")), &["run/blog-web-1"]);
    assert_contains(&cluster.run_err(&split("rm --yes blog")).1, &["docker compose -p blog down"]);
}

fn check_user(cluster: &Cluster, image: &str, file: &str) {
    cluster.run_ok(&["--context", "ann", "secret", "create", "key", file]);
    assert_contains(&cluster.run_ok(&["secret", "ls"]), &[" team-run "]);
    let (_, error) = cluster.run_err(&["--context", "ann", "apply", "--yes", "-p", "myapp", "-f", file]);
    assert_contains(&error, &["-p team-myapp"]);
    cluster.run_ok(&split("quota set team --stacks team-* --memory 1G"));
    cluster.run_err(&split(&format!("--context ann run --name greedy {image} true")));
    let is_recorded =
        |log: &String| log.lines().any(|line| line.contains("container.run") && line.contains("run/greedy"));
    wait_until("the refusal is recorded", 60, || cluster.run_ok(&["audit"]), is_recorded);
    let (_, error) = cluster.docker_as("ann").run_err(&split("builder prune -f"));
    assert_contains(&error, &["the build cache stays"]);
}

/// A network has events at a node's socket, even if no container joins it.
fn check_network_events(cluster: &Cluster) {
    let docker = cluster.docker_on_node(0);
    // The endpoint keeps events from its first request for them on.
    docker.run_ok(&split("events --until 0s"));
    let read =
        || docker.run_ok(&split("events --since 1h --until 0s --filter network=unused --format {{.Action}}"));
    docker.run_ok(&split("network create unused"));
    wait_until("the creation is an event", 30, read, |actions| actions == "create");
    docker.run_ok(&split("network rm unused"));
    wait_until("the removal is an event", 30, read, |actions| actions == "create\ndestroy");
}
