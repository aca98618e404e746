//! Supervises the node's HTTP reverse proxy, the separate program `wharf-proxy`. It runs while the cluster
//! has routes, and outlives the agent.
//!
//! The proxy's settings have two sources: the leader sends the routes and certificates, and the router's view
//! of the networks has the tasks that can serve them. `Proxy::update` applies both after each change and once
//! a second, and publishes a status that the session sends to the leader.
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
    /// Directory of the access log. It is all that a proxy sees of the file system.
    pub log: PathBuf,
    /// File in a tmpfs with the routes and keys, for the next agent.
    pub config: PathBuf,
}

/// Supervisor of the node's proxy.
pub struct Proxy {
    paths: ProxyPaths,
    networks: watch::Receiver<Arc<DnsData>>,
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
    /// Takes over the proxy of an earlier agent, if there is one. `networks` has the tasks that this node can
    /// reach.
    pub fn start(paths: ProxyPaths, networks: watch::Receiver<Arc<DnsData>>, dialer: Dialer) -> Arc<Self> {
        let console = ConsoleRelay::new(dialer);
        let state = Mutex::new(ProxyState {
            config: ProxyConfig::load(&paths.config),
            processes: Processes::new(paths.clone()),
        });
        let proxy = Arc::new(Proxy {
            paths,
            networks,
            state,
            status: watch::Sender::default(),
            console,
            wake: Arc::default(),
        });
        tokio::spawn(proxy.clone().supervise());
        proxy
    }

    async fn supervise(self: Arc<Self>) {
        let mut networks = self.networks.clone();
        loop {
            self.update().await;
            // The networks also change without a message of the leader, when a task on this node ends.
            let changed = tokio::time::timeout(CHECK_INTERVAL, networks.changed()).await;
            let is_router_gone = matches!(changed, Ok(Err(_)));
            if is_router_gone {
                return;
            }
        }
    }

    /// Applies a message of the leader. It is in effect when this function returns, unless the status has a
    /// problem.
    pub(crate) async fn apply_update(self: &Arc<Self>, update: ProxyNews) {
        {
            let mut state = self.state.lock().await;
            let config = state.config.get_or_insert_default();
            config.apply(update);
            if let Err(error) = config.save(&self.paths.config) {
                tracing::warn!(%error, "cannot store the routes for the next agent");
            }
        }
        self.update().await;
    }

    /// Makes the proxy match the configuration and the networks. Afterwards, the proxy sends no new requests
    /// to tasks that have left the networks.
    pub(crate) async fn update(self: &Arc<Self>) {
        // The work runs in a tokio task of its own. The caller is cancelled when its session ends, and that
        // must not interrupt the handover between two proxy processes.
        let proxy = self.clone();
        let _ = tokio::spawn(async move { proxy.reconcile().await }).await;
    }

    async fn reconcile(&self) {
        let ProxyState { config, processes } = &mut *self.state.lock().await;
        let Some(config) = config else {
            // The configuration is unknown. A proxy that is still running keeps its routes, and an empty
            // status makes the leader send them again.
            let status = (!processes.is_idle()).then(ProxyStatus::default);
            self.status.send_if_modified(|last| std::mem::replace(last, status.clone()) != status);
            return;
        };
        // Without ports and processes, the only possible work is to confirm a message of the leader in an
        // existing status.
        let is_unused = config.ports.is_empty() && processes.is_idle();
        if is_unused && self.status.borrow().as_ref().is_none_or(|last| last.sequence == config.sequence) {
            return;
        }
        let networks = self.networks.borrow().clone();
        let ProcessesStatus { ports, mut problem } = processes.reconcile(config, &networks).await;
        if processes.find_active().is_some() {
            let socket_problem = self.open_agent_sockets(config);
            if problem.is_empty() {
                problem = socket_problem.unwrap_or_default();
            }
        }
        self.publish_status(ProxyStatus { sequence: config.sequence, ports, problem });
    }

    /// Opens the sockets through which the proxy reaches the agent, as far as the routes need them. Returns
    /// the first problem.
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

    /// Returns the status for a new session, whose messages are numbered from the start.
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

    /// Returns the last lines of the access log.
    pub(crate) async fn read_log(&self, request: ReadProxyLogRequest) -> Vec<u8> {
        let directory = self.paths.log.clone();
        tokio::task::spawn_blocking(move || {
            log::read_tail(&directory, request.tail as usize, request.only_problems)
        })
        .await
        .unwrap_or_default()
    }
}
