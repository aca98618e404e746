//! Supervises the DNS server process (`dns/process.rs`) from the agent: starts it, sends it updates, and
//! restarts it if it exits.
//!
//! The server answers from `DnsData`, which has two parts: the *view* (the cluster's networks, services and
//! tasks), and the settings of this node's containers, which are its *clients*. The process outlives the
//! agent. A new process takes over the sockets of the previous one, which is called a *handover*.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::process::Child;
use tokio::sync::{Mutex, watch};
use tracing::level_filters::LevelFilter;
use wharf_files::descriptors::receive;

use super::firewalls::blocks_dns_port;
use super::ports::{DNS_PORT, OWN_DNS_PORT};
use super::view::{ClientChange, ClusterView, DnsData, ViewChange};
use crate::error::format_error;
use crate::host::subprocess::{Connection, send_request, start};

/// Name of the directory for the processes' sockets, in the agent's run directory.
pub(crate) const DIRECTORY: &str = "names";
/// Socket of the active process. A process that has yet to receive data uses its process id as the name.
const SOCKET: &str = "socket";
/// Timeout for receiving the sockets of a running process.
pub(crate) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest time between two attempts to start a process. Without it, every change of a task would wait for
/// another start that fails.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Request from an agent or a later server process, as one line of JSON. Another version may send `HandOver`
/// and `Stop`, so their form must not change. `Update` only comes from the agent that started this process,
/// which has the same version.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request<'a> {
    /// Answer queries from new data. The response is `true`, and further requests may follow.
    Update(Box<DnsUpdate<'a>>),
    /// Send the sockets, and exit when the next byte arrives. If the connection closes before that, the
    /// successor has failed and this process continues.
    HandOver,
    /// Exit. Sent as `End`.
    #[serde(rename = "End")]
    Stop,
}

/// Incremental update of the server's data. It has either the whole view of the cluster or a change to it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DnsUpdate<'a> {
    view: Option<Cow<'a, ClusterView>>,
    change: Option<ViewChange>,
    clients: ClientChange,
}

impl DnsUpdate<'_> {
    /// Applies the update to the previous data, and returns the result. Parts that the update lacks are kept.
    pub(crate) fn apply_to(self, previous: &DnsData) -> DnsData {
        let mut data = previous.clone();
        self.clients.apply_to(&mut data);
        if let Some(view) = self.view {
            data.view = view.into_owned();
        }
        self.change.unwrap_or_default().apply_to(&mut data.view);
        data
    }
}

/// Options for the DNS server process.
#[derive(Debug)]
pub(crate) struct DnsServerOptions {
    /// Program `wharf-agent`. By default it is the program of this process.
    pub(crate) program: Option<PathBuf>,
    /// Directory of the process's socket.
    pub(crate) directory: PathBuf,
    /// Address and port that the server listens on.
    pub(crate) address: SocketAddr,
    /// File that lists the node's own name servers.
    pub(crate) upstream: PathBuf,
}

/// Supervisor of the DNS server process.
#[derive(Debug)]
pub(crate) struct Supervisor {
    options: DnsServerOptions,
    /// The latest data for the server.
    data: watch::Receiver<Arc<DnsData>>,
    state: Mutex<ServerState>,
    /// Reason why no process can be started.
    trouble: parking_lot::Mutex<Option<String>>,
}

#[derive(Debug)]
enum ServerState {
    /// No running process is known.
    NotRunning,
    /// A start has failed at this time.
    Failed(Instant),
    /// The process is running and has received this data. The connection stays open, because a new one costs
    /// more than an update.
    Running(Connection, Arc<DnsData>),
    /// The process has been stopped and must not be started again.
    Stopped,
}

impl Supervisor {
    pub(crate) fn new(options: DnsServerOptions, data: watch::Receiver<Arc<DnsData>>) -> Arc<Self> {
        let state = Mutex::new(ServerState::NotRunning);
        Arc::new(Supervisor { options, data, state, trouble: parking_lot::Mutex::default() })
    }

    /// Returns why the server does not run, if its last start has failed.
    pub(crate) fn trouble(&self) -> Option<String> {
        self.trouble.lock().clone()
    }

    /// Sends the latest data to the process, starting it if needed. If several callers wait, one message
    /// serves all of them. A failed start is recorded in [`Supervisor::trouble`].
    pub(crate) async fn update(self: &Arc<Self>) {
        let mut state = self.state.lock().await;
        let current = self.data.borrow().clone();
        match &*state {
            ServerState::Stopped => return,
            ServerState::Failed(time) if time.elapsed() < RETRY_DELAY => return,
            ServerState::Running(_, last_sent) if Arc::ptr_eq(last_sent, &current) => return,
            _ => {}
        }
        // The state is `NotRunning` during the exchange. If this function is cancelled, it is unknown what
        // the process has received, so the next call then starts a new process.
        let previous = std::mem::replace(&mut *state, ServerState::NotRunning);
        let connection = if let ServerState::Running(mut connection, last_sent) = previous
            && send_data(&mut connection, &current, Some(&*last_sent)).await.is_ok()
        {
            Ok(connection)
        } else {
            self.start_process(&current).await
        };
        match connection {
            Ok(connection) => {
                *state = ServerState::Running(connection, current);
                self.set_trouble(None);
            }
            Err(error) => {
                *state = ServerState::Failed(Instant::now());
                self.set_trouble(Some(format!("its DNS server cannot start: {}", format_error(&error))));
            }
        }
    }

    /// Records why no process can be started, or `None` if one runs. Logs only changes.
    fn set_trouble(&self, trouble: Option<String>) {
        let previous_trouble = std::mem::replace(&mut *self.trouble.lock(), trouble.clone());
        if previous_trouble != trouble {
            match trouble {
                Some(reason) => tracing::error!(reason, "containers of this node resolve no names; retrying"),
                None => tracing::info!("the DNS server has started"),
            }
        }
    }

    /// Starts a process, which replaces a previous one.
    async fn start_process(self: &Arc<Self>, data: &DnsData) -> Result<Connection> {
        let DnsServerOptions { program, directory, address, upstream } = &self.options;
        let failed = || directory.display().to_string();
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).with_context(failed)?;
        let log = format!("wharf_agent={}", LevelFilter::current());
        let address = address.to_string();
        // `names` is the subcommand of `wharf-agent` that runs the DNS server.
        let args = ["--log", &log, "names"].map(OsStr::new);
        let process_args = [directory.as_os_str(), address.as_ref(), upstream.as_os_str()];
        let child = start(program.as_deref(), args.into_iter().chain(process_args)).await?;
        let pid = child.id().context("the process exited immediately")?;
        let socket = directory.join(pid.to_string());
        // This Tokio task ends with the process.
        drop(tokio::spawn(supervise(Arc::downgrade(self), child)));
        let mut connection = Connection::open(&socket).await.with_context(failed)?;
        // With its first data, the process starts to answer queries and tells all previous processes to exit.
        send_data(&mut connection, data, /* last_sent */ None).await.with_context(failed)?;
        fs::rename(&socket, directory.join(SOCKET)).with_context(failed)?;
        // An earlier agent may have stopped while it started a process, whose socket is then still here. Such
        // processes were told to exit, too, so their sockets are deleted.
        let entries = fs::read_dir(directory).with_context(failed)?.flatten();
        for entry in entries.filter(|entry| entry.file_name() != SOCKET) {
            fs::remove_file(entry.path()).with_context(failed)?;
        }
        Ok(connection)
    }

    /// Records that no process is running.
    async fn mark_not_running(&self) {
        let mut state = self.state.lock().await;
        if let ServerState::Running(..) = *state {
            *state = ServerState::NotRunning;
        }
    }

    /// Stops the process and prevents further starts.
    pub(crate) async fn stop(&self) {
        *self.state.lock().await = ServerState::Stopped;
        stop_all(&self.options.directory).await;
    }
}

/// Returns the port on which the DNS server is to listen at `gateway`, the address of the bridge.
pub(super) async fn choose_port(run_dir: &Path, bridge: &str, gateway: Ipv4Addr) -> u16 {
    // A running server keeps its port, because the kernel keeps translating tracked connections to that port.
    let socket = run_dir.join(DIRECTORY).join(SOCKET);
    if let Ok(Ok(address)) = tokio::task::spawn_blocking(move || ask_for_address(&socket)).await
        && address.ip() == gateway
    {
        return address.port();
    }
    // Normally, the server listens on `OWN_DNS_PORT`, to which the packet filter redirects queries, so that
    // port 53 stays free for other name servers. But an administrator may have opened a firewall only for
    // port 53. That port is then used, if it is free.
    let standard = (gateway, DNS_PORT);
    let needs_standard_port = blocks_dns_port(bridge, OWN_DNS_PORT).await
        && !blocks_dns_port(bridge, DNS_PORT).await
        && UdpSocket::bind(standard).is_ok()
        && TcpListener::bind(standard).is_ok();
    if needs_standard_port { DNS_PORT } else { OWN_DNS_PORT }
}

/// Returns the address at which a running process listens. It requests a handover, which every version
/// understands, and reads the address of the received socket. The process continues, because the handover is
/// not completed.
fn ask_for_address(socket: &Path) -> io::Result<SocketAddr> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(HANDOVER_TIMEOUT))?;
    writeln!(stream, "{}", serde_json::to_string(&Request::HandOver)?)?;
    let (_, sockets) = receive(stream.as_raw_fd())?;
    UdpSocket::from(sockets.into_iter().next().ok_or(io::ErrorKind::InvalidData)?).local_addr()
}

/// Copies the log of a DNS server process to the agent's log. Starts another process if this one exits
/// without being replaced. The future is boxed, because it calls `Supervisor::update`, which spawns it again.
fn supervise(supervisor: Weak<Supervisor>, mut child: Child) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if let Some(mut log) = child.stderr.take() {
            let mut buffer = vec![0; 4096];
            while let Ok(length @ 1..) = log.read(&mut buffer).await {
                // An error only means that no program reads the agent's log.
                let _ = io::stderr().write_all(&buffer[..length]);
            }
        }
        let status = child.wait().await;
        let Some(supervisor) = supervisor.upgrade() else { return };
        // A process that was replaced exits successfully.
        if status.as_ref().is_ok_and(ExitStatus::success) {
            return;
        }
        tracing::warn!(?status, "the DNS server has exited: starting another one");
        supervisor.mark_not_running().await;
        supervisor.update().await;
    })
}

/// Sends a process the difference between `data` and `last_sent`, or everything if `last_sent` is `None`.
async fn send_data(
    connection: &mut Connection,
    data: &DnsData,
    last_sent: Option<&DnsData>,
) -> io::Result<()> {
    // `between` returns `None` if the difference cannot be expressed as a change. The whole view is then
    // sent.
    let change = last_sent.and_then(|last_sent| ViewChange::between(&last_sent.view, &data.view));
    let view = change.is_none().then_some(Cow::Borrowed(&data.view));
    // A new process has no clients.
    let clients = ClientChange::between(last_sent.unwrap_or(&DnsData::default()), data);
    let request = Request::Update(Box::new(DnsUpdate { view, change, clients }));
    connection.send::<bool>(&request).await.map(drop)
}

/// Stops all DNS server processes with a socket in this directory, and deletes the directory.
pub(crate) async fn stop_all(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        // The process exits without a response.
        let _ = send_request::<bool>(&entry.path(), &Request::Stop).await;
    }
    let _ = fs::remove_dir_all(directory);
}
