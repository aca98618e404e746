//! Tests that connections without a target are refused at once.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv6Addr, TcpStream};

use wharf_agent::network::address::ipv6_of;

use super::ipv6::{add_ipv6_address, networks_with_ipv6};
use super::*;

/// Number of connections from each client. The kernel sends fewer ICMP messages than this in a short time.
const CONNECTIONS: usize = 40;

/// Opens connections one after the other. Returns the connections that were not refused at once, as text.
fn list_failures(to: SocketAddr) -> Vec<String> {
    let connect = |_| match TcpStream::connect_timeout(&to, FAILURE_TIMEOUT) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => None,
        other => Some(format!("{other:?}")),
    };
    (0..CONNECTIONS).filter_map(connect).collect()
}

#[test]
fn connections_to_services_without_tasks_are_refused_at_once() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        create_lan();
        let [(a, router_a), (b, router_b)] = create_nodes(dir.path(), networks_with_ipv6).await;
        let client = Host::new(9);
        let ([a_ipv6, b_ipv6], _) = ([&a, &b].map(add_ipv6_address), add_ipv6_address(&client));
        let near = b.attach(&router_b, 1, &["shop"]).await;
        let server = b.attach(&router_b, 2, &["shop", "ingress"]).await;
        let far = a.attach(&router_a, 3, &["shop"]).await;
        let nodes = [IpAddr::from(a.address()), b.address().into(), a_ipv6.into(), b_ipv6.into()];
        let services = [IpAddr::from(SERVICE_IP), ipv6_of(SERVICE_IP).into()];
        let check = |hosts: &[&Host]| {
            for service in services.map(|address| SocketAddr::from((address, 80))) {
                for task in [&near, &far] {
                    assert_eq!(inside(&task.netns, move || list_failures(service)), [""; 0], "{service}");
                }
                for host in hosts {
                    assert_eq!(host.inside(move || list_failures(service)), [""; 0], "{service}");
                }
            }
            for node in nodes.map(|address| SocketAddr::from((address, 8080))) {
                assert_eq!(client.inside(move || list_failures(node)), [""; 0], "{node}");
                assert_eq!(inside(&far.netns, move || list_failures(node)), [""; 0], "{node}");
            }
        };

        // The service has no task yet.
        for (host, router) in [(&a, &router_a), (&b, &router_b)] {
            let update = NetworkNews { services: vec![web()], ..Default::default() };
            host.apply_update(router, update).await;
        }
        check(&[&a, &b]);
        for address in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
            let port = SocketAddr::from((address, 8080));
            assert_eq!(a.inside(move || list_failures(port)), [""; 0], "{port}");
        }

        // Its only task has ended, and no controller has told the nodes. (A process of the task's own node,
        // outside of all containers, gets its error later, from the kernel's search for a neighbour with this
        // address.)
        let tasks = vec![TaskEndpoint { ipv6: true, ..endpoint(2, 2, &server) }];
        for (host, router) in [(&a, &router_a), (&b, &router_b)] {
            host.apply_update(router, NetworkNews { tasks: tasks.clone(), ..Default::default() }).await;
        }
        serve_connections(&server, 80, 1);
        let port = nodes.map(|address| SocketAddr::from((address, 8080)))[0];
        assert_eq!(client.inside(move || client_address_seen_by(port)), client.address().to_string());
        let router = router_b.clone();
        b.runtime.spawn(async move { router.detach(TaskId(2)).await }).await.unwrap().unwrap();
        wait_until("the removal of the link", || {
            !b.inside(|| run("ip", &["-o", "link"])).contains(&format!("wh{}", TaskId(2)))
        })
        .await;
        check(&[&a]);

        remove_all([(&a, router_a, &[3]), (&b, router_b, &[1])]).await;
        [a, b, client].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}
