//! Accepts TCP connections, and protects the server from clients that connect without authenticating.
//!
//! A connection is "anonymous" until [`Admission::mark_authenticated`] is called. Anonymous connections are
//! closed after a minute, and their number is limited. At the limit, the listener evicts the oldest anonymous
//! connection of the origin (client address) with the most such connections. A fixed limit for each address
//! would instead lock out all clients that share a load balancer or NAT gateway with an attacker.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::read_ahead::ReadAhead;
use crate::tcp::{TcpMonitor, reduce_delays};

/// Time after which a connection is closed unless its client has authenticated. It is twice the timeout of a
/// join request.
const ANONYMOUS_LIFETIME: Duration = Duration::from_secs(60);
/// Grace period during which a full listener makes new connections wait instead of evicting. Thousands of
/// agents connect at once after an election, and must not evict each other. The period starts when the
/// connection to be evicted was accepted, and starts again whenever any client authenticates.
const EVICTION_DELAY: Duration = Duration::from_millis(250);
/// Interval at which a full listener checks whether it can admit the waiting connection.
const CAPACITY_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Delay after an accept error, which usually means that descriptors or memory ran out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns the origin of a client, to which limits apply: its IPv4 address, or the /64 prefix of its IPv6
/// address. One machine usually controls a whole /64.
pub(crate) fn find_origin(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

/// Listener of a port that untrusted clients can reach.
#[derive(Debug)]
pub struct Listener {
    tcp: TcpListener,
    max_anonymous: usize,
    table: Arc<Mutex<AnonymousConnections>>,
}

impl Drop for Listener {
    /// Frees the port at once, even if a child process that is just starting has a copy of the descriptor.
    fn drop(&mut self) {
        // SAFETY: the call takes only numbers, and the descriptor is still open.
        unsafe { libc::shutdown(self.tcp.as_raw_fd(), libc::SHUT_RDWR) };
    }
}

impl Listener {
    /// Largest number of anonymous connections on a port of a controller or a registry.
    pub const MAX_ANONYMOUS: usize = 384;

    /// Creates a listener that keeps at most `max_anonymous` connections without authentication.
    pub fn new(tcp: TcpListener, max_anonymous: usize) -> Self {
        Listener { tcp, max_anonymous, table: Arc::default() }
    }

    /// Returns the next connection. Errors are logged.
    pub async fn accept(&mut self) -> AcceptedStream {
        use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
        loop {
            match self.tcp.accept().await {
                Ok((tcp, remote)) => return self.admit(tcp, remote).await,
                Err(error)
                    if matches!(
                        error.kind(),
                        ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted
                    ) =>
                {
                    debug!(%error, "connection lost before it was accepted");
                }
                Err(error) => {
                    warn!(%error, "cannot accept connections");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Waits until there is capacity for one more anonymous connection, and then adds `tcp` to the table.
    async fn admit(&self, tcp: TcpStream, remote: SocketAddr) -> AcceptedStream {
        let origin = find_origin(remote.ip());
        while !self.table.lock().evict_if_full(self.max_anonymous, origin, Instant::now()) {
            sleep(CAPACITY_POLL_INTERVAL).await;
        }
        // Setting socket options fails if the connection is lost. The first read reports that, so the error
        // is ignored here.
        let _ = reduce_delays(&tcp);
        let monitor = TcpMonitor::attach(&tcp);
        let number = self.table.lock().insert(origin, monitor.clone());
        AcceptedStream {
            tcp: ReadAhead::new(tcp),
            remote,
            monitor,
            admission: Admission { table: self.table.clone(), origin, number },
        }
    }
}

/// Anonymous connections of a listener.
#[derive(Debug, Default)]
struct AnonymousConnections {
    /// Connections of each origin, by ascending numbers, so the oldest comes first. No inner map is empty.
    by_origin: HashMap<IpAddr, BTreeMap<u64, AnonymousConnection>>,
    /// Number of connections of all origins.
    count: usize,
    /// Sequence number of the latest connection.
    last_number: u64,
    /// Time at which any client of this listener last authenticated.
    last_authentication: Option<Instant>,
}

#[derive(Debug)]
struct AnonymousConnection {
    accepted: Instant,
    /// Handle with which the socket can be shut down while the server owns it.
    connection: TcpMonitor,
    /// Tokio task that closes the connection after `ANONYMOUS_LIFETIME`.
    expiry: JoinHandle<()>,
}

impl AnonymousConnections {
    /// Adds a connection and starts the timer for its lifetime. Returns its sequence number.
    fn insert(&mut self, origin: IpAddr, connection: TcpMonitor) -> u64 {
        let expiring = connection.clone();
        let expiry = tokio::spawn(async move {
            sleep(ANONYMOUS_LIFETIME).await;
            expiring.shut_down();
        });
        self.count += 1;
        self.last_number += 1;
        let entry = AnonymousConnection { accepted: Instant::now(), connection, expiry };
        self.by_origin.entry(origin).or_default().insert(self.last_number, entry);
        self.last_number
    }

    /// Removes a connection from the table and stops its timer, without closing it.
    fn remove(&mut self, origin: IpAddr, number: u64) -> Option<TcpMonitor> {
        let connections = self.by_origin.get_mut(&origin)?;
        let removed = connections.remove(&number)?;
        if connections.is_empty() {
            self.by_origin.remove(&origin);
        }
        self.count -= 1;
        removed.expiry.abort();
        Some(removed.connection)
    }

    /// Returns true if a connection from `origin` can be added now, after evicting another connection if
    /// necessary. Returns false if it has to wait.
    fn evict_if_full(&mut self, maximum: usize, origin: IpAddr, now: Instant) -> bool {
        if self.count < maximum {
            return true;
        }
        // The origin with the most connections. In a tie, the origin with the oldest connection.
        let busiest = self
            .by_origin
            .iter()
            .max_by_key(|(_, connections)| (connections.len(), connections.keys().next().map(Reverse)));
        let Some((&busiest_origin, connections)) = busiest else { return true };
        let Some((&oldest_number, oldest)) = connections.first_key_value() else { return true };
        let newcomer_count = self.by_origin.get(&origin).map_or(0, BTreeMap::len);
        // The busiest origin gets no grace period if it has more connections than the newcomer's origin
        // would have with the new one.
        let exceeds_fair_share = connections.len() > newcomer_count + 1;
        let grace_start = self.last_authentication.map_or(oldest.accepted, |last| last.max(oldest.accepted));
        if !exceeds_fair_share && now < grace_start + EVICTION_DELAY {
            return false;
        }
        debug!(address = %busiest_origin, "closing an anonymous connection, because there are too many");
        if let Some(connection) = self.remove(busiest_origin, oldest_number) {
            connection.shut_down();
        }
        true
    }
}

/// Handle to a connection's entry in its listener's table of anonymous connections.
#[derive(Debug, Clone)]
pub struct Admission {
    table: Arc<Mutex<AnonymousConnections>>,
    origin: IpAddr,
    number: u64,
}

impl Admission {
    /// Exempts the connection from the timeout and from eviction.
    pub fn mark_authenticated(&self) {
        let mut table = self.table.lock();
        if table.remove(self.origin, self.number).is_some() {
            table.last_authentication = Some(Instant::now());
        }
    }
}

/// Accepted TCP connection. Its listener may close it until [`Admission::mark_authenticated`] is called.
#[derive(Debug)]
pub struct AcceptedStream {
    tcp: ReadAhead,
    remote: SocketAddr,
    monitor: TcpMonitor,
    admission: Admission,
}

impl AcceptedStream {
    /// Returns the address of the client.
    pub fn remote_addr(&self) -> SocketAddr {
        self.remote
    }

    /// Returns the handle with which this connection is marked as authenticated.
    pub fn admission(&self) -> &Admission {
        &self.admission
    }

    pub(crate) fn monitor(&self) -> &TcpMonitor {
        &self.monitor
    }

    /// Registers the socket with the current Tokio runtime, instead of the runtime that has accepted it.
    pub(crate) fn move_to_current_runtime(&mut self) -> io::Result<()> {
        // `from_std` registers a duplicate of the descriptor with the current runtime. The assignment below
        // closes the original.
        let copy = TcpStream::from_std(self.tcp.socket.as_fd().try_clone_to_owned()?.into())?;
        self.monitor.reattach(&copy);
        self.tcp.socket = copy;
        Ok(())
    }
}

impl Drop for AcceptedStream {
    fn drop(&mut self) {
        self.monitor.detach();
        self.admission.table.lock().remove(self.admission.origin, self.admission.number);
    }
}

impl AsyncRead for AcceptedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_read(cx, buf)
    }
}

crate::forward::forward_writes!(AcceptedStream, tcp);
