//! Limits for clients that have not authenticated.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use wharf_identity::{AcceptedStream, Listener, Throttle};

/// Returns both ends of a connection from a loopback address.
async fn connect(listener: &mut Listener, address: SocketAddr, from: u8) -> (TcpStream, AcceptedStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from(([127, 0, 0, from], 0))).unwrap();
    (socket.connect(address).await.unwrap(), listener.accept().await)
}

#[tokio::test]
async fn the_address_with_most_anonymous_connections_loses_its_oldest() {
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = tcp.local_addr().unwrap();
    let mut listener = Listener::new(tcp, 4);
    let mut connections = Vec::new();
    for from in [2, 1, 2, 2, 2, 2, 3] {
        connections.push(connect(&mut listener, address, from).await);
        connections[0].1.admission().mark_authenticated();
    }
    let mut open = Vec::new();
    for (client, server) in &mut connections {
        open.push(server.write_all(b"x").await.is_ok() && client.read_u8().await.is_ok());
    }
    assert_eq!(open, [true, true, false, false, true, true, true]);
}

#[tokio::test]
async fn failures_slow_down_only_their_own_address() {
    let [stranger, neighbour, other]: [IpAddr; 3] =
        ["2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"].map(|text| text.parse().unwrap());
    let throttle = Throttle::default();
    for _ in 0..1000 {
        throttle.acquire(stranger).await.mark_successful();
    }
    let started = Instant::now();
    assert_eq!((0..100).filter(|_| throttle.count_failure(stranger)).count(), 16);
    assert!(throttle.count_failure(other));
    throttle.acquire(neighbour).await.mark_successful();
    assert!(started.elapsed() >= Duration::from_secs(1));
}

#[tokio::test]
async fn attempts_of_others_do_not_delay_the_holder_of_a_certificate() {
    let throttle = Throttle::default();
    let [ann, bob] =
        ["ann", "bob"].map(|id| wharf_identity::Identity::new("c1", wharf_identity::Role::User, id).unwrap());
    let mut attempts = Vec::new();
    for _ in 0..16 {
        attempts.push(throttle.acquire([127, 0, 0, 1].into()).await);
        attempts.push(throttle.acquire_as(&ann).await);
    }
    let limit = std::time::Duration::from_millis(10);
    assert!(tokio::time::timeout(limit, throttle.acquire_as(&ann)).await.is_err());
    assert!(tokio::time::timeout(limit, throttle.acquire_as(&bob)).await.is_ok());
}
