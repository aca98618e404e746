//! Tests what the instructions of applications expect of Docker Compose, on real nodes.

use std::{fs, process::Command};
use wharf_tests::{Cluster, GitServer, import_busybox, import_program, wait_until};

#[test]
fn the_commands_of_compose_have_counterparts() {
    let cluster = Cluster::start_with_one_controller();
    let (image, _files) = import_program(&cluster, "request", "1");
    check_names_at_the_socket(&cluster, &image);
    check_one_off_commands(&cluster, &image);
    check_steps_before_the_start(&cluster, &image);
    check_builds_from_a_repository(&cluster, &image);
}

/// Two stacks have the same `container_name` and host names, and each container finds those of its own stack.
fn check_names_at_the_socket(cluster: &Cluster, image: &str) {
    let server = format!("image: {image}, command: [sleep, 1h], stop_signal: SIGKILL");
    for stack in ["first", "second"] {
        cluster.apply(&format!(
            "name: {stack}
services:
  master: {{{server}, container_name: app-master, network_mode: bridge, volumes: ['/var/run/docker.sock:/var/run/docker.sock']}}
"
        ));
    }
    for stack in ["first", "second"] {
        for name in ["app-master", "$(hostname)"] {
            let script = format!("request GET /containers/{name}/json");
            let found = cluster.run_ok(&["exec", &format!("{stack}/master"), "sh", "-c", &script]);
            let project = format!(r#""com.docker.compose.project":"{stack}""#);
            assert!(found.contains(&project) && found.contains(r#""Name":"/app-master""#), "{name}: {found}");
        }
    }
    let docker = cluster.docker();
    let (_, ambiguous) = docker.run_err(&["container", "inspect", "app-master"]);
    assert!(ambiguous.contains("app-master"), "{ambiguous}");

    // A replaced task has neither the name nor the labels, which programs expect to be unique.
    let replaced = cluster.running_tasks("first/master")[0].id.clone();
    cluster.run_line("rollout restart first/master");
    let is_replaced = |ids: &Vec<String>| ids.len() == 1 && ids[0] != replaced;
    let list_ids = || Vec::from_iter(cluster.running_tasks("first/master").into_iter().map(|task| task.id));
    wait_until("the task is replaced", 60, list_ids, is_replaced);
    let list =
        |filter: &str, format: &str| docker.run_ok(&["ps", "-a", "--filter", filter, "--format", format]);
    let of_project = "label=com.docker.compose.project=first";
    let listed = list(of_project, r#"{{.Names}} {{.Label "com.docker.compose.service"}}"#);
    assert_eq!(listed, "app-master master");
    assert_eq!(list("name=^app-master$", "{{.ID}}").lines().count(), 2);
    let swarm_name = list(of_project, r#"{{.Label "com.docker.swarm.task.name"}}"#);
    assert_eq!(docker.run_ok(&["inspect", "--format", "{{.Name}}", &swarm_name]), "/app-master");
    assert_eq!(list(&format!("name={swarm_name}"), "{{.Names}}"), "app-master");
    // Docker Compose selects its own containers by this label.
    assert_eq!(list("label=com.docker.compose.config-hash", "{{.ID}}"), "");
    for stack in ["first", "second"] {
        cluster.run_ok(&["rm", "stack", stack, "--yes"]);
    }
}

/// A deployer sets a service up before its first start, and runs commands beside it later.
fn check_one_off_commands(cluster: &Cluster, image: &str) {
    for (user, role) in [("ann", "deploy:shop"), ("bob", "operate:shop")] {
        let file = cluster.path(&format!("{user}.json"));
        cluster.run_line(&format!("user add {user} --context-file {file} --role {role}"));
        cluster.run_line(&format!("context add {file} --name {user}"));
    }
    cluster.write_file("settings.txt", "from-project\n");
    let apply = |replicas: u32| {
        cluster.apply(&format!(
            "name: shop
services:
  db: {{image: '{image}', command: [httpd, -f, -h, /etc], stop_signal: SIGKILL}}
  web:
    image: {image}
    command: [httpd, -f, -h, /data]
    stop_signal: SIGKILL
    scale: {replicas}
    environment: {{WORD: from-service}}
    ports: ['8661:80']
    secrets: [key]
    volumes: ['data:/data', './settings.txt:/settings.txt:ro']
    healthcheck: {{test: [CMD, test, -f, /data/ready], interval: 1s}}
secrets: {{key: {{content: from-secret}}}}
volumes: {{data: }}
"
        ))
    };
    let run = |script: &str| {
        let line = "--context ann run --rm -e MORE=from-client --service shop/web sh -c";
        cluster.run_ok(&Vec::from_iter(line.split(' ').chain([script])))
    };
    apply(0);
    let fetch_version = "for i in $(seq 100); do wget -qO- db/version && exit; sleep 0.2; done; exit 1";
    let seen = run(&format!(
        "echo $WORD $MORE $(cat /run/secrets/key) $(cat /settings.txt) | tee /data/ready; {fetch_version}"
    ));
    assert_eq!(seen, "from-service from-client from-secret from-project\n1");

    apply(1);
    let task = cluster.wait_for_running("shop/web", 1, 60).remove(0);
    assert_eq!(run("echo $WHARF_NODE; cat /data/ready | wc -w"), format!("{}\n4\n", task.node));
    assert_eq!(cluster.running_tasks("shop/web")[0].id, task.id);
    let (code, _) = cluster.run_err(&["run", "--rm", "--service", "shop/web", "sh", "-c", "exit 7"]);
    assert_eq!(code, 7);
    let (_, refusal) = cluster.run_err(&["--context", "bob", "run", "--rm", "--service", "shop/web", "true"]);
    assert!(refusal.contains("deploy"), "{refusal}");
    cluster.run_ok(&["rm", "stack", "shop", "--yes"]);
}

/// Steps run in order, once for all replicas of a version, and a failed one prevents the start.
fn check_steps_before_the_start(cluster: &Cluster, image: &str) {
    let tools = import_busybox(cluster, "tools");
    let format_stack = |script: &str| {
        format!(
            "name: blog
services:
  web:
    image: {image}
    command: [sleep, 1h]
    stop_signal: SIGKILL
    user: nobody
    scale: 2
    environment: {{WORD: from-service, OTHER: kept}}
    volumes: ['data:/data']
    pre_start:
      - {{image: '{tools}', command: [sh, -c, 'echo $$(cat /etc/version) $$(id -un) >> /data/log']}}
      - {{command: [sh, -c, '{script}'], environment: {{WORD: from-step}}}}
volumes: {{data: }}
"
        )
    };
    let read_log = || cluster.run_ok(&["exec", "blog/web.1", "cat", "/data/log"]);
    cluster.apply(&format_stack("echo $$WORD $$OTHER $$(cat /etc/version) >> /data/log"));
    cluster.wait_for_running("blog/web", 2, 60);
    let once = "tools root\nfrom-step kept 1\n";
    assert_eq!(read_log(), once);
    cluster.run_line("scale blog/web=3");
    cluster.wait_for_running("blog/web", 3, 60);
    assert_eq!(read_log(), once);

    let pausing = "scale: 2\n    deploy: {update_config: {failure_action: pause}}";
    let file = cluster
        .write_file("failing.yaml", &format_stack("echo not today; exit 3").replace("scale: 2", pausing));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    let list_messages = || Vec::from_iter(cluster.all_tasks("blog/web").into_iter().map(|task| task.message));
    let has_failure = |messages: &Vec<String>| {
        messages.iter().any(|message| message.contains("pre_start[1] failed: exit code 3: not today"))
    };
    wait_until("the step fails", 60, list_messages, has_failure);
    cluster.run_ok(&["rm", "stack", "blog", "--yes"]);
}

/// The context is a directory of a private repository. The download and `RUN` use the key of `build.ssh`.
fn check_builds_from_a_repository(cluster: &Cluster, image: &str) {
    let server = GitServer::start(cluster);
    let key = cluster.path("build-key");
    let created = Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", &key]).status();
    assert!(created.expect("run ssh-keygen").success());
    server.authorize(fs::read_to_string(format!("{key}.pub")).expect("read the key").trim());
    let dockerfile =
        format!("FROM {image}\nCOPY . /app\nRUN --mount=type=ssh,required test -S $SSH_AUTH_SOCK\n");
    server.create("app").commit(&[
        ("web/Dockerfile", dockerfile.as_str()),
        ("web/.dockerignore", "Dockerfile\n"),
        ("web/page", "text\n"),
        ("outside", "text\n"),
    ]);
    let stack = format!(
        "name: built
services:
  web:
    image: {}/built/web
    build: {{context: '{}#main:web', ssh: [default=./build-key]}}
    command: [sleep, 1h]
    stop_signal: SIGKILL
",
        cluster.registry_address(),
        server.ssh_url("app")
    );
    let file = cluster.write_file("built.yaml", &stack);
    cluster.run_ok(&["apply", "--yes", "--build", "-f", &file]);
    let task = cluster.wait_for_running("built/web", 1, 60).remove(0);
    assert_eq!(cluster.run_ok(&["exec", "built/web", "ls", "/app"]), "page\n");
    // The image has the same name without a build.
    cluster.run_ok(&["apply", "--yes", "-f", &file]);
    assert_eq!(cluster.running_tasks("built/web")[0].id, task.id);
}
