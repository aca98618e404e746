//! Tests the rotation of the certificate authority and the audit log with real programs: an agent, a
//! registry, `wharf` and `docker`.

use wharf_tests::{Cluster, Options, import_busybox, stack::sleeper, wait_for, wait_until};

#[test]
fn the_authority_is_replaced_while_containers_run_and_shells_are_recorded() {
    let mut cluster =
        Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_timeouts() });
    cluster.run_ok(&["node", "cordon", "a2"]);
    let image = import_busybox(&cluster, "1");
    cluster.apply(&sleeper(&image, 1));
    let list_tasks = |cluster: &Cluster| cluster.run_ok(&["get", "tasks", "-o", "name"]);
    let tasks = list_tasks(&cluster);
    let old_token = cluster.run_ok(&["token", "show", "--role", "agent"]);
    let task = tasks.trim().trim_start_matches("task/");
    let pid = cluster.run_ok(&["exec", task, "readlink", "/proc/1/ns/pid"]);

    cluster.run_ok(&["auth", "token", "add", "scraper", "--role", "view:*"]);
    cluster.kill_agent(1);
    let read_cluster_id = ["info", "-f", "{{.Swarm.Cluster.ID}}"];
    let cluster_id = cluster.docker().run_ok(&read_cluster_id);
    assert!(cluster_id.len() > 20, "{cluster_id}");
    let docker = cluster.docker();
    cluster.run_ok(&["certificate", "rotate-authority", "--yes"]);
    // This context has only the old certificate, and the next one has both.
    docker.run_ok(&["ps"]);
    // An agent that was off gets the current token, whose authority it does not know yet.
    cluster.join_agent(1);
    let (_, refusal) = cluster.run_err(&["auth", "token", "add", "scraper", "--role", "view:*"]);
    assert!(refusal.contains("wharf auth token reset scraper"), "{refusal}");
    let scraper = cluster.run_ok(&["auth", "token", "reset", "scraper"]);
    wait_until(
        "all have the new authority",
        60,
        || cluster.run_ok(&["certificate", "ls"]),
        |list| list.contains("all have the new one"),
    );
    let docker = cluster.docker();
    cluster.run_ok(&["certificate", "finish-rotation"]);
    // Portainer finds its stacks by this id.
    assert_eq!(docker.run_ok(&read_cluster_id), cluster_id);
    let certificates = |cluster: &Cluster, member: &str| {
        let authorities = std::fs::read_to_string(cluster.path(&format!("{member}/identity/ca.pem")))
            .expect("a member has authorities");
        authorities.matches("BEGIN CERTIFICATE").count()
    };
    wait_until(
        "the old authority is gone",
        60,
        || ["c1", "a1", "a2", "registry"].map(|member| certificates(&cluster, member)),
        |counts| *counts == [1; 4],
    );

    let scraped = cluster.client_command(&["get", "nodes"]).env("WHARF_TOKEN", scraper.trim()).output();
    assert!(scraped.as_ref().is_ok_and(|output| output.status.success()), "{scraped:?}");

    // The agent has not restarted, and pulls from a registry that has only the new authority.
    cluster.wait_until_nodes_are_ready();
    let image = import_busybox(&cluster, "2");
    cluster.run_ok(&["run", "--rm", "--pull", "always", &image, "true"]);
    // Its configuration still has the token with which it has joined.
    cluster.kill_agent(0);
    cluster.start_agent_with_token(0, old_token.trim());
    let exec = ["exec", "-e", "KEY=hunter2", task, "sh", "-c", "readlink /proc/1/ns/pid # hunter2"];
    let output = wait_for("the agent is back", 60, || {
        Some(cluster.run(&exec)).filter(|output| output.status.success())
    });
    assert_eq!(String::from_utf8_lossy(&output.stdout), pid);

    let log = cluster.run_ok(&["audit", "--since", "1h", "-o", "json"]);
    for action in [
        "stack.apply",
        "join-token.show",
        "authority.rotate",
        "certificate.renew",
        "container.run",
        "task.exec",
    ] {
        assert!(log.contains(&format!("\"action\":\"{action}\"")), "{action}: {log}");
    }
    assert!(!log.contains("hunter2"), "{log}");
    let table =
        cluster.run_ok(&["audit", "-n", "1", "--stack", task.split('/').next().expect("a task has a stack")]);
    let row: Vec<&str> = table.lines().skip(1).flat_map(str::split_whitespace).collect();
    assert_eq!(
        (row[3], row[4], &row[6..]),
        ("10.88.0.2", "task.exec", &[task, "allowed", "sh"][..]),
        "{table}"
    );
}
