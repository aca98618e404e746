//! Other programs damage the network of a node, one object at a time. The agent repairs it, or tells why it
//! cannot. `WHARF_DAMAGE_SEED` selects the objects and their order, and `WHARF_DAMAGE_ROUNDS` how often each
//! kind is damaged.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

use crate::node_networks::wait_for_node;
use nix::sched::{CloneFlags, setns};
use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Host, Options, import_hello, read_number, wait_until};

/// Shell functions that list the agent's objects in the kernel, one on each line.
const LISTS: &str = r#"
links() { ip -o link | awk -F '[ :@]+' '$2 ~ /^(wh|vx)/ { print $2 }' | sort; }
addresses() { ip -o address | awk '$2 ~ /^(wh|vx)/ && $4 !~ /^fe80/ { print $4, "dev", $2 }' | sort; }
routes() {
  for family in -4 -6; do
    ip $family route show table all type unicast | grep -E ' dev (wh|vx)' | grep -v ^fe80 |
      sed -E "s/ (proto [a-z]+|linkdown)//g; s/^/$family /" | sort
  done
}
destinations() { routes | awk '{ t = "main"; for (i = 3; i < NF; i++) if ($i == "table") t = $(i + 1); print $1, $2, t }'; }
rules() { for family in -4 -6; do ip $family rule | grep -E 'fwmark|nop' | sed "s/^/$family /; s/://" | sort; done; }
neighbours() { ip neighbour show nud permanent | sort; }
endpoints() { bridge fdb show | grep ' dst ' | grep -v ^00:00 | sort; }
sysctls() { (cd /proc/sys/net; grep . "$@" | grep -v ipv4/conf/wharf-wg | tr : ' '); }
switches() { sysctls ipv4/ip_forward ipv6/conf/all/forwarding 'ipv4/conf/eth0/forwarding' $(cd /proc/sys/net; echo ipv4/conf/[vw][xh]*/forwarding); }
localnets() { sysctls $(cd /proc/sys/net; echo ipv4/conf/[vw][xh]*/route_localnet); }
source_checks() { sysctls $(cd /proc/sys/net; echo ipv4/conf/vx*/rp_filter); }
ipv6_links() { addresses | awk '/:/ { print $3 }' | sort -u; }
# Older kernels rename only a link that is down, and the agent may set it up again in between.
rename_link() { for attempt in 1 2 3; do printf 'link set %s down\nlink set %s name %s\n' $1 $1 $2 | ip -batch - && break; done; }
everything() {
  for link in $(links); do
    ip -o link show "$link" | sed -E 's/^[0-9]+: //; s/@[^:]*//; s/<.*[<,]UP[,>][^ ]*/up/; s/ (state|qdisc) [^ ]*//g; s/ link-netns.*//'
  done
  addresses; routes; rules; neighbours; endpoints; switches; localnets; source_checks
  nft list chain inet wharf0 guard; nft list chain inet wharf0 postrouting
}
"#;

/// Kinds of damage: the list of the objects, and a command that gets the words of one line as its arguments.
const DAMAGES: [(&str, &str); 23] = [
    ("links | grep ^vx", "ip link set $1 down; ip link set $1 up"),
    ("links | grep ^wh | grep -v ^wharf", "ip link set $1 down; ip link set $1 up"),
    ("links", "ip link set $1 down"),
    ("links | grep ^vx", "ip link del $1"),
    ("links | grep ^wh | grep -v ^wharf", "ip link del $1"),
    ("links | grep ^wh | grep -v ^wharf", "rename_link $1 other"),
    ("echo wharf0", "ip link del $1"),
    ("echo wharf-wg", "ip link del $1"),
    // The rules find the bridge by its name, so the agent gives it no group.
    (
        "links | grep -v wharf-wg",
        "ip link set $1 address 02:00:00:00:00:99 $([ $1 = wharf0 ] || echo group 5)",
    ),
    ("links", "ip link set $1 mtu 1000"),
    ("addresses", "ip address del $@"),
    ("destinations", "ip $1 route del $2 table $3"),
    ("destinations", "ip $1 route replace blackhole $2 table $3"),
    ("rules", "ip $1 rule del priority $2"),
    ("neighbours", "ip neighbour del $1 dev $3"),
    ("neighbours", "ip neighbour replace $1 dev $3 lladdr 02:00:00:00:00:99"),
    ("endpoints", "bridge fdb del $1 dev $3"),
    ("echo ipv4/ip_forward", "echo 0 >/proc/sys/net/$1"),
    ("switches; localnets", "echo 0 >/proc/sys/net/$1"),
    ("source_checks", "echo 1 >/proc/sys/net/$1"),
    ("ipv6_links", "echo 1 >/proc/sys/net/ipv6/conf/$1/disable_ipv6"),
    ("echo ruleset", "nft flush $1"),
    ("echo postrouting", "nft flush chain inet wharf0 $1"),
];
/// Longest wait for an answer.
const TIMEOUT: Duration = Duration::from_secs(1);

fn run_script(host: &Host, script: &str) -> std::process::Output {
    host.command("sh").args(["-c", &format!("{LISTS}{script}")]).output().unwrap()
}

fn read_lines(host: &Host, script: &str) -> BTreeSet<String> {
    String::from_utf8_lossy(&run_script(host, script).stdout).lines().map(str::to_owned).collect()
}

fn change(host: &Host, script: &str) {
    let output = run_script(host, script);
    assert!(output.status.success(), "{script}: {output:?}");
}

/// Network namespace of a machine or a container.
struct Namespace(File);

impl Namespace {
    fn of_host(host: &Host) -> Self {
        Namespace(host.spawn(async { File::open("/proc/thread-self/ns/net") }).join().unwrap().unwrap())
    }

    fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let enter = || setns(&self.0, CloneFlags::CLONE_NEWNET).map(|()| work()).unwrap();
        thread::scope(|scope| scope.spawn(enter).join().unwrap())
    }
}

/// Returns the first word of the body of a response: the host name of the task.
fn ask_by_http(server: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
    let mut response = Vec::new();
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: web.test\r\n\r\n")?;
    loop {
        let text = String::from_utf8_lossy(&response);
        if let Some((name, _)) = text.split_once("\r\n\r\n").and_then(|(_, body)| body.split_once(' ')) {
            return if text.starts_with("HTTP/1.1 200") {
                Ok(name.to_owned())
            } else {
                Err(io::Error::other(text))
            };
        }
        let mut part = [0; 1024];
        match stream.read(&mut part)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            length => response.extend(&part[..length]),
        }
    }
}

fn ask_by_udp(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    let mut answer = [0; 512];
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(server)?;
    socket.send(question)?;
    socket.recv(&mut answer).map(|length| answer[..length].to_vec())
}

/// Returns the IPv4 address of a service, from a container.
fn resolve(service: &str) -> io::Result<IpAddr> {
    // A header with one question, its name, and the type A (RFC 1035, section 4.1).
    let query = [
        &[0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, service.len() as u8][..],
        service.as_bytes(),
        &[0, 0, 1, 0, 1],
    ];
    let answer = ask_by_udp(([127, 0, 0, 11], 53).into(), &query.concat())?;
    let address = if answer.get(7) == Some(&1) { answer.last_chunk::<4>() } else { None };
    address.map(|address| IpAddr::from(*address)).ok_or_else(|| io::Error::other("no address"))
}

/// Everything from which users and containers connect.
struct Clients {
    outside: Namespace,
    nodes: [Namespace; 2],
    /// Containers of the service `web`.
    tasks: Vec<Namespace>,
    node_addresses: [IpAddr; 2],
    /// Server outside of the cluster.
    listener: TcpListener,
}

impl Clients {
    /// Finds the namespaces, and starts a server for UDP in each task. It answers with the name of its node.
    fn start(cluster: &Cluster) -> Self {
        let mut tasks = Vec::new();
        for task in cluster.wait_for_running("shop/web", 2, 60) {
            let namespace = Namespace(File::open(format!("/proc/{}/ns/net", task.pid.unwrap())).unwrap());
            let socket = namespace.run(|| UdpSocket::bind("0.0.0.0:81").unwrap());
            thread::spawn(move || {
                while let Ok((_, client)) = socket.recv_from(&mut [0]) {
                    let _ = socket.send_to(task.node.as_bytes(), client);
                }
            });
            tasks.push(namespace);
        }
        let outside = Namespace::of_host(cluster.client_host());
        let listener =
            outside.run(|| TcpListener::bind((cluster.client_host().address.as_str(), 0)).unwrap());
        let nodes = [0, 1].map(|agent| Namespace::of_host(cluster.agent_host(agent)));
        let node_addresses = [0, 1].map(|agent| cluster.agent_host(agent).address.parse().unwrap());
        Clients { outside, nodes, tasks, node_addresses, listener }
    }

    /// Tries all paths, and returns the first one that fails or does not lead to the tasks of both nodes.
    fn find_broken_path(&self) -> Result<(), String> {
        let check =
            |path: &str, client: &Namespace, ask: &(dyn Fn() -> io::Result<String> + Sync)| match client
                .run(|| (0..4).map(|_| ask()).collect::<io::Result<BTreeSet<_>>>())
            {
                Ok(servers) if servers.len() == 2 => Ok(()),
                other => Err(format!("{path}: {other:?}")),
            };
        for task in &self.tasks {
            for service in ["api", "db"] {
                check(service, task, &|| ask_by_http((resolve(service)?, 80).into()))?;
            }
            // Each IPv6 address ends with the IPv4 address.
            let ask_by_ipv6 =
                || ask_by_http(format!("[fd77:6861:7266:1::{}]:80", resolve("db")?).parse().unwrap());
            check("db by IPv6", task, &ask_by_ipv6)?;
            let connected = task.run(|| TcpStream::connect_timeout(&self.listener.local_addr()?, TIMEOUT));
            connected
                .and_then(|_| self.listener.accept())
                .map_err(|error| format!("the way out: {error}"))?;
        }
        for (node, address) in self.nodes.iter().zip(self.node_addresses) {
            check("TCP port", &self.outside, &|| ask_by_http((address, 8080).into()))?;
            check("UDP port", &self.outside, &|| {
                Ok(format!("{:?}", ask_by_udp((address, 8081).into(), b"?")?))
            })?;
            check("route", &self.outside, &|| ask_by_http((address, 80).into()))?;
            check("port at localhost", node, &|| ask_by_http(([127, 0, 0, 1], 8080).into()))?;
        }
        Ok(())
    }

    fn wait_for_paths(&self, what: &str) {
        let _ = wait_until(&format!("all paths work {what}"), 60, || self.find_broken_path(), Result::is_ok);
    }
}

fn count_repairs(cluster: &Cluster, node: &str) -> usize {
    let log = cluster.read_log(node);
    ["repairing it", "changing the MTU", "has flushed", "table is wrong"]
        .iter()
        .map(|text| log.matches(text).count())
        .sum()
}

fn start_shop() -> (Cluster, Clients) {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_hello(&cluster, "1");
    let common = format!(
        "image: {image}, command: [/bin/hello, '80'], init: true, hostname: '{{{{.Node.Hostname}}}}', \
         deploy: {{mode: global, update_config: {{monitor: 1s}}}}"
    );
    cluster.apply(&format!(
        "name: shop
services:
  web: {{{common}, networks: [front, back], ports: ['8080:80', '8081:81/udp'], x-wharf-route: 'http://web.test:80'}}
  api: {{{common}, networks: [front]}}
  db: {{{common}, networks: [back], mac_address: '02:00:00:00:00:42'}}
networks:
  front:
  back: {{enable_ipv6: true, driver_opts: {{encrypted: 'true'}}}}
"
    ));
    let clients = Clients::start(&cluster);
    clients.wait_for_paths("at the start");
    (cluster, clients)
}

#[test]
fn a_node_repairs_its_network_or_tells_why_it_cannot() {
    let (cluster, clients) = start_shop();
    cluster.allow_error("this node takes no new tasks");
    cluster.allow_error("cannot apply the networks");
    for node in ["a1", "a2"] {
        assert!(!cluster.read_log(node).contains("repairing it"), "{node} takes its own changes for damage");
    }
    let mut random = fastrand::Rng::with_seed(read_number("WHARF_DAMAGE_SEED").unwrap_or(1));
    let mut durations = Vec::new();
    let mut damages = DAMAGES.repeat(read_number("WHARF_DAMAGE_ROUNDS").unwrap_or(1) as usize);
    random.shuffle(&mut damages);
    let intact = [0, 1].map(|agent| read_lines(cluster.agent_host(agent), "everything"));
    for (list, command) in damages {
        // An ordinary update, such as that after a broken path, can restore an object before the agent has
        // missed it.
        let is_logged = (0..3).any(|_| {
            let agent = random.usize(..2);
            let host = cluster.agent_host(agent);
            let node = format!("a{}", agent + 1);
            let object =
                random.choice(read_lines(host, list)).unwrap_or_else(|| panic!("{list} lists nothing"));
            let damage = format!("set -- {object}; {command}");
            let repairs = count_repairs(&cluster, &node);
            change(host, &damage);
            let start = Instant::now();
            let what = format!("after `{damage}` on {node}");
            let list_differences = || &read_lines(host, "everything") ^ &intact[agent];
            wait_until(&format!("the kernel is as before {what}"), 120, list_differences, BTreeSet::is_empty);
            durations.push(start.elapsed());
            println!("repaired in {:.1?} {what}", start.elapsed());
            clients.wait_for_paths(&what);
            count_repairs(&cluster, &node) > repairs
        });
        assert!(is_logged, "the agents repair `{command}` on `{list}` without a line in their log");
    }
    // Other tests can delay single repairs.
    durations.sort();
    assert!(durations[durations.len() / 2] < Duration::from_secs(5), "{durations:?}");

    check_damage_that_stays(&cluster);
    clients.wait_for_paths("after the trouble");
    check_firewall_that_forwards_nothing(&cluster);
    clients.wait_for_paths("without the firewall");
}

/// Waits until the task of `web` on a node gets all its answers from the task of `db` on a1.
fn wait_until_a2_is_avoided(cluster: &Cluster, node: &str) {
    let client = cluster.running_tasks("shop/web").into_iter().find(|task| task.node == node).unwrap();
    let client = Namespace(File::open(format!("/proc/{}/ns/net", client.pid.unwrap())).unwrap());
    let ask = || {
        client
            .run(|| (0..4).map(|_| ask_by_http((resolve("db")?, 80).into())).collect::<io::Result<Vec<_>>>())
    };
    let is_avoided = |names: &io::Result<Vec<_>>| names.as_ref().is_ok_and(|names| *names == ["a1"; 4]);
    let _ = wait_until(&format!("{node} avoids the task on a2"), 60, ask, is_avoided);
}

/// Gives the VNI of a plain network to another link, so that the agent cannot create its tunnel. The network
/// of `db` is intact.
fn check_damage_that_stays(cluster: &Cluster) {
    let host = cluster.agent_host(1);
    let tunnel = read_lines(host, "links | grep '^vx[0-9]'").pop_last().unwrap();
    change(host, &format!("rename_link {tunnel} taken"));
    let cause = format!("cannot create tunnel {tunnel}: File exists");
    wait_for_node(cluster, "a2", |node| node.message.contains(&cause));
    cluster.wait_for_output("get nodes a2", &["troubled"]);
    ["a1", "a2"].into_iter().for_each(|node| wait_until_a2_is_avoided(cluster, node));
    let read = || cluster.read_json(&["get", "nodes", "a1"]).to_string();
    let a1 = wait_until("a1 reports the path", 60, read, |node| node.contains(r#"unreached_nodes":[""#));
    assert!(!a1.contains("do not reach"), "only a2 names the cause: {a1}");
    host.run_ip("link del taken");
    wait_for_node(cluster, "a2", |node| node.message.is_empty());
}

/// The node still answers pings. The chain has the priority of firewalld's.
fn check_firewall_that_forwards_nothing(cluster: &Cluster) {
    let chain = "chain forward { type filter hook forward priority 10; iifname \"vx*\" drop; }";
    change(cluster.agent_host(1), &format!("nft 'table inet other {{ {chain}; }}'"));
    wait_until_a2_is_avoided(cluster, "a1");
    wait_for_node(cluster, "a1", |node| {
        node.message.contains("the firewall of a2 must accept forwarded packets")
    });
    change(cluster.agent_host(1), "nft delete table inet other");
}
