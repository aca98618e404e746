//! Messages between an agent and its HTTP proxy, a separate process on the same node. The agent sends routes,
//! certificates and healthy tasks, and reads the request counters. A proxy keeps running while its agent is
//! upgraded, so the messages must stay compatible between versions.
//!
//! A *canary* is a task of a new version that receives a share of the requests during an update. A service
//! *sleeps* if it was scaled to zero while idle.

use std::{collections::BTreeMap, fmt, net::Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::table::Table;

/// Upper limits of the buckets for the duration of requests, in seconds. They are the same as in Traefik.
pub const DURATION_BUCKETS: [f64; 4] = [0.1, 0.3, 1.2, 5.0];
/// Index of the bucket beyond which a request is slow.
pub const SLOW_BUCKET: usize = 2;
/// Latency thresholds in milliseconds, by which canaries are compared with the old version. Each is about 1.4
/// times the one before.
pub const ANSWER_TIMES: [u64; 16] =
    [70, 100, 140, 200, 280, 400, 560, 800, 1_100, 1_600, 2_200, 3_200, 4_500, 6_400, 9_000, 13_000];

/// Names of the files with the access log, the newest first.
pub const LOG_FILES: [&str; 2] = ["access.log", "access.log.1"];
/// Name of the Unix socket, in the directory of the access log, at which the agent accepts connections for
/// the web console. Unlike a port, it cannot be taken over by another program while the agent restarts.
pub const CONSOLE_SOCKET: &str = "console.sock";
/// Name of the Unix socket, in the same directory, to which a proxy sends a datagram when a request waits for
/// a sleeping service.
pub const WAKE_SOCKET: &str = "wake.sock";
/// Size at which a proxy rotates the access log.
pub const MAX_LOG_BYTES: u64 = 16 << 20;
/// Start of the JSON field that a line of the access log has if the proxy has refused a request or could not
/// forward it.
pub const PROBLEM_FIELD: &str = ",\"Problem\":";

/// Request to a proxy. It is in effect when the proxy has answered with a [`Reply`].
#[derive(Debug, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "requests are rare, and exist one at a time")]
pub enum Request {
    /// Replace the routes.
    SetTable(Table),
    /// Replace the certificates, and the answers to the challenges of ACME.
    SetCertificates(Vec<Certificate>, Vec<Challenge>),
    /// Replace the tasks that get requests.
    SetServers(Servers),
    /// Accept connections only at the sockets that are passed with this request. The list contains the role
    /// of each socket.
    Listen(Vec<Entrance>),
    /// Send the listening sockets with the reply.
    GetSockets,
    /// Accept no more connections, and exit when the existing ones have ended.
    Retire,
    /// Exit now.
    Stop,
    /// Send the counters.
    GetCounters,
}

/// Answer of a proxy.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Reply {
    /// Why the request has failed, or a part of it; empty after a success.
    pub problem: String,
    /// Answer to [`Request::GetCounters`].
    pub counters: Counters,
}

/// Role of a listening socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Entrance {
    /// Connections without TLS.
    Http,
    /// Connections with TLS.
    Https,
}

impl Entrance {
    /// Returns the name that the entry point usually has with Traefik.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Entrance::Http => "web",
            Entrance::Https => "websecure",
        }
    }
}

/// Healthy tasks, by the id of their service.
pub type Servers = BTreeMap<u64, Vec<Server>>;

/// Task that gets requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// Its address.
    pub address: Ipv4Addr,
    /// Address of this node in the same network.
    pub source: Option<Ipv4Addr>,
    /// Lowest TCP port that its image exposes.
    pub exposed_port: Option<u16>,
    /// Version of its service's template; 0 if unknown.
    #[serde(default)]
    pub version: u64,
    /// Set for a canary. Proxies of earlier versions would take it for an ordinary task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<CanaryShare>,
    /// Its names, if the agent knows them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<TaskLabel>,
    /// Set if its service prefers near tasks. A proxy that does not know this field uses all tasks alike.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proximity: Option<Proximity>,
}

/// Place of a task, as seen from a node. The nearest place is the greatest value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Proximity {
    /// In another site, or at an unknown place.
    #[default]
    Anywhere,
    /// On another node of the same site.
    Site,
    /// On the same node.
    Node,
}

/// Names of a task, for the access log and the history of routes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskLabel {
    /// Id of the task.
    pub id: String,
    /// Name of its replica, such as `shop/web.3`.
    pub name: String,
    /// Stack whose roles apply to it.
    pub stack: String,
}

/// Part of a service's requests that its canaries get together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryShare {
    /// Number that differs for each update of the service.
    pub update: u64,
    /// Percentage, above 0.
    pub percent: u32,
}

/// Certificate with its key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// Text that is different for each certificate.
    pub id: String,
    /// Names and wildcards that it is valid for. Without any, it serves the names that have no other
    /// certificate.
    pub names: Vec<String>,
    /// Of several valid certificates for a name, the one with the highest rank is used.
    pub rank: u32,
    /// End of its validity, in milliseconds since 1970.
    pub expires: u64,
    /// The certificate and the certificates of its issuers, as PEM.
    pub chain: String,
    /// Private key, as PEM.
    pub key: String,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificate").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Answer to a challenge of ACME.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Challenge {
    /// HTTP-01: the token, and the text for it.
    Http(String, String),
    /// TLS-ALPN-01: the certificate that answers the challenge.
    Tls(Certificate),
}

/// Counters of a proxy since its start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counters {
    /// Open connections of clients.
    pub connections: Vec<(Entrance, u64)>,
    /// Number of tables that it has received.
    pub reloads: u64,
    /// Time of the last one, in seconds since 1970.
    pub reloaded: u64,
    /// Requests that were meant for tasks, by the id of their service; `None` from a proxy that has outlived
    /// upgrades, and does not count them.
    pub demand: Option<BTreeMap<u64, Demand>>,
    /// Requests by their routes.
    pub routes: Vec<RouteCounters>,
    /// Answers of the services that have canaries.
    pub canaries: Vec<CanaryCounters>,
}

/// Answers of a service since a proxy has got the canaries of an update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryCounters {
    /// Id of the service.
    pub service: u64,
    /// Number of the update.
    pub update: u64,
    /// Answers of the canaries.
    pub new: Answers,
    /// Answers to the other requests.
    pub old: Answers,
}

/// Answers of one version of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answers {
    /// Number of requests.
    pub requests: u64,
    /// Number of responses with a status of 500 or more.
    pub errors: u64,
    /// Number of the errors that were refused connections. A proxy that has outlived upgrades may not count
    /// them.
    #[serde(default)]
    pub refused: u64,
    /// Number of requests whose answer began later than each of [`ANSWER_TIMES`].
    pub slower: [u64; ANSWER_TIMES.len()],
}

impl Answers {
    /// Returns the numbers for one request, whose answer began after some milliseconds.
    #[must_use]
    pub fn of_request(is_error: bool, millis: u64) -> Self {
        Answers {
            requests: 1,
            errors: is_error.into(),
            refused: 0,
            slower: ANSWER_TIMES.map(|limit| u64::from(millis > limit)),
        }
    }

    /// Adds other answers.
    pub fn add(&mut self, other: &Answers) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        self.refused = self.refused.saturating_add(other.refused);
        for (sum, count) in self.slower.iter_mut().zip(other.slower) {
            *sum = sum.saturating_add(count);
        }
    }
}

/// Requests for one service. They count when they begin, so that an overloaded service does not seem to get
/// fewer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demand {
    /// Number of requests that have begun.
    pub requests: u64,
    /// Number of requests that have not ended.
    pub open: u64,
}

/// Requests of a route. For requests without a route, the names are empty.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RouteCounters {
    /// Stack of the route.
    pub stack: String,
    /// Name of the route.
    pub route: String,
    /// Name of its backend.
    pub backend: String,
    /// Requests by their kinds.
    pub requests: Vec<(RequestKind, RequestCounts)>,
    /// Reason why the proxy could not pass the last failed request to a task; empty if it could.
    #[serde(default)]
    pub last_problem: String,
    /// Parts of the requests that went to each replica, by its name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replicas: BTreeMap<String, RequestSums>,
}

/// Sums for requests of all kinds, as the history shows them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestSums {
    /// Number of requests.
    pub requests: u64,
    /// Number of responses with a status of 500 or more.
    pub errors: u64,
    /// Number of the requests that count for `micros` and `slow`.
    pub timed: u64,
    /// Their duration in microseconds.
    pub micros: u64,
    /// Number of those beyond [`SLOW_BUCKET`].
    pub slow: u64,
}

impl RequestSums {
    /// Returns the sums for requests of one kind.
    #[must_use]
    pub fn of_kind(kind: &RequestKind, counts: &RequestCounts) -> Self {
        let errors = if kind.code >= 500 { counts.count } else { 0 };
        let untimed = RequestSums { requests: counts.count, errors, ..RequestSums::default() };
        // WebSockets and event streams are not timed, because they last as long as their clients like.
        if matches!(&*kind.protocol, "websocket" | "sse") {
            return untimed;
        }
        RequestSums {
            timed: counts.count,
            micros: (counts.seconds * 1e6) as u64,
            slow: counts.count.saturating_sub(counts.buckets[SLOW_BUCKET]),
            ..untimed
        }
    }

    /// Adds other requests.
    pub fn add(&mut self, other: &RequestSums) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        self.timed = self.timed.saturating_add(other.timed);
        self.micros = self.micros.saturating_add(other.micros);
        self.slow = self.slow.saturating_add(other.slow);
    }
}

/// Status in nginx's and Traefik's logs for a client that has left before its response.
pub const CLIENT_LEFT: u16 = 499;

/// Properties by which requests are counted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestKind {
    /// Status of the response.
    pub code: u16,
    /// Port of the request.
    pub entrance: Entrance,
    /// Its method.
    pub method: std::borrow::Cow<'static, str>,
    /// `http`, `grpc`, `sse` or `websocket`.
    pub protocol: std::borrow::Cow<'static, str>,
}

/// Sums for requests of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RequestCounts {
    /// Number of requests.
    pub count: u64,
    /// Their duration in seconds.
    pub seconds: f64,
    /// Number of requests that took at most as long as each of [`DURATION_BUCKETS`].
    pub buckets: [u64; 4],
    /// Bytes in the bodies of the requests.
    pub request_bytes: u64,
    /// Bytes in the bodies of the responses.
    pub response_bytes: u64,
}

impl RequestCounts {
    /// Adds other requests.
    pub fn add(&mut self, other: &RequestCounts) {
        self.count = self.count.saturating_add(other.count);
        self.seconds += other.seconds;
        for (sum, count) in self.buckets.iter_mut().zip(other.buckets) {
            *sum = sum.saturating_add(count);
        }
        self.request_bytes = self.request_bytes.saturating_add(other.request_bytes);
        self.response_bytes = self.response_bytes.saturating_add(other.response_bytes);
    }
}
