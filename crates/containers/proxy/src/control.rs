//! Answers the requests of the node's agent, one after the other. They arrive as JSON over a Unix socket, and
//! replace the proxy's routes, certificates, tasks and listening sockets, or read its counters.

use std::{
    io,
    os::{
        fd::OwnedFd,
        unix::net::{UnixListener, UnixStream},
    },
    sync::{Arc, atomic::Ordering},
    time::{Duration, UNIX_EPOCH},
};

use wharf_files::descriptors::{receive_whole, send_whole};
use wharf_routes::{
    control::{Counters, Entrance, Reply, Request},
    table::Table,
};

use crate::{connection::Listener, handshakes::Handshakes, housekeeping, routes::Routes, state::Proxy};

/// Time after which an agent that has stopped in the middle of a request no longer blocks the next one.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the proxy with some threads until the agent ends it.
///
/// # Errors
/// If the threads cannot be started.
pub fn serve(socket: &UnixListener, threads: usize) -> anyhow::Result<()> {
    let proxy = Proxy::start(threads)?;
    std::thread::Builder::new().spawn(|| housekeeping::run(proxy))?;
    let mut control = Control { proxy, listeners: Vec::new(), reloads: 0, reloaded: 0 };
    loop {
        match socket.accept() {
            // The agent repeats a request that has failed. It also connects without a request, to see whether
            // the process lives.
            Ok((stream, _)) => drop(control.answer(&stream)),
            // Clients may have taken all file descriptors.
            Err(_) => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}

struct Control {
    proxy: &'static Proxy,
    listeners: Vec<Listener>,
    /// Number of route tables that were received.
    reloads: u64,
    /// Time of the last table, in seconds since the Unix epoch.
    reloaded: u64,
}

impl Control {
    fn answer(&mut self, stream: &UnixStream) -> io::Result<()> {
        self.proxy.pools.lock().mark_agent_seen();
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
        let (message, sockets) = receive_whole(stream)?;
        let request = serde_json::from_slice(&message);
        drop(message);
        let sends_sockets = matches!(request, Ok(Request::GetSockets));
        let reply = match request {
            Ok(request) => self.handle(request, sockets),
            Err(error) if error.is_eof() => return Ok(()),
            // The agent is newer than this process, and its request may add a protection to a route. So the
            // proxy fails closed, and drops all routes.
            Err(error) => {
                *self.proxy.routes.write() = Arc::default();
                Reply {
                    problem: format!("the proxy cannot read a request of its agent: {error}"),
                    ..Reply::default()
                }
            }
        };
        let sockets: Vec<&OwnedFd> =
            if sends_sockets { self.listeners.iter().map(Listener::socket).collect() } else { Vec::new() };
        send_whole(stream, &serde_json::to_vec(&reply)?, &sockets)
    }

    fn handle(&mut self, request: Request, sockets: Vec<OwnedFd>) -> Reply {
        let proxy = self.proxy;
        let mut reply = Reply::default();
        match request {
            Request::SetTable(table) => reply.problem = self.set_table(table).join("; "),
            Request::SetCertificates(certificates, challenges) => {
                reply.problem = proxy.certificates.replace(certificates, challenges).join("; ");
            }
            Request::SetServers(servers) => proxy.pools.lock().set_servers(servers),
            Request::Listen(entrances) => {
                self.listeners.clear();
                for (entrance, socket) in entrances.into_iter().zip(sockets) {
                    match Listener::start(proxy, entrance, socket) {
                        Ok(listener) => self.listeners.push(listener),
                        Err(error) => reply.problem = error.to_string(),
                    }
                }
            }
            Request::Retire => {
                self.listeners.clear();
                proxy.is_retiring.store(true, Ordering::Relaxed);
            }
            Request::Stop => std::process::exit(0),
            // `answer` attaches the sockets to the reply.
            Request::GetSockets => {}
            Request::GetCounters => reply.counters = self.read_counters(),
        }
        reply
    }

    /// Replaces the routes. Returns the problems of those that cannot be compiled.
    fn set_table(&mut self, mut table: Table) -> Vec<String> {
        let proxy = self.proxy;
        let previous = proxy.routes.read().clone();
        let handshakes = std::mem::take(&mut table.handshakes);
        // These are the ids of services that can be scaled to zero while idle, that are scaled to zero now,
        // that a user has stopped, and whose clients a release holds back.
        let sleepers = std::mem::take(&mut table.sleepers);
        let asleep = std::mem::take(&mut table.asleep);
        let stopped = std::mem::take(&mut table.stopped);
        let held = std::mem::take(&mut table.held);
        let (mut routes, mut problems) =
            Routes::compile(table, &previous, &mut proxy.pools.lock(), &mut proxy.counts_by_route.lock());
        routes.handshakes =
            Handshakes::compile(handshakes, &previous.handshakes, &proxy.certificates, &mut problems);
        proxy.pools.lock().set_sleepers(&sleepers);
        proxy.pools.lock().set_held(&held);
        proxy.pools.lock().set_absent(&asleep, &stopped);
        *proxy.routes.write() = Arc::new(routes);
        // Counters count as used while a route refers to them, so the previous routes are dropped first.
        drop(previous);
        proxy.counts_by_route.lock().drop_unused_names();
        self.reloads += 1;
        self.reloaded = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        // Parsing a large table leaves free pages in this thread's heap.
        mimalloc::collect(true);
        problems
    }

    fn read_counters(&self) -> Counters {
        let demand = self.proxy.pools.lock().read_demand();
        let count = |entrance| {
            (
                entrance,
                self.proxy
                    .workers
                    .iter()
                    .map(|worker| worker.connections(entrance).load(Ordering::Relaxed))
                    .sum(),
            )
        };
        let canaries = self.proxy.pools.lock().read_canaries();
        Counters {
            connections: [Entrance::Http, Entrance::Https].map(count).into(),
            reloads: self.reloads,
            reloaded: self.reloaded,
            demand: Some(demand),
            routes: self.proxy.counts_by_route.lock().read(),
            canaries,
        }
    }
}
