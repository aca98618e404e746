//! DNS server process. The agent starts it, and sends it updates of the cluster's names (`DnsData`) through a
//! Unix socket, the *control socket*. When the agent stops, the process keeps answering from the last update.
//!
//! Each agent process starts a server of its own version, which takes over from the previous server without
//! losing a query:
//!
//! 1. The new process sends `HandOver` to the control socket of each previous process, and receives the
//!    sockets for queries. The previous process keeps answering.
//! 2. The agent sends the first update, and the new process starts to answer.
//! 3. The new process writes one more byte to each previous process, which then answers its pending queries
//!    and exits.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::Args;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::unistd::setsid;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::serve::ERROR_DELAY;
use super::sockets::ServerSockets;
use super::{DnsServer, bind_error};
use crate::host::subprocess::{drop_privileges, open_null, report_ready_keeping_stderr};
use crate::network::dns_supervisor::{DnsUpdate, HANDOVER_TIMEOUT, Request};
use crate::network::view::DnsData;

/// User and group id that no account has: systemd leaves this range unassigned.
const UNUSED_ID: u32 = 1_900_000_053;
/// Number of threads that answer queries.
const THREADS: usize = 2;
/// Timeout for answering the accepted queries after another process has taken over.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);

/// Arguments of the DNS server process.
#[derive(Debug, Clone, Args)]
pub struct DnsServerArgs {
    /// Directory for the sockets of this process and of previous ones
    directory: PathBuf,
    /// Address and port to listen on
    address: SocketAddr,
    /// File that lists the node's own name servers
    upstream: PathBuf,
}

/// Runs the DNS server until another process takes over or it is told to exit.
///
/// # Errors
/// If it cannot start.
pub fn run_dns_server(args: &DnsServerArgs) -> Result<()> {
    // The process leaves the agent's session, so that it survives the agent.
    setsid().context("cannot create a session")?;
    let null = open_null()?;
    // The agent includes this error in its own message, so all causes are joined into one line.
    let (listener, process) = bind_sockets(args).map_err(|error| anyhow!("{error:#}"))?;
    // The agent reads this process's log from stderr. Writes must not block if the agent is too slow or has
    // stopped, so such lines are dropped.
    fcntl(io::stderr(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(THREADS).enable_all().build()?;
    runtime.block_on(handle_requests(listener, process, &null))
}

/// Handles requests from agents and later processes.
async fn handle_requests(listener: UnixListener, process: Arc<DnsProcess>, null: &File) -> Result<()> {
    let listener = tokio::net::UnixListener::from_std(listener)?;
    // From now on, the agent reads only the error output. `null` replaces the input and the output.
    report_ready_keeping_stderr(null)?;
    loop {
        // Accepting can fail because queries have taken all file descriptors. The process continues, because
        // containers need its answers.
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ERROR_DELAY).await;
            continue;
        };
        let process = process.clone();
        tokio::spawn(async move {
            if let Err(error) = process.serve_connection(stream).await {
                tracing::debug!(%error, "cannot handle a request to the DNS server");
            }
        });
    }
}

/// Opens the control socket, and the sockets for queries, which a previous process hands over if there is
/// one. Then drops all privileges.
fn bind_sockets(args: &DnsServerArgs) -> Result<(UnixListener, Arc<DnsProcess>)> {
    let DnsServerArgs { directory, address, upstream } = args;
    let predecessors =
        request_handover(directory).with_context(|| format!("cannot read {}", directory.display()))?;
    let mut received = predecessors.iter().filter_map(|stream| ServerSockets::receive_from(stream).ok());
    let sockets = match received.find(|sockets| sockets.address == *address) {
        Some(sockets) => sockets,
        None => ServerSockets::bind(*address).map_err(|error| bind_error((*address, error)))?,
    };
    let path = directory.join(std::process::id().to_string());
    let listener =
        UnixListener::bind(&path).with_context(|| format!("cannot listen on {}", path.display()))?;
    listener.set_nonblocking(true)?;
    drop_privileges(UNUSED_ID).context("cannot drop privileges")?;
    let handover = Mutex::new(HandoverState { dns_server: None, predecessors });
    let data = watch::Sender::default();
    let upstream = upstream.clone();
    Ok((listener, Arc::new(DnsProcess { sockets, upstream, data, handover })))
}

/// Sends a handover request to all running DNS server processes, and deletes the sockets of processes that
/// have exited.
fn request_handover(directory: &Path) -> io::Result<Vec<UnixStream>> {
    let mut streams = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let connected = UnixStream::connect(&path).and_then(|mut stream| {
            stream.set_read_timeout(Some(HANDOVER_TIMEOUT))?;
            writeln!(stream, "{}", serde_json::to_string(&Request::HandOver)?)?;
            Ok(stream)
        });
        match connected {
            Ok(stream) => streams.push(stream),
            Err(_) => fs::remove_file(&path)?,
        }
    }
    Ok(streams)
}

/// This process, which answers queries once it has received data.
#[derive(Debug)]
struct DnsProcess {
    sockets: ServerSockets,
    /// File that lists the node's own name servers.
    upstream: PathBuf,
    data: watch::Sender<Arc<DnsData>>,
    handover: Mutex<HandoverState>,
}

/// State of the handover from previous processes to this one.
#[derive(Debug)]
struct HandoverState {
    /// Server loops, which start with the first update.
    dns_server: Option<DnsServer>,
    /// Previous processes, which answer queries until the server loops of this process start. There are
    /// several if an earlier successor failed before its first update.
    predecessors: Vec<UnixStream>,
}

impl HandoverState {
    fn stop_predecessors(&mut self) {
        // The previous processes have sent their sockets, and exit when the next byte arrives.
        for mut stream in self.predecessors.drain(..) {
            // An error means that the process has exited already.
            let _ = stream.write_all(b"\n");
        }
    }
}

impl DnsProcess {
    /// Handles the requests of a connection. The process exits here if it is told to, or if another process
    /// has taken over.
    async fn serve_connection(&self, stream: tokio::net::UnixStream) -> io::Result<()> {
        let mut lines = BufReader::new(stream).lines();
        while let Some(line) = lines.next_line().await? {
            let stream = lines.get_mut();
            match serde_json::from_str(&line)? {
                Request::Update(update) => {
                    self.update(*update).await?;
                    // Confirms the update to the agent.
                    stream.write_all(b"true\n").await?;
                }
                Request::HandOver => {
                    self.sockets.send_to(stream.get_ref())?;
                    // The successor sends a byte when it answers queries itself. If it fails before, this
                    // process continues.
                    return match stream.read_u8().await {
                        Ok(_) => self.shut_down().await,
                        Err(_) => Ok(()),
                    };
                }
                Request::Stop => {
                    self.handover.lock().await.stop_predecessors();
                    std::process::exit(0)
                }
            }
        }
        Ok(())
    }

    /// Answers queries from new data. The first update starts the server loops.
    async fn update(&self, update: DnsUpdate<'_>) -> io::Result<()> {
        let mut handover = self.handover.lock().await;
        let data = update.apply_to(&self.data.borrow());
        self.data.send_replace(Arc::new(data));
        if handover.dns_server.is_none() {
            let sockets = vec![self.sockets.try_clone()?];
            let server = DnsServer::start_on_sockets(sockets, self.data.subscribe(), self.upstream.clone());
            handover.dns_server = Some(server.map_err(|(_, error)| error)?);
            handover.stop_predecessors();
        }
        Ok(())
    }

    /// Stops the server, because another process has taken over.
    async fn shut_down(&self) -> io::Result<()> {
        let mut handover = self.handover.lock().await;
        handover.stop_predecessors();
        if let Some(dns_server) = handover.dns_server.take() {
            // Clients whose queries take longer will repeat them.
            let _ = timeout(SHUTDOWN_TIMEOUT, dns_server.shut_down()).await;
        }
        std::process::exit(0)
    }
}
