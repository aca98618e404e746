//! Tests the DNS server process: it keeps answering while agents stop and start.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use hickory_resolver::proto::op::{Message, MessageType, OpCode, Query};
use hickory_resolver::proto::rr::{Name, RecordType};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use wharf_agent::network::router::{Router, RouterOptions};
use wharf_agent::network::{AttachOptions, Attachment, Network};
use wharf_model::{Port, Protocol, ids::TaskId};
use wharf_proto::v1::NetworkNews;

use crate::nodes::{networks, web};
use crate::support::traffic::inside;
use crate::support::{in_own_network, run, wait_until};

/// Address of Docker's DNS server.
const DOCKER_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// Name that the DNS server resolves to the node for every container.
pub(crate) const NODE_NAME: &str = "host.wharf.internal";
const TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the network part of an agent with this run directory, and its DNS server.
pub(crate) async fn open(dir: &Path) -> Router {
    let options = RouterOptions {
        name: "wharf0".into(),
        run_dir: dir.to_owned(),
        program: Some(env!("CARGO_BIN_EXE_wharf-agent").into()),
        ..RouterOptions::default()
    };
    let router = Router::open(options).await.unwrap();
    router.start_dns_server(dir.join("resolv.conf")).await;
    router
}

fn encode_query(name: &str) -> Vec<u8> {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(format!("{name}.")).unwrap(), RecordType::A));
    message.to_vec().unwrap()
}

fn describe_answer(answer: &[u8]) -> String {
    let answer = Message::from_vec(answer).unwrap();
    answer
        .answers
        .first()
        .map_or_else(|| answer.metadata.response_code.to_string(), |record| record.data.to_string())
}

/// Sends one query in a datagram and returns the answer.
pub(crate) fn query_udp(server: Ipv4Addr, name: &str, timeout: Duration) -> std::io::Result<String> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_read_timeout(Some(timeout))?;
    socket.connect((server, 53))?;
    socket.send(&encode_query(name))?;
    let mut buffer = [0; 512];
    let length = socket.recv(&mut buffer)?;
    Ok(describe_answer(&buffer[..length]))
}

pub(crate) fn query_tcp(server: Ipv4Addr, name: &str) -> String {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((server, 53)), TIMEOUT).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let query = encode_query(name);
    let length = u16::try_from(query.len()).unwrap().to_be_bytes();
    stream.write_all(&[&length, query.as_slice()].concat()).unwrap();
    let mut length = [0; 2];
    stream.read_exact(&mut length).unwrap();
    let mut answer = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut answer).unwrap();
    describe_answer(&answer)
}

/// Returns the DNS server processes of the agent with this run directory.
fn server_processes(dir: &Path) -> Vec<i32> {
    let directory = dir.join("names").display().to_string();
    let pids = std::fs::read_dir("/proc").unwrap().flatten();
    let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let is_server = |pid: &i32| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).split('\0').any(|word| word == directory)
    };
    pids.filter(is_server).collect()
}

#[test]
fn names_are_resolved_while_agents_stop_and_start() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("resolv.conf"), "").unwrap();
        let mut router = open(dir.path()).await;
        // The service `web` has the virtual IP 10.70.0.5.
        let news = NetworkNews {
            full: true,
            networks: networks(1),
            services: vec![web()],
            ..NetworkNews::default()
        };
        router.apply_update(news).await.unwrap();
        // Names are also resolved in a container that runs a DNS server of its own on port 53.
        let ports = [Port { target: 53, published: Some(53), protocol: Protocol::Udp, ..Port::default() }];
        let attach_options =
            AttachOptions { ports: &ports, networks: &[("shop", None)], ..AttachOptions::default() };
        let container = router.attach(TaskId(1), attach_options).await.unwrap();
        let gateway = router.gateway();
        inside(&container.netns, move || {
            let _container_server = UdpSocket::bind("0.0.0.0:53").unwrap();
            for server in [gateway, DOCKER_RESOLVER] {
                assert_eq!(query_udp(server, "web", TIMEOUT).unwrap(), "10.70.0.5");
                assert_eq!(query_tcp(server, "web"), "10.70.0.5");
            }
        });

        // Agents stop and start. No query is lost, and each agent's data is used.
        let stop = Arc::new(AtomicBool::new(false));
        let answer_count = Arc::new(AtomicUsize::new(0));
        let netns = container.netns.clone();
        let stop_thread = stop.clone();
        let counter = answer_count.clone();
        let query_thread = std::thread::spawn(move || {
            inside(&netns, move || {
                while !stop_thread.load(Ordering::Relaxed) {
                    assert_eq!(query_udp(DOCKER_RESOLVER, "web", TIMEOUT).unwrap(), "10.70.0.5");
                    counter.fetch_add(1, Ordering::Relaxed);
                }
            });
        });
        for id in 2..5 {
            drop(router);
            let previous_count = answer_count.load(Ordering::Relaxed);
            wait_until("answers without an agent", || {
                answer_count.load(Ordering::Relaxed) > previous_count + 10
            })
            .await;
            router = open(dir.path()).await;
            let next = router.attach(TaskId(id), AttachOptions::default()).await.unwrap();
            let name = "host.wharf.internal";
            let answer = inside(&next.netns, move || query_udp(DOCKER_RESOLVER, name, TIMEOUT)).unwrap();
            assert_eq!(answer, gateway.to_string());
            wait_until("the exit of the previous server", || server_processes(dir.path()).len() == 1).await;
        }
        stop.store(true, Ordering::Relaxed);
        query_thread.join().unwrap();

        // The server crashes.
        wait_until("the exit of the previous server", || server_processes(dir.path()).len() == 1).await;
        kill(Pid::from_raw(server_processes(dir.path())[0]), Signal::SIGKILL).unwrap();
        let is_answered = || {
            let result =
                inside(&container.netns, move || query_udp(gateway, "web", Duration::from_millis(100)));
            match result {
                Ok(answer) => answer == "10.70.0.5",
                Err(error) => {
                    assert!(matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::ConnectionRefused));
                    false
                }
            }
        };
        wait_until("answers of a new server", is_answered).await;

        for id in 1..5 {
            router.detach(TaskId(id)).await.unwrap();
        }
        router.remove().await.unwrap();
        wait_until("the exit of the server", || server_processes(dir.path()).is_empty()).await;
    });
}

#[track_caller]
fn assert_resolves(container: &Attachment, gateway: Ipv4Addr) {
    let answers = inside(&container.netns, move || {
        [gateway, DOCKER_RESOLVER]
            .map(|server| [query_udp(server, NODE_NAME, TIMEOUT).unwrap(), query_tcp(server, NODE_NAME)])
    });
    assert_eq!(answers.concat(), vec![gateway.to_string(); 4]);
}

/// Listens on a port of all addresses, as dnsmasq does.
fn occupy_port(port: u16) -> (UdpSocket, TcpListener) {
    (UdpSocket::bind(("0.0.0.0", port)).unwrap(), TcpListener::bind(("0.0.0.0", port)).unwrap())
}

#[test]
fn another_name_server_can_have_port_53_before_and_after_the_agent_starts() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let other_server = occupy_port(53);
        let router = open(dir.path()).await;
        // A container may also publish the port on which the agent's server listens.
        let ports = [Port { target: 53, published: Some(7453), protocol: Protocol::Udp, ..Port::default() }];
        let options = AttachOptions { ports: &ports, ..AttachOptions::default() };
        let container = router.attach(TaskId(1), options).await.unwrap();
        assert_resolves(&container, router.gateway());
        drop(other_server);
        // A process that another test starts has copies of the sockets for a moment.
        wait_until("port 53 is free", || {
            UdpSocket::bind("0.0.0.0:53").is_ok() && TcpListener::bind("0.0.0.0:53").is_ok()
        })
        .await;
        router.detach(TaskId(1)).await.unwrap();
        router.remove().await.unwrap();
    });
}

#[test]
fn a_server_that_cannot_start_is_a_trouble_and_delays_nothing() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let other_program = occupy_port(7453);
        let started = Instant::now();
        let router = open(dir.path()).await;
        for id in 1..5 {
            router.attach(TaskId(id), AttachOptions::default()).await.unwrap();
        }
        assert!(started.elapsed() < Duration::from_secs(20), "each step has waited for the port");
        let trouble = router.find_firewall_or_dns_trouble().unwrap();
        assert!(trouble.contains("10.201.0.1:7453: Address already in use"), "{trouble}");

        drop(other_program);
        tokio::select! {
            () = router.run_maintenance() => {}
            () = wait_until("the server runs", || router.find_firewall_or_dns_trouble().is_none()) => {}
        }
        assert_resolves(&router.attachments()[&TaskId(1)], router.gateway());
        for id in 1..5 {
            router.detach(TaskId(id)).await.unwrap();
        }
        router.remove().await.unwrap();
    });
}

#[test]
fn the_server_uses_port_53_for_a_firewall_and_keeps_it_for_its_clients() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let rules = "iifname \"wh*\" meta l4proto { tcp, udp } th dport 53 accept";
        let chain = format!("chain input {{ type filter hook input priority 0; policy drop; {rules}; }}");
        run("nft", &[&format!("table inet mine {{ {chain}; }}")]);
        let router = open(dir.path()).await;
        assert_eq!(router.find_firewall_or_dns_trouble(), None);
        let container = router.attach(TaskId(1), AttachOptions::default()).await.unwrap();
        assert_resolves(&container, router.gateway());

        // The server is now on the same port as the server of an earlier version. A client such as nginx
        // keeps its socket.
        run("nft", &["delete table inet mine"]);
        let client = inside(&container.netns, || UdpSocket::bind("0.0.0.0:0").unwrap());
        client.connect((DOCKER_RESOLVER, 53)).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        let ask = || client.send(&encode_query(NODE_NAME)).and_then(|_| client.recv(&mut [0; 512])).unwrap();
        ask();
        drop(router);
        let router = open(dir.path()).await;
        wait_until("the exit of the previous server", || server_processes(dir.path()).len() == 1).await;
        ask();
        assert_resolves(&container, router.gateway());
        router.detach(TaskId(1)).await.unwrap();
        router.remove().await.unwrap();
    });
}
