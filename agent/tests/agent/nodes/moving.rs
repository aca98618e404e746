//! Tests that the steps of a move do not end connections.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::*;

/// Connects a container to a listener at the address `to`. Returns the client's end and the server's.
fn connect(from: &Attachment, to: SocketAddr, listener: &TcpListener) -> [TcpStream; 2] {
    let ends = [inside(&from.netns, move || TcpStream::connect(to).unwrap()), listener.accept().unwrap().0];
    ends.iter().for_each(|end| end.set_read_timeout(Some(Duration::from_secs(60))).unwrap());
    ends
}

fn send(mut end: &TcpStream) {
    end.write_all(b"x").unwrap();
}

fn receive(mut end: &TcpStream) {
    end.read_exact(&mut [0]).unwrap();
}

#[test]
fn connections_survive_packets_that_arrive_during_a_move() {
    in_own_network(|| async {
        let dir = tempfile::tempdir().unwrap();
        create_lan();
        let [(a, router_a), (b, router_b)] = create_nodes(dir.path(), networks).await;
        let outside = Host::new(9);
        let client = a.attach(&router_a, 1, &["shop"]).await;
        let server = b.attach(&router_b, 2, &["shop"]).await;
        let tasks = vec![endpoint(2, 2, &server)];
        a.apply_update(&router_a, NetworkNews { services: vec![web()], tasks, ..Default::default() }).await;
        let listen = || TcpListener::bind(("0.0.0.0", 80)).unwrap();
        let connections = [
            connect(&client, (SERVICE_IP, 80).into(), &inside(&server.netns, listen)),
            connect(&client, (outside.address(), 80).into(), &outside.inside(listen)),
        ];

        // The client's move fails after its servers have sent something.
        let router = router_a.clone();
        let held = a.runtime.spawn(async move {
            let network = router.moving().unwrap();
            network.set_blocked(TaskId(1), true).await.unwrap();
            let listed = network.list_connections(TaskId(1)).await.unwrap();
            network.forget_connections(&listed).await.unwrap();
            assert_eq!((listed.len(), network.list_connections(TaskId(1)).await.unwrap().len()), (1, 0));
            listed
        });
        let listed = held.await.unwrap();
        let router = router_a.clone();
        connections.iter().for_each(|[_, server]| send(server));
        let list_answers = || a.inside(|| run("conntrack", &["-L", "-p", "tcp", "--sport", "80"]));
        wait_until("an answer has its own entry", || !list_answers().is_empty()).await;
        let continued = a.runtime.spawn(async move {
            let network = router.moving().unwrap();
            // An agent that starts again repeats these steps.
            for _ in 0..2 {
                network.add_connections(TaskId(1), &listed).await.unwrap();
                network.set_blocked(TaskId(1), false).await.unwrap();
            }
        });
        continued.await.unwrap();
        for [client, server] in &connections {
            receive(client);
            send(client);
            receive(server);
        }

        // A packet reaches a node that knows neither its connection nor the route to the server.
        let address = server.address.to_string();
        b.inside(move || run("ip", &["route", "del", &address]) + &run("conntrack", &["-F"]));
        send(&connections[0][0]);
        let router = router_b.clone();
        let claim = async move { router.moving().unwrap().claim_routes(TaskId(2)).await };
        b.runtime.spawn(claim).await.unwrap().unwrap();
        receive(&connections[0][1]);

        // The server has moved away. Its old namespace still has a socket, but gets no more packets.
        let tasks = vec![endpoint(2, 1, &server)];
        b.apply_update(&router_b, NetworkNews { services: vec![web()], tasks, ..Default::default() }).await;
        let router = router_b.clone();
        b.runtime.spawn(async move { router.detach(TaskId(2)).await }).await.unwrap().unwrap();
        assert!(!b.inside(|| run("ip", &["route"])).contains(&server.address.to_string()));

        drop(connections);
        remove_all([(&a, router_a, &[1]), (&b, router_b, &[])]).await;
        [a, b, outside].into_iter().for_each(|host| host.runtime.shutdown_background());
    });
}
