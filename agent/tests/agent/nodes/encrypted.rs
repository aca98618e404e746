//! Tests encrypted networks between nodes: what is visible on the wire, and that traffic continues while
//! keys, agents and the encryption process are replaced.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::Duration;

use nix::sys::socket::sockopt::RcvBufForce;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket};
use wharf_agent::network::wireguard::Keys;

use super::{
    Attachment, FAILURE_TIMEOUT, Host, NODE_A_IP, Network, NetworkNews, NodeNetwork, Router, RouterOptions,
    SERVICE_IP, client_address_seen_by, create_lan, create_nodes, endpoint, in_own_network, inside, networks,
    read_answer, remove_all, run, serve_connections, wait_until, web,
};

/// Returns the networks as the controllers describe them, where `shop` is encrypted and the other node has
/// these keys.
fn encrypted_networks(node_number: u8, keys: Option<Keys>) -> Vec<NodeNetwork> {
    let mut networks = networks(node_number);
    networks[0].encrypted = true;
    // The nodes of these tests have the numbers 1 and 2.
    let other = networks[0].peers.iter_mut().find(|peer| peer.node == (3 - node_number).to_string());
    other.unwrap().wireguard_key = keys.map(|keys| keys.to_string()).unwrap_or_default();
    networks
}

/// Sends each of two nodes the keys of the other node, as the controllers do.
async fn share_keys(nodes: [(&Host, &Arc<Router>); 2]) {
    for ((host, router), (_, other)) in [(nodes[0], nodes[1]), (nodes[1], nodes[0])] {
        let mut key = other.public_keys().unwrap();
        let key = *key.wait_for(Option::is_some).await.unwrap();
        host.apply_update(
            router,
            NetworkNews { networks: encrypted_networks(host.number, key), ..Default::default() },
        )
        .await;
    }
}

/// Records all packets between the nodes: their local network is a bridge in the test's own namespace.
struct PacketCapture(Arc<Mutex<Vec<u8>>>);

impl PacketCapture {
    fn start() -> Self {
        let all = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll);
        let all = all.unwrap();
        // The buffer must hold everything that is sent here: packets that do not fit are lost.
        setsockopt(&all, RcvBufForce, &(64 << 20)).unwrap();
        let mut frames = File::from(all);
        let seen = Arc::new(Mutex::new(Vec::new()));
        let to = Arc::downgrade(&seen);
        spawn(move || {
            let mut frame = [0; 1 << 16];
            while let Ok(length) = frames.read(&mut frame)
                && let Some(seen) = to.upgrade()
            {
                seen.lock().unwrap().extend(&frame[..length]);
            }
        });
        PacketCapture(seen)
    }

    fn contains(&self, text: &str) -> bool {
        self.0.lock().unwrap().windows(text.len()).any(|window| window == text.as_bytes())
    }
}

/// Connection that exchanges data all the time.
struct Connection {
    answers: Arc<AtomicU64>,
    closed: Arc<AtomicBool>,
    client: JoinHandle<()>,
    server: JoinHandle<()>,
}

impl Connection {
    /// Connects the task `from` to the task `to`. The client sends one byte after another, and the server
    /// returns them.
    fn open(from: &Attachment, to: &Attachment) -> Self {
        let answers = Arc::new(AtomicU64::new(0));
        let closed = Arc::new(AtomicBool::new(false));
        let address = SocketAddr::from((to.address, 90));
        let (ready, wait) = mpsc::channel();
        let netns = to.netns.clone();
        let server = spawn(move || {
            inside(&netns, move || {
                let listener = TcpListener::bind(address).unwrap();
                ready.send(()).unwrap();
                let (mut stream, _) = listener.accept().unwrap();
                std::io::copy(&mut stream.try_clone().unwrap(), &mut stream).unwrap();
            });
        });
        wait.recv().unwrap();
        let netns = from.netns.clone();
        let count = answers.clone();
        let is_closed = closed.clone();
        let client = spawn(move || {
            inside(&netns, move || {
                let mut stream = TcpStream::connect(address).unwrap();
                stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
                while !is_closed.load(Ordering::Relaxed) {
                    stream.write_all(b"!").unwrap();
                    stream.read_exact(&mut [0]).unwrap();
                    count.fetch_add(1, Ordering::Relaxed);
                    sleep(Duration::from_millis(1));
                }
            });
        });
        Connection { answers, closed, client, server }
    }

    async fn check_traffic(&self) {
        let now = self.answers.load(Ordering::Relaxed);
        wait_until("answers", || self.answers.load(Ordering::Relaxed) > now + 20).await;
    }

    /// Closes the connection on both sides: a namespace exists as long as a thread is in it.
    fn close(self) {
        self.closed.store(true, Ordering::Relaxed);
        self.client.join().unwrap();
        self.server.join().unwrap();
    }
}

#[test]
fn traffic_of_an_encrypted_network_is_not_readable() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        create_lan();
        let capture = PacketCapture::start();
        let [(a, router_a), (b, router_b)] =
            create_nodes(dir.path(), |node_number| encrypted_networks(node_number, None)).await;
        let client_task = a.attach(&router_a, 1, &["shop"]).await;
        let web_task = b.attach(&router_b, 2, &["shop"]).await;
        let plain_client_task = a.attach(&router_a, 3, &["other"]).await;
        let plain_web_task = b.attach(&router_b, 4, &["other"]).await;

        // The other node is unreachable until its key is known: packets are never sent unencrypted.
        let task = SocketAddr::from((web_task.address, 80));
        serve_connections(&web_task, 80, 3);
        assert!(inside(&client_task.netns, move || read_answer(task, FAILURE_TIMEOUT)).is_err());
        share_keys([(&a, &router_a), (&b, &router_b)]).await;
        let update = NetworkNews {
            services: vec![web()],
            tasks: vec![endpoint(2, 2, &web_task)],
            ..Default::default()
        };
        for (host, router) in [(&a, &router_a), (&b, &router_b)] {
            host.apply_update(router, update.clone()).await;
        }
        // The task is reached by its own address, by the address of the service, and from the node. Its
        // client has the address 10.70.10.2 in the network `shop`.
        let service = SocketAddr::from((SERVICE_IP, 80));
        assert_eq!(inside(&client_task.netns, move || client_address_seen_by(task)), "10.70.10.2");
        assert_eq!(inside(&client_task.netns, move || client_address_seen_by(service)), "10.70.10.2");
        assert_eq!(a.inside(move || client_address_seen_by(service)), NODE_A_IP.to_string());
        serve_connections(&web_task, 81, 1);
        let task = SocketAddr::from((web_task.address, 81));
        // Tasks in another network cannot connect.
        assert!(inside(&plain_client_task.netns, move || read_answer(task, FAILURE_TIMEOUT)).is_err());
        assert_eq!(inside(&client_task.netns, move || client_address_seen_by(task)), "10.70.10.2");
        // A long text is sent in packets of the maximum size.
        let long = "wharf".repeat(100_000);
        assert_eq!(transfer(&client_task, &web_task, long.clone()), long);

        // In a network without encryption, the same traffic is readable.
        serve_connections(&plain_web_task, 80, 1);
        let task = SocketAddr::from((plain_web_task.address, 80));
        assert_eq!(inside(&plain_client_task.netns, move || client_address_seen_by(task)), "10.72.10.2");
        // Servers answer with the client's address as text, which the capture contains only if it was not
        // encrypted.
        wait_until("unencrypted traffic", || capture.contains("10.72.10.2")).await;
        assert!(!capture.contains("10.70.10") && !capture.contains("wharfwharf"));

        remove_all([(&a, router_a, &[1, 3]), (&b, router_b, &[2, 4])]).await;
        [a, b].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}

/// Sends a text from the task `at` to a client in the task `from`. Returns the text that the client receives.
fn transfer(from: &Attachment, at: &Attachment, text: String) -> String {
    let address = SocketAddr::from((at.address, 82));
    let (ready, wait) = mpsc::channel();
    let netns = at.netns.clone();
    spawn(move || {
        inside(&netns, move || {
            let listener = TcpListener::bind(address).unwrap();
            ready.send(()).unwrap();
            listener.accept().unwrap().0.write_all(text.as_bytes()).unwrap();
        });
    });
    wait.recv().unwrap();
    inside(&from.netns, move || read_answer(address, Duration::from_secs(10))).unwrap()
}

fn start_maintenance(host: &Host, router: &Arc<Router>) -> tokio::task::JoinHandle<()> {
    let router = router.clone();
    host.runtime.spawn(async move { router.run_maintenance().await })
}

async fn cancel(maintenance: tokio::task::JoinHandle<()>) {
    maintenance.abort();
    assert!(maintenance.await.unwrap_err().is_cancelled());
}

#[test]
fn traffic_continues_while_keys_and_agents_are_replaced() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        create_lan();
        let [(a, router_a), (b, router_b)] =
            create_nodes(dir.path(), |node_number| encrypted_networks(node_number, None)).await;
        let client_task = a.attach(&router_a, 1, &["shop"]).await;
        let server_task = b.attach(&router_b, 2, &["shop"]).await;
        share_keys([(&a, &router_a), (&b, &router_b)]).await;
        let connection = Connection::open(&client_task, &server_task);
        connection.check_traffic().await;

        // The next agent finds that the key is too old, and replaces it as soon as it can report the new one.
        let old = *router_a.public_keys().unwrap().borrow();
        drop(router_a);
        connection.check_traffic().await;
        let router_a = a
            .open_router_with(RouterOptions { key_lifetime: Some(Duration::ZERO), ..a.options(dir.path()) })
            .await;
        router_a.set_connected(true);
        let maintenance = start_maintenance(&a, &router_a);
        router_a.public_keys().unwrap().wait_for(|keys| *keys != old).await.unwrap();
        cancel(maintenance).await;
        connection.check_traffic().await;
        share_keys([(&a, &router_a), (&b, &router_b)]).await;
        connection.check_traffic().await;

        // The encryption on the other node stops and starts again with another key.
        let mut key = router_b.public_keys().unwrap();
        key.mark_unchanged();
        let maintenance = start_maintenance(&b, &router_b);
        b.inside(|| run("ip", &["link", "delete", "wharf-wg"]));
        key.changed().await.unwrap();
        share_keys([(&a, &router_a), (&b, &router_b)]).await;
        connection.check_traffic().await;
        connection.close();
        cancel(maintenance).await;

        remove_all([(&a, router_a, &[1]), (&b, router_b, &[2])]).await;
        [a, b].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}
