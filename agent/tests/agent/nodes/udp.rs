//! Tests UDP services, whose servers listen on all addresses of their container, and answer from the one that
//! the kernel chooses.

use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{JoinHandle, sleep, spawn};

use wharf_agent::network::address::ipv6_of;
use wharf_model::{Port, Protocol};

use super::ipv6::{add_ipv6_address, networks_with_ipv6};
use super::*;

/// Time after which a server checks whether it has to end, and a client sends its question again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Port that every node publishes.
const PUBLISHED: u16 = 8080;

/// Server on port 80 of a task. It answers each datagram with the client's address.
struct Server {
    /// Number of datagrams from the client port [`SENDER_PORT`].
    heard: Arc<AtomicU64>,
    closed: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Server {
    fn start(at: &Attachment) -> Self {
        let heard = Arc::new(AtomicU64::new(0));
        let closed = Arc::new(AtomicBool::new(false));
        let (ready, wait) = std::sync::mpsc::channel();
        let netns = at.netns.clone();
        let count = heard.clone();
        let is_closed = closed.clone();
        let thread = spawn(move || {
            inside(&netns, move || {
                let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 80)).unwrap();
                socket.set_read_timeout(Some(POLL_INTERVAL)).unwrap();
                ready.send(()).unwrap();
                while !is_closed.load(Ordering::Relaxed) {
                    let Ok((_, client)) = socket.recv_from(&mut [0; 9]) else { continue };
                    count.fetch_add(u64::from(client.port() == SENDER_PORT), Ordering::Relaxed);
                    let _ = socket.send_to(client.ip().to_canonical().to_string().as_bytes(), client);
                }
            });
        });
        wait.recv().unwrap();
        Server { heard, closed, thread }
    }

    async fn wait_for_sender(&self) {
        wait_until("datagrams of the sender", || self.heard.load(Ordering::Relaxed) > 3).await;
    }

    /// Ends the server: a network namespace exists as long as a thread is in it.
    fn close(self) {
        self.closed.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
    }
}

/// Source port of [`Sender`].
const SENDER_PORT: u16 = 45_140;

/// Client that sends datagrams from one port all the time, and reads no answers.
struct Sender {
    closed: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Sender {
    fn start(from: &Host, to: Vec<SocketAddr>) -> Self {
        let closed = Arc::new(AtomicBool::new(false));
        let path = from.path();
        let is_closed = closed.clone();
        let thread = spawn(move || {
            inside(Path::new(&path), move || {
                // A process that this test has just started holds copies of the previous sender's socket
                // until it calls exec.
                let bind = || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, SENDER_PORT));
                let socket = std::iter::repeat_with(bind).find_map(Result::ok).unwrap();
                while !is_closed.load(Ordering::Relaxed) {
                    for address in &to {
                        let mapped = match address.ip() {
                            IpAddr::V4(address) => address.to_ipv6_mapped(),
                            IpAddr::V6(address) => address,
                        };
                        // While nothing listens, this returns the errors of earlier datagrams.
                        let _ = socket.send_to(b"!", (mapped, address.port()));
                    }
                    sleep(Duration::from_millis(10));
                }
            });
        });
        Sender { closed, thread }
    }

    fn close(self) {
        self.closed.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
    }
}

/// Sends datagrams to a [`Server`] until it answers. Returns the client's address that it has seen.
fn ask(server: SocketAddr) -> String {
    let any: IpAddr =
        if server.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).unwrap();
    // A connected socket gets only answers from the address that it sends to.
    socket.connect(server).unwrap();
    socket.set_read_timeout(Some(POLL_INTERVAL)).unwrap();
    for _ in 0..30 {
        let _ = socket.send(b"?");
        let mut answer = [0; 99];
        if let Ok(length) = socket.recv(&mut answer) {
            return String::from_utf8_lossy(&answer[..length]).into_owned();
        }
    }
    "no answer".to_owned()
}

/// Returns the service [`web`] with a UDP port.
fn udp_service() -> ServiceEndpoint {
    let port = IngressPort { published: PUBLISHED.into(), target: 80, protocol: "udp".to_owned() };
    ServiceEndpoint { ports: vec![port], ..web() }
}

async fn announce(nodes: [(&Host, &Arc<Router>); 2], task: TaskEndpoint) {
    let tasks = vec![TaskEndpoint { ipv6: true, ..task }];
    let update = NetworkNews { services: vec![udp_service()], tasks, ..Default::default() };
    for (host, router) in nodes {
        host.apply_update(router, update.clone()).await;
    }
}

#[test]
fn udp_servers_are_reached_like_tcp_servers() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        create_lan();
        let [(a, router_a), (b, router_b)] = create_nodes(dir.path(), networks_with_ipv6).await;
        let client = Host::new(9);
        let [a_ipv6, b_ipv6] = [&a, &b].map(add_ipv6_address);
        let client_ipv6 = add_ipv6_address(&client);
        let near = b.attach(&router_b, 1, &["shop"]).await;
        // Its first network, from which it answers other machines, is not the network of the service's
        // virtual IP.
        let server_task = b.attach(&router_b, 2, &["other", "shop", "ingress"]).await;
        let far = a.attach(&router_a, 3, &["shop"]).await;
        let stranger = a.attach(&router_a, 4, &["other"]).await;
        announce([(&a, &router_a), (&b, &router_b)], endpoint(2, 2, &server_task)).await;
        let server = Server::start(&server_task);

        // Other machines reach the published port of each node, and the server sees their address.
        let nodes = [IpAddr::from(a.address()), b.address().into(), a_ipv6.into(), b_ipv6.into()];
        let nodes = nodes.map(|address| SocketAddr::from((address, PUBLISHED)));
        for node in nodes {
            let own = if node.is_ipv6() { client_ipv6.to_string() } else { client.address().to_string() };
            assert_eq!(client.inside(move || ask(node)), own, "{node}");
        }
        // So do containers, and the nodes themselves.
        let loopback: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        for node in nodes {
            for task in [&near, &far, &server_task] {
                assert_ne!(inside(&task.netns, move || ask(node)), "no answer", "{} to {node}", task.address);
            }
            if !node.is_ipv6() {
                assert_ne!(inside(&stranger.netns, move || ask(node)), "no answer", "{node}");
            }
            for host in [&a, &b] {
                assert_ne!(host.inside(move || ask(node)), "no answer", "{} to {node}", host.number);
            }
        }
        for address in loopback.map(|address| SocketAddr::from((address, PUBLISHED))) {
            for host in [&a, &b] {
                assert_ne!(host.inside(move || ask(address)), "no answer", "{} to {address}", host.number);
            }
        }
        // Containers reach the service by its virtual IP, also the server itself, and the server sees their
        // address.
        for service in [IpAddr::from(SERVICE_IP), ipv6_of(SERVICE_IP).into()] {
            let service = SocketAddr::from((service, 80));
            for task in [&near, &far] {
                let own = if service.is_ipv6() {
                    task.ipv6_address().unwrap().to_string()
                } else {
                    task.address.to_string()
                };
                assert_eq!(inside(&task.netns, move || ask(service)), own, "{service}");
            }
            assert_ne!(inside(&server_task.netns, move || ask(service)), "no answer", "{service}");
            assert_ne!(a.inside(move || ask(service)), "no answer", "{service}");
        }

        server.close();
        remove_all([(&a, router_a, &[3, 4]), (&b, router_b, &[1, 2])]).await;
        [a, b, client].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}

#[test]
fn a_udp_client_that_never_pauses_reaches_the_next_task() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        create_lan();
        let [(a, router_a), (b, router_b)] = create_nodes(dir.path(), networks_with_ipv6).await;
        let client = Host::new(9);
        let ([a_ipv6, b_ipv6], _) = ([&a, &b].map(add_ipv6_address), add_ipv6_address(&client));
        let nodes = [IpAddr::from(a.address()), b.address().into(), a_ipv6.into(), b_ipv6.into()];
        // Each round, the sender uses one address, so that the server is only heard through this one.
        let mut task = 1;
        for node in nodes {
            let sender = Sender::start(&client, vec![(node, PUBLISHED).into()]);
            for _ in 0..2 {
                task += 1;
                let attached = b.attach(&router_b, task, &["shop", "ingress"]).await;
                announce([(&a, &router_a), (&b, &router_b)], endpoint(task, 2, &attached)).await;
                let server = Server::start(&attached);
                server.wait_for_sender().await;
                server.close();
                let gone_tasks = vec![TaskId(task).to_string()];
                for (host, router) in [(&a, &router_a), (&b, &router_b)] {
                    let update = NetworkNews { gone_tasks: gone_tasks.clone(), ..Default::default() };
                    host.apply_update(router, update).await;
                }
                let router = router_b.clone();
                b.runtime.spawn(async move { router.detach(TaskId(task)).await }).await.unwrap().unwrap();
                // The sender now gets a conntrack entry that leads to no task.
                sleep(POLL_INTERVAL);
            }
            sender.close();
        }

        // The same applies to ports of a single node, as the ports of `docker run`.
        let sender = Sender::start(&client, vec![(b.address(), 8081).into()]);
        for task in [20, 21] {
            sleep(POLL_INTERVAL);
            let router = router_b.clone();
            let attached = b.runtime.spawn(async move {
                let ports =
                    [Port { target: 80, published: Some(8081), protocol: Protocol::Udp, ..Port::default() }];
                router.attach(TaskId(task), AttachOptions { ports: &ports, ..AttachOptions::default() }).await
            });
            let server = Server::start(&attached.await.unwrap().unwrap());
            server.wait_for_sender().await;
            server.close();
            let router = router_b.clone();
            b.runtime.spawn(async move { router.detach(TaskId(task)).await }).await.unwrap().unwrap();
        }
        sender.close();

        remove_all([(&a, router_a, &[]), (&b, router_b, &[])]).await;
        [a, b, client].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}
