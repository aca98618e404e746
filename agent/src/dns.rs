//! DNS server that each node runs for its containers. It answers queries for names in the networks of the
//! querying container ([`answer`]), and forwards other queries to the node's own name servers.
//!
//! The server runs in a separate process ([`process`]), which keeps answering while the agent is restarted or
//! upgraded. The agent starts this process and sends it updates (`network/dns_supervisor.rs`).
//!
//! The server loops are implemented here on top of the messages of `hickory-proto`, because `hickory-server`
//! limits neither queries nor connections, and logs each query.

mod answer;
mod forward;
mod index;
mod limiter;
mod message;
pub mod process;
mod responder;
mod serve;
mod sockets;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::anyhow;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::network::view::DnsData;
use responder::Responder;
use sockets::ServerSockets;

/// DNS server that runs until it is dropped.
#[derive(Debug)]
pub struct DnsServer {
    /// Server loops, which are aborted when they are dropped.
    loops: JoinSet<()>,
    /// Set to true to make the loops accept no further queries.
    shutdown: watch::Sender<bool>,
}

/// Describes why the server cannot listen: the port is in use, or the address doesn't belong to the node.
fn bind_error((address, cause): (SocketAddr, io::Error)) -> anyhow::Error {
    let remedy = match cause.kind() {
        io::ErrorKind::AddrInUse => "; find the program that has the port with: ss -lntup",
        _ => "",
    };
    anyhow!("cannot answer DNS queries on {address}: {cause}{remedy}")
}

impl DnsServer {
    /// Starts a server on these addresses of the node, over UDP and TCP. The name `host.wharf.internal`
    /// resolves to the same addresses. Every answer is based on the latest value of `data`: the cluster's
    /// services and tasks, and this node's containers. Queries for external names are forwarded to the name
    /// servers in the file `upstream` (the node's `/etc/resolv.conf`), which may change.
    ///
    /// # Errors
    /// If the server cannot listen on one of the addresses.
    pub async fn start(
        addresses: &[SocketAddr],
        data: watch::Receiver<Arc<DnsData>>,
        upstream: PathBuf,
    ) -> anyhow::Result<DnsServer> {
        let mut sockets = Vec::new();
        for &address in addresses {
            sockets.push(ServerSockets::bind(address).map_err(|error| bind_error((address, error)))?);
        }
        DnsServer::start_on_sockets(sockets, data, upstream).map_err(bind_error)
    }

    /// Starts a server on existing sockets. An error names the address whose sockets cannot be used.
    fn start_on_sockets(
        sockets: Vec<ServerSockets>,
        data: watch::Receiver<Arc<DnsData>>,
        upstream: PathBuf,
    ) -> Result<DnsServer, (SocketAddr, io::Error)> {
        let node_addresses: Vec<IpAddr> = sockets.iter().map(|pair| pair.address.ip()).collect();
        let responder = Arc::new(Responder::new(node_addresses, data, upstream));
        let (shutdown, shutdown_receiver) = watch::channel(false);
        let mut loops = JoinSet::new();
        for pair in sockets {
            let address = pair.address;
            let (socket, listener) = pair.into_async().map_err(|error| (address, error))?;
            loops.spawn(serve::serve_udp(socket, responder.clone(), shutdown_receiver.clone()));
            loops.spawn(serve::serve_tcp(listener, responder.clone(), shutdown_receiver.clone()));
        }
        Ok(DnsServer { loops, shutdown })
    }

    /// Stops accepting queries, and returns when all accepted ones have been answered.
    async fn shut_down(mut self) {
        self.shutdown.send_replace(true);
        while self.loops.join_next().await.is_some() {}
    }
}
