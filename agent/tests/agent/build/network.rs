//! Tests what the commands of a build reach.

use std::net::UdpSocket;

use hickory_resolver::proto::op::{Message, MessageType, OpCode};
use hickory_resolver::proto::rr::rdata::A;
use hickory_resolver::proto::rr::{RData, Record, RecordType};
use tokio::net::TcpListener;
use wharf_agent::network::Network;
use wharf_build::exec::UserLimits;

use crate::support::build_test::BuildTest;
use crate::support::real_node::Node;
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
            Some(UserLimits { cache_scope: format!("user-{host_network}"), host_network })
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
