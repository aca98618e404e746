//! Tests the router in a network namespace of its own.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use wharf_agent::network::address::Subnet;
use wharf_agent::network::router::{Router, RouterOptions};
use wharf_agent::network::{AttachOptions, Network};
use wharf_model::{AllowedSources, Port, PortRange, SourceRule, ids::TaskId};

use crate::support::real_node::list_names;
use crate::support::traffic::{client_address_seen_by, inside, serve_connections};
use crate::support::{in_own_network, run, wait_until};

async fn open(dir: &Path) -> Router {
    open_on(dir, None).await
}

async fn open_on(dir: &Path, subnet: Option<Subnet>) -> Router {
    let options =
        RouterOptions { name: "wharf0".into(), subnet, run_dir: dir.to_owned(), ..RouterOptions::default() };
    Router::open(options).await.unwrap()
}

fn ports(ports: &[Port]) -> AttachOptions<'_> {
    AttachOptions { ports, ..AttachOptions::default() }
}

fn port(target: u16, published: Option<u16>) -> Port {
    Port { target, published, ..Port::default() }
}

#[test]
fn a_node_can_have_its_address_on_the_loopback_interface() {
    in_own_network(|| async {
        run("ip", &["address", "add", "10.99.0.1/32", "dev", "lo"]);
        let dir = tempfile::tempdir().unwrap();
        let options = RouterOptions {
            name: "wharf0".into(),
            run_dir: dir.path().to_owned(),
            node_address: Some(Ipv4Addr::new(10, 99, 0, 1)),
            ..RouterOptions::default()
        };
        let router = Router::open(options).await.unwrap();
        // The MTU of the loopback interface is too large for the links of containers.
        router.attach(TaskId(1), AttachOptions::default()).await.unwrap();
        assert!(run("ip", &["-o", "link"]).contains("mtu 1500"));
        router.detach(TaskId(1)).await.unwrap();
    });
}

#[test]
fn tasks_reach_each_other_and_are_reached_at_their_ports() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let router = open(dir.path()).await;
        let one = router.attach(TaskId(1), ports(&[port(80, Some(8080))])).await.unwrap();
        let two = router.attach(TaskId(2), ports(&[port(80, None)])).await.unwrap();
        assert_eq!(
            router.attach(TaskId(1), AttachOptions::default()).await.unwrap(),
            one,
            "already attached"
        );
        let other = RouterOptions {
            name: "wharf0".into(),
            run_dir: dir.path().join("other"),
            ..RouterOptions::default()
        };
        let refused = Router::open(other).await.err().map(|error| error.to_string());
        assert!(refused.is_some_and(|text| text.contains("another agent uses bridge wharf0")));

        // Containers reach each other, and connections have the container's own source address.
        serve_connections(&one, 80, 4);
        let to = SocketAddr::from((one.address, 80));
        assert_eq!(inside(&two.netns, move || client_address_seen_by(to)), two.address.to_string());
        // The node reaches the published port through loopback and through the node's address on the bridge.
        for host in [Ipv4Addr::LOCALHOST, router.gateway()] {
            client_address_seen_by(SocketAddr::from((host, 8080)));
        }
        let chosen = two.ports[0].published;
        serve_connections(&two, 80, 1);
        client_address_seen_by(SocketAddr::from((Ipv4Addr::LOCALHOST, chosen)));
        // A container reaches its own published port.
        let own = SocketAddr::from((router.gateway(), 8080));
        inside(&one.netns, move || client_address_seen_by(own));
        // The port is reserved on the node.
        assert!(TcpListener::bind(("0.0.0.0", 8080)).is_err());
        let taken = router.attach(TaskId(3), ports(&[port(80, Some(8080))])).await.unwrap_err();
        assert_eq!(taken.to_string(), "port 8080/tcp of the node is in use by task 1");

        // A task that replaces another task waits until the other task has released the port.
        let port = [port(80, Some(8080))];
        let (next, before) = tokio::join!(router.attach(TaskId(4), ports(&port)), router.detach(TaskId(1)));
        before.unwrap();
        assert_eq!(next.unwrap().ports[0].published, 8080);
        // The same applies if the port is the only one of a range.
        let port = [Port { published_range: Some(PortRange { first: 8081, last: 8081 }), ..port[0].clone() }];
        let port = port.map(|port| Port { published: None, ..port });
        router.attach(TaskId(5), ports(&port)).await.unwrap();
        let (next, before) = tokio::join!(router.attach(TaskId(6), ports(&port)), async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            router.detach(TaskId(5)).await
        });
        before.unwrap();
        assert_eq!(next.unwrap().ports[0].published, 8081);

        for id in 1..=6 {
            router.detach(TaskId(id)).await.unwrap();
        }
        TcpListener::bind(("0.0.0.0", 8080)).unwrap();
        assert!(!run("nft", &["list", "map", "inet", "wharf0", "published"]).contains("8080"));
        router.remove().await.unwrap();
        assert_eq!(run("nft", &["list", "tables"]), "");
        wait_until("the removal of the links", || !run("ip", &["-o", "link"]).contains("wh")).await;
        assert_eq!(list_names(&dir.path().join("netns")), Vec::<String>::new());
    });
}

#[test]
fn a_failed_clean_up_is_repeated_when_the_task_is_detached() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let router = open(dir.path()).await;
        // With a directory in place of its record, a task can neither be attached completely nor removed.
        let obstacle = dir.path().join("network/1.json");
        std::fs::create_dir_all(obstacle.join("x")).unwrap();
        let wanted = [port(80, Some(8080))];
        let wanted = AttachOptions { release_timeout: Some(Duration::ZERO), ..ports(&wanted) };
        router.attach(TaskId(1), wanted).await.unwrap_err();
        assert!(router.attachments().is_empty());
        router.attach(TaskId(1), wanted).await.unwrap_err();
        router.detach(TaskId(1)).await.unwrap_err();
        let taken = router.attach(TaskId(2), wanted).await.unwrap_err();
        assert_eq!(taken.to_string(), "port 8080/tcp of the node is in use by task 1");
        std::fs::remove_dir_all(&obstacle).unwrap();
        router.detach(TaskId(1)).await.unwrap();
        let two = router.attach(TaskId(2), wanted).await.unwrap();
        assert_eq!(two.ports[0].published, 8080);
        router.detach(TaskId(2)).await.unwrap();
        router.remove().await.unwrap();
    });
}

#[test]
fn containers_do_not_reach_the_nodes_loopback() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let router = open(dir.path()).await;
        let one = router.attach(TaskId(1), AttachOptions::default()).await.unwrap();
        let secret = TcpListener::bind("127.0.0.1:9999").unwrap();
        // A container could try to route its own loopback address to the node.
        let gateway = router.gateway().to_string();
        inside(&one.netns, move || {
            run("ip", &["route", "del", "local", "127.0.0.0/8", "dev", "lo", "table", "local"]);
            std::fs::write("/proc/sys/net/ipv4/conf/all/route_localnet", "1").unwrap();
            run("ip", &["route", "replace", "127.0.0.1/32", "via", &gateway, "dev", "eth0"]);
            let to = SocketAddr::from((Ipv4Addr::LOCALHOST, 9999));
            assert!(TcpStream::connect_timeout(&to, Duration::from_millis(500)).is_err());
        });
        secret.set_nonblocking(true).unwrap();
        assert!(secret.accept().is_err());
        router.detach(TaskId(1)).await.unwrap();
    });
}

#[test]
fn open_connections_do_not_keep_the_network_of_a_detached_task() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let router = open(dir.path()).await;
        let one = router.attach(TaskId(1), AttachOptions::default()).await.unwrap();
        let listener = TcpListener::bind((router.gateway(), 80)).unwrap();
        let to = listener.local_addr().unwrap();
        let stream = inside(&one.netns, move || TcpStream::connect(to).unwrap());
        router.detach(TaskId(1)).await.unwrap();
        // No peer is left that could acknowledge the end of the connection.
        drop(stream);
        wait_until("the removal of the link", || !run("ip", &["-o", "link"]).contains("wh1")).await;
        router.remove().await.unwrap();
    });
}

#[test]
fn the_routes_of_a_detached_task_go_although_another_program_holds_its_namespace() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let router = open(dir.path()).await;
        let attached = router.attach(TaskId(1), AttachOptions::default()).await.unwrap();
        let _holder = std::fs::File::open(&attached.netns).unwrap();
        let has_route = || run("ip", &["route"]).contains(&format!("{} dev", attached.address));
        assert!(has_route());
        router.detach(TaskId(1)).await.unwrap();
        wait_until("the removal of the route", || !has_route()).await;
    });
}

#[test]
fn a_later_agent_restores_attachments_and_removes_incomplete_ones() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let router = open(dir.path()).await;
        let one = router.attach(TaskId(1), ports(&[port(80, Some(8080))])).await.unwrap();
        let two = router.attach(TaskId(2), AttachOptions::default()).await.unwrap();
        // Simulates an agent that was killed before it stored the second attachment.
        std::fs::remove_file(dir.path().join("network/2.json")).unwrap();
        run("nft", &["flush", "map", "inet", "wharf0", "published"]);
        drop(router);

        let router = open(dir.path()).await;
        assert_eq!(router.attachments(), [(TaskId(1), one.clone())].into());
        serve_connections(&one, 80, 1);
        client_address_seen_by(SocketAddr::from((Ipv4Addr::LOCALHOST, 8080)));
        assert!(!two.netns.exists());
        assert!(!run("ip", &["-o", "link"]).contains("wh2"));
        let again = router.attach(TaskId(2), AttachOptions::default()).await.unwrap();
        assert_ne!(again.address, one.address);
        for id in 1..=2 {
            router.detach(TaskId(id)).await.unwrap();
        }
        router.remove().await.unwrap();
    });
}

#[test]
fn all_ipv4_addresses_of_the_machine_are_reported() {
    in_own_network(|| async {
        run("ip", &["link", "add", "lan", "type", "bridge"]);
        // The second address is in the subnet of the first one, so the kernel marks it as secondary.
        for address in ["192.0.2.1/24", "192.0.2.2/24"] {
            run("ip", &["addr", "add", address, "dev", "lan"]);
        }
        let dir = tempfile::tempdir().unwrap();
        let router = open(dir.path()).await;
        let expected = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        assert_eq!(router.source_addresses().await.unwrap(), expected.into());
        router.remove().await.unwrap();
    });
}

#[test]
fn a_free_subnet_is_chosen() {
    in_own_network(|| async {
        run("ip", &["link", "add", "other", "type", "bridge"]);
        run("ip", &["addr", "add", "10.201.3.1/16", "dev", "other"]);
        run("ip", &["link", "set", "other", "up"]);
        let dir = tempfile::tempdir().unwrap();
        let router = open(dir.path()).await;
        // The default subnet 10.201.0.0/20 is in use on the other bridge.
        assert_eq!(router.subnet().to_string(), "10.202.0.0/20");
        // A later agent keeps the subnet. It changes only if another subnet is requested and no task uses the
        // current one.
        drop(router);
        let router = open(dir.path()).await;
        assert_eq!(router.subnet().to_string(), "10.202.0.0/20");
        drop(router);
        let router = open_on(dir.path(), Some("10.77.0.0/24".parse().unwrap())).await;
        assert_eq!(router.gateway().to_string(), "10.77.0.1");
        router.remove().await.unwrap();
    });
}

#[test]
fn a_change_that_could_not_be_saved_is_saved_by_the_next_attempt() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let router = open(dir.path()).await;
        let task = TaskId(1);
        let rule = SourceRule::new(SourceRule::ALL_PORTS, ["10.0.0.0/8".parse().unwrap()].into());
        let limits = AllowedSources::new(vec![rule]).unwrap();
        let options = AttachOptions { allowed_sources: Some(&limits), ..AttachOptions::default() };
        router.attach(task, options).await.unwrap();
        // The worker repeats these two calls until they succeed.
        let remove_limits = async || {
            router.set_allowed_sources(task, &AllowedSources::default()).await?;
            router.set_networks(task, &[]).await
        };

        let records = dir.path().join("network");
        let hidden = dir.path().join("hidden");
        std::fs::rename(&records, &hidden).unwrap();
        remove_limits().await.unwrap_err();
        std::fs::rename(&hidden, &records).unwrap();
        remove_limits().await.unwrap();

        drop(router);
        let router = open(dir.path()).await;
        let loaded = router.attachments().remove(&task).unwrap();
        router.detach(task).await.unwrap();
        assert_eq!(loaded.allowed_sources, AllowedSources::default());
    });
}

#[test]
fn tasks_that_are_being_attached_are_not_taken_for_damage() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
        let _subscriber = tracing::subscriber::set_default(subscriber);
        let read_log = || std::fs::read_to_string(log.path()).unwrap();
        let router = open(dir.path()).await;
        let tasks = || futures::stream::iter((1..=60).map(TaskId));
        let attach = async |task| drop(router.attach(task, AttachOptions::default()).await.unwrap());
        let scenario = async {
            tasks().for_each_concurrent(4, &attach).await;
            assert!(!read_log().contains("repairing it"), "{}", read_log());
            run("ip", &["link", "set", "wh1", "down"]);
            wait_until("the repair of real damage", || read_log().contains("link wh1 is down")).await;
        };
        // Each new address causes a comparison, without the pauses of the maintenance.
        let compare = async {
            for host in [1, 2].into_iter().cycle() {
                router.set_node_address(Ipv4Addr::new(127, 0, 0, host)).await;
            }
        };
        tokio::select! { () = compare => unreachable!(), () = scenario => {} }
        tasks().for_each_concurrent(4, async |task| router.detach(task).await.unwrap()).await;
    });
}
