//! Queries to several nodes on a real cluster: searches in logs, and what answers say about a node that is
//! cut off or removed.

use std::path::Path;

use serde_json::Value;
use wharf_tests::{Cluster, Options, Process, import_busybox, wait_until};

/// Starts a cluster with the stack `shop`. Its service `web` runs on a1, and `talk` on a2.
fn start_shop(web: &str, talk: &str) -> Cluster {
    // A silent node has to be down soon, but not after a stall of a busy machine.
    let controller_args = ["--missed-heartbeats", "30"].map(str::to_owned).into();
    let cluster =
        Cluster::start_with(Options { controllers: 1, agents: 2, controller_args, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let describe = |script: &str, node: &str, driver: &str| {
        format!(
            "
    image: {image}
    command: [sh, -c, '{script}; exec sleep 1h']
    restart: always
    stop_signal: SIGKILL
    logging: {{driver: {driver}}}
    deploy: {{placement: {{constraints: [node.hostname == {node}]}}}}"
        )
    };
    let (web, talk) = (describe(web, "a1", "local"), describe(talk, "a2", "json-file"));
    cluster.apply(&format!("name: shop\nservices:\n  web:{web}\n  talk:{talk}\n"));
    cluster
}

fn follow(cluster: &Cluster, line: &str) -> Process {
    let command = cluster.client_command(&Vec::from_iter(line.split(' ')));
    Process::spawn(command, Path::new(&cluster.path("followed")))
}

fn wait_for_text(process: &Process, text: &str) -> String {
    wait_until(&format!("the output has {text}"), 90, || process.output(), |output| output.contains(text))
}

#[test]
fn nodes_search_their_logs_for_those_who_may_read_them() {
    let cluster = start_shop("seq 50000; echo ready", "seq 50000; echo ready");
    cluster.wait_for_output("logs --tail 1 shop", &["web.1 | ready", "talk.1 | ready"]);
    let print = |service: &str, script: &str| {
        let script = format!("({script}) >/proc/1/fd/1");
        cluster.run_ok(&["exec", &format!("shop/{service}.1"), "--", "sh", "-c", &script]);
    };
    for (number, service) in ["web", "talk", "web", "talk"].into_iter().enumerate() {
        print(service, &format!("echo id=7f3a {number}; seq 5000"));
        cluster.wait_for_output("logs --grep 7f3a shop", &[&format!("id=7f3a {number}")]);
    }
    for (name, role) in [("ann", "view:shop"), ("bob", "view:blog")] {
        let file = cluster.path(&format!("{name}.json"));
        cluster.run_line(&format!("user add {name} --role {role} --context-file {file}"));
        cluster.run_line(&format!("context add {file} --name {name}"));
    }
    let search = |options: &str| cluster.run_line(&format!("--context ann logs --no-log-prefix {options}"));
    let all = "id=7f3a 0\nid=7f3a 1\nid=7f3a 2\nid=7f3a 3\n";
    assert_eq!(search("--grep 7f3a shop"), all);
    assert_eq!(search("--grep (?i)^ID=7f --since 1h shop/web shop/talk"), all);
    assert_eq!(search("--grep 7f3a --tail 1 shop"), "id=7f3a 2\nid=7f3a 3\n");
    // These lines are written together, and so have the same time.
    assert_eq!(search("--grep ^4999.$ --tail 2 shop/web"), "49998\n49999\n");
    cluster.wait_for_output("logs --grep absent shop", &["no line matches"]);
    cluster.expect_refusal("logs --grep ( shop", "the pattern is not valid");
    cluster.expect_refusal(&format!("logs --grep {} shop", "x".repeat(1025)), "longer than 1024 bytes");
    cluster.expect_refusal("logs --grep x --tail 100001 shop", "at most the last 100000 matches");
    for target in ["shop", "shop/web", "--all shop/web.1"] {
        let output =
            cluster.run(&Vec::from_iter(format!("--context bob logs --grep 7f3a {target}").split(' ')));
        assert!(!output.status.success() && output.stdout.is_empty(), "{target}: {output:?}");
    }

    let follower = follow(&cluster, "logs -f --no-log-prefix --grep 7f3a shop");
    wait_for_text(&follower, all);
    print("web", "echo other; echo id=7f3a 4");
    assert_eq!(wait_for_text(&follower, "id=7f3a 4"), format!("{all}id=7f3a 4\n"));
}

#[test]
fn answers_name_a_node_that_is_cut_off_or_removed() {
    // `seq` writes its three lines together, so they have the same time.
    let count = "n=1; while seq $$n $$((n + 2)); do n=$$((n + 3)); sleep 0.2; done";
    let mut cluster = start_shop("echo site", count);
    let task = cluster.wait_for_running("shop/talk", 1, 120).remove(0).id;
    let follower = follow(&cluster, "logs -f --no-log-prefix shop/talk");
    wait_for_text(&follower, "\n6\n");
    // A refusal comes before the losses and the question.
    for command in [["node", "rm", "a2"], ["rm", "node", "a2"]] {
        let (_, refusal) = cluster.run_err(&command);
        assert!(refusal.contains("node a2 is ready") && !refusal.contains("measurements go"), "{refusal}");
        cluster.expect_refusal(&format!("{} --force", command.join(" ")), "measurements go");
    }

    cluster.agent_host(1).disconnect();
    let silent = "node a2 does not answer";
    wait_for_text(&follower, silent);
    cluster.wait_for_output("get tasks --all shop/talk", &["unknown"]);
    cluster
        .wait_for_output("get tasks --all shop/talk -o json", &[r#""state": "unknown""#, "reported_state"]);
    cluster.wait_for_output("get services shop/talk -o json --sort-by .used.memory", &["missing_nodes"]);
    cluster.wait_for_output("image ls --nodes -o json", &["busybox", "missing_nodes", r#""name": "a2""#]);
    cluster.wait_for_exit("doctor shop/web talk:80", 1, &["shop/talk has no running task, because node a2"]);
    cluster.wait_for_output("compose -p shop ps", &["Unknown (node a2 does not answer)"]);
    assert_eq!(cluster.run_line("compose -p shop ps --status running --services"), "web\n");
    cluster.expect_refusal("compose -p shop exec talk true", "service talk is not running");
    let docker = cluster.docker();
    let states = docker.run_ok(&["ps", "--format", "{{.Names}} {{.Status}}"]);
    assert!(states.contains("Unknown (node a2") && states.matches(" Up ").count() == 1, "{states}");
    let (_, error) = docker.run_err(&["service", "logs", "shop_talk"]);
    assert!(error.contains(silent), "{error}");
    cluster.wait_for_output("logs shop", &["site", silent]);
    cluster.wait_for_exit("logs shop/talk", 1, &[silent, "no log could be read"]);
    cluster.wait_for_output("proxy logs -o json", &[silent, r#""name":"a2""#]);
    cluster.expect_refusal("proxy logs --node a2", silent);
    cluster.wait_for_output("stats --no-stream -o json shop", &[silent, "missing_nodes", "cpu_percent"]);
    cluster.expect_refusal("stats --since 1h --nodes a2", silent);

    cluster.agent_host(1).reconnect();
    let returned = "answers again, so the log continues\n";
    let has_continued =
        |output: &String| output.rsplit_once(returned).is_some_and(|(_, rest)| rest.lines().count() > 6);
    let output = wait_until("the log continues", 90, || follower.output(), has_continued);
    let numbers = Vec::from_iter(output.lines().filter_map(|line| line.parse::<usize>().ok()));
    assert_eq!(numbers, Vec::from_iter(1..=numbers.len()), "{output}");

    cluster.kill_agent(1);
    cluster.run_line("node rm a2 --force --yes");
    let removed = "node a2 was removed";
    wait_for_text(&follower, removed);
    cluster.expect_refusal(&format!("logs {task}"), removed);
    cluster.wait_for_output("logs --since 1h shop", &["site", removed]);
    cluster.wait_for_output("stats --since 1h shop", &["shop/web", removed]);
    let history: Value =
        serde_json::from_str(&cluster.run_line("stats --since 1h -o json shop")).expect("JSON");
    assert_eq!(history["missing_nodes"][0]["is_removed"], true, "{history:#}");
}
