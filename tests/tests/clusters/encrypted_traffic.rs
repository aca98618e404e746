//! Listens on the wire between two nodes: by default, in a private network, and during an upgrade.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

use crate::node_networks::{find_task, wait_for_large_packets};
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{
    AddressFamily, LinkAddr, SockFlag, SockProtocol, SockType, recvfrom, setsockopt, socket, sockopt,
};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::time::Duration;
use wharf_tests::{Cluster, Host, Options, import_hello, wait_until};

const COOKIE: &str = "session=made-up-4711";
/// Ports of another node that lead to the task on a2: that of the proxy, and a published one.
const PORTS: [u16; 2] = [80, 8080];

fn apply_site(cluster: &Cluster) {
    let image = import_hello(cluster, "1");
    let common = format!("image: {image}, command: [/bin/hello, '80'], init: true");
    let update = "update_config: {monitor: 1s}";
    cluster.apply(&format!(
        "name: site
services:
  web:
    {{{common}, ports: ['8080:80'], x-wharf-route: 'http://web.test:80',
     deploy: {{placement: {{constraints: [node.hostname == a2]}}, {update}}}}}
  client: {{{common}, deploy: {{mode: global, {update}}}}}
"
    ));
}

/// Sends the cookie from the visitor's host, and returns the whole response.
pub(crate) fn visit(cluster: &Cluster, agent: usize, name: &str, port: u16) -> io::Result<String> {
    let address = format!("{}:{port}", cluster.agent_host(agent).address);
    let request = format!("GET / HTTP/1.1\r\nHost: {name}\r\nCookie: {COOKIE}\r\nConnection: close\r\n\r\n");
    let exchange = async move {
        let timeout = Duration::from_secs(5);
        let mut stream = TcpStream::connect_timeout(&address.parse().unwrap(), timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    cluster.client_host().spawn(exchange).join().unwrap()
}

/// Returns the result of `work`, and whether `text` has passed the link of `host` meanwhile.
fn listen<T>(host: &Host, text: &str, work: impl FnOnce() -> T) -> (T, bool) {
    let open = async {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let frames = socket(AddressFamily::Packet, SockType::Raw, flags, SockProtocol::EthAll).unwrap();
        setsockopt(&frames, sockopt::RcvBufForce, &(64 << 20)).unwrap();
        (frames, if_nametoindex("eth0").unwrap() as usize)
    };
    let (frames, link) = host.spawn(open).join().unwrap();
    let result = work();
    let mut frame = vec![0; 1 << 16];
    let mut is_seen = false;
    while let Ok((length, sender)) = recvfrom::<LinkAddr>(frames.as_raw_fd(), &mut frame) {
        is_seen |= sender.is_some_and(|sender| sender.ifindex() == link)
            && frame[..length].windows(text.len()).any(|part| part == text.as_bytes());
    }
    (result, is_seen)
}

/// Returns whether the cookie of a successful visit to a node can be read on the link of a2.
fn is_readable(cluster: &Cluster, agent: usize, name: &str, port: u16) -> bool {
    let is_served =
        |response: &io::Result<String>| response.as_ref().is_ok_and(|text| text.starts_with("HTTP/1.1 200"));
    let work = || wait_until("the site answers", 60, || visit(cluster, agent, name, port), is_served);
    listen(cluster.agent_host(1), COOKIE, work).1
}

fn check_ports(cluster: &Cluster, agent: usize) -> [bool; 2] {
    PORTS.map(|port| is_readable(cluster, agent, "web.test", port))
}

fn wait_for_ports(cluster: &Cluster, agent: usize, is_readable: bool) {
    let what = format!("the cookie is {}", if is_readable { "readable" } else { "encrypted" });
    wait_until(&what, 90, || check_ports(cluster, agent), |found| *found == [is_readable; 2]);
}

fn read_mtu(cluster: &Cluster, task: &str) -> String {
    cluster.run_ok(&["exec", task, "cat", "/sys/class/net/eth0/mtu"]).trim().to_owned()
}

fn close_wireguard_port(host: &Host) {
    let chain = "chain in { type filter hook input priority 0; udp dport 7482 drop; }";
    assert!(host.command("nft").arg(format!("table inet faults {{ {chain}; }}")).status().unwrap().success());
}

#[test]
fn traffic_is_encrypted_unless_the_network_is_private() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    for node in ["a1", "a2"] {
        cluster.run_line(&format!("node label {node} wharf.site=office"));
    }
    apply_site(&cluster);
    assert_eq!(check_ports(&cluster, 0), [false; 2]);
    let client = find_task(&cluster, "site/client", "a1");
    let ask = || wait_until("web answers", 60, || cluster.fetch_from_task(&client, "web"), Option::is_some);
    assert!(!listen(cluster.agent_host(1), "GET / HTTP", ask).1);

    assert_eq!(cluster.run_ok(&["network", "pool", "--private", "10.88.0.0/24"]), "10.88.0.0/24\n");
    wait_for_ports(&cluster, 0, /* is_readable */ true);
    assert!(listen(cluster.agent_host(1), "GET / HTTP", ask).1);
    cluster.expect_refusal("network pool --private fd00::/8", "IPv4");
    cluster.run_line("network pool --no-private");
    wait_for_ports(&cluster, 0, /* is_readable */ false);

    // The nodes' addresses move to interfaces with the name that Tailscale uses.
    for agent in 0..2 {
        cluster.kill_agent(agent);
        let host = cluster.agent_host(agent);
        let address = format!("100.64.0.{}", agent + 1);
        host.run_ip("link add tailscale0 up type bridge");
        host.run_ip(&format!("address add {address}/32 dev tailscale0"));
        host.run_ip("route add 100.64.0.0/24 dev eth0");
        cluster.start_agent_with_options(agent, &["--advertise", &address]);
    }
    wait_for_ports(&cluster, 0, /* is_readable */ true);
}

/// Applies a service with the network of an agent's node, which listens only at that node's address.
pub(crate) fn apply_host_route(cluster: &Cluster, agent: usize) {
    let (image, address) = (import_hello(cluster, "1"), &cluster.agent_host(agent).address);
    cluster.apply(&format!(
        "name: home
services:
  web:
    {{image: {image}, command: [/bin/hello, '8123', '{address}'], init: true, network_mode: host,
     x-wharf-route: 'http://home.test:8123',
     deploy: {{placement: {{constraints: [node.hostname == a{}]}}, update_config: {{monitor: 1s}}}}}}
",
        agent + 1
    ));
}

/// Waits until that service answers through the proxy of an agent, and sees the address of the proxy's node.
pub(crate) fn wait_for_host_route(cluster: &Cluster, agent: usize) {
    let client = format!(" {}\n", cluster.agent_host(agent).address);
    let is_served =
        |response: &io::Result<String>| response.as_ref().is_ok_and(|text| text.ends_with(&client));
    wait_until("the route answers", 60, || visit(cluster, agent, "home.test", 80), is_served).unwrap();
}

#[test]
fn a_route_to_the_network_of_a_node_is_encrypted_after_an_upgrade() {
    let controller_args = vec!["--max-level=9".to_owned()];
    let options = Options { controllers: 1, agents: 2, controller_args, ..Options::default() };
    let mut cluster = Cluster::start_with(options);
    apply_host_route(&cluster, 1);
    let task = find_task(&cluster, "home/web", "a2");
    let check = |cluster: &Cluster| is_readable(cluster, 0, "home.test", 80);
    assert!(check(&cluster));

    cluster.set_controller_args(&[]);
    cluster.stop_controller(0);
    cluster.start_controller(0);
    wait_until("the cookie is encrypted", 90, || check(&cluster), |is_seen| !is_seen);
    (0..2).for_each(|agent| wait_for_host_route(&cluster, agent));
    assert_eq!(find_task(&cluster, "home/web", "a2"), task);

    cluster.run_line("network pool --private 10.88.0.0/24");
    wait_until("the cookie is readable", 90, || check(&cluster), |is_seen| *is_seen);
    cluster.run_line("network pool --no-private");
    wait_until("the cookie is encrypted again", 90, || check(&cluster), |is_seen| !is_seen);
}

#[test]
fn a_route_that_can_use_no_tunnel_is_refused_or_a_problem() {
    let controller_args = vec!["--max-level=9".to_owned()];
    let options = Options { controllers: 1, agents: 2, controller_args, ..Options::default() };
    let mut cluster = Cluster::start_with(options);
    cluster.run_line("node label a1 wharf.site=here");
    cluster.run_line("node label a2 wharf.site=there");
    let stack = format!(
        "name: home
services:
  web:
    {{image: {}, command: [/bin/hello, '8123'], init: true, network_mode: host,
     x-wharf-route: 'http://home.test:8123',
     deploy: {{placement: {{constraints: [node.hostname == a2]}}, update_config: {{monitor: 1s}}}}}}
",
        import_hello(&cluster, "1")
    );
    let file = cluster.write_file("home.yaml", &stack);
    let apply = format!("apply --yes -f {file}");
    cluster.expect_refusal(&apply, "from a1 to a2 in plain text");
    cluster.run_line(&format!("{apply} --accept-loss"));
    assert!(is_readable(&cluster, 0, "home.test", 80));
    cluster.run_line(&apply);
    let has_problem = |text: &String| text.contains("route-unencrypted:home/web");
    wait_until("the route is a problem", 60, || cluster.read_status(""), has_problem);

    cluster.set_controller_args(&[]);
    cluster.stop_controller(0);
    cluster.start_controller(0);
    wait_until(
        "the cookie is encrypted",
        90,
        || is_readable(&cluster, 0, "home.test", 80),
        |is_seen| !is_seen,
    );
    wait_until("the problem ends", 60, || cluster.read_status(""), |text| !has_problem(text));
}

#[test]
fn after_an_upgrade_each_pair_switches_when_its_tunnel_works_and_never_returns() {
    let controller_args = vec!["--max-level=9".to_owned()];
    let mut cluster = Cluster::start_with(Options { controllers: 1, controller_args, ..Options::default() });
    apply_site(&cluster);
    assert_eq!(check_ports(&cluster, 0), [true; 2]);
    let client = find_task(&cluster, "site/client", "a1");
    assert_eq!(read_mtu(&cluster, &client), "1450");

    close_wireguard_port(cluster.agent_host(2));
    cluster.set_controller_args(&[]);
    cluster.stop_controller(0);
    cluster.start_controller(0);
    wait_for_ports(&cluster, 0, /* is_readable */ false);
    let has_problem = |text: &String| text.contains("traffic-unencrypted:a3");
    let status = wait_until("the closed port is a problem", 90, || cluster.read_status(""), has_problem);
    assert!(!status.contains("traffic-unencrypted:a1") && !status.contains("nodes-unreached"), "{status}");
    assert_eq!(check_ports(&cluster, 2), [true; 2]);
    wait_until("the container fits the tunnel", 60, || read_mtu(&cluster, &client), |mtu| mtu == "1370");
    wait_for_large_packets(&cluster, &client, "tasks.client", 3);

    cluster.agent_host(2).accept_packets();
    wait_for_ports(&cluster, 2, /* is_readable */ false);
    wait_until("the problem ends", 60, || cluster.read_status(""), |text| !has_problem(text));
    assert_eq!(find_task(&cluster, "site/client", "a1"), client);

    close_wireguard_port(cluster.agent_host(2));
    cluster.stop_controller(0);
    cluster.start_controller(0);
    cluster.kill_agent(2);
    cluster.start_agent(2);
    let is_cut = |text: &String| text.contains("nodes-unreached:a3");
    let wait_and_visit = || {
        wait_until("the broken tunnel is a problem", 120, || cluster.read_status(""), is_cut);
        visit(&cluster, 2, "web.test", 8080)
    };
    let (response, is_seen) = listen(cluster.agent_host(1), COOKIE, wait_and_visit);
    assert!(response.is_err() && !is_seen, "{response:?}");
}
