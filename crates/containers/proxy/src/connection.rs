//! Sets up the connection of a client, and defines the state that its requests share.
//!
//! `listener` accepts a connection and counts it against the limits. `open` then reads the header of the
//! PROXY protocol if the peer is a load balancer, performs the TLS handshake, and detects the HTTP version.
//! `http1` or `http2` serves the requests. An *entrance* is one of the two listening ports, HTTP or HTTPS.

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
    record::{UnreadableRequest, log_refused_connection},
    socket::{BatchedSocket, OnDrop},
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

/// Log entry for a connection that has sent no request, and has received no response.
const UNANSWERED: UnreadableRequest<'static> = UnreadableRequest { status: 0, start: &[] };

/// Slot within the limit of connections. The connection counts as open until this is dropped.
pub(crate) struct ConnectionSlot {
    pub(crate) proxy: &'static Proxy,
    pub(crate) worker: &'static Worker,
    pub(crate) entrance: Entrance,
    /// Client against whose limit the connection counts; `None` if only a load balancer is known.
    client: Option<IpAddr>,
}

impl ConnectionSlot {
    /// Counts a new connection from `address`. Returns `None` if that exceeds a limit.
    fn take(proxy: &'static Proxy, entrance: Entrance, address: IpAddr) -> Option<Self> {
        let worker = proxy.workers.iter().min_by_key(|worker| worker.count_connections())?;
        let added = proxy.limits.lock().add_connection();
        if let Err(problem) = added {
            report_refusal(proxy, worker, entrance, address, &problem);
            return None;
        }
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
            if let Err(problem) = added {
                report_refusal(self.proxy, self.worker, self.entrance, address, &problem);
                return None;
            }
            self.client = Some(address);
        }
        Some(())
    }

    /// Logs why the proxy cannot read a request of the client at `address`.
    fn report_unreadable(&self, address: IpAddr, request: UnreadableRequest<'_>, problem: &str) {
        if self.proxy.routes.read().options.access_log != AccessLog::Off {
            log_refused_connection(self.worker, self.entrance, address, request, problem);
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
    /// TLS options with which the handshake was made; `None` for the defaults, or without TLS.
    pub(crate) profile: Option<Arc<Profile>>,
    /// Number of [`Activity`] values that exist.
    open_activities: AtomicU32,
    /// Number of [`Activity`] values that were ever created. A change shows that a request has arrived.
    total_activities: AtomicU32,
    /// Number of parts of responses that an HTTP/2 client has accepted. A change shows that it does not
    /// stall.
    pub(crate) taken_parts: AtomicU32,
    /// True while a part of a response may wait in a buffer.
    has_unsent_bytes: AtomicBool,
    /// Number of HTTP/2 responses whose latest part the client has not accepted yet.
    pub(crate) waiting_responses: AtomicU32,
    /// True if the body of a request was not read to its end.
    pub(crate) has_unread_body: AtomicBool,
    /// In HTTP/1, the length of the body that follows the header which hyper has just parsed. It tells
    /// `InputBuffer` where the next request begins.
    body_length: AtomicU64,
    /// Number of HTTP/2 requests that hyper has read, but not passed on to the proxy's handler.
    unhandled_streams: AtomicU32,
}

/// Marks a connection as being in use by a request or its body.
pub(crate) struct Activity(pub(crate) Arc<Client>);

impl Activity {
    pub(crate) fn begin(client: &Arc<Client>) -> Self {
        client.open_activities.fetch_add(1, Relaxed);
        client.total_activities.fetch_add(1, Relaxed);
        Activity(client.clone())
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.0.open_activities.fetch_sub(1, Relaxed);
    }
}

impl Client {
    fn report_unreadable(&self, request: UnreadableRequest<'_>, problem: &str) {
        self.slot.report_unreadable(self.address, request, problem);
    }

    fn is_idle(&self) -> bool {
        self.open_activities.load(Relaxed) == 0 && !self.has_unsent_bytes.load(Relaxed)
    }
}

/// Serves a connection. The futures that an idle HTTP/1 connection does not need are boxed, so that such a
/// connection takes little memory.
async fn serve(socket: std::net::TcpStream, address: IpAddr, slot: ConnectionSlot) {
    let deadline = Instant::now() + HEADER_TIMEOUT;
    let Ok(Some((stream, is_http2))) = Box::pin(timeout_at(deadline, open(socket, address, slot))).await
    else {
        return;
    };
    if is_http2 { Box::pin(http2::serve(stream)).await } else { http1::serve(stream, deadline).await }
}

/// Performs the steps before the first request. Returns the stream of the connection's requests, and whether
/// they use HTTP/2. Returns `None` if the connection must be closed.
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
    let socket = BatchedSocket::new(socket, OnDrop::Close);
    let mut profile = None;
    let (transport, negotiated_http2) = match slot.entrance {
        Entrance::Http => (Transport::Plain(socket), None),
        Entrance::Https => {
            let mut tls;
            (tls, profile) = match handshakes::accept(slot.proxy, socket).await {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Only TLS errors are logged. Other errors come from clients that have disconnected, such
                    // as health checks.
                    if error.kind() == ErrorKind::InvalidData {
                        let problem = format!("the handshake of TLS has failed: {error}");
                        slot.report_unreadable(address, UNANSWERED, &problem);
                    }
                    return None;
                }
            };
            let protocol = tls.get_ref().1.alpn_protocol();
            // The handshake itself answers an ACME challenge, so no request follows.
            if protocol == Some(ACME_PROTOCOL) {
                let _ = tls.shutdown().await;
                return None;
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
        open_activities: AtomicU32::new(0),
        total_activities: AtomicU32::new(0),
        taken_parts: AtomicU32::new(0),
        waiting_responses: AtomicU32::new(0),
        has_unsent_bytes: AtomicBool::new(false),
        has_unread_body: AtomicBool::new(false),
        body_length: AtomicU64::new(input_buffer::ENDLESS),
        unhandled_streams: AtomicU32::new(0),
    };
    let mut stream = ClientStream::new(transport, Arc::new(client));
    let is_http2 = match negotiated_http2 {
        Some(is_http2) => is_http2,
        // Without TLS, no protocol is negotiated. gRPC clients then simply begin with the HTTP/2 preface.
        None => stream.begins_with(b"PRI * HTTP/2").await?,
    };
    Some((stream, is_http2))
}
