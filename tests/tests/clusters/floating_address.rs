//! The floating address follows drains and failures, also without controllers.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

use nix::sys::signal::Signal;
use std::{path::Path, time::Instant};
use wharf_tests::{
    ALL_PACKETS, Cluster, Direction, Options, Process, fetch, import_hello, wait_for, wait_until,
};

const ADDRESS: &str = "10.88.0.200";

/// Returns the agents whose machines have an address.
fn list_holders(cluster: &Cluster, address: &str) -> Vec<usize> {
    let has_address = |agent: &usize| {
        !cluster.agent_host(*agent).read_output(&["ip", "-4", "address", "show", "to", address]).is_empty()
    };
    (0..3).filter(has_address).collect()
}

/// Waits until exactly one node has the address, which is not `former`, and its published port answers.
/// Returns this node.
fn wait_for_holder(cluster: &Cluster, event: &str, former: Option<usize>) -> usize {
    let started = Instant::now();
    let read = || list_holders(cluster, ADDRESS);
    let holder = wait_until(event, 30, read, |all| all.len() == 1 && Some(all[0]) != former)[0];
    println!("{event}: a{} has the address after {:.1?}", holder + 1, started.elapsed());
    wait_for("the port answers", 60, || fetch(cluster.client_host(), &format!("{ADDRESS}:8080")).ok());
    holder
}

/// Waits until the controllers know the holder.
fn wait_for_report(cluster: &Cluster) -> usize {
    wait_for("wharf proxy show names the holder", 30, || {
        let holder = *list_holders(cluster, ADDRESS).first()?;
        let addresses = format!("{},{ADDRESS}", cluster.agent_host(holder).address);
        cluster.run_ok(&["proxy", "show"]).contains(&addresses).then_some(holder)
    })
}

#[test]
fn one_healthy_node_has_the_floating_address() {
    let mut cluster =
        Cluster::start_with(Options { controllers: 1, agents: 3, ..Options::with_real_timeouts() });
    let image = import_hello(&cluster, "1");
    let routes = cluster.client_command(&["get", "routes", "--watch", "-o", "name"]);
    let routes = Process::spawn(routes, Path::new(&cluster.path("routes.log")));
    cluster.apply(&format!(
        "name: shop
services:
  web:
    image: {image}
    command: [/bin/hello, '80']
    init: true
    ports: ['8080:80']
    x-wharf-route: http://{ADDRESS}:80
    deploy: {{mode: global, update_config: {{monitor: 1s}}}}
"
    ));
    wait_until("the watch shows the route", 30, || routes.output(), |output| output.contains("shop/"));
    drop(routes);
    for (address, cause) in [("10.88.0.32", "is an address of node a2"), ("127.0.0.1", "must be a free IPv4")]
    {
        let (_, error) = cluster.run_err(&["proxy", "set", "--floating-address", address]);
        assert!(error.contains(cause), "{error}");
    }
    let client = cluster.client_host().address.clone();
    cluster.run_ok(&["proxy", "set", "--floating-address", &client]);
    wait_until(
        "a1 finds the owner",
        30,
        || cluster.read_log("a1"),
        |log| log.contains("with the MAC address"),
    );
    let warning = String::from_utf8(cluster.run(&["proxy", "show"]).stderr).unwrap();
    assert!(warning.contains(&format!("no node has {client}")), "{warning}");
    assert_eq!(list_holders(&cluster, &client), [0; 0]);

    cluster.run_ok(&["proxy", "set", "--floating-address", ADDRESS]);
    wait_for_holder(&cluster, "new address", None);
    let mut curl = cluster.client_host().command("curl");
    curl.args(["-sf", "--noproxy", "*", "--max-time", "10", ADDRESS]);
    wait_for("the route answers", 60, || curl.output().unwrap().status.success().then_some(()));

    let holder = wait_for_report(&cluster);
    let name = format!("a{}", holder + 1);
    cluster.run_ok(&["node", "drain", &name, "--detach"]);
    wait_for_holder(&cluster, "drain", Some(holder));
    cluster.run_ok(&["node", "activate", &name]);

    // The holder still answers in its network.
    let holder = wait_for_report(&cluster);
    let controller = cluster.controller_host(0).address.clone();
    cluster.agent_host(holder).drop_packets(Direction::Both, &[&controller], ALL_PACKETS);
    wait_for_holder(&cluster, "holder without controllers", Some(holder));
    cluster.agent_host(holder).accept_packets();
    cluster.wait_until_nodes_are_ready();
    cluster.wait_for_running("shop/web", 3, 60);

    check_restart(&mut cluster);
    cluster.kill_controller(0);
    let holder = wait_for_holder(&cluster, "no controller", None);
    cluster.kill_agent(holder);
    let next = wait_for_holder(&cluster, "killed agent", Some(holder));
    // This agent has only its run directory.
    cluster.start_agent(holder);
    cluster.kill_agent(3 - holder - next);
    cluster.agent_host(next).disconnect();
    assert_eq!(wait_for_holder(&cluster, "disconnected machine", Some(next)), holder);

    cluster.agent_host(next).reconnect();
    cluster.start_controller(0);
    cluster.run_ok(&["proxy", "set", "--floating-address", ""]);
    wait_until("the address is gone", 60, || list_holders(&cluster, ADDRESS), Vec::is_empty);
}

/// An agent that is asked to stop leaves the address for its successor.
fn check_restart(cluster: &mut Cluster) {
    let holder = wait_for_report(cluster);
    let mut monitor = cluster.agent_host(holder).command("ip");
    monitor.args(["monitor", "address"]);
    let monitor = Process::spawn(monitor, Path::new(&cluster.path("monitor.log")));
    let wait_for_lifetime = |text| wait_until(text, 30, || monitor.output(), |output| output.contains(text));
    wait_for_lifetime("valid_lft 2sec");
    cluster.agent(holder).unwrap().signal(Signal::SIGTERM);
    wait_for_lifetime("valid_lft 5sec");
    cluster.kill_agent(holder);
    cluster.start_agent(holder);
}
