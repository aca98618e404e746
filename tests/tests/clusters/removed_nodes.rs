//! A node that was removed stops serving. A node that a restored cluster merely does not know continues. A
//! copy of a node stays out.

use std::fs;

use crate::stores::reset_agent;
use wharf_tests::{Cluster, Options, fetch, import_busybox, wait_until};

const URL: &str = "http://ghost.test/";
const STOP_MESSAGE: &str = "stopping routes, published ports and the tasks of services";

fn create_stack(image: &str) -> String {
    format!(
        "name: ghost
services:
  web:
    image: {image}
    command: [sh, -c, 'echo order >/data/index.html; echo order >/scratch/file; exec httpd -f -h /data']
    stop_signal: SIGKILL
    x-wharf-route: http://ghost.test:80
    ports: ['8473:80']
    volumes: ['data:/data', /scratch]
    deploy: {{mode: global}}
volumes: {{data: {{}}}}
"
    )
}

/// Returns whether the second node accepts connections for routes, answers at the published port, and has its
/// container.
fn observe(cluster: &Cluster) -> [bool; 3] {
    let address = &cluster.agent_host(1).address;
    let mut connect = cluster.client_host().command("curl");
    connect.args(["-s", "--noproxy", "*", "--max-time", "5", &format!("http://{address}/")]);
    let containers = fs::read_dir(cluster.agent_dirs(1).0.join("tasks"));
    [
        connect.output().expect("run curl").status.success(),
        fetch(cluster.client_host(), &format!("{address}:8473")).is_ok(),
        containers.is_ok_and(|mut entries| entries.next().is_some()),
    ]
}

fn wait_for_log(cluster: &Cluster, text: &str, count: usize) {
    wait_until(text, 90, || cluster.read_log("a2").matches(text).count(), |found| *found >= count);
}

#[test]
fn a_removed_node_stops_and_an_unknown_one_continues() {
    let mut cluster =
        Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_timeouts() });
    cluster.allow_error("this node was removed from the cluster");
    cluster.allow_error("joined after the backup that the cluster was restored from");
    cluster.apply(&create_stack(&import_busybox(&cluster, "1")));
    cluster.wait_for_route(1, URL, &[]);
    wait_until("the node serves", 60, || observe(&cluster), |seen| *seen == [true; 3]);

    cluster.agent_host(1).disconnect();
    cluster.run_line("node rm a2 --force --yes");
    cluster.agent_host(1).reconnect();
    wait_for_log(&cluster, STOP_MESSAGE, 1);
    wait_until("the removed node stops", 60, || observe(&cluster), |seen| *seen == [false; 3]);
    let volumes = cluster.agent_dirs(1).1.join("volumes");
    let count_orders = || {
        let mut grep = std::process::Command::new("grep");
        grep.args(["-rlx", "order"])
            .arg(&volumes)
            .output()
            .expect("run grep")
            .stdout
            .split(|byte| *byte == b'\n')
            .count()
            - 1
    };
    assert_eq!(count_orders(), 2, "the named and the anonymous volume keep their data");

    // A new agent needs no controller to know that.
    cluster.kill_controller(0);
    cluster.kill_agent(1);
    let failures = cluster.read_log("a2").matches("no session; retrying").count();
    cluster.start_agent(1);
    wait_for_log(&cluster, "no session; retrying", failures + 3);
    assert_eq!(observe(&cluster), [false; 3], "after a restart of the agent");
    cluster.cut_power(1);
    let stops = cluster.read_log("a2").matches(STOP_MESSAGE).count();
    cluster.restore_power(1);
    cluster.start_controller(0);
    wait_for_log(&cluster, STOP_MESSAGE, stops + 1);

    let status = wait_until(
        "the status names the node",
        90,
        || cluster.read_status(""),
        |text| text.contains("node-removed:a2"),
    );
    assert!(status.contains("wharf-agent reset"), "{status}");
    assert_eq!((observe(&cluster), count_orders()), ([false; 3], 2), "after a restart of the machine");

    // The remedy. Then the machine joins again, after a backup.
    cluster.kill_agent(1);
    reset_agent(&cluster, 1);
    let backup = cluster.path("cluster.bak");
    cluster.run_ok(&["backup", &backup]);
    cluster.join_agent(1);
    cluster.wait_for_route(1, URL, &[]);
    wait_until("the new node serves", 60, || observe(&cluster), |seen| *seen == [true; 3]);
    wait_until("the problem ends", 90, || cluster.read_status(""), |text| !text.contains("node-removed"));

    let stops = cluster.read_log("a2").matches(STOP_MESSAGE).count();
    cluster.kill_controller(0);
    cluster.delete_controller_data(0);
    cluster.start_controller_with_args(0, &["--restore", &backup]);
    wait_for_log(&cluster, "joined after the backup that the cluster was restored from", 1);
    // The published port also leads to the task of the other node, which has forgotten this node.
    let [has_routes, _, has_container] = observe(&cluster);
    assert!(has_routes && has_container, "routes: {has_routes}, container: {has_container}");
    assert_eq!(cluster.read_log("a2").matches(STOP_MESSAGE).count(), stops);
}

#[test]
fn a_refused_copy_of_a_node_stays_out_until_an_admin_decides() {
    const REFUSAL: &str = "another agent uses this node's identity";
    let mut cluster =
        Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_real_timeouts() });
    cluster.allow_error(REFUSAL);
    cluster.kill_agent(1);
    reset_agent(&cluster, 1);
    cluster.run_line("node rm a2 --force --yes");
    let [original, copy] = [0, 1].map(|index| cluster.agent_dirs(index).1);
    fs::create_dir_all(&copy).expect("create the data directory");
    let copied = std::process::Command::new("cp").arg("-a").arg(original.join("identity")).arg(copy).status();
    assert!(copied.expect("run cp").success());
    cluster.start_agent(1);
    let has_problem = |text: &String| text.contains("node-copied:a1");
    let status = wait_until("the copy is a problem", 90, || cluster.read_status(""), has_problem);
    assert!(status.contains(&cluster.agent_host(1).address), "{status}");

    cluster.kill_agent(1);
    cluster.kill_agent(0);
    wait_until("the node is lost", 90, || cluster.nodes(), |nodes| nodes[0].state != "ready");
    let refusals = cluster.read_log("a2").matches(REFUSAL).count();
    cluster.start_agent(1);
    wait_for_log(&cluster, REFUSAL, refusals + 1);
    assert_ne!(cluster.nodes()[0].state, "ready");

    cluster.run_line("node forget-copies a1 --yes");
    wait_until("the copy is the node", 90, || cluster.nodes(), |nodes| nodes[0].state == "ready");
    wait_until("the problem ends", 90, || cluster.read_status(""), |text| !has_problem(text));
}

#[test]
fn an_earlier_snapshot_of_a_node_stays_out_until_an_admin_decides() {
    let mut cluster =
        Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_timeouts() });
    cluster.allow_error("another agent uses this node's identity");
    let (database, snapshot) = (cluster.agent_dirs(0).1.join("agent.redb"), cluster.path("snapshot"));
    let image = import_busybox(&cluster, "1");
    // The agent has long reported the stamp of its start when it has deployed a stack.
    cluster.apply(&wharf_tests::stack::sleeper(&image, 1));
    cluster.kill_agent(0);
    fs::copy(&database, &snapshot).expect("copy the database");
    cluster.start_agent(0);
    cluster.apply(&wharf_tests::stack::sleeper(&image, 2));

    cluster.kill_agent(0);
    fs::copy(&snapshot, &database).expect("copy the database");
    wait_until("the node is lost", 90, || cluster.nodes(), |nodes| nodes[0].state != "ready");
    cluster.start_agent(0);
    wait_until("it is a problem", 90, || cluster.read_status(""), |text| text.contains("node-copied:a1"));
    assert_ne!(cluster.nodes()[0].state, "ready");

    cluster.run_line("node forget-copies a1 --yes");
    wait_until("the snapshot is the node", 90, || cluster.nodes(), |nodes| nodes[0].state == "ready");
}
