//! Tests connections over IPv6 between tasks, services, nodes and external clients.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener};

use wharf_agent::network::address::ipv6_of;

use super::*;

/// Adds an IPv6 address on the local network to a host.
pub(super) fn add_ipv6_address(host: &Host) -> Ipv6Addr {
    let address = Ipv6Addr::new(0xfd00, 7, 0, 0, 0, 0, 0, u16::from(host.number));
    host.inside(move || run("ip", &["addr", "add", &format!("{address}/64"), "dev", "eth0", "nodad"]));
    address
}

pub(super) fn networks_with_ipv6(node_number: u8) -> Vec<NodeNetwork> {
    let mut networks = networks(node_number);
    networks[0].ipv6 = true;
    // The addresses of `add_ipv6_address`.
    for peer in networks.iter_mut().flat_map(|network| &mut network.peers) {
        peer.addresses.push(format!("fd00:7::{}", peer.node));
    }
    networks
}

#[test]
fn tasks_are_reached_by_ipv6_as_by_ipv4() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        create_lan();
        let [(a, router_a), (b, router_b)] = create_nodes(dir.path(), networks_with_ipv6).await;
        let client = Host::new(9);
        let [node_a_lan_ip, node_b_lan_ip] = [&a, &b].map(add_ipv6_address);
        let external_client_ip = add_ipv6_address(&client);
        let client_task = a.attach(&router_a, 1, &["shop"]).await;
        let web_task = b.attach(&router_b, 2, &["shop", "ingress"]).await;
        let isolated_task = a.attach(&router_a, 3, &["other"]).await;
        assert_eq!(isolated_task.ipv6_address(), None);
        let [client_task_ip, web_task_ip] =
            [&client_task, &web_task].map(|task| task.ipv6_address().unwrap());

        let tasks = vec![TaskEndpoint { ipv6: true, ..endpoint(2, 2, &web_task) }];
        let update = NetworkNews { services: vec![web()], tasks, ..Default::default() };
        for (host, router) in [(&a, &router_a), (&b, &router_b)] {
            host.apply_update(router, update.clone()).await;
        }
        // The task answers the seven connections below that must succeed.
        serve_connections(&web_task, 80, 7);
        let service = SocketAddr::from((ipv6_of(SERVICE_IP), 80));
        let task = SocketAddr::from((web_task_ip, 80));
        // A container reaches the task by the address of the task and by the address of the service. The task
        // also reaches itself by the address of the service, and then sees the address of its node.
        assert_eq!(
            inside(&client_task.netns, move || client_address_seen_by(task)),
            client_task_ip.to_string()
        );
        assert_eq!(
            inside(&client_task.netns, move || client_address_seen_by(service)),
            client_task_ip.to_string()
        );
        assert_eq!(
            inside(&web_task.netns, move || client_address_seen_by(service)),
            ipv6_of(router_b.gateway()).to_string()
        );
        // The node reaches the service, and external clients reach it through the published port of either
        // node.
        assert_eq!(a.inside(move || client_address_seen_by(service)), ipv6_of(NODE_A_IP).to_string());
        for address in [node_a_lan_ip, node_b_lan_ip] {
            let port = SocketAddr::from((address, 8080));
            assert_eq!(client.inside(move || client_address_seen_by(port)), external_client_ip.to_string());
        }
        // The port is still reachable by IPv4.
        let port = SocketAddr::from((a.address(), 8080));
        assert_eq!(client.inside(move || client_address_seen_by(port)), client.address().to_string());

        // Connections to the outside have the node's address.
        let listener = client.inside(move || TcpListener::bind((external_client_ip, 81)).unwrap());
        let server_address = SocketAddr::from((external_client_ip, 81));
        let from = std::thread::spawn(move || listener.accept().unwrap().1.ip());
        let sent = inside(&client_task.netns, move || {
            std::net::TcpStream::connect_timeout(&server_address, Duration::from_secs(10))
        });
        sent.unwrap();
        assert_eq!(from.join().unwrap(), IpAddr::V6(node_a_lan_ip));

        // Containers in other networks and external clients reach neither the task nor the service.
        for to in [task, service] {
            assert!(inside(&isolated_task.netns, move || read_answer(to, FAILURE_TIMEOUT)).is_err(), "{to}");
        }
        client.inside(move || {
            // All IPv6 addresses of tasks and services start with fd77.
            let route = format!("{node_a_lan_ip}");
            run("ip", &["route", "add", "fd77::/16", "via", &route, "dev", "eth0"]);
            assert!(read_answer(task, FAILURE_TIMEOUT).is_err());
        });

        remove_all([(&a, router_a, &[1, 3]), (&b, router_b, &[2])]).await;
        [a, b, client].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}

#[test]
fn a_task_has_an_ipv6_address_only_while_it_is_in_a_network_with_ipv6() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        create_lan();
        let [(a, router_a), (b, router_b)] = create_nodes(dir.path(), networks_with_ipv6).await;
        let web_task = b.attach(&router_b, 2, &["shop"]).await;
        let client_task = a.attach(&router_a, 1, &["other"]).await;
        assert_eq!(client_task.ipv6_address(), None);
        assert_eq!(inside(&client_task.netns, || run("ip", &["-6", "addr", "show", "dev", "eth0"])), "");

        let client_task_ip = a.reconnect(&router_a, 1, &["other", "shop"]).await.ipv6_address().unwrap();
        serve_connections(&web_task, 80, 1);
        let server = SocketAddr::from((web_task.ipv6_address().unwrap(), 80));
        assert_eq!(
            inside(&client_task.netns, move || client_address_seen_by(server)),
            client_task_ip.to_string()
        );

        a.reconnect(&router_a, 1, &["other"]).await;
        let left =
            inside(&client_task.netns, || run("ip", &["-6", "-o", "addr"]) + &run("ip", &["-6", "route"]));
        assert!(!left.contains(&client_task_ip.to_string()), "{left}");

        remove_all([(&a, router_a, &[1]), (&b, router_b, &[2])]).await;
        [a, b].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}
