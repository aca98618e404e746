//! Clients that send requests steadily to the stack of real servers, through the published ports of every
//! node. Each request is recorded.

mod report;

pub use report::{Outage, Scenario, print_report};

use crate::host::Host;
use std::{
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::{Instant, sleep, timeout},
};

/// Pause of a client after each request.
const PAUSE: Duration = Duration::from_millis(100);
/// Longest time for a response by HTTP.
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time for a response by UDP. On a busy machine, the name server can wait a second for a processor.
const UDP_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which a second query tells a lost answer from an outage.
const UDP_REPEAT_DELAY: Duration = Duration::from_secs(1);
/// Error of a query without an answer, if the second query got an answer.
const LOST_ANSWER: &str = "only its repetition was answered";
/// Fixed port from which the client of the first node sends its requests by UDP.
const UDP_CLIENT_PORT: u16 = 45_000;

/// Returns the time in milliseconds since 1970, like the times of events.
#[must_use]
pub fn now() -> u64 {
    let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Kind of a request: the servers that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The proxy and the application.
    Page,
    /// The database, too. It has stored a row when the response arrives.
    Order,
    /// The name server, by UDP.
    Name,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Kind; 3] = [Kind::Page, Kind::Order, Kind::Name];
}

/// Request with its result.
#[derive(Clone, Debug)]
pub struct Request {
    /// Kind of the request.
    pub kind: Kind,
    /// Index of the node to which it was sent.
    pub node: usize,
    /// Its time in milliseconds since 1970.
    pub start: u64,
    /// Milliseconds until the result.
    pub duration: u64,
    /// Number of the order.
    pub order: u64,
    /// Why it failed.
    pub error: Option<String>,
}

/// Running clients: one of each kind for each node.
pub struct Traffic {
    stop: Arc<AtomicBool>,
    requests: Arc<Mutex<Vec<Request>>>,
    thread: Option<JoinHandle<()>>,
    nodes: usize,
}

impl Traffic {
    /// Starts the clients on `host`. `addresses` are the addresses of the nodes.
    #[must_use]
    pub fn start(host: &Host, addresses: &[String]) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let requests = Arc::default();
        let clients = Kind::ALL.into_iter().flat_map(|kind| {
            let stop = stop.clone();
            let requests = Arc::clone(&requests);
            addresses.iter().cloned().enumerate().map(move |(node, address)| {
                run_client(kind, node, address, stop.clone(), Arc::clone(&requests))
            })
        });
        let clients = futures::future::join_all(clients.collect::<Vec<_>>());
        let thread = host.spawn(async move { drop(clients.await) });
        Traffic { stop, requests, thread: Some(thread), nodes: addresses.len() }
    }

    /// Lists the clients whose latest `count` requests were not all successful, or began before `time`.
    ///
    /// # Panics
    /// If a client has panicked.
    #[must_use]
    pub fn list_interrupted_clients(&self, time: u64, count: usize) -> Vec<String> {
        let requests = self.requests.lock().expect("no client panics");
        let describe_interruption = |(kind, node)| {
            let of_client =
                requests.iter().rev().filter(|request| request.kind == kind && request.node == node);
            let latest: Vec<&Request> = of_client.take(count).collect();
            let is_success = |request: &&Request| request.error.is_none() && request.start >= time;
            let is_steady = latest.len() == count && latest.iter().all(is_success);
            (!is_steady).then(|| format!("{kind:?} through node {node}: {:?}", latest.first()))
        };
        let clients = Kind::ALL.into_iter().flat_map(|kind| (0..self.nodes).map(move |node| (kind, node)));
        clients.filter_map(describe_interruption).collect()
    }

    /// Stops the clients and returns all requests.
    ///
    /// # Panics
    /// If a client has panicked.
    #[must_use]
    pub fn stop(mut self) -> Vec<Request> {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().expect("no client panics");
        }
        std::mem::take(&mut *self.requests.lock().expect("no client panics"))
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Sends requests of one kind to one node until `stop` is set.
async fn run_client(
    kind: Kind,
    node: usize,
    address: String,
    stop: Arc<AtomicBool>,
    requests: Arc<Mutex<Vec<Request>>>,
) {
    let port = UDP_CLIENT_PORT + u16::try_from(node).expect("there are few nodes");
    let socket = match kind {
        Kind::Name => Some(UdpSocket::bind(("0.0.0.0", port)).await.expect("the port is free")),
        Kind::Page | Kind::Order => None,
    };
    // Numbers of orders are unique: the first digits are the number of the node.
    let mut order = node as u64 * 1_000_000;
    while !stop.load(Ordering::Relaxed) {
        order += 1;
        let start = now();
        let clock = Instant::now();
        let result = match &socket {
            Some(socket) => resolve_name(socket, &address, order).await,
            None if kind == Kind::Order => {
                send_http_request(&address, &format!("POST /{order} HTTP/1.1")).await
            }
            None => send_http_request(&address, "GET / HTTP/1.1").await,
        };
        let error = result.err().map(|error| error.to_string());
        let duration = u64::try_from(clock.elapsed().as_millis()).unwrap_or(u64::MAX);
        let request = Request { kind, node, start, duration, order, error };
        requests.lock().expect("no client panics").push(request);
        sleep(PAUSE).await;
    }
}

/// Sends an HTTP request on a new connection. Only the status 200 is a success.
async fn send_http_request(address: &str, request: &str) -> io::Result<()> {
    let exchange = async {
        let mut stream = TcpStream::connect((address, 8080)).await?;
        let head = format!("{request}\r\nHost: shop.test\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok::<_, io::Error>(response)
    };
    let response = timeout(HTTP_TIMEOUT, exchange).await.map_err(|_| io::ErrorKind::TimedOut)??;
    if response.starts_with("HTTP/1.1 200 ") {
        return Ok(());
    }
    let status = response.lines().next().unwrap_or("closed without a response");
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    let body = if body.starts_with('<') { "" } else { body.trim() };
    Err(io::Error::other(format!("{status} {body}")))
}

/// Sends a DNS query for the address of `shop.test`, which the test stack's name server knows (RFC 1035,
/// section 4.1).
async fn resolve_name(socket: &UdpSocket, address: &str, number: u64) -> io::Result<()> {
    let id = number.to_be_bytes()[6..].to_vec();
    // One question, and recursion is desired.
    let mut query = [&id[..], &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
    // The name, and the type A in the class IN.
    query.extend_from_slice(b"\x04shop\x04test\x00\x00\x01\x00\x01");
    socket.send_to(&query, (address, 5353)).await?;
    let mut response = [0; 512];
    // Another id tells the two answers apart.
    query[0] ^= 0x80;
    let repeat = async {
        sleep(UDP_REPEAT_DELAY).await;
        socket.send_to(&query, (address, 5353)).await?;
        sleep(UDP_TIMEOUT.saturating_sub(UDP_REPEAT_DELAY)).await;
        Err(io::ErrorKind::TimedOut.into())
    };
    let receive = async {
        // Responses to earlier queries may arrive late. A server answers in the order of the queries.
        while socket.recv_from(&mut response).await?.0 < 12 || response[..2] != id[..] {
            if response[..2] == query[..2] {
                return Err(io::Error::other(LOST_ANSWER));
            }
        }
        Ok(())
    };
    tokio::select! {
        biased;
        result = receive => result?,
        result = repeat => return result,
    }
    // The last four bits of the flags are the result, and the next number is the count of the answers.
    if response[3] & 15 == 0 && response[7] == 1 { Ok(()) } else { Err(io::Error::other("wrong answer")) }
}
