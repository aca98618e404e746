//! Nodes in several places: behind routers, with public addresses, and with paths that are narrow or broken.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

use crate::node_networks::{find_task, wait_for_large_packets, wait_for_node};
use std::{collections::BTreeSet, time::Duration};
use wharf_tests::{
    Cluster, DistantSite, Host, HttpLoad, Options, fetch, import_hello, stack, wait_for, wait_until,
};

/// Address of every machine behind a router.
const HOME_ADDRESS: &str = "192.168.1.2";

fn run_script(host: &Host, script: &str) -> String {
    let output = host.command("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Moves an agent's machine behind a new router, which forwards no port and chooses another port for each
/// destination.
fn put_behind_router(cluster: &mut Cluster, agent: u8) -> Host {
    let index = usize::from(agent);
    let router = cluster.add_host(&format!("router{agent}"), 100 + agent);
    cluster.kill_agent(index);
    let machine = cluster.agent_host(index);
    machine.run_ip("link delete eth0");
    machine.connect_to(&router, "lan");
    run_script(
        machine,
        &format!("ip address add {HOME_ADDRESS}/24 dev lan; ip route add default via 192.168.1.1"),
    );
    let script =
        "ip address add 192.168.1.1/24 dev lan; echo 1 >/proc/sys/net/ipv4/ip_forward; nft 'table ip router {
        chain out { type nat hook postrouting priority 100; oifname eth0 masquerade fully-random; }
        chain in { type filter hook forward priority 0; iifname eth0 ct state new drop; }
    }'";
    run_script(&router, script);
    cluster.start_agent_with_options(index, &["--advertise", HOME_ADDRESS]);
    let read = || cluster.read_json(&["get", "nodes", &format!("a{}", agent + 1)]).to_string();
    wait_until("the node knows its router", 60, read, |node| node.contains(&router.address));
    router
}

/// Returns the number of packets of plain tunnels that have left a host since the first call.
fn count_plain_packets(host: &Host) -> u64 {
    let script = "nft list counter ip watch plain 2>/dev/null || nft 'table ip watch { counter plain {}
        chain out { type filter hook postrouting priority 0; oifname eth0 udp dport 7481 counter name plain; }
    }'";
    let listing = run_script(host, script);
    listing
        .split_whitespace()
        .skip_while(|word| *word != "packets")
        .nth(1)
        .map_or(0, |count| count.parse().unwrap())
}

fn create_stack(image: &str, more: &str) -> String {
    format!(
        "name: net
services:
  web: {{image: {image}, command: [/bin/hello, '80'], init: true, ports: ['8080:80'], deploy: {{mode: global, update_config: {{monitor: 1s}}}}}}
{more}"
    )
}

/// Waits until six requests in a row to a published port get responses, from this number of tasks.
fn wait_for_servers(client: &Host, node: &str, count: usize) {
    let ask = || -> Option<BTreeSet<String>> {
        let responses = (0..6).map(|_| fetch(client, &format!("{node}:8080")).ok());
        responses.map(|response| Some(response?.split(' ').next()?.to_owned())).collect()
    };
    wait_until(&format!("{count} tasks respond at {node}"), 90, ask, |names| {
        names.as_ref().is_some_and(|all| all.len() == count)
    });
}

fn wait_for_mtu(cluster: &Cluster, node: &str, mtu: u32) {
    let task = find_task(cluster, "net/web", node);
    let read = || cluster.run_ok(&["exec", &task, "cat", "/sys/class/net/eth0/mtu"]);
    wait_until(&format!("the container on {node} has the MTU {mtu}"), 90, read, |text| {
        text.trim() == mtu.to_string()
    });
}

#[test]
fn nodes_behind_routers_need_no_forwarded_port() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, ..Options::with_real_timeouts() });
    let image = import_hello(&cluster, "1");
    // A node drops the packets of clients to which it has no route.
    [0, 2].into_iter().for_each(|agent| cluster.agent_host(agent).run_ip("route add default via 10.88.0.1"));
    let first = put_behind_router(&mut cluster, 1);
    assert_eq!(count_plain_packets(&first), 0);
    cluster.apply(&create_stack(&image, ""));
    wait_for_servers(cluster.client_host(), "10.88.0.31", 3);
    wait_for_servers(&first, HOME_ADDRESS, 3);
    // The router reports its MTU, as one with PPPoE does.
    first.run_ip("link set eth0 mtu 1400");
    wait_for_mtu(&cluster, "a2", 1270);
    wait_for_large_packets(&cluster, &find_task(&cluster, "net/web", "a1"), "tasks.web", 3);

    // The second one has the same address. Both reach each other also in a network that their relay is not
    // in.
    let _second = put_behind_router(&mut cluster, 2);
    let homes = format!(
        "  homes: {{image: {image}, networks: [homes], deploy: {{mode: global, placement: {{constraints: [node.hostname != a1]}}, update_config: {{monitor: 1s}}}}}}
networks:
  homes:
"
    );
    cluster.apply(&create_stack(&image, &homes));
    wait_for_large_packets(&cluster, &find_task(&cluster, "net/homes", "a2"), "tasks.homes", 2);
    wait_for_servers(&first, HOME_ADDRESS, 3);
    for node in ["a1", "a2", "a3"] {
        wait_for_node(&cluster, node, |node| node.state == "ready" && node.message.is_empty());
    }

    // The router gets another address while no controller and no agent runs.
    cluster.kill_controller(0);
    (0..3).for_each(|agent| cluster.kill_agent(agent));
    run_script(&first, "ip address flush dev eth0; ip address add 10.88.0.111/24 dev eth0");
    wait_for_servers(cluster.client_host(), "10.88.0.31", 3);
    wait_for_servers(&first, HOME_ADDRESS, 3);
    assert_eq!(count_plain_packets(&first), 0);
}

#[test]
fn nodes_adapt_to_public_narrow_and_broken_paths() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, ..Options::with_real_timeouts() });
    let image = import_hello(&cluster, "1");
    cluster.kill_agent(2);
    cluster.agent_host(2).run_ip("address add 203.0.113.3/32 dev eth0");
    (0..2).for_each(|agent| cluster.agent_host(agent).run_ip("route add 203.0.113.3 dev eth0"));
    cluster.start_agent_with_options(2, &["--advertise", "203.0.113.3"]);
    let read = || cluster.read_json(&["get", "nodes", "a3"]).to_string();
    wait_until("a3 has its public address", 60, read, |node| node.contains(r#""address":"203.0.113.3""#));
    cluster.run_line("network pool --private 10.88.0.0/24");
    let private = cluster.agent_host(1);
    let public = cluster.agent_host(2);
    assert_eq!([private, public].map(count_plain_packets), [0, 0]);
    cluster.apply(&create_stack(&image, ""));
    for node in ["10.88.0.31", "10.88.0.32", "10.88.0.33"] {
        wait_for_servers(cluster.client_host(), node, 3);
    }
    assert!(count_plain_packets(private) > 0 && count_plain_packets(public) == 0);
    wait_for_mtu(&cluster, "a1", 1370);
    let client = find_task(&cluster, "net/web", "a1");

    // Something drops large packets, and tells nobody.
    let add_fault = |condition: &str| {
        run_script(
            private,
            &format!(
                "nft 'table inet faults {{ chain in {{ type filter hook prerouting priority -500; {condition} drop; }}; }}'"
            ),
        );
    };
    add_fault("udp dport 7481 iifname eth0 meta length > 1111");
    wait_for_mtu(&cluster, "a1", 1061);
    wait_for_large_packets(&cluster, &client, "tasks.web", 3);

    add_fault("udp dport { 7481, 7482 }");
    wait_for_servers(cluster.client_host(), "10.88.0.31", 2);
    assert_eq!(cluster.resolve_name(&client, "tasks.web").len(), 2);
    wait_for_node(&cluster, "a2", |node| {
        node.message.contains("do not reach those on a1, a3: open 7481/udp")
    });
    wait_for_node(&cluster, "a1", |node| node.message.is_empty());

    private.accept_packets();
    wait_for_node(&cluster, "a2", |node| node.message.is_empty());
    wait_for_servers(cluster.client_host(), "10.88.0.31", 3);

    // An admin declares that the public address is in the private network.
    cluster.run_line("network pool --private 10.88.0.0/24 203.0.113.3");
    for node in ["a1", "a2", "a3"] {
        cluster.run_ok(&["node", "label", node, "wharf.site=campus"]);
    }
    wait_for_mtu(&cluster, "a1", 1450);
    wait_for("a3 sends plain packets", 30, || (count_plain_packets(public) > 0).then_some(()));
    wait_for_servers(cluster.client_host(), "10.88.0.33", 3);
    assert_eq!(find_task(&cluster, "net/web", "a1"), client);
}

/// Returns the nodes whose tasks answer six requests to each address, or `None` if a request fails.
fn list_answering_nodes(client: &Host, addresses: &[String]) -> Option<BTreeSet<String>> {
    let responses = addresses.iter().flat_map(|address| (0..6).map(move |_| fetch(client, address).ok()));
    responses.map(|response| Some(response?.split(' ').next()?.to_owned())).collect()
}

#[test]
fn traffic_stays_on_the_node_and_then_in_the_site() {
    let cluster = Cluster::start_with_one_controller();
    let [one, two] = ["1", "2"].map(|tag| import_hello(&cluster, tag));
    let name_sites = |sites: [&str; 3]| {
        for (node, site) in ["a1", "a2", "a3"].into_iter().zip(sites) {
            cluster.run_line(&format!("node label {node} wharf.site={site}"));
        }
    };
    name_sites(["east", "east", "west"]);
    let _west = DistantSite::start(&[cluster.agent_host(2)], Duration::from_millis(30));
    let first = cluster.agent_host(0);
    assert_eq!(count_plain_packets(first), 0);
    cluster.apply(&stack::sites(&one, &one, "cluster"));
    let client = first.enter_task(&cluster.wait_for_running("geo/client", 1, 60)[0]);
    let resolve = |name: &str| -> Vec<String> {
        cluster.resolve_name("geo/client.1", name).iter().map(|address| format!("{address}:80")).collect()
    };
    let virtual_ip = wait_until("web has an address", 30, || resolve("web"), |all| all.len() == 1);
    let [route, port] = [80, 8080].map(|port| vec![format!("{}:{port}", first.address)]);
    let expect_nodes = |nodes: &[&str]| {
        let expected = Some(nodes.iter().map(ToString::to_string).collect::<BTreeSet<_>>());
        let ask = || {
            [
                ("virtual IP", list_answering_nodes(&client, &virtual_ip)),
                ("name", list_answering_nodes(&client, &resolve("direct"))),
                ("route", list_answering_nodes(cluster.client_host(), &route)),
                ("published port", list_answering_nodes(cluster.client_host(), &port)),
            ]
        };
        wait_until(&format!("{nodes:?} answer"), 90, ask, |ways| {
            ways.iter().all(|(_, found)| *found == expected)
        });
    };
    expect_nodes(&["a1", "a2", "a3"]);

    // The setting replaces no task.
    let list_tasks = || BTreeSet::from_iter(cluster.running_tasks("geo/web").into_iter().map(|task| task.id));
    let before = list_tasks();
    cluster.apply(&stack::sites(&one, &one, "near"));
    expect_nodes(&["a1"]);
    assert_eq!(list_tasks(), before);
    assert_eq!(resolve("tasks.direct").len(), 3);

    let loads = [
        HttpLoad::start(&client, &virtual_ip, 2),
        HttpLoad::start(cluster.client_host(), &route, 2),
        HttpLoad::start(cluster.client_host(), &port, 2),
    ];
    cluster.apply(&stack::sites(&two, &one, "near"));
    for service in ["geo/web", "geo/direct"] {
        let read = || cluster.running_tasks(service);
        wait_until("all tasks are updated", 90, read, |tasks| {
            tasks.len() == 3 && tasks.iter().all(|task| task.image.starts_with(&format!("{two}@")))
        });
    }
    expect_nodes(&["a1"]);
    cluster.run_line("node label a1 web=no");
    expect_nodes(&["a2"]);
    cluster.run_line("node drain a2");
    expect_nodes(&["a3"]);
    cluster.run_line("node activate a2");
    expect_nodes(&["a2"]);
    name_sites(["east", "west", "east"]);
    expect_nodes(&["a3"]);
    for (answered, failed) in loads.map(HttpLoad::stop) {
        assert!(answered > 100 && failed == 0, "{failed} requests failed, {answered} were answered");
    }
    assert_eq!(count_plain_packets(first), 0);
}
