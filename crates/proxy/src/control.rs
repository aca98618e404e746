//! Answers the requests of the agent, one after the other.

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
use wharf_routes::control::{Counters, Entrance, Reply, Request};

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
            Ok((stream, _)) => {
                drop(control.answer(&stream));
                // Parsing a large table leaves free pages in this thread's heap.
                mimalloc::collect(true);
            }
            // Clients may have taken all file descriptors.
            Err(_) => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}

struct Control {
    proxy: &'static Proxy,
    listeners: Vec<Listener>,
    reloads: u64,
    reloaded: u64,
}

impl Control {
    fn answer(&mut self, stream: &UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
        let (message, sockets) = receive_whole(stream)?;
        let request = serde_json::from_slice(&message);
        drop(message);
        let sends_sockets = matches!(request, Ok(Request::GetSockets));
        let reply = match request {
            Ok(request) => self.handle(request, sockets),
            Err(error) if error.is_eof() => return Ok(()),
            // The agent is newer, and this process may not know what protects a route now.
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
            Request::SetTable(mut table) => {
                let current = proxy.routes.read().clone();
                let handshakes = std::mem::take(&mut table.handshakes);
                let sleepers = std::mem::take(&mut table.sleepers);
                let asleep = std::mem::take(&mut table.asleep);
                let stopped = std::mem::take(&mut table.stopped);
                let (mut routes, mut problems) = Routes::compile(
                    table,
                    &current,
                    &mut proxy.pools.lock(),
                    &mut proxy.counts_by_route.lock(),
                );
                routes.handshakes =
                    Handshakes::compile(handshakes, &current.handshakes, &proxy.certificates, &mut problems);
                proxy.pools.lock().set_sleepers(&sleepers);
                proxy.pools.lock().set_absent(&asleep, &stopped);
                *proxy.routes.write() = Arc::new(routes);
                drop(current);
                proxy.counts_by_route.lock().drop_unused_names();
                self.reloads += 1;
                self.reloaded = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
                reply.problem = problems.join("; ");
            }
            Request::SetCertificates(certificates, challenges) => {
                reply.problem = proxy.certificates.replace(certificates, challenges).join("; ");
            }
            Request::SetServers(servers) => proxy.pools.lock().set_servers(servers),
            Request::Listen(entrances) => {
                self.listeners.clear();
                for (entrance, socket) in entrances.into_iter().zip(sockets) {
                    self.listeners.extend(
                        Listener::start(proxy, entrance, socket)
                            .map_err(|error| reply.problem = error.to_string()),
                    );
                }
            }
            Request::Retire => {
                self.listeners.clear();
                proxy.is_retiring.store(true, Ordering::Relaxed);
            }
            Request::Stop => std::process::exit(0),
            Request::GetSockets => {}
            Request::GetCounters => reply.counters = self.read_counters(),
        }
        reply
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
