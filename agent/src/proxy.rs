//! Supervises the node's HTTP reverse proxy, the separate program `wharf-proxy`. It runs while the cluster
//! has routes, and outlives the agent.
//!
//! The proxy's settings have two sources. The leader sends the routes and certificates. The agent's `Router`,
//! which configures the node's container networks, knows the tasks that can serve the routes.
//! `Proxy::reconcile` applies both after each change, and once a second.
//!
//! The agent and the leader exchange two messages:
//!
//! * The leader sends `ProxyNews`, with a sequence number that starts anew in each session.
//! * The agent publishes a `ProxyStatus`, which the session sends at its start and after each change. Its
//!   `sequence` acknowledges the last message that the agent has applied, and is 0 before the first one. For
//!   example, the leader waits for it to know that the proxy has the answer to an ACME challenge.
//! * A node that has never had a proxy sends no status. So any status tells the leader that a proxy may run,
//!   which the leader has to stop if the node should have none.
//!
//! | module | content |
//! |---|---|
//! | `config` | what the leader has sent |
//! | `servers` | the tasks that get requests |
//! | `processes` | starts proxy processes, and sends them their settings |
//! | `sockets` | the listening sockets, which the agent opens for the processes |
//! | `log` | reads the access log |
//! | `console` | tunnels requests for the web console to the controllers |
//! | `wake` | signals that a request waits for a service that is scaled to zero |

mod config;
mod console;
mod log;
mod processes;
mod servers;
mod sockets;
mod wake;

pub(crate) use processes::stop_all;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use wharf_identity::Dialer;
use wharf_proto::v1::{ProxyNews, ProxyStatus, ReadProxyLogRequest};
use wharf_routes::control::Counters;
use wharf_routes::table::CONSOLE_STACK;

use crate::network::view::DnsData;
use config::ProxyConfig;
use console::ConsoleRelay;
use processes::{Processes, ProcessesStatus};

/// Name of the directory for the proxy in the agent's run directory, and in its data directory.
pub(crate) const DIRECTORY: &str = "proxy";
/// Interval at which the agent checks that the proxy runs, and tries again what has failed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Paths for the proxy.
#[derive(Debug, Clone)]
pub struct ProxyPaths {
    /// The program `wharf-proxy`.
    pub program: PathBuf,
    /// Directory for the sockets at which processes take requests of the agent.
    pub sockets: PathBuf,
    /// Directory of the access log. It is all that a proxy sees of the file system, so the sockets through
    /// which the proxy reaches the agent are here, too.
    pub log: PathBuf,
    /// File in a tmpfs with the routes and keys, for the next agent.
    pub config: PathBuf,
}

/// Supervisor of the node's proxy.
pub struct Proxy {
    paths: ProxyPaths,
    /// The data that the `Router` publishes for the DNS server. The proxy uses only its `view`: the cluster's
    /// networks, and the tasks in them that this node can reach.
    dns_data: watch::Receiver<Arc<DnsData>>,
    state: Mutex<ProxyState>,
    /// `None` while the node has never had routes.
    status: watch::Sender<Option<ProxyStatus>>,
    console: Arc<ConsoleRelay>,
    wake: Arc<wake::WakeListener>,
}

struct ProxyState {
    /// `None` until the leader has sent a configuration, unless an earlier agent has left one.
    config: Option<ProxyConfig>,
    processes: Processes,
}

impl Proxy {
    /// Starts to supervise the proxy, and takes over that of an earlier agent, if there is one.
    pub fn start(paths: ProxyPaths, dns_data: watch::Receiver<Arc<DnsData>>, dialer: Dialer) -> Arc<Self> {
        let console = ConsoleRelay::new(dialer);
        let state = Mutex::new(ProxyState {
            config: ProxyConfig::load(&paths.config),
            processes: Processes::new(paths.clone()),
        });
        let proxy = Arc::new(Proxy {
            paths,
            dns_data,
            state,
            status: watch::Sender::default(),
            console,
            wake: Arc::default(),
        });
        tokio::spawn(proxy.clone().supervise());
        proxy
    }

    /// Reconciles whenever the networks change, and at least every `CHECK_INTERVAL`. Ends when the `Router`,
    /// which sends `dns_data`, is dropped.
    async fn supervise(self: Arc<Self>) {
        let mut dns_data = self.dns_data.clone();
        loop {
            self.reconcile().await;
            // The networks also change without a message of the leader, when a task on this node ends.
            let changed = tokio::time::timeout(CHECK_INTERVAL, dns_data.changed()).await;
            let is_router_gone = matches!(changed, Ok(Err(_)));
            if is_router_gone {
                return;
            }
        }
    }

    /// Merges a message of the leader into the configuration, and reconciles. The message is in effect when
    /// this function returns, unless the status has a problem.
    pub(crate) async fn change_config(self: &Arc<Self>, update: ProxyNews) {
        {
            let mut state = self.state.lock().await;
            let config = state.config.get_or_insert_default();
            config.apply(update);
            if let Err(error) = config.save(&self.paths.config) {
                tracing::warn!(%error, "cannot store the routes for the next agent");
            }
        }
        self.reconcile().await;
    }

    /// Makes the proxy match the configuration and the networks. Afterwards, the proxy sends no new requests
    /// to tasks that have left the networks.
    pub(crate) async fn reconcile(self: &Arc<Self>) {
        // The work runs in a tokio task of its own. The caller is cancelled when its session ends, and that
        // must not interrupt the handover between two proxy processes.
        let proxy = self.clone();
        let _ = tokio::spawn(async move { proxy.update_processes_and_status().await }).await;
    }

    /// Does the work of `reconcile`. Must not be cancelled.
    async fn update_processes_and_status(&self) {
        let ProxyState { config, processes } = &mut *self.state.lock().await;
        let Some(config) = config else {
            // The configuration is unknown, so a proxy that is still running keeps its routes. An empty
            // status tells the leader about that proxy, and the leader then sends its configuration, or stops
            // it.
            let status = if processes.is_idle() { None } else { Some(ProxyStatus::default()) };
            self.status.send_if_modified(|last| {
                let has_changed = *last != status;
                *last = status;
                has_changed
            });
            return;
        };
        // No proxy runs, and none should. Then only an acknowledgement can be left to do: a node that has a
        // status must update its `sequence`. A node without a status stays silent.
        let is_unused = config.ports.is_empty() && processes.is_idle();
        let must_acknowledge =
            || self.status.borrow().as_ref().is_some_and(|last| last.sequence != config.sequence);
        if is_unused && !must_acknowledge() {
            return;
        }
        let dns_data = self.dns_data.borrow().clone();
        let ProcessesStatus { ports, mut problem } = processes.reconcile(config, &dns_data).await;
        if processes.find_active().is_some() {
            let socket_problem = self.open_agent_sockets(config);
            if problem.is_empty() {
                problem = socket_problem.unwrap_or_default();
            }
        }
        self.publish_status(ProxyStatus { sequence: config.sequence, ports, problem });
    }

    /// Opens the sockets through which the proxy reaches the agent, as far as the routes need them. They are
    /// in the directory of the log, because the proxy sees no other. Returns the first problem.
    fn open_agent_sockets(&self, config: &ProxyConfig) -> Option<String> {
        let mut problem = None;
        // If the web console has a route, it is the first one.
        let has_console = config.table.routes.first().is_some_and(|route| route.stack == CONSOLE_STACK);
        if has_console && let Err(error) = self.console.listen(&self.paths.log) {
            problem = Some(format!("cannot open the socket for the console: {error}"));
        }
        // `sleepers` are the services that stop while they are idle.
        if !config.table.sleepers.is_empty()
            && let Err(error) = self.wake.listen(&self.paths.log)
        {
            problem.get_or_insert(format!("cannot open the socket that wakes services: {error}"));
        }
        problem
    }

    /// Replaces the status, and logs its problem if that is new.
    fn publish_status(&self, status: ProxyStatus) {
        self.status.send_if_modified(|last| {
            let problem = status.problem.as_str();
            if !problem.is_empty() && last.as_ref().is_none_or(|last| last.problem != problem) {
                tracing::warn!(problem, "the proxy does not serve all routes; retrying");
            }
            let has_changed = last.as_ref() != Some(&status);
            *last = Some(status);
            has_changed
        });
    }

    /// Returns a receiver of the status for a new session. The leader numbers its messages anew in each
    /// session, so the acknowledged number is reset to 0: the old one would acknowledge messages that have
    /// not arrived yet.
    pub(crate) async fn begin_session(&self) -> watch::Receiver<Option<ProxyStatus>> {
        let mut state = self.state.lock().await;
        if let Some(config) = &mut state.config {
            config.sequence = 0;
        }
        let mut receiver = self.status.subscribe();
        self.status.send_modify(|status| {
            if let Some(status) = status {
                status.sequence = 0;
            }
        });
        // The session sends the status when it changes, so this makes it send the current one.
        receiver.mark_changed();
        receiver
    }

    /// Waits until a request begins to wait for a sleeping service.
    pub(crate) async fn wait_for_wake(&self) {
        self.wake.received.notified().await;
    }

    /// Returns the counters of the proxy, or `None` if none runs.
    pub(crate) async fn read_counters(&self) -> Option<Counters> {
        let socket = self.state.lock().await.processes.find_active()?;
        processes::read_counters(socket).await
    }

    /// Returns the last matching lines of the access log, in parts that fit into a message.
    pub(crate) async fn read_log(&self, request: ReadProxyLogRequest) -> Vec<Vec<u8>> {
        /// A search holds both files in memory, so users must not be able to run many at once.
        static SEARCH: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let _guard = SEARCH.lock().await;
        let directory = self.paths.log.clone();
        tokio::task::spawn_blocking(move || log::search(&directory, &request)).await.unwrap_or_default()
    }
}
