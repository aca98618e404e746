//! Relay that makes a server seem far away. Without it, all data has left a server before that closes its
//! connection.

use crate::host::Host;
use std::{sync::mpsc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::oneshot,
    time::sleep,
};

/// Time that each piece of data needs in one direction.
const DELAY: Duration = Duration::from_millis(15);
/// Largest piece in bytes. With the delay, it gives about 2 MB/s.
const PIECE_BYTES: usize = 32 << 10;

/// Port of a host that leads to a server, until this value is dropped.
#[derive(Debug)]
pub struct SlowLink {
    /// Address for clients on that host.
    pub address: String,
    _stop: oneshot::Sender<()>,
}

impl SlowLink {
    /// Listens on `host`, and relays each connection to the address `server`.
    ///
    /// # Panics
    /// If it cannot listen.
    #[must_use]
    pub fn start(host: &Host, server: &str) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let (report, reported) = mpsc::channel();
        let (own, server) = (format!("{}:0", host.address), server.to_owned());
        host.spawn(async move {
            let listener = TcpListener::bind(own).await.expect("a port is free");
            let address = listener.local_addr().expect("a listener has an address");
            report.send(address.to_string()).expect("the test waits for the address");
            tokio::spawn(async move {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(relay(client, server.clone()));
                }
            });
            let _ = stopped.await;
        });
        SlowLink { address: reported.recv().expect("the relay listens"), _stop: stop }
    }
}

async fn relay(client: TcpStream, server: String) {
    let Ok(server) = TcpStream::connect(server).await else { return };
    let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
    tokio::join!(copy_slowly(from_client, to_server), copy_slowly(from_server, to_client));
}

/// Copies one direction. The drop of `to` passes its end on.
async fn copy_slowly(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let mut piece = vec![0; PIECE_BYTES];
    while let Ok(count @ 1..) = from.read(&mut piece).await {
        sleep(DELAY).await;
        if to.write_all(&piece[..count]).await.is_err() {
            return;
        }
    }
}
