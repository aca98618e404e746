//! Accepts TCP connections, and limits the number and the lifetime of those whose clients have not
//! authenticated yet.
//!
//! A listener whose limit is reached closes the oldest anonymous connection of the address that has most. A
//! fixed limit for each address would instead lock out everybody behind the load balancer or the NAT of a
//! stranger.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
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

use crate::tcp::{TcpMonitor, reduce_delays};

/// Time after which a connection is closed unless its client has authenticated. A join may take half of it.
const ANONYMOUS_LIFETIME: Duration = Duration::from_secs(60);
/// Time for which a full listener lets new connections wait after a client has connected or authenticated.
/// Thousands of agents connect at once after an election, and must not replace each other.
const PATIENCE: Duration = Duration::from_millis(250);
/// Interval at which a full listener looks for room.
const ROOM_INTERVAL: Duration = Duration::from_millis(5);
/// Delay after an accept error, which usually means that descriptors or memory ran out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns the address for which a client's work is counted. One machine usually has 64 bits of IPv6
/// addresses.
pub(crate) fn find_origin(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

/// Listener of a port that strangers can reach.
#[derive(Debug)]
pub struct Listener {
    tcp: TcpListener,
    max_anonymous: usize,
    table: Arc<Mutex<Table>>,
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

    async fn admit(&self, tcp: TcpStream, remote: SocketAddr) -> AcceptedStream {
        let origin = find_origin(remote.ip());
        while !self.table.lock().make_room(self.max_anonymous, origin, Instant::now()) {
            sleep(ROOM_INTERVAL).await;
        }
        // This fails if the connection is lost, which its first read shows, too.
        let _ = reduce_delays(&tcp);
        let monitor = TcpMonitor::attach(&tcp);
        let number = self.table.lock().insert(origin, monitor.clone());
        AcceptedStream {
            tcp,
            remote,
            monitor,
            admission: Admission { table: self.table.clone(), origin, number },
        }
    }
}

/// Anonymous connections of a listener.
#[derive(Debug, Default)]
struct Table {
    /// Connections of each address, by their numbers. No address has none.
    by_origin: HashMap<IpAddr, BTreeMap<u64, Anonymous>>,
    count: usize,
    last_number: u64,
    last_authentication: Option<Instant>,
}

#[derive(Debug)]
struct Anonymous {
    accepted: Instant,
    connection: TcpMonitor,
    /// Task that closes the connection at the end of its lifetime.
    expiry: JoinHandle<()>,
}

impl Table {
    fn insert(&mut self, origin: IpAddr, connection: TcpMonitor) -> u64 {
        let expiring = connection.clone();
        let expiry = tokio::spawn(async move {
            sleep(ANONYMOUS_LIFETIME).await;
            expiring.shut_down();
        });
        self.count += 1;
        self.last_number += 1;
        let entry = Anonymous { accepted: Instant::now(), connection, expiry };
        self.by_origin.entry(origin).or_default().insert(self.last_number, entry);
        self.last_number
    }

    fn remove(&mut self, origin: IpAddr, number: u64) -> Option<TcpMonitor> {
        let own = self.by_origin.get_mut(&origin)?;
        let removed = own.remove(&number)?;
        if own.is_empty() {
            self.by_origin.remove(&origin);
        }
        self.count -= 1;
        removed.expiry.abort();
        Some(removed.connection)
    }

    /// Returns whether a connection from `origin` can be added, after closing another connection if
    /// necessary.
    fn make_room(&mut self, maximum: usize, origin: IpAddr, now: Instant) -> bool {
        if self.count < maximum {
            return true;
        }
        let candidates = self.by_origin.iter().filter_map(|(other, connections)| {
            let (number, oldest) = connections.first_key_value()?;
            Some((connections.len(), Reverse(*number), *other, oldest.accepted))
        });
        let Some((most, Reverse(number), other, accepted)) = candidates.max() else { return true };
        let is_unfair = most > self.by_origin.get(&origin).map_or(0, BTreeMap::len) + 1;
        let last_progress = self.last_authentication.map_or(accepted, |last| last.max(accepted));
        if !is_unfair && now < last_progress + PATIENCE {
            return false;
        }
        debug!(address = %other, "closing an anonymous connection, because there are too many");
        self.remove(other, number).iter().for_each(TcpMonitor::shut_down);
        true
    }
}

/// Place of a connection among the anonymous ones of its listener.
#[derive(Debug, Clone)]
pub struct Admission {
    table: Arc<Mutex<Table>>,
    origin: IpAddr,
    number: u64,
}

impl Admission {
    /// Frees the connection from the limits for anonymous ones.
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
    tcp: TcpStream,
    remote: SocketAddr,
    monitor: TcpMonitor,
    admission: Admission,
}

impl AcceptedStream {
    /// Returns the address of the client.
    pub fn remote_addr(&self) -> SocketAddr {
        self.remote
    }

    /// Returns the place of this connection.
    pub fn admission(&self) -> &Admission {
        &self.admission
    }

    pub(crate) fn monitor(&self) -> &TcpMonitor {
        &self.monitor
    }

    /// Lets the current runtime wait for the connection's data, instead of the one that has accepted it.
    pub(crate) fn move_to_current_runtime(&mut self) -> io::Result<()> {
        let copy = TcpStream::from_std(self.tcp.as_fd().try_clone_to_owned()?.into())?;
        self.monitor.reattach(&copy);
        self.tcp = copy;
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
