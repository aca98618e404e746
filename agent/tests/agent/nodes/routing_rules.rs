//! Tests the routing rules for replies beside the rules of other programs, and after a restart of the agent.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::*;

/// Tailscale's rules, and its route to the client. Its own packets have the mark.
const TAILSCALE: &str = "ip rule add fwmark 0x80000/0xff0000 lookup main priority 5210
ip rule add lookup 52 priority 5270
ip route add 192.168.7.9 dev eth0 table 52";

fn list_rules() -> String {
    run("ip", &["-d", "-4", "rule"]) + &run("ip", &["-d", "-6", "rule"])
}

#[test]
fn replies_return_beside_a_vpn_and_after_a_restart() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        create_lan();
        let [(a, router_a), (b, router_b)] = create_nodes(dir.path(), networks).await;
        let client = Host::new(9);
        // This task keeps the first subnet that an agent would choose in use.
        b.attach(&router_b, 1, &[]).await;
        let task = b.attach(&router_b, 2, &["shop", "ingress"]).await;
        for (host, router) in [(&a, &router_a), (&b, &router_b)] {
            let tasks = vec![endpoint(2, 2, &task)];
            host.apply_update(router, NetworkNews { services: vec![web()], tasks, ..Default::default() })
                .await;
        }
        // systemd-networkd deletes rules with any other protocol.
        let rules = b.inside(list_rules);
        assert!(rules.lines().all(|rule| rule.contains("proto kernel")), "{rules}");

        b.inside(|| run("sh", &["-ec", TAILSCALE]));
        let listener = inside(&task.netns, || TcpListener::bind(("0.0.0.0", 80)).unwrap());
        let port = SocketAddr::from((a.address(), 8080));
        let limit = Duration::from_secs(10);
        let mut connection = client.inside(move || TcpStream::connect_timeout(&port, limit).unwrap());
        connection.set_read_timeout(Some(limit)).unwrap();
        let mut server = listener.accept().unwrap().0;
        // Whatever the bits of Tailscale are, its packets do not look like replies.
        let route = b.inside(|| run("ip", &["route", "get", "192.168.7.9", "mark", "0xa0000"]));
        assert!(route.contains("dev eth0"), "{route}");

        // The next agent also finds a tunnel down, and the bridge deleted.
        let rules = b.inside(list_rules);
        let gateway = router_b.gateway();
        drop(router_b);
        b.inside(|| run("sh", &["-ec", "ip link set vx4097 down\nip link del wharf0"]));
        let router_b = b.open_router(dir.path()).await;
        assert_eq!((b.inside(list_rules), router_b.gateway()), (rules, gateway));
        server.write_all(b"x").unwrap();
        connection.read_exact(&mut [0]).unwrap();

        drop((connection, server, listener));
        b.inside(|| run("ip", &["rule", "del", "priority", "5210"]));
        remove_all([(&a, router_a, &[]), (&b, router_b, &[1, 2])]).await;
        [a, b, client].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}
