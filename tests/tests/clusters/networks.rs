//! Tests networks across nodes with real traffic: names, virtual IPs, published ports, updates under load,
//! and CNI plugins.

use std::{collections::BTreeSet, process::Command};
use wharf_tests::{Cluster, HttpLoad, Options, TaskView, fetch, import_hello, stack, wait_for, wait_until};

#[test]
fn services_are_reachable_by_name_and_published_port() {
    let cluster = Cluster::start_with_one_controller();
    let image = import_hello(&cluster, "1");
    let shop = stack::shop(&image, 3, "stop-first");
    cluster.apply(&shop.replace("  front:\n", "  front:\n    enable_ipv6: true\n"));
    let web = cluster.wait_for_running("shop/web", 3, 60);
    assert_eq!(web.iter().map(|task| &task.node).collect::<BTreeSet<_>>().len(), 3, "{web:#?}");
    cluster.wait_for_running("shop/api", 1, 30);
    cluster.wait_for_running("shop/db", 1, 30);

    // Published ports work in a plain network, which has both kinds of tunnels, and in an encrypted one.
    let ingress = cluster.run_ok(&["describe", "network", "ingress"]);
    let vni =
        ingress.lines().find_map(|line| line.strip_prefix("VNI:")).expect("the network has a VNI").trim();
    // The name of the device contains the VNI of the network. Creating the network `ingress` again changes
    // its settings.
    for (option, device) in [(None, "vx"), (Some("--encrypted"), "vxe"), (None, "vx")] {
        cluster.run_ok(&["network", "create", "ingress"].into_iter().chain(option).collect::<Vec<_>>());
        for index in 0..3 {
            let has_device = |all: &String| all.contains(&format!(": {device}{vni}:"));
            wait_until("the device exists", 30, || list_links(&cluster, index), has_device);
        }
        check_published_port(&cluster);
    }

    // The node itself can use its loopback addresses.
    for address in ["127.0.0.1:8080", "[::1]:8080"] {
        wait_for(address, 10, || fetch(cluster.agent_host(0), address).ok());
    }

    check_port_range(&cluster, &image);
    check_options_of_networks_and_ports(&cluster, &image);

    // `db` is only in an internal network, and `api` also in another network.
    let reaches_outside =
        |task, seconds| cluster.run(&["exec", task, "ping", "-c1", seconds, "10.88.0.2"]).status.success();
    assert!(reaches_outside("shop/api.1", "-W30") && !reaches_outside("shop/db.1", "-W1"));

    // Each service reaches the services in its networks by name, and no others.
    // Names in the network `front` have an IPv4 and an IPv6 address, those in `back` only an IPv4 address.
    // For a task, the name of its own service has the addresses of all three tasks.
    for (task, name, address_count) in [
        ("shop/web.1", "api", 2),
        ("shop/api.1", "db", 1),
        ("shop/api.1", "web", 2),
        ("shop/web.2", "web", 6),
    ] {
        let addresses = wait_for("a name", 10, || {
            Some(cluster.resolve_name(task, name)).filter(|all| all.len() == address_count)
        });
        for address in addresses {
            let address = if address.contains(':') { format!("[{address}]") } else { address };
            let response = wait_for("a response", 10, || cluster.fetch_from_task(task, &address));
            assert!(response.starts_with(&format!("{name}-")), "{task} -> {name}: {response}");
        }
    }
    assert_eq!(
        cluster.resolve_name("shop/web.1", "db"),
        BTreeSet::new(),
        "web can resolve a service of another network"
    );
    assert_eq!(
        cluster.resolve_name("shop/api.1", "tasks.web").len(),
        6,
        "each task must have an IPv4 and an IPv6 address"
    );

    // After the removal, no task is left.
    cluster.run_ok(&["rm", "stack", "shop", "--yes"]);
    wait_until(
        "no task is left",
        60,
        || cluster.run_ok(&["get", "tasks", "--all", "-o", "name"]),
        String::is_empty,
    );
    for index in 0..3 {
        // The names of links to containers start with `wh`, as do `wharf0` and `wharf-wg`, the node's bridge
        // and its WireGuard device, which remain.
        wait_until(
            "no link is left",
            30,
            || list_links(&cluster, index),
            |text| text.lines().all(|line| !line.contains(": wh") || line.contains(": wharf")),
        );
    }
}

/// Returns the network links on the host of an agent.
fn list_links(cluster: &Cluster, agent: usize) -> String {
    cluster.agent_host(agent).read_output(&["ip", "-o", "link"])
}

/// Sends requests from outside to the published port of each node. Tasks must see the client's address, and
/// each must get some requests.
fn check_published_port(cluster: &Cluster) {
    // `nodes` is the beginning of the nodes' addresses. The number of the node completes it.
    for (nodes, client) in [("10.88.0.3", "10.88.0.2"), ("[fd00:88::3", "fd00:88::2")] {
        let mut names = BTreeSet::new();
        for round in 0..9 {
            let suffix = if nodes.starts_with('[') { "]" } else { "" };
            let address = format!("{nodes}{}{suffix}:8080", round % 3 + 1);
            let response = wait_for("a response", 10, || fetch(cluster.client_host(), &address).ok());
            let (name, client_address) = response.trim().split_once(' ').expect("a name and an address");
            assert_eq!(client_address, client, "{address} does not preserve the client's address");
            names.insert(name.to_owned());
        }
        assert_eq!(names.len(), 3, "some tasks got no request: {names:?}");
    }
}

/// Checks that three nodes run six tasks if each node has two ports for them.
fn check_port_range(cluster: &Cluster, image: &str) {
    cluster.apply(&format!(
        "name: near\nservices:\n  web:\n    image: {image}\n    command: [/bin/hello, '80']\n    init: true\n    \
         ports: [{{target: 80, published: 9000-9001, mode: host}}]\n    deploy: {{replicas: 6}}\n"
    ));
    let tasks = cluster.wait_for_running("near/web", 6, 60);
    let ports: BTreeSet<_> = tasks.iter().map(|task| (&task.node, task.ports[0].published)).collect();
    assert_eq!(ports.len(), 6, "{tasks:#?}");
    for port in [9000, 9001] {
        wait_for("a response", 10, || fetch(cluster.client_host(), &format!("10.88.0.31:{port}")).ok());
    }
    cluster.run_ok(&["rm", "stack", "near", "--yes"]);
}

/// Checks the options that change which tasks a name, an address or a port leads to.
fn check_options_of_networks_and_ports(cluster: &Cluster, image: &str) {
    cluster.run_line("network create local --driver bridge --subnet 172.28.0.0/24");
    cluster.apply(&format!(
        "name: kinds
x-web: &web {{image: {image}}}
x-first: &first {{placement: {{constraints: [node.hostname == a1]}}, update_config: {{monitor: 1s}}}}
services:
  all:
    <<: *web
    ports: ['8090:80']
    x-wharf-traffic: local
    networks: {{default: {{aliases: [any]}}, local: }}
    deploy: {{mode: global, update_config: {{monitor: 1s}}}}
  direct: {{<<: *web, deploy: {{<<: *first, replicas: 2, endpoint_mode: dnsrr}}}}
  fixed: {{<<: *web, ports: ['127.0.0.1:8091:80'], networks: {{local: {{ipv4_address: 172.28.0.10}}}}, deploy: *first}}
  host: {{<<: *web, command: [/bin/hello, '8092'], networks: [host], deploy: *first}}
  none: {{<<: *web, networks: [none], deploy: *first}}
networks:
  local: {{external: true}}
  host: {{driver: host}}
  none: {{driver: none}}
"
    ));
    let resolve = |name: &str, count: usize| {
        wait_until(name, 30, || cluster.resolve_name("kinds/direct.1", name), |all| all.len() == count)
    };
    assert_eq!(resolve("direct", 2), resolve("tasks.direct", 2));
    assert_eq!(resolve("any", 1), resolve("all", 1));

    // Each node answers with its own task.
    let list_answers = |node: u8| {
        let address = format!("10.88.0.3{node}:8090");
        BTreeSet::from_iter((0..6).filter_map(|_| fetch(cluster.client_host(), &address).ok()))
    };
    wait_until(
        "each node prefers its own task",
        30,
        || [1, 2, 3].map(list_answers),
        |answers| answers.iter().all(|own| own.len() == 1) && BTreeSet::from_iter(answers).len() == 3,
    );

    // A port with an address is open only there, and only on the node of the task.
    wait_for("a response", 30, || fetch(cluster.agent_host(0), "127.0.0.1:8091").ok());
    fetch(cluster.agent_host(1), "127.0.0.1:8091").expect_err("a2 has no task");
    fetch(cluster.client_host(), "10.88.0.31:8091").expect_err("the port has another address");

    // Each node has a bridge network of its own, in which a container has its fixed address itself.
    let list_addresses = |service| cluster.run_ok(&["exec", service, "ip", "-o", "-4", "address"]);
    assert!(list_addresses("kinds/fixed").contains(" 172.28.0.10/"));
    for task in cluster.running_tasks("kinds/all").iter().filter(|task| task.node != "a3") {
        assert_eq!(cluster.fetch_from_task(&task.id, "172.28.0.10").is_some(), task.node == "a1", "{task:?}");
    }
    wait_for("a response", 30, || fetch(cluster.client_host(), "10.88.0.31:8092").ok());
    assert_eq!(list_addresses("kinds/none").lines().count(), 1, "only the loopback interface has an address");
    cluster.run_ok(&["rm", "stack", "kinds", "--yes"]);
    cluster.wait_for_output("network rm local", &[]);
}

#[test]
fn no_request_fails_during_an_update() {
    let cluster = Cluster::start_with_one_controller();
    let one = import_hello(&cluster, "1");
    let two = import_hello(&cluster, "2");
    cluster.apply(&stack::shop(&one, 3, "stop-first"));
    cluster.wait_for_running("shop/web", 3, 60);
    let addresses = [1, 2, 3].map(|node| format!("10.88.0.3{node}:8080"));
    wait_for("a response", 10, || fetch(cluster.client_host(), &addresses[0]).ok());

    let load = HttpLoad::start(cluster.client_host(), &addresses, 6);
    for (image, order) in [(&two, "stop-first"), (&one, "start-first")] {
        cluster.apply(&stack::shop(image, 3, order));
        let are_updated = |tasks: &Vec<wharf_tests::TaskView>| {
            tasks.len() == 3 && tasks.iter().all(|task| task.image.starts_with(&format!("{image}@")))
        };
        wait_until("all tasks are updated", 90, || cluster.running_tasks("shop/web"), are_updated);
    }
    cluster.run_ok(&["scale", "shop/web=5"]);
    cluster.wait_for_running("shop/web", 5, 60);
    cluster.run_ok(&["scale", "shop/web=2"]);
    cluster.wait_for_running("shop/web", 2, 60);
    cluster.run_ok(&["node", "drain", "a1"]);
    wait_until(
        "the tasks run on other nodes",
        60,
        || cluster.running_tasks("shop/web"),
        |tasks| tasks.len() == 2 && tasks.iter().all(|task| task.node != "a1"),
    );
    wait_for("enough responses", 120, || {
        (load.counts().succeeded.load(std::sync::atomic::Ordering::Relaxed) >= 20_000).then_some(())
    });
    let (answered, failed) = load.stop();
    println!("{answered} requests answered, {failed} failed");
    assert_eq!(failed, 0, "{failed} requests failed, {answered} were answered");
}

#[test]
fn a_running_task_can_be_connected_and_disconnected() {
    let mut cluster = Cluster::start_with_one_controller();
    let image = import_hello(&cluster, "1");
    cluster.apply(&stack::shop(&image, 2, "stop-first"));
    cluster.wait_for_running("shop/web", 2, 60);
    cluster.wait_for_running("shop/db", 1, 30);
    // Tasks can be connected to the networks of their stack.
    assert_eq!(cluster.resolve_name("shop/web.1", "db").pop_first(), None);
    let response =
        cluster.run_ok(&["network", "connect", "--alias", "front-door", "shop_back", "shop/web.1"]);
    assert!(response.starts_with("task shop/web.1 connected to network shop_back: 10."), "{response}");
    let db = wait_for("the address of db", 10, || cluster.resolve_name("shop/web.1", "db").pop_first());
    // The node of `db` may learn of the connection later, and WireGuard repeats a handshake only after 5 s.
    assert!(wait_for("a response", 30, || cluster.fetch_from_task("shop/web.1", &db)).starts_with("db-"));
    // Only the connected task is in the network, with its service's name and its alias.
    for name in ["web", "front-door"] {
        let web = wait_for(name, 10, || cluster.resolve_name("shop/db.1", name).pop_first());
        let response = wait_for("a response", 10, || cluster.fetch_from_task("shop/db.1", &web));
        assert!(response.starts_with("web-1 "), "{name}: {response}");
    }
    assert_eq!(cluster.resolve_name("shop/web.2", "db").pop_first(), None);

    // The connection survives a restart of the agent.
    let task = cluster
        .running_tasks("shop/web")
        .into_iter()
        .find(|task| task.name == "shop/web.1")
        .expect("the task is running");
    let index = task.node.trim_start_matches('a').parse::<usize>().expect("the node has a number") - 1;
    cluster.kill_agent(index);
    // Names can be resolved without the agent, also at 127.0.0.11, the address of the name server in Docker's
    // containers.
    for server in [None, Some("127.0.0.11")] {
        let pid = task.pid.expect("a running task has a process").to_string();
        let mut nslookup = Command::new("nsenter");
        nslookup.args(["--target", &pid, "--net", "--mount", "--root", "/bin/busybox", "nslookup", "db"]);
        let output = nslookup.args(server).output().expect("run nsenter");
        let response = String::from_utf8_lossy(&output.stdout);
        assert!(response.contains(&db), "{server:?}: {response}");
    }
    cluster.start_agent(index);
    cluster.wait_until_nodes_are_ready();
    assert!(wait_for("a response", 10, || cluster.fetch_from_task("shop/web.1", &db)).starts_with("db-"));

    cluster.run_ok(&["network", "disconnect", "shop_back", "shop/web.1"]);
    wait_until(
        "the task is disconnected",
        10,
        || cluster.fetch_from_task("shop/web.1", &db),
        Option::is_none,
    );
    // The node changes its names after the addresses and the packet filter.
    wait_until("the name is gone", 10, || cluster.resolve_name("shop/web.1", "db"), BTreeSet::is_empty);
    let (code, error) = cluster.run_err(&["network", "connect", "shop_back", "shop/web"]);
    assert!(code == 2 && error.contains("several tasks"), "{error}");
}

#[test]
fn cni_plugins_connect_tasks_to_the_lan() {
    let directory = tempfile::tempdir().expect("create a directory");
    let list = format!(
        r#"{{"cniVersion": "1.0.0", "name": "office", "plugins": [{{"type": "macvlan", "master": "eth0",
            "capabilities": {{"ipRanges": true}}, "ipam": {{"type": "host-local", "dataDir": {:?}}}}}]}}"#,
        directory.path().join("leases")
    );
    let agent_args = vec!["--cni-lists".to_owned(), directory.path().display().to_string()];
    let cluster =
        Cluster::start_with(Options { controllers: 1, agents: 2, agent_args, ..Options::default() });
    let image = import_hello(&cluster, "1");
    let stack = cluster.write_file("shop.yaml", &format!(
        r#"name: shop
services:
  web:
    image: {image}
    command: ["/bin/hello", "80"]
    init: true
    ports: ["8080:80"]
    networks: [lan]
    deploy: {{ replicas: 2, placement: {{ max_replicas_per_node: 1 }} }}
networks:
  lan: {{ driver: cni, driver_opts: {{ conflist: office }}, ipam: {{ config: [{{ subnet: 10.89.0.0/16 }}] }} }}
"#
        ),
    );
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &stack]);
    // Nodes are eligible as soon as they have the plugin list.
    let report_missing_list = |tasks: &Vec<TaskView>| {
        tasks.iter().any(|task| task.message.contains(r#"no CNI plugin list "office""#))
    };
    wait_until(
        "the tasks report the missing plugin list",
        30,
        || cluster.tasks("shop/web"),
        report_missing_list,
    );
    std::fs::write(directory.path().join("office.conflist"), list).expect("write a file");
    cluster.wait_for_running("shop/web", 2, 60);
    let address = |name: &str| wait_for(name, 10, || cluster.resolve_name("shop/web.1", name).pop_first());
    // The service has no virtual IP in this network, so its name has the addresses of its tasks.
    let one = address("web.1");
    let two = address("web.2");
    assert!([&one, &two].contains(&&address("web")));
    assert!([&one, &two].iter().all(|address| address.starts_with("10.89.")), "{one} {two}");
    assert_eq!(cluster.fetch_from_task("shop/web.1", &two), Some(format!("web-2 {one}\n")));
    assert!(cluster.run_ok(&["describe", "node", "a1"]).contains("office"));
    let find_route = |to: &str| cluster.run_ok(&["exec", "shop/web.1", "ip", "route", "get", to]);
    assert!(find_route(&two).contains("dev eth1") && find_route("10.88.0.2").contains("dev eth0"));
    // Published ports work as in other networks.
    for node in ["10.88.0.31:8080", "10.88.0.32:8080"] {
        let response = wait_for("a response", 10, || fetch(cluster.client_host(), node).ok());
        assert!(response.ends_with(" 10.88.0.2\n"), "{response}");
    }
    cluster.run_ok(&["rm", "stack", "shop", "--yes"]);
    let leases = || {
        let files = std::fs::read_dir(directory.path().join("leases/office")).expect("list the leases");
        files.flatten().filter(|file| file.file_name().to_string_lossy().starts_with("10.")).count()
    };
    wait_until("all addresses are released", 30, leases, |left| *left == 0);
}
