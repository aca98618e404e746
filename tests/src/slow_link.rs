//! Relay that makes servers seem far away. Without it, all data has left a server before that closes its
//! connection, so a stream that loses its end goes unnoticed.
//!
//! Not every kernel has `netem`, so nftables redirects the connections of a host to the relay.

use crate::host::Host;
use nix::sys::socket::{setsockopt, sockopt::Mark};
use std::{fmt::Write as _, io, net::SocketAddr, sync::mpsc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpSocket, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::oneshot,
    time::sleep,
};

/// Time that each piece of data needs in one direction.
const DELAY: Duration = Duration::from_millis(15);
/// Largest piece in bytes. With the delay, it gives about 4 MB/s.
const PIECE_BYTES: u32 = 64 << 10;
/// Marks the relay's own connections, which are not redirected.
const RELAY_MARK: u32 = 1;

/// Delay between a host and some servers. The relay ends when this value is dropped.
#[derive(Debug)]
pub(crate) struct SlowLink {
    _stop: oneshot::Sender<()>,
}

impl SlowLink {
    /// Delays the new connections from `host` to `servers`.
    pub(crate) fn start(host: &Host, servers: Vec<SocketAddr>) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let (report, reported) = mpsc::channel();
        host.spawn(async move {
            let mut rules = String::from(
                "add table ip slow\nadd chain ip slow output { type nat hook output priority -100; }\n",
            );
            for server in servers {
                let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
                let own = listener.local_addr().expect("a listener has an address");
                writeln!(
                    rules,
                    "add rule ip slow output meta mark != {RELAY_MARK} ip daddr {} tcp dport {} tcp flags syn \
                     dnat to {own}",
                    server.ip(),
                    server.port()
                )
                .expect("a string can be written");
                tokio::spawn(async move {
                    while let Ok((client, _)) = listener.accept().await {
                        tokio::spawn(relay(client, server));
                    }
                });
            }
            report.send(rules).expect("the test waits for the rules");
            let _ = stopped.await;
        });
        host.nft(&reported.recv().expect("the relay listens"));
        SlowLink { _stop: stop }
    }
}

async fn relay(client: TcpStream, server: SocketAddr) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    setsockopt(&socket, Mark, &RELAY_MARK)?;
    // What the link has not carried yet must wait in the server, as on a real network.
    socket.set_recv_buffer_size(PIECE_BYTES)?;
    let server = socket.connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
    tokio::join!(copy_slowly(from_client, to_server), copy_slowly(from_server, to_client));
    Ok(())
}

/// Copies one direction. The drop of `to` passes its end on.
async fn copy_slowly(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let mut piece = vec![0; PIECE_BYTES as usize];
    while let Ok(count @ 1..) = from.read(&mut piece).await {
        sleep(DELAY).await;
        if to.write_all(&piece[..count]).await.is_err() {
            return;
        }
    }
}
