//! Tests what the commands and the downloads of a build reach.

use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, UdpSocket};
use std::sync::mpsc;
use std::time::Duration;

use hickory_resolver::proto::op::{Message, MessageType, OpCode};
use hickory_resolver::proto::rr::rdata::A;
use hickory_resolver::proto::rr::{RData, Record, RecordType};
use tokio::net::TcpListener;
use wharf_agent::network::{AttachOptions, Network};
use wharf_build::exec::UserLimits;
use wharf_model::ids::TaskId;
use wharf_proto::v1::NetworkNews;

use crate::nodes::networks;
use crate::support::build_test::{BuildTest, read_text};
use crate::support::real_node::Node;
use crate::support::traffic::inside;
use crate::support::{in_own_network, run, with_deadline};

/// Listens like the stub of systemd-resolved, and resolves every name to this address.
fn start_stub_resolver(address: A) {
    let socket = UdpSocket::bind("127.0.0.53:53").unwrap();
    std::thread::spawn(move || {
        let mut buffer = [0; 1500];
        while let Ok((length, client)) = socket.recv_from(&mut buffer) {
            let request = Message::from_vec(&buffer[..length]).unwrap();
            let mut response = Message::new(request.metadata.id, MessageType::Response, OpCode::Query);
            let query = &request.queries[0];
            response.add_query(query.clone());
            if query.query_type == RecordType::A {
                response.answers.push(Record::from_rdata(query.name.clone(), 60, RData::A(address)));
            }
            socket.send_to(&response.to_vec().unwrap(), client).unwrap();
        }
    });
}

#[test]
fn commands_resolve_names_through_the_stub_of_the_node_and_need_a_permit_for_metadata() {
    in_own_network(|| async {
        let node = Node::new().await;
        let (builder, router) =
            node.builder_with_dns("nameserver 127.0.0.53\noptions edns0 trust-ad\n").await;
        let mut test = BuildTest::with_builder(node, builder);
        start_stub_resolver(A(router.gateway()));
        test.build("FROM BASE\nRUN nslookup -type=a packages.example.org\n").await.unwrap();
        assert!(test.output().contains(&format!("Address: {}\n", router.gateway())), "{}", test.output());

        // The command waits for the test, which reads the node's rules. Nothing is sent to a metadata
        // service.
        let server = TcpListener::bind((router.gateway(), 8000)).await.unwrap();
        let of_user = |host_network: bool| {
            Some(UserLimits {
                cache_scope: format!("user-{host_network}"),
                host_network,
                ..UserLimits::default()
            })
        };
        for (limits, is_blocked) in [(None, false), (of_user(false), true), (of_user(true), false)] {
            test.limits = limits;
            let dockerfile = format!("FROM BASE\nRUN nc {} 8000 -e cat\n", router.gateway());
            let read_rules = async {
                let _connection = with_deadline("the command connects", server.accept()).await.unwrap();
                run("nft", &["list table inet wharf0"])
            };
            let (built, rules) = tokio::join!(test.build(&dockerfile), read_rules);
            built.unwrap();
            assert!(rules.contains("ip daddr 169.254.0.0/16 ip saddr @no_metadata drop"), "{rules}");
            let set = rules.split("set ").find(|set| set.starts_with("no_metadata {")).unwrap();
            assert_eq!(set.contains("elements"), is_blocked, "{set}");
        }
        router.remove().await.unwrap();
    });
}

fn listen() -> std::net::TcpListener {
    std::net::TcpListener::bind("0.0.0.0:8000").unwrap()
}

/// Serves `/page`, and redirects `/moved` to that page at the address `other`. Returns the address of each
/// request's client, and whether the rules keep that address from metadata services.
fn start_web_server(listener: std::net::TcpListener, other: &str) -> mpsc::Receiver<(IpAddr, bool)> {
    let redirect = format!("302 Found\r\nLocation: http://{other}:8000/page");
    let (report, clients) = mpsc::channel();
    std::thread::spawn(move || {
        while let Ok((mut stream, client)) = listener.accept() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let status = match head[0].split(' ').nth(1) {
                Some("/page") => "200 OK",
                Some("/moved") => redirect.as_str(),
                _ => "404 Not Found",
            };
            let blocked = run("nft", &["list set inet wharf0 no_metadata"]);
            report.send((client.ip(), blocked.contains(&client.ip().to_string()))).unwrap();
            let response = format!("HTTP/1.1 {status}\r\nContent-Length: 4\r\nConnection: close\r\n\r\npage");
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    clients
}

#[test]
fn downloads_of_users_come_from_the_network_of_commands() {
    in_own_network(|| async {
        let node = Node::new().await;
        let (builder, router) = node.builder_with_dns("nameserver 127.0.0.53\n").await;
        let mut test = BuildTest::with_builder(node, builder);
        start_stub_resolver(A(router.gateway()));
        let clients = start_web_server(listen(), "127.0.0.1");
        let add = |url: &str| format!("FROM scratch\nADD {url} /added\n");
        test.build(&add("http://127.0.0.1:8000/moved")).await.expect("an admin uses the node's network");
        assert_eq!(clients.try_iter().count(), 2);

        test.limits = Some(UserLimits::default());
        let built = test.build(&add("http://files.test:8000/page")).await.unwrap();
        assert_eq!(read_text(&test.unpack(&built).await, "added"), "page");
        for (url, wanted) in [
            ("http://127.0.0.1:8000/page", "host-network"),
            ("http://127.0.0.1:8000/app.git", "host-network"),
            ("http://files.test:8000/moved", "host-network"),
            ("http://files.test:8000/app.git", "not found"),
        ] {
            let error = test.build(&add(url)).await.map(drop).unwrap_err();
            assert!(error.contains(wanted), "{url}: {error}");
        }
        let clients: Vec<(IpAddr, bool)> = clients.try_iter().collect();
        assert!(clients.len() >= 3, "{clients:?}");
        for (address, is_blocked) in clients {
            assert!(is_blocked && !address.is_loopback() && address != router.gateway(), "{address}");
        }
        let detach = async {
            while !router.attachments().is_empty() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        with_deadline("the networks of the downloads are removed", detach).await;
        router.remove().await.unwrap();
    });
}

#[test]
fn downloads_of_users_reach_no_container_of_another_stack() {
    in_own_network(|| async {
        let node = Node::new().await;
        let (builder, router) = node.builder_with_dns("").await;
        let mut test = BuildTest::with_builder(node, builder);
        let news = NetworkNews { full: true, networks: networks(1), ..NetworkNews::default() };
        router.apply_update(news).await.unwrap();
        let options = AttachOptions { networks: &[("shop", None)], ..AttachOptions::default() };
        let container = router.attach(TaskId(1), options).await.unwrap();
        let private = start_web_server(inside(&container.netns, listen), "127.0.0.1");
        let public = start_web_server(listen(), &container.address.to_string());
        let dockerfile = format!("FROM scratch\nADD http://{}:8000/moved /added\n", router.gateway());
        test.build(&dockerfile).await.expect("an admin uses the node's network");
        assert_eq!((public.try_iter().count(), private.try_iter().count()), (1, 1));

        // The rules drop packets, so the download would fail only after its timeout.
        test.limits = Some(UserLimits::default());
        let follow_redirect = async {
            while public.try_recv().is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            tokio::time::sleep(Duration::from_secs(2)).await;
        };
        tokio::select! {
            built = test.build(&dockerfile) => assert!(built.is_err(), "the user has got the page"),
            () = with_deadline("the download starts", follow_redirect) => {}
        }
        assert_eq!(private.try_iter().count(), 0);
        let detach = async {
            while router.attachments().len() > 1 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        with_deadline("the network of the download is removed", detach).await;
        router.detach(TaskId(1)).await.unwrap();
        router.remove().await.unwrap();
    });
}
