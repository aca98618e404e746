//! Priorities and affinities on a real cluster: permits, plans, and the loss of a node.

use wharf_tests::{Cluster, Options, import_busybox, wait_until};

#[test]
fn an_important_service_displaces_another_and_its_neighbour_follows() {
    let mut cluster =
        Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_timeouts() });
    let image = import_busybox(&cluster, "1");
    let nodes: serde_json::Value = serde_json::from_str(&cluster.run_line("get nodes -o json")).unwrap();
    // A node has room for only one large task.
    let memory = nodes[0]["description"]["memory"].as_u64().unwrap() / 5 * 3;
    let sleeper = format!("image: {image}, command: [sleep, 1h], stop_signal: SIGKILL");
    let large = format!("resources: {{reservations: {{memory: {memory}}}}}");
    cluster.apply(&format!(
        "name: batch\nservices: {{worker: {{{sleeper}, deploy: {{replicas: 2, {large}}}}}}}"
    ));

    let context = cluster.path("user.json");
    cluster.run_line(&format!("user add user --role deploy:shop --context-file {context}"));
    cluster.run_line(&format!("context add {context} --name user"));
    let shop = format!(
        "name: shop
services:
  web: {{{sleeper}, deploy: {{{large}, placement: {{x-wharf-priority: 10}}}}}}
  cache: {{{sleeper}, deploy: {{placement: {{x-wharf-affinity: [{{near: web}}]}}}}}}
"
    );
    let file = cluster.write_file("shop.yaml", &shop);
    cluster.expect_refusal(
        &format!("--context user apply --yes -f {file}"),
        "wharf permit add shop high-priority:10",
    );
    cluster.run_line("permit add shop high-priority:10");
    let plan = cluster.run_line(&format!("plan -f {file}"));
    assert!(plan.contains("it preempts batch/worker.") && plan.contains("which then has no node"), "{plan}");
    let plan = cluster.run_line(&format!("--context user plan -f {file}"));
    assert!(plan.contains("it preempts 1 task with a lower priority") && !plan.contains("batch"), "{plan}");

    cluster.run_line(&format!("--context user apply --yes -f {file}"));
    let node = cluster.wait_for_running("shop/web", 1, 60).remove(0).node;
    assert_eq!(cluster.wait_for_running("shop/cache", 1, 60)[0].node, node);
    let wait_for_victims = |cluster: &Cluster, count: usize| {
        wait_until(
            "the preempted tasks and their successors say why",
            60,
            || cluster.all_tasks("batch/worker"),
            |tasks| {
                let count_in = |state: &str| {
                    let tasks = tasks.iter().filter(|task| task.state == state);
                    tasks.filter(|task| task.message.contains("displaced by shop/web")).count()
                };
                count_in("shutdown") == count && count_in("pending") == count
            },
        );
    };
    wait_for_victims(&cluster, 1);

    let context = cluster.path("victim.json");
    cluster.run_line(&format!("user add victim --role view:batch --context-file {context}"));
    cluster.run_line(&format!("context add {context} --name victim"));
    for kind in ["tasks", "services", "events"] {
        let shown = cluster.run_line(&format!("--context victim get {kind} -o json"));
        assert!(shown.contains("by <of another stack>") && !shown.contains("shop/web"), "{shown}");
    }

    {
        let docker = cluster.docker_as("user");
        let update = |option: &'static str, value: &'static str| {
            ["service", "update", "-d", option, value, "shop_web"]
        };
        let (_, refusal) = docker.run_err(&update("--label-add", "wharf.priority=11"));
        assert!(refusal.contains("high-priority:11"), "{refusal}");
        // Docker's clients do not know the priority, and must not remove it.
        docker.run_ok(&update("--constraint-add", "node.platform.os==linux"));
    }
    let description = cluster.run_line("describe service shop/web");
    assert!(
        description.lines().any(|line| line.starts_with("Priority") && line.ends_with(" 10")),
        "{description}"
    );

    cluster.cut_power(usize::from(node != "a1"));
    cluster.wait_for_failover(&node, "shop/web", 1);
    cluster.wait_for_failover(&node, "shop/cache", 1);
    wait_for_victims(&cluster, 2);
}
