//! Connection of a client, from its first byte to its requests.

mod http1;
mod http2;
mod input_buffer;
mod limits;
mod listener;
mod proxy_protocol;
mod repair;
mod stream;

pub use limits::compute_capacity;
pub(crate) use limits::{Limits, group_address};
pub(crate) use listener::{Listener, set_tcp_options};
pub use proxy_protocol::{HeaderProgress, ProxyHeader, parse_proxy_header};
pub use repair::{repair_frame, repair_head};
pub(crate) use stream::Transport;

use std::{
    io::ErrorKind,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use http::HeaderValue;
use tokio::{
    io::AsyncWriteExt,
    net::TcpStream,
    time::{Instant, timeout_at},
};
use wharf_routes::{control::Entrance, table::AccessLog};

use crate::{
    certificates::ACME_PROTOCOL,
    handshakes::{self, Profile},
    record::log_refused_connection,
    state::{Proxy, Worker},
};
use stream::ClientStream;

/// Time for the whole header of a request. For the first request, it includes the handshake of TLS.
const HEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// Time after which a connection without requests is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(180);
/// Interval at which a connection with requests is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Largest size of a request's header in bytes.
const MAX_HEADER_BYTES: u32 = 64 << 10;
/// Largest number of lines in the header of a request or response in HTTP/1.
pub(crate) const MAX_HEADER_LINES: usize = 1000;

/// Status and request in the log for a connection that has neither.
const UNANSWERED: (u16, &[u8]) = (0, &[]);

/// Slot within the limit of connections. The connection counts as open until this is dropped.
pub(crate) struct ConnectionSlot {
    pub(crate) proxy: &'static Proxy,
    pub(crate) worker: &'static Worker,
    pub(crate) entrance: Entrance,
    /// Client for which the connection counts. A load balancer is none.
    client: Option<IpAddr>,
}

impl ConnectionSlot {
    /// Counts a new connection from `address`. Returns `None` if that exceeds a limit.
    fn take(proxy: &'static Proxy, entrance: Entrance, address: IpAddr) -> Option<Self> {
        let worker = proxy.workers.iter().min_by_key(|worker| worker.count_connections())?;
        let added = proxy.limits.lock().add_connection();
        added.map_err(|problem| report_refusal(proxy, worker, entrance, address, &problem)).ok()?;
        worker.connections(entrance).fetch_add(1, Relaxed);
        let mut slot = ConnectionSlot { proxy, worker, entrance, client: None };
        slot.assign_client(address)?;
        Some(slot)
    }

    /// Counts the connection for its client, unless `address` is a load balancer. Returns `None` if the
    /// client has too many.
    fn assign_client(&mut self, address: IpAddr) -> Option<()> {
        let routes = self.proxy.routes.read().clone();
        let mut balancers = routes.options.trusted_proxies.iter().chain(&routes.options.proxy_protocol);
        if self.client.is_none() && !balancers.any(|range| range.contains(&address)) {
            let added = self.proxy.limits.lock().add_client(address);
            added
                .map_err(|problem| report_refusal(self.proxy, self.worker, self.entrance, address, &problem))
                .ok()?;
            self.client = Some(address);
        }
        Some(())
    }

    /// Logs why the client at `address` has no request that the proxy can read. `answer` is the status, and
    /// the request's beginning.
    fn report_unreadable(&self, address: IpAddr, answer: (u16, &[u8]), problem: &str) {
        if self.proxy.routes.read().options.access_log != AccessLog::Off {
            log_refused_connection(self.worker, self.entrance, address, answer, problem);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.proxy.limits.lock().remove_connection(self.client);
        self.worker.connections(self.entrance).fetch_sub(1, Relaxed);
    }
}

fn report_refusal(
    proxy: &Proxy,
    worker: &Worker,
    entrance: Entrance,
    address: IpAddr,
    problem: &anyhow::Error,
) {
    if proxy.routes.read().options.access_log != AccessLog::Off && proxy.limits.lock().should_log_refusal() {
        log_refused_connection(worker, entrance, address, UNANSWERED, &problem.to_string());
    }
}

/// State that the requests of a connection share. All of them run on one thread.
pub(crate) struct Client {
    pub(crate) slot: ConnectionSlot,
    pub(crate) address: IpAddr,
    /// The address as the value of a header.
    pub(crate) address_text: HeaderValue,
    /// Options of its handshake, unless they are the proxy's own.
    pub(crate) profile: Option<Arc<Profile>>,
    /// Number of [`Activity`] values that exist, and that were ever created.
    current: AtomicU32,
    total: AtomicU32,
    /// Number of parts of responses that the client has taken.
    pub(crate) taken_parts: AtomicU32,
    /// True while a part of a response may wait in a buffer.
    has_unsent_bytes: AtomicBool,
    /// Number of responses whose last part the client has yet to take.
    pub(crate) waiting_responses: AtomicU32,
    /// True if the body of a request was not read to its end.
    pub(crate) has_unread_body: AtomicBool,
    /// Length of the body after the header that hyper has just read, in HTTP/1.
    body_length: AtomicU64,
    /// Number of requests in HTTP/2 that hyper has read, but not passed on.
    unhandled_streams: AtomicU32,
}

/// Marks a connection as being in use by a request or its body.
pub(crate) struct Activity(pub(crate) Arc<Client>);

impl Activity {
    pub(crate) fn begin(client: &Arc<Client>) -> Self {
        client.current.fetch_add(1, Relaxed);
        client.total.fetch_add(1, Relaxed);
        Activity(client.clone())
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.0.current.fetch_sub(1, Relaxed);
    }
}

impl Client {
    fn report_unreadable(&self, answer: (u16, &[u8]), problem: &str) {
        self.slot.report_unreadable(self.address, answer, problem);
    }

    fn is_idle(&self) -> bool {
        self.current.load(Relaxed) == 0 && !self.has_unsent_bytes.load(Relaxed)
    }
}

/// Serves a connection. The parts that an idle one does not need are in boxes, so that it takes little
/// memory.
async fn serve(socket: std::net::TcpStream, address: IpAddr, slot: ConnectionSlot) {
    let deadline = Instant::now() + HEADER_TIMEOUT;
    let Ok(Some((stream, is_http2))) = Box::pin(timeout_at(deadline, open(socket, address, slot))).await
    else {
        return;
    };
    if is_http2 { Box::pin(http2::serve(stream)).await } else { http1::serve(stream, deadline).await }
}

/// Returns the stream of a connection's requests, and whether they use HTTP/2.
async fn open(
    socket: std::net::TcpStream,
    mut address: IpAddr,
    mut slot: ConnectionSlot,
) -> Option<(ClientStream, bool)> {
    let mut socket = TcpStream::from_std(socket).ok()?;
    let is_balancer =
        slot.proxy.routes.read().options.proxy_protocol.iter().any(|range| range.contains(&address));
    if is_balancer {
        let Some(header) = proxy_protocol::read_header(&mut socket).await.ok()? else {
            let problem = "the connection does not begin with the PROXY protocol; see: wharf proxy set --proxy-protocol";
            slot.report_unreadable(address, UNANSWERED, problem);
            return None;
        };
        address = header.client.unwrap_or(address).to_canonical();
        slot.assign_client(address)?;
    }
    let mut profile = None;
    let (transport, agreed_http2) = match slot.entrance {
        Entrance::Http => (Transport::Plain(socket), None),
        Entrance::Https => {
            let accepted = handshakes::accept(slot.proxy, socket).await;
            // Other errors come from clients that have left, such as health checks.
            if let Some(error) =
                accepted.as_ref().err().filter(|error| error.kind() == ErrorKind::InvalidData)
            {
                slot.report_unreadable(
                    address,
                    UNANSWERED,
                    &format!("the handshake of TLS has failed: {error}"),
                );
            }
            let mut tls;
            (tls, profile) = accepted.ok()?;
            let protocol = tls.get_ref().1.alpn_protocol();
            if protocol == Some(ACME_PROTOCOL) {
                return tls.shutdown().await.ok().and(None);
            }
            let is_http2 = protocol == Some(b"h2");
            (Transport::Tls(Box::new(tls.into())), Some(is_http2))
        }
    };
    let client = Client {
        slot,
        address,
        address_text: HeaderValue::from_maybe_shared(bytes::Bytes::from(address.to_string())).ok()?,
        profile,
        current: AtomicU32::new(0),
        total: AtomicU32::new(0),
        taken_parts: AtomicU32::new(0),
        waiting_responses: AtomicU32::new(0),
        has_unsent_bytes: AtomicBool::new(false),
        has_unread_body: AtomicBool::new(false),
        body_length: AtomicU64::new(input_buffer::ENDLESS),
        unhandled_streams: AtomicU32::new(0),
    };
    let mut stream = ClientStream::new(transport, Arc::new(client));
    let is_http2 = match agreed_http2 {
        Some(is_http2) => is_http2,
        // Clients of gRPC begin with HTTP/2 also without TLS.
        None => stream.begins_with(b"PRI * HTTP/2").await?,
    };
    Some((stream, is_http2))
}
