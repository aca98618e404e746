//! Checks that another node forwards packets from its tunnel. The node itself answers pings, also if it
//! forwards nothing.
//!
//! The check connects to an address of the node's subnet that no container has. The node routes the packet
//! like one for a container, and passes it through all forward chains. The agent's chain is the last one, and
//! refuses the connection.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::ping::{ATTEMPTS, INTERVAL};
use crate::network::rules::VXLAN_PORT;

/// Returns whether a connection to an unused address is answered. Any port would do; the port of the tunnels
/// tells the reader of a firewall's log who connects.
///
/// # Errors
/// If the node cannot open a socket.
pub(super) async fn is_forwarded(unused_address: Ipv4Addr) -> io::Result<bool> {
    for _ in 0..ATTEMPTS {
        let deadline = Instant::now() + INTERVAL;
        let connection = TcpSocket::new_v4()?.connect(SocketAddr::from((unused_address, VXLAN_PORT)));
        match timeout_at(deadline, connection).await {
            Ok(Err(error)) if error.kind() != ErrorKind::ConnectionRefused => sleep_until(deadline).await,
            // A user may have given this address to a container, which then answers.
            Ok(_) => return Ok(true),
            Err(_) => {}
        }
    }
    Ok(false)
}
