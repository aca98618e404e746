//! The routing table: all HTTP routes of a cluster with the settings of the proxies. The leader derives it
//! from the labels of services, and each agent passes it to its node's proxy as JSON.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{control::TaskLabel, rule::Rule, step::Step, tls::Handshakes};

/// Stack of the console's route. No stack of a user can have this name.
pub const CONSOLE_STACK: &str = "_wharf";
/// Id that stands for the console in a pool. Proxies that do not know it find no task, and answer with 503.
pub const CONSOLE_SERVICE: u64 = u64::MAX;

/// Routes and settings of all proxies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Table {
    /// Settings for all routes.
    pub options: Options,
    /// Routes. A request gets the first that matches.
    pub routes: Vec<Route>,
    /// Way to the tasks of each service that a pool names, by the service's id.
    pub services: BTreeMap<u64, Reach>,
    /// Template version of the task at each address of a [`Reach::Nodes`], in the same order, by the
    /// service's id. Agents of feature level 9 expect it here.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub host_versions: BTreeMap<u64, Vec<u64>>,
    /// Task at each address of a [`Reach::Nodes`], in the same order, by the service's id.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub host_tasks: BTreeMap<u64, Vec<TaskLabel>>,
    /// Id of the node at each address of a [`Reach::Nodes`], in the same order, for the services that prefer
    /// near tasks.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub near_hosts: BTreeMap<u64, Vec<u64>>,
    /// Names of the nodes with tasks of a global service, by their ids. Such a task is named after its node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub node_names: BTreeMap<u64, String>,
    /// Stack whose roles apply to a service, by the service's id, unless the service's name contains it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub owners: BTreeMap<u64, String>,
    /// Addresses of a [`Reach::Nodes`] whose nodes also take the requests at their address in the network
    /// `ingress`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub tunnelled_hosts: BTreeSet<Ipv4Addr>,
    /// Addresses of the nodes with a proxy for which `ingress` has no subnet. They keep reaching
    /// `tunnelled_hosts` directly.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub direct_proxies: BTreeSet<Ipv4Addr>,
    /// Ids of the services that are scaled to zero (sleep) while they are idle. A request starts such a
    /// service, and waits for it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sleepers: Vec<u64>,
    /// Ids of the services that sleep now, and have a rule for uptime monitors (`Backend::monitor`).
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub asleep: BTreeSet<u64>,
    /// Ids of the services that a user has stopped. Their requests are refused without waiting for a task.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub stopped: BTreeSet<u64>,
    /// Ids of the services whose clients a release holds back. Their requests wait.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub held: BTreeSet<u64>,
    /// Settings for the handshakes of TLS.
    #[serde(skip_serializing_if = "Handshakes::is_empty")]
    pub handshakes: Handshakes,
    /// True if the node is drained or shuts down. The agent sets this field instead of sending a new kind of
    /// request, which a proxy that has outlived upgrades could not parse.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_draining: bool,
}

/// Settings of a proxy that apply to all routes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Options {
    /// Port for HTTP; 0 for none.
    pub http_port: u16,
    /// Port for HTTPS; 0 for none.
    pub https_port: u16,
    /// Load balancers whose `X-Forwarded-*` headers are believed.
    pub trusted_proxies: Vec<IpNet>,
    /// Load balancers whose connections begin with a header of the PROXY protocol.
    pub proxy_protocol: Vec<IpNet>,
    /// Largest body of a request in bytes; 0 for no limit.
    pub max_body: u64,
    /// Requests that are logged.
    pub access_log: AccessLog,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            http_port: 80,
            https_port: 443,
            trusted_proxies: Vec::new(),
            proxy_protocol: Vec::new(),
            max_body: 0,
            access_log: AccessLog::All,
        }
    }
}

/// Requests that a proxy logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessLog {
    /// Every request is logged.
    All,
    /// Requests that the proxy could not pass on, or refused.
    Problems,
    /// No request is logged.
    Off,
}

/// How a proxy reaches the tasks of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reach {
    /// The tasks' addresses in the network with this VNI. A task outside this network is reached through
    /// another network.
    Network(u32),
    /// The addresses of their nodes, whose network they use.
    Nodes(Vec<Ipv4Addr>),
}

/// Requests that go to the same service in the same way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// Stack that declares the route.
    pub stack: String,
    /// Name within the stack.
    pub name: String,
    /// Condition for its requests.
    pub rule: Rule,
    /// True if it serves requests without TLS.
    pub serves_http: bool,
    /// True if it serves requests with TLS.
    pub serves_https: bool,
    /// Actions of its middlewares, in their order.
    pub steps: Vec<Step>,
    /// Receiver of the requests.
    pub target: RouteTarget,
}

/// Receiver of a route's requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteTarget {
    /// The tasks of this backend.
    Tasks(Box<Backend>),
    /// None, because the middlewares answer.
    Nobody,
    /// No receiver, for this reason. The route stays in the table, so that no other route gets the requests
    /// that its middlewares should protect.
    Broken(String),
}

/// Tasks of a route, and how they get its requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    /// Name in logs and metrics.
    pub name: String,
    /// The tasks.
    pub pool: Pool,
    /// True if tasks get their own address in `Host`, instead of the client's value.
    pub replaces_host: bool,
    /// Cookie that keeps a client with one task.
    pub sticky: Option<StickyCookie>,
    /// Rule for the requests of uptime monitors. They do not count as load, and wake no service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub monitor: Option<Rule>,
}

/// Tasks between which requests are distributed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pool {
    /// Ids of their services.
    pub services: Vec<u64>,
    /// Port of the tasks.
    pub port: Port,
    /// Protocol that they speak.
    pub scheme: Scheme,
    /// Ports of the tasks whose version has another one than `port`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub version_ports: Vec<VersionPort>,
}

impl Pool {
    /// Returns the port of a task with this service and template version.
    #[must_use]
    pub fn find_port(&self, service: u64, version: u64) -> Port {
        let own = self.version_ports.iter().find(|own| own.service == service && own.version == version);
        own.map_or(self.port, |own| own.port)
    }
}

/// Port of the tasks of one version of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VersionPort {
    /// Id of the service.
    pub service: u64,
    /// Version of its template.
    pub version: u64,
    /// Port of these tasks.
    pub port: Port,
}

/// Port of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Port {
    /// This one.
    Fixed(u16),
    /// The lowest port that the task's image or its service exposes, or else 80. The value is the service's
    /// lowest port.
    Lowest(Option<u16>),
}

impl Default for Port {
    fn default() -> Self {
        Port::Lowest(None)
    }
}

impl Port {
    /// Returns the number for a task. `exposed` is the lowest port of its image.
    #[must_use]
    pub fn choose(self, exposed: Option<u16>) -> u16 {
        match self {
            Port::Fixed(port) => port,
            Port::Lowest(declared) => declared.into_iter().chain(exposed).min().unwrap_or(80),
        }
    }
}

/// Protocol of a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Scheme {
    /// HTTP/1.1, and HTTP/2 for calls of gRPC.
    #[default]
    Http,
    /// The same with TLS.
    Https,
    /// HTTP/2 without TLS.
    H2c,
}

/// Cookie that keeps a client with one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StickyCookie {
    /// Its name.
    pub name: String,
    /// Attributes that follow the value in `Set-Cookie`.
    pub attributes: String,
}
