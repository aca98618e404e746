//! Supervises the processes of the proxy, and replaces them without dropping connections.
//!
//! Each process has a control socket in one directory. The *active* process runs the installed version of
//! `wharf-proxy`, and its socket is named after a hash of that file's metadata. So an agent takes over the
//! running process if the program is unchanged. After an upgrade, it does this:
//!
//! 1. It starts a new process, and sends it the routes and certificates.
//! 2. It gives the new process the listening sockets.
//! 3. It *retires* the old process, which accepts no more connections but serves its open ones until they
//!    end. Until then, a retired process also gets all changes.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::Pid;
use wharf_files::descriptors::{receive_whole, send_whole};
use wharf_routes::control::{Certificate, Challenge, Counters, Entrance, Reply, Request, Servers};
use wharf_routes::table::Table;

use super::config::ProxyConfig;
use super::servers::{list_servers, omit_canaries};
use super::{ProxyPaths, sockets};
use crate::error::format_error;
use crate::host::subprocess;
use crate::network::view::DnsData;

/// Time after which a process that does not answer is killed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay after a process could not be started.
const START_DELAY: Duration = Duration::from_secs(2);
/// Beginning of the socket's name for a process that accepts no more connections.
const RETIRED_PREFIX: &str = "old-";

/// All processes, and the listening sockets.
pub(super) struct Processes {
    paths: ProxyPaths,
    /// Name of the socket for a process of the program that was installed when this agent started.
    active_name: String,
    /// Processes by the names of their sockets.
    known: BTreeMap<String, Process>,
    /// Sockets on which the proxy accepts connections, by port. The agent opens them and passes copies to the
    /// active process.
    listening: BTreeMap<u16, OwnedFd>,
    /// Time and reason of the last failed start.
    failed_start: Option<(Instant, String)>,
}

/// Settings that a process has received from this agent.
#[derive(Default)]
struct Process {
    table: Option<Arc<Table>>,
    certificates: Option<Arc<(Vec<Certificate>, Vec<Challenge>)>>,
    servers: Option<Servers>,
    /// Ports whose sockets the process has. `None` until the agent has asked the process for its sockets.
    ports: Option<Vec<(Entrance, u16)>>,
    /// Problems that the process has reported; empty if there are none.
    table_problem: String,
    certificates_problem: String,
}

/// Result of `Processes::reconcile`.
pub(super) struct ProcessesStatus {
    /// Ports that are served.
    pub(super) ports: Vec<u32>,
    /// All problems in one text, which is empty if there are none.
    pub(super) problem: String,
}

impl Processes {
    /// Finds the processes that an earlier agent has left.
    pub(super) fn new(paths: ProxyPaths) -> Self {
        let metadata = fs::metadata(&paths.program).ok();
        let fingerprint = metadata.map(|file| (file.ino(), file.len(), file.mtime(), file.mtime_nsec()));
        let mut version = DefaultHasher::new();
        fingerprint.hash(&mut version);
        let known = list_sockets(&paths.sockets).map(|name| (name, Process::default())).collect();
        Processes {
            paths,
            active_name: format!("{:08x}", version.finish() >> 32),
            known,
            listening: BTreeMap::new(),
            failed_start: None,
        }
    }

    /// Returns whether there is neither a process nor a listening socket.
    pub(super) fn is_idle(&self) -> bool {
        self.known.is_empty() && self.listening.is_empty()
    }

    /// Returns the socket of the process that accepts connections.
    pub(super) fn find_active(&self) -> Option<PathBuf> {
        self.known.contains_key(&self.active_name).then(|| self.paths.sockets.join(&self.active_name))
    }

    /// Makes the processes match the configuration. A failed step is reported as a problem, and the other
    /// steps still run.
    pub(super) async fn reconcile(&mut self, config: &ProxyConfig, networks: &DnsData) -> ProcessesStatus {
        self.forget_ended();
        let mut problems = vec![config.problem.clone()];
        let needs_process = !config.ports.is_empty() && !self.known.contains_key(&self.active_name);
        if needs_process && let Err(error) = self.start_process().await {
            problems.push(format_error(&error));
        }
        self.send_settings(config, networks, &mut problems).await;
        self.listening.retain(|port, _| config.ports.iter().any(|(_, wanted)| wanted == port));
        let is_active_ready = match self.open_ports(config, &mut problems).await {
            Ok(is_ready) => is_ready,
            Err(error) => {
                problems.push(format_error(&error));
                false
            }
        };
        for name in self.list_obsolete(config, is_active_ready) {
            if let Err(error) = self.retire(&name).await {
                problems.push(format!("cannot stop the former proxy: {error}"));
            }
        }
        problems.retain(|problem| !problem.is_empty());
        // Without a process, the ports are not served: connections only wait at the sockets.
        let served_ports = if self.known.is_empty() {
            Vec::new()
        } else {
            self.listening.keys().map(|port| u32::from(*port)).collect()
        };
        ProcessesStatus { ports: served_ports, problem: problems.join("; ") }
    }

    /// Returns the processes to retire. If the proxy has no ports any more, that is all of them. Otherwise an
    /// older process is retired only once the active one is ready, so it keeps accepting connections if the
    /// new program does not start.
    fn list_obsolete(&self, config: &ProxyConfig, is_active_ready: bool) -> Vec<String> {
        let unretired = self.known.keys().filter(|name| !name.starts_with(RETIRED_PREFIX));
        let obsolete = unretired
            .filter(|name| config.ports.is_empty() || (is_active_ready && **name != self.active_name));
        obsolete.cloned().collect()
    }

    /// Sends the changed tasks, routes and certificates to all processes. Only the problems of the active
    /// process are reported.
    async fn send_settings(&mut self, config: &ProxyConfig, networks: &DnsData, problems: &mut Vec<String>) {
        let servers = list_servers(&config.table, &networks.view, config.node_address);
        for (name, process) in &mut self.known {
            let is_active = *name == self.active_name;
            // A canary is a task of a rollout that gets only a share of the requests. Other processes than
            // the active one get no canaries: nobody reads their counters.
            let without_canaries = (!is_active).then(|| omit_canaries(servers.clone()));
            let servers = without_canaries.as_ref().unwrap_or(&servers);
            let updated =
                process.update(&self.paths.sockets.join(name), config, servers, &mut self.listening).await;
            if is_active {
                if let Err(error) = updated {
                    problems.push(format!("the proxy does not answer: {error}"));
                }
                problems.extend([process.table_problem.clone(), process.certificates_problem.clone()]);
            }
        }
    }

    /// Forgets the processes that no longer listen on their control socket.
    fn forget_ended(&mut self) {
        self.known.retain(|name, _| {
            let path = self.paths.sockets.join(name);
            let has_ended = UnixStream::connect(&path).is_err_and(|error| {
                matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound)
            });
            if has_ended {
                // The socket may be gone, too.
                let _ = fs::remove_file(&path);
            }
            !has_ended
        });
    }

    /// Starts the active process. For `START_DELAY` after a failure, it only repeats the error.
    async fn start_process(&mut self) -> Result<()> {
        if let Some((failed_at, problem)) = &self.failed_start
            && failed_at.elapsed() < START_DELAY
        {
            bail!("{problem}");
        }
        let ProxyPaths { program, sockets, log, .. } = &self.paths;
        let start = async {
            for directory in [sockets, log] {
                fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            }
            subprocess::start(Some(program), [&sockets.join(&self.active_name), log]).await
        };
        if let Err(error) = start.await {
            let problem = format!("cannot start the proxy: {}", format_error(&error));
            self.failed_start = Some((Instant::now(), problem.clone()));
            bail!(problem);
        }
        self.known.insert(self.active_name.clone(), Process::default());
        Ok(())
    }

    /// Opens the missing ports, and gives the active process the listening sockets. Returns whether that
    /// process is ready to accept connections. It is not if it doesn't exist, or has not received all
    /// settings yet.
    async fn open_ports(&mut self, config: &ProxyConfig, problems: &mut Vec<String>) -> Result<bool> {
        let Some(active) = self.known.get_mut(&self.active_name) else { return Ok(false) };
        // `Process::update` sends the certificates last, so a process with certificates has all settings.
        if active.certificates.is_none() {
            return Ok(false);
        }
        for (_, port) in &config.ports {
            if !self.listening.contains_key(port) {
                match sockets::open_port(*port) {
                    Ok(socket) => {
                        self.listening.insert(*port, socket);
                    }
                    Err(error) => problems.push(format_error(&error)),
                }
            }
        }
        let ports: Vec<(Entrance, u16)> =
            config.ports.iter().copied().filter(|(_, port)| self.listening.contains_key(port)).collect();
        if active.ports.as_ref() != Some(&ports) {
            let send = async {
                let copies = ports
                    .iter()
                    .filter_map(|(_, port)| self.listening.get(port))
                    .map(OwnedFd::try_clone)
                    .collect::<io::Result<_>>()?;
                let request = Request::Listen(ports.iter().map(|(entrance, _)| *entrance).collect());
                call(&self.paths.sockets.join(&self.active_name), request, copies).await
            };
            let problem = match send.await {
                Ok((reply, _)) => reply.problem,
                Err(error) => error.to_string(),
            };
            ensure!(problem.is_empty(), "the proxy does not listen: {problem}");
            active.ports = Some(ports);
        }
        Ok(true)
    }

    /// Tells a process to accept no more connections, and renames its socket to mark it as retired.
    async fn retire(&mut self, name: &str) -> io::Result<()> {
        let retired = format!("{RETIRED_PREFIX}{:08x}", fastrand::u32(..));
        call(&self.paths.sockets.join(name), Request::Retire, Vec::new()).await?;
        fs::rename(self.paths.sockets.join(name), self.paths.sockets.join(&retired))?;
        let process = self.known.remove(name).unwrap_or_default();
        self.known.insert(retired, process);
        Ok(())
    }
}

impl Process {
    /// Sends what has changed. Adds the sockets of a process that an earlier agent has started to
    /// `listening`.
    async fn update(
        &mut self,
        socket: &Path,
        config: &ProxyConfig,
        servers: &Servers,
        listening: &mut BTreeMap<u16, OwnedFd>,
    ) -> io::Result<()> {
        let send = async |request| call(socket, request, Vec::new()).await;
        if self.ports.is_none() {
            let (_, received) = send(Request::GetSockets).await?;
            for descriptor in received {
                if let Some(port) = sockets::find_port(&descriptor) {
                    listening.insert(port, descriptor);
                }
            }
            // This value differs from every real list of ports, so `open_ports` sends the sockets again.
            self.ports = Some(vec![(Entrance::Http, 0)]);
        }
        // Tasks come first, so that a new route has them from its first request on.
        if self.servers.as_ref() != Some(servers) {
            send(Request::SetServers(servers.clone())).await?;
            self.servers = Some(servers.clone());
        }
        if !self.table.as_ref().is_some_and(|table| Arc::ptr_eq(table, &config.table)) {
            let (reply, _) = send(Request::SetTable((*config.table).clone())).await?;
            self.table_problem = reply.problem;
            self.table = Some(config.table.clone());
        }
        if !self.certificates.as_ref().is_some_and(|sent| Arc::ptr_eq(sent, &config.certificates)) {
            let (certificates, challenges) = (*config.certificates).clone();
            let (reply, _) = send(Request::SetCertificates(certificates, challenges)).await?;
            self.certificates_problem = reply.problem;
            self.certificates = Some(config.certificates.clone());
        }
        Ok(())
    }
}

fn list_sockets(directory: &Path) -> impl Iterator<Item = String> + use<> {
    fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
}

/// Sends a request with some file descriptors to a process, and returns its reply with the descriptors that
/// it sends back. Kills the process if it does not answer in time, because it would otherwise delay each
/// change of the networks.
async fn call(
    socket: &Path,
    request: Request,
    descriptors: Vec<OwnedFd>,
) -> io::Result<(Reply, Vec<OwnedFd>)> {
    let socket = socket.to_owned();
    let exchange = move || {
        let stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
        let sent =
            send_whole(&stream, &serde_json::to_vec(&request)?, &descriptors.iter().collect::<Vec<_>>());
        let answer = sent.and_then(|()| receive_whole(&stream));
        // `WouldBlock` means that the timeout has expired. The pid must be positive, because `kill` with 0
        // would hit the agent's own process group.
        if answer.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
            && let pid @ 1.. = getsockopt(&stream, PeerCredentials)?.pid()
        {
            kill(Pid::from_raw(pid), Signal::SIGKILL)?;
        }
        let (reply, received) = answer?;
        Ok((serde_json::from_slice(&reply)?, received))
    };
    tokio::task::spawn_blocking(exchange).await?
}

pub(super) async fn read_counters(socket: PathBuf) -> Option<Counters> {
    let (reply, _) = call(&socket, Request::GetCounters, Vec::new()).await.ok()?;
    Some(reply.counters)
}

/// Stops all processes with a socket in this directory.
pub(crate) async fn stop_all(directory: &Path) {
    for name in list_sockets(directory) {
        // The process exits without a reply.
        let _ = call(&directory.join(name), Request::Stop, Vec::new()).await;
    }
}
