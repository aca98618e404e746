//! Tests networks between two nodes and a client with real traffic. Each of them has a network namespace of
//! its own.

mod changes;
mod encrypted;
mod ipv6;
mod moving;
mod refusals;
mod routing_rules;
mod sites;
mod udp;

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use tokio::io::AsyncReadExt;
use tokio::net::TcpSocket;
use tokio::time::timeout;
use wharf_agent::network::router::{Router, RouterOptions};
use wharf_agent::network::{AttachOptions, Attachment, Network};
use wharf_model::ids::{NodeId, TaskId};
use wharf_proto::v1::{
    IngressPort, NetworkNews, NetworkPeer, NodeNetwork, ServiceEndpoint, ServiceNetwork, TaskEndpoint,
};

use crate::support::traffic::{client_address_seen_by, inside, read_answer, serve_connections};
use crate::support::{in_own_network, run, wait_until};

/// Address of the service [`web`].
const SERVICE_IP: Ipv4Addr = Ipv4Addr::new(10, 70, 0, 5);
/// Address of the first node itself in the network `shop`.
const NODE_A_IP: Ipv4Addr = Ipv4Addr::new(10, 70, 10, 0);
/// Timeout for connections that must fail.
const FAILURE_TIMEOUT: Duration = Duration::from_millis(300);

/// Machine in a local network. The test's own network namespace contains the switch.
struct Host {
    number: u8,
    netns: File,
    runtime: tokio::runtime::Runtime,
}

impl Host {
    /// Creates a machine with the address `192.168.7.NUMBER`.
    fn new(number: u8) -> Self {
        let created = std::thread::spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            let netns = File::open("/proc/thread-self/ns/net").unwrap();
            // The runtime's threads inherit the namespace of this thread.
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
            (netns, runtime)
        });
        let (netns, runtime) = created.join().unwrap();
        let host = Host { number, netns, runtime };
        let link = format!("host{number}");
        let path = host.path();
        run("ip", &["link", "add", &link, "type", "veth", "peer", "name", "eth0", "netns", &path]);
        run("ip", &["link", "set", &link, "master", "lan", "up"]);
        let address = format!("{}/24", host.address());
        host.inside(move || {
            run("ip", &["addr", "add", &address, "dev", "eth0"]);
            run("ip", &["link", "set", "eth0", "up"]);
            run("ip", &["link", "set", "lo", "up"]);
        });
        host
    }

    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.netns.as_raw_fd())
    }

    fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(192, 168, 7, self.number)
    }

    fn inside<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        inside(Path::new(&self.path()), work)
    }

    fn node(&self) -> NodeId {
        NodeId(u64::from(self.number))
    }

    fn options(&self, dir: &Path) -> RouterOptions {
        RouterOptions {
            name: "wharf0".into(),
            run_dir: dir.join(self.number.to_string()),
            node: Some(self.node()),
            node_address: Some(self.address()),
            guarded_ports: vec![7400],
            program: Some(env!("CARGO_BIN_EXE_wharf-agent").into()),
            ..RouterOptions::default()
        }
    }

    async fn open_router(&self, dir: &Path) -> Arc<Router> {
        self.open_router_with(self.options(dir)).await
    }

    async fn open_router_with(&self, options: RouterOptions) -> Arc<Router> {
        self.runtime.spawn(Router::open(options)).await.unwrap().map(Arc::new).unwrap()
    }

    async fn attach(&self, router: &Arc<Router>, task: u64, networks: &'static [&'static str]) -> Attachment {
        let router = router.clone();
        let attached = self.runtime.spawn(async move {
            let networks: Vec<_> = networks.iter().map(|name| (*name, None)).collect();
            router
                .attach(TaskId(task), AttachOptions { networks: &networks, ..AttachOptions::default() })
                .await
        });
        attached.await.unwrap().unwrap()
    }

    /// Sets the networks of a running task.
    async fn reconnect(
        &self,
        router: &Arc<Router>,
        task: u64,
        networks: &'static [&'static str],
    ) -> Attachment {
        let router = router.clone();
        let connected = self.runtime.spawn(async move {
            let networks: Vec<_> = networks.iter().map(|name| (*name, None)).collect();
            router.set_networks(TaskId(task), &networks).await
        });
        connected.await.unwrap().unwrap()
    }

    async fn apply_update(&self, router: &Arc<Router>, update: NetworkNews) {
        let router = router.clone();
        self.runtime.spawn(async move { router.apply_update(update).await }).await.unwrap().unwrap();
    }
}

/// Returns the networks as the controllers describe them to one of three nodes. In each network, node N has
/// the subnet `10.NETWORK.(N+9).0/24`, whose first address belongs to the node itself.
pub fn networks(node_number: u8) -> Vec<NodeNetwork> {
    let part = |network: u8, node: u8| format!("10.{network}.{}.0/24", node + 9);
    let peer = |network: u8, node: u8| NetworkPeer {
        node: node.to_string(),
        address: format!("192.168.7.{node}"),
        addresses: vec![format!("172.31.0.{node}")],
        subnet: part(network, node),
        ..Default::default()
    };
    let network = |vni: u32, name: &str, network: u8| NodeNetwork {
        vni,
        name: name.to_owned(),
        driver: "overlay".to_owned(),
        subnet: format!("10.{network}.0.0/18"),
        own: part(network, node_number),
        peers: (1..=3).filter(|node| *node != node_number).map(|node| peer(network, node)).collect(),
        ..Default::default()
    };
    vec![network(4096, "shop", 70), network(4097, "ingress", 71), network(4098, "other", 72)]
}

/// Returns the service `web`, which has the id 9. All nodes publish port 80 of its tasks as port 8080.
pub fn web() -> ServiceEndpoint {
    ServiceEndpoint {
        id: "9".to_owned(),
        stack: "shop".to_owned(),
        name: "web".to_owned(),
        networks: vec![ServiceNetwork { vni: 4096, address: SERVICE_IP.to_string(), aliases: Vec::new() }],
        ports: vec![IngressPort { published: 8080, target: 80, protocol: "tcp".to_owned() }],
        ..Default::default()
    }
}

/// Returns a task of the service [`web`], as the controllers report it.
pub fn endpoint(task: u64, node: u8, attached: &Attachment) -> TaskEndpoint {
    TaskEndpoint {
        id: TaskId(task).to_string(),
        service: "9".to_owned(),
        node: node.to_string(),
        slot: 1,
        hostname: format!("web-{task}"),
        addresses: attached.addresses.iter().map(|(vni, address)| (*vni, address.to_string())).collect(),
        ..Default::default()
    }
}

fn create_lan() {
    run("ip", &["link", "add", "lan", "type", "bridge"]);
    run("ip", &["link", "set", "lan", "up"]);
}

/// Creates nodes with these networks, numbered from 1.
async fn create_nodes<const N: usize>(
    dir: &Path,
    networks: impl Fn(u8) -> Vec<NodeNetwork>,
) -> [(Host, Arc<Router>); N] {
    let mut nodes = Vec::new();
    for number in (1..).take(N) {
        let host = Host::new(number);
        let router = host.open_router(dir).await;
        let update = NetworkNews { full: true, networks: networks(number), ..Default::default() };
        host.apply_update(&router, update).await;
        nodes.push((host, router));
    }
    nodes.try_into().ok().unwrap()
}

/// Removes everything from the nodes and checks that nothing remains. Each node is given with the ids of its
/// tasks.
async fn remove_all(nodes: [(&Host, Arc<Router>, &'static [u64]); 2]) {
    for (host, router, tasks) in nodes {
        let ended = host.runtime.spawn(async move {
            for task in tasks {
                router.detach(TaskId(*task)).await.unwrap();
            }
            router.apply_update(NetworkNews { full: true, ..Default::default() }).await.unwrap();
            router.remove().await.unwrap();
        });
        ended.await.unwrap();
        let left = || host.inside(|| run("ip", &["-o", "link"]).lines().count());
        wait_until("only eth0 and lo are left", || left() == 2).await;
        let left = |kind| run("ip", &[kind, "rule"]) + &run("ip", &[kind, "route"]);
        let text = host.inside(move || left("-4") + &left("-6") + &run("nft", &["list", "tables"]));
        // Parts of the agent's addresses, rules and names.
        assert!(!["10.7", "fd77:", "fwmark", "nop", "wharf"].iter().any(|one| text.contains(one)), "{text}");
    }
}

/// Creates two nodes. Returns them with a client's task 1 on the first, and task 2 of the service [`web`] on
/// the second.
async fn create_shop(dir: &Path) -> ([(Host, Arc<Router>); 2], Attachment, Attachment) {
    create_lan();
    let [(a, router_a), (b, router_b)] = create_nodes(dir, networks).await;
    let client_task = a.attach(&router_a, 1, &["shop"]).await;
    let web_task = b.attach(&router_b, 2, &["shop", "ingress"]).await;
    assert_eq!(
        (client_task.address, web_task.address),
        ("10.70.10.2".parse().unwrap(), "10.70.11.2".parse().unwrap())
    );

    let update =
        NetworkNews { services: vec![web()], tasks: vec![endpoint(2, 2, &web_task)], ..Default::default() };
    for (host, router) in [(&a, &router_a), (&b, &router_b)] {
        host.apply_update(router, update.clone()).await;
    }
    ([(a, router_a), (b, router_b)], client_task, web_task)
}

#[test]
fn tasks_on_other_nodes_see_the_clients_address() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let ([(a, router_a), (b, router_b)], client_task, web_task) = create_shop(dir.path()).await;
        let client = Host::new(9);
        serve_connections(&web_task, 80, 10);
        let service = SocketAddr::from((SERVICE_IP, 80));
        let task = SocketAddr::from((web_task.address, 80));
        // A container reaches the task by the address of the task and by the address of the service. The task
        // also reaches itself by the address of the service, and then sees the address of its node.
        assert_eq!(
            inside(&client_task.netns, move || client_address_seen_by(task)),
            client_task.address.to_string()
        );
        assert_eq!(
            inside(&client_task.netns, move || client_address_seen_by(service)),
            client_task.address.to_string()
        );
        assert_eq!(
            inside(&web_task.netns, move || client_address_seen_by(service)),
            router_b.gateway().to_string()
        );
        // The node itself reaches the service. Its own address in each network is the first one of its
        // subnet.
        assert_eq!(a.inside(move || client_address_seen_by(service)), NODE_A_IP.to_string());
        // External clients reach the service through the published port of either node.
        for address in [a.address(), b.address()] {
            let port = SocketAddr::from((address, 8080));
            assert_eq!(client.inside(move || client_address_seen_by(port)), client.address().to_string());
        }
        // The task and its own node reach the published port of the other node. The task then sees the
        // address of that other node in the network `ingress`.
        let port = SocketAddr::from((a.address(), 8080));
        assert_eq!(inside(&web_task.netns, move || client_address_seen_by(port)), "10.71.10.0");
        assert_eq!(b.inside(move || client_address_seen_by(port)), "10.71.10.0");
        // The same holds for connections from another address of the task's node.
        a.inside(|| run("ip", &["route", "add", "172.31.0.2", "dev", "eth0"]));
        b.inside(|| {
            run("ip", &["addr", "add", "172.31.0.2/32", "dev", "eth0"]);
            run("ip", &["route", "add", "192.168.7.1", "dev", "eth0", "src", "172.31.0.2"]);
        });
        assert_eq!(b.inside(move || client_address_seen_by(port)), "10.71.10.0");
        b.inside(|| run("ip", &["route", "del", "192.168.7.1", "dev", "eth0"]));
        // A node reaches the published port through its loopback address.
        let port = SocketAddr::from((Ipv4Addr::LOCALHOST, 8080));
        assert_eq!(a.inside(move || client_address_seen_by(port)), "10.71.10.0");

        remove_all([(&a, router_a, &[1]), (&b, router_b, &[2])]).await;
        [a, b, client].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}

#[test]
fn only_members_of_a_network_reach_its_tasks() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let ([(a, router_a), (b, router_b)], client_task, web_task) = create_shop(dir.path()).await;
        let client = Host::new(9);
        let isolated_task = a.attach(&router_a, 3, &["other"]).await;
        serve_connections(&web_task, 80, 1);
        let service = SocketAddr::from((SERVICE_IP, 80));
        assert_eq!(
            inside(&client_task.netns, move || client_address_seen_by(service)),
            client_task.address.to_string()
        );

        // Containers in other networks and external clients reach neither the task nor the service.
        serve_connections(&web_task, 81, 1);
        let task = SocketAddr::from((web_task.address, 81));
        for to in [task, service] {
            assert!(inside(&isolated_task.netns, move || read_answer(to, FAILURE_TIMEOUT)).is_err(), "{to}");
        }
        let route = format!("via {} dev eth0", a.address());
        client.inside(move || {
            let route: Vec<&str> = route.split(' ').collect();
            run("ip", &[&["route", "add", "10.70.0.0/18"], route.as_slice()].concat());
            assert!(read_answer(task, FAILURE_TIMEOUT).is_err());
        });
        // A container with a forged source address reaches nothing.
        inside(&client_task.netns, move || {
            run("ip", &["addr", "add", "10.70.10.77/32", "dev", "eth0"]);
            run(
                "ip",
                &["route", "replace", "default", "via", "10.201.0.1", "dev", "eth0", "src", "10.70.10.77"],
            );
            assert!(read_answer(task, FAILURE_TIMEOUT).is_err());
            run(
                "ip",
                &["route", "replace", "default", "via", "10.201.0.1", "dev", "eth0", "src", "10.70.10.2"],
            );
            assert_eq!(client_address_seen_by(task), "10.70.10.2");
        });
        // Containers cannot reach the controllers' port on the node.
        let node = a.address();
        let controller = a.inside(move || TcpListener::bind((node, 7400)).unwrap());
        let port = SocketAddr::from((node, 7400));
        assert!(inside(&client_task.netns, move || read_answer(port, FAILURE_TIMEOUT)).is_err());
        drop(controller);

        remove_all([(&a, router_a, &[1, 3]), (&b, router_b, &[2])]).await;
        [a, b, client].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}

#[test]
fn a_gone_task_is_reached_only_by_its_own_address_also_with_a_later_agent() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let ([(a, router_a), (b, router_b)], client_task, web_task) = create_shop(dir.path()).await;
        serve_connections(&web_task, 80, 2);
        let service = SocketAddr::from((SERVICE_IP, 80));
        assert_eq!(
            inside(&client_task.netns, move || client_address_seen_by(service)),
            client_task.address.to_string()
        );

        // A task that the controllers no longer report gets no new connections.
        a.apply_update(&router_a, NetworkNews { gone_tasks: vec!["2".to_owned()], ..Default::default() })
            .await;
        assert!(inside(&client_task.netns, move || read_answer(service, FAILURE_TIMEOUT)).is_err());

        // A later agent takes over the networks, and removes everything in the end.
        drop(router_a);
        let router_a = a.open_router(dir.path()).await;
        let task = SocketAddr::from((web_task.address, 80));
        assert_eq!(
            inside(&client_task.netns, move || client_address_seen_by(task)),
            client_task.address.to_string()
        );
        remove_all([(&a, router_a, &[1]), (&b, router_b, &[2])]).await;
        [a, b].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}

#[test]
fn a_client_may_use_one_source_port_through_several_nodes() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        create_lan();
        let all: [_; 3] = create_nodes(dir.path(), networks).await;
        let client = Host::new(9);
        let (host, router) = &all[2];
        let task = host.attach(router, 5, &["shop", "ingress"]).await;
        for (host, router) in &all {
            let tasks = vec![endpoint(5, 3, &task)];
            host.apply_update(router, NetworkNews { services: vec![web()], tasks, ..Default::default() })
                .await;
        }
        serve_connections(&task, 80, all.len());
        // The task sees the same address and port for all three connections, which are open at the same time.
        let ports = all.each_ref().map(|(host, _)| SocketAddr::from((host.address(), 8080)));
        let answers = client.runtime.spawn(async move {
            let mut streams = Vec::new();
            for port in ports {
                let socket = TcpSocket::new_v4().unwrap();
                socket.set_reuseaddr(true).unwrap();
                socket.bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 40_000))).unwrap();
                streams.push(timeout(Duration::from_secs(10), socket.connect(port)).await.unwrap().unwrap());
            }
            let mut answers = Vec::new();
            for mut stream in streams {
                let mut text = String::new();
                timeout(Duration::from_secs(10), stream.read_to_string(&mut text)).await.unwrap().unwrap();
                answers.push(text);
            }
            answers
        });
        assert_eq!(answers.await.unwrap(), vec![client.address().to_string(); 3]);
        let router = router.clone();
        host.runtime.spawn(async move { router.detach(TaskId(5)).await }).await.unwrap().unwrap();
        all.into_iter()
            .map(|(host, _)| host)
            .chain([client])
            .for_each(|host| host.runtime.shutdown_background());
    });
}

#[test]
fn a_task_joins_and_leaves_networks_while_it_runs() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        create_lan();
        let [(a, router_a), (b, router_b)] = create_nodes(dir.path(), networks).await;
        let shop_task = a.attach(&router_a, 1, &["shop"]).await;
        let plain_task = a.attach(&router_a, 3, &[]).await;
        let server_task = b.attach(&router_b, 2, &["other"]).await;
        serve_connections(&server_task, 80, 3);
        let server_address = SocketAddr::from((server_task.address, 80));
        let reaches = move |from: &Attachment| {
            inside(&from.netns, move || read_answer(server_address, FAILURE_TIMEOUT)).ok()
        };
        let seen_address =
            move |from: &Attachment| inside(&from.netns, move || client_address_seen_by(server_address));
        assert_eq!((reaches(&shop_task), reaches(&plain_task)), (None, None));
        assert_eq!(a.reconnect(&router_a, 1, &["shop"]).await, shop_task, "nothing changes");

        // The tasks get an address in the new network and keep the others.
        let joined = a.reconnect(&router_a, 1, &["other", "shop"]).await;
        assert_eq!((joined.address, joined.addresses.len()), (shop_task.address, 2));
        assert_eq!(seen_address(&shop_task), joined.addresses[&4098].to_string());
        let mixed = a.reconnect(&router_a, 3, &["other"]).await;
        assert_eq!(mixed.address, plain_task.address);
        assert_eq!(seen_address(&plain_task), mixed.addresses[&4098].to_string());
        serve_connections(&joined, 81, 1);
        let joined_address = SocketAddr::from((joined.addresses[&4098], 81));
        assert_eq!(
            inside(&server_task.netns, move || client_address_seen_by(joined_address)),
            server_task.address.to_string()
        );

        // A later agent restores the networks. After the task has left its first network, it uses its address
        // in the other network.
        drop(router_a);
        let router_a = a.open_router(dir.path()).await;
        assert_eq!(router_a.attachments()[&TaskId(1)], joined);
        let moved = a.reconnect(&router_a, 1, &["other"]).await;
        assert_eq!((moved.address, moved.addresses.len()), (joined.addresses[&4098], 1));
        assert_eq!(seen_address(&shop_task), moved.address.to_string());
        let inside_it =
            || inside(&shop_task.netns, || run("ip", &["-4", "-o", "addr"]) + &run("ip", &["route"]));
        assert!(!inside_it().contains("10.70."), "{}", inside_it());
        assert!(!a.inside(|| run("ip", &["route"])).contains("10.70.10.2 "));

        // Without any network, the task has an address of the node's own subnet.
        let alone = a.reconnect(&router_a, 1, &[]).await;
        assert!(router_a.subnet().contains(alone.address) && alone.addresses.is_empty());
        assert_eq!(reaches(&shop_task), None);
        let gateway = SocketAddr::from((router_a.gateway(), 82));
        let listener = a.inside(move || TcpListener::bind(gateway).unwrap());
        assert!(
            inside(&shop_task.netns, move || std::net::TcpStream::connect_timeout(&gateway, FAILURE_TIMEOUT))
                .is_ok()
        );
        drop(listener);
        remove_all([(&a, router_a, &[1, 3]), (&b, router_b, &[2])]).await;
        [a, b].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}
