//! Tests the results and messages of `wharf apply`, `wharf plan` and `wharf rm`. `wait_for_running` gets the
//! number of tasks and a timeout in seconds.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Options, find_clusters_directory, import_busybox, wait_until};

/// Settings of a service whose containers serve the files in `/bin` on port 80.
const SERVER: &str = r#"init: true, command: ["httpd", "-f", "-p", "80", "-h", "/bin"]"#;

/// Starts a cluster with the nodes `a1` (10.88.0.31) and `a2` (10.88.0.32).
fn start_cluster() -> Cluster {
    // All nodes of the cluster share this directory of the machine, so services that use it can move.
    let agent_args = vec!["--shared-dir".to_owned(), find_clusters_directory()];
    Cluster::start_with(Options { controllers: 1, agents: 2, agent_args, ..Options::default() })
}

/// Applies a stack that must fail with messages that contain all `words`. Returns the messages.
fn apply_err(cluster: &Cluster, yaml: &str, words: &[&str]) -> String {
    let file = cluster.write_file("failing.yaml", yaml);
    let (code, output) = cluster.run_err(&["apply", "--yes", "-f", &file]);
    assert_eq!(code, 1, "{output}");
    for word in words {
        assert!(output.contains(word), "\"{word}\" is missing: {output}");
    }
    output
}

#[test]
fn apply_fails_if_a_service_fails() {
    let cluster = start_cluster();
    let image = import_busybox(&cluster, "latest");

    // Applying a tag that does not exist (`lastest`) does not affect the running task.
    let web = |tag: &str, more: &str| {
        let image = image.replace("latest", tag);
        format!("name: case\nservices:\n  web: {{image: '{image}', {SERVER}{more}}}\n")
    };
    cluster.apply(&web("latest", ""));
    let before = cluster.wait_for_running("case/web", 1, 60);
    let output = apply_err(&cluster, &web("lastest", ""), &["service web", "lastest", "does not exist"]);
    // Only a service with `build` gets its missing image built.
    assert!(!output.contains("build"), "{output}");
    apply_err(&cluster, &web("lastest", ", build: ."), &["building", "Dockerfile"]);
    let after = cluster.wait_for_running("case/web", 1, 5);
    assert_eq!((&after[0].id, after[0].pid), (&before[0].id, before[0].pid));
    assert_eq!(cluster.service("case/web").template_version, 1);

    // A crashing container does not count as running.
    let crashing = |name: &str, code: u8, deploy: &str| {
        let command = format!("[sh, -c, 'echo no luck; exit {code}']");
        format!("name: {name}\nservices:\n  app: {{image: '{image}', command: {command}{deploy}}}\n")
    };
    apply_err(&cluster, &crashing("crash", 3, ""), &["crash/app.1", "exit code 3", "no luck"]);

    // Without restart attempts left, apply fails immediately. The second one makes new attempts.
    let policy = ", deploy: {restart_policy: {condition: on-failure, max_attempts: 1, delay: 1s}}";
    for [fact, step] in [
        ["no restart attempts are left", "wharf restart spent/app"],
        ["release 2 has failed", "starting it again"],
    ] {
        let start = Instant::now();
        let words = ["exit code 3", fact, step, "no luck"];
        apply_err(&cluster, &crashing("spent", 3, policy), &words);
        assert!(start.elapsed() < Duration::from_secs(60), "{:?}", start.elapsed());
    }
    let spent = cluster.write_file("spent.yaml", &crashing("spent", 3, policy));
    cluster.wait_for_output(&format!("plan -f {spent}"), &["~ restart"]);

    // No node matches the constraints of a global service.
    let nowhere = ", deploy: {mode: global, placement: {constraints: ['node.labels.disk == ssd']}}";
    let nowhere = crashing("nowhere", 0, nowhere);
    let output = apply_err(
        &cluster,
        &nowhere,
        &["no node matches: 2 of 2 nodes: the placement constraint node.labels.disk==ssd is not met"],
    );
    assert!(output.contains("nowhere/app"), "{output}");

    // Apply waits for jobs.
    let job = ", deploy: {mode: replicated-job, replicas: 2, restart_policy: {condition: none}}";
    apply_err(&cluster, &crashing("broken", 4, job), &["broken/app", "exit code 4", "no luck"]);
    cluster.apply(&crashing("done", 0, job));
    let tasks = cluster.all_tasks("done/app");
    assert!(tasks.len() == 2 && tasks.iter().all(|task| task.state == "complete"), "{tasks:#?}");
}

#[test]
fn plans_list_changes_in_the_terms_of_the_file() {
    let cluster = start_cluster();
    let image = import_busybox(&cluster, "1");

    // Tasks with a fixed host port stop before their successors start, although the order is start-first.
    let web = |version: u8| {
        let deploy = "deploy: {mode: global, update_config: {order: start-first, monitor: 1s}}";
        let ports = "ports: [{target: 80, published: 18180, mode: host}]";
        let settings = format!("environment: {{V: '{version}'}}, {ports}, {deploy}");
        format!("name: first\nservices:\n  web: {{image: '{image}', {SERVER}, {settings}}}\n")
    };
    let output = cluster.apply(&web(1));
    assert!(
        output.contains("10.88.0.31:18180 10.88.0.32:18180"),
        "the published addresses are missing: {output}"
    );
    let output = cluster.apply(&web(2));
    assert!(output.contains("both publish the same port there"), "{output}");
    let tasks = cluster.wait_for_running("first/web", 2, 30);
    assert!(tasks.iter().all(|task| task.template_version == 2), "{tasks:#?}");

    // The replica that makes way for a global service is none of its desired tasks.
    let mode = |mode: &str| {
        let deploy = format!("deploy: {{mode: {mode}, update_config: {{monitor: 1s}}}}");
        format!("name: mode\nservices:\n  web: {{image: '{image}', {SERVER}, {deploy}}}\n")
    };
    cluster.apply(&mode("replicated"));
    let output = cluster.apply(&mode("global"));
    assert!(output.contains("replaces 1 task") && !output.contains(" of 3 "), "{output}");
    // An agent starts a writer only after that of the former mode has ended.
    for name in ["replicated", "global"] {
        let file = mode(name).replace("name: mode", "name: collector");
        cluster.apply(&file.replace("deploy:", "volumes: ['/var/log:/logs'], deploy:"));
    }

    // The plan lists changed ports, secrets and durations as in the Compose file.
    let app = |port: u16, secret: &str, grace: &str| {
        format!(
            "name: plan\nservices:\n  app:\n    image: {image}\n    command: [sleep, '3600']\n    stop_grace_period: \
             {grace}\n    ports: ['18401:80', '{port}:81']\n    secrets: [password]\n    deploy: {{update_config: \
             {{monitor: 1s, failure_action: rollback}}}}\nsecrets: {{password: {{content: '{secret}'}}}}\n"
        )
    };
    let output = cluster.apply(&app(18402, "one", "0s"));
    assert!(output.contains("10.88.0.31:18402 10.88.0.32:18402 -> 81"), "{output}");
    let file = cluster.write_file("plan.yaml", &app(18403, "two", "10s"));
    let output = cluster.run_ok(&["plan", "-f", &file]);
    for line in ["ports: 18402 -> 18403", "secret password: new content", "stop_grace_period: 0s -> 10s"] {
        assert!(output.lines().any(|shown| shown.trim() == line), "\"{line}\" is missing: {output}");
    }
    // The plan contains no JSON.
    assert!(!output.contains(['{', '"', '[']), "{output}");
    cluster.run_ok(&["apply", "--yes", "-f", &file]);
    let history = cluster.run_ok(&["rollout", "history", "plan/app"]);
    assert!(history.contains("ports: 18402 -> 18403") && history.contains("new content"), "{history}");
    cluster.run_ok(&["rollout", "status", "plan/app"]);

    // A failed update is rolled back, and its status keeps the reason.
    let broken = app(18403, "two", "10s").replace("[sleep, '3600']", "[sh, -c, 'echo oh dear; exit 5']");
    apply_err(&cluster, &broken, &["rolled back", "exit code 5", "oh dear"]);
    let (code, output) = cluster.run_err(&["rollout", "status", "plan/app"]);
    assert!(code == 1 && output.contains("exit code 5"), "{output}");
}

/// Returns a stack in which `app` requests the file `/bin/sh` from `db` when it is stopped. If `db` responds,
/// `app` creates a file in the directory `notes`.
fn stack_with_shutdown_request(name: &str, image: &str, notes: &str) -> String {
    let on_stop = format!("wget -q -O /dev/null http://db/sh && echo saved > /notes/{name}; exit");
    format!(
        "name: {name}\nservices:\n  db: {{image: '{image}', {SERVER}}}\n  app:\n    image: {image}\n    depends_on: \
         [db]\n    volumes: ['{notes}:/notes']\n    command: [sh, -c, \"trap '{on_stop}' TERM; while :; do sleep 1; \
         done\"]\n"
    )
}

#[test]
fn services_stop_before_their_dependencies() {
    let cluster = start_cluster();
    let image = import_busybox(&cluster, "1");
    let notes = cluster.path("notes");
    fs::create_dir_all(&notes).expect("create a directory");
    let is_saved = |name: &str| Path::new(&notes).join(name).exists();

    // The stack is removed.
    cluster.apply(&stack_with_shutdown_request("removed", &image, &notes));
    cluster.run_ok(&["rm", "removed", "--yes"]);
    assert!(is_saved("removed"), "app reached db while it shut down");

    // The node is drained.
    // All tasks start on a1, because a2 gets no new ones.
    cluster.run_ok(&["node", "cordon", "a2"]);
    cluster.apply(&stack_with_shutdown_request("drained", &image, &notes));
    cluster.run_ok(&["node", "activate", "a2"]);
    cluster.run_ok(&["node", "drain", "a1"]);
    wait_until("app reached db while it shut down", 30, || is_saved("drained"), |saved| *saved);
    for service in ["drained/db", "drained/app"] {
        assert_eq!(cluster.wait_for_running(service, 1, 60)[0].node, "a2");
    }
}
