//! Checks that another node forwards the packets that arrive through its tunnel. A ping cannot show this,
//! because the node answers pings even if it forwards nothing.
//!
//! The check connects to an address in the node's subnet that no container has. The node routes the packet
//! like one for a container, and passes it through all forward chains of its packet filter. The agent's chain
//! is the last one, and refuses the connection. So a refusal proves that no other chain has dropped the
//! packet.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::ping::{ATTEMPTS, INTERVAL};
use crate::network::rules::VXLAN_PORT;

/// Returns whether a connection to an unused address is answered. Any port would do. The check uses the port
/// of the tunnels, so that an admin who finds it in a firewall's log can tell who connects.
///
/// # Errors
/// If the node cannot open a socket.
pub(super) async fn is_forwarded(unused_address: Ipv4Addr) -> io::Result<bool> {
    for _ in 0..ATTEMPTS {
        let deadline = Instant::now() + INTERVAL;
        let connection = TcpSocket::new_v4()?.connect(SocketAddr::from((unused_address, VXLAN_PORT)));
        match timeout_at(deadline, connection).await {
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return Ok(true),
            // A user may have given this address to a container, which then accepts the connection.
            Ok(Ok(_)) => return Ok(true),
            // Wait, so that an immediate error does not use up all attempts at once.
            Ok(Err(_)) => sleep_until(deadline).await,
            Err(_timed_out) => {}
        }
    }
    Ok(false)
}
