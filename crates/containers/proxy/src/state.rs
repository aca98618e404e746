//! State that all threads of the proxy share.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use parking_lot::{Mutex, RwLock};
use tokio::runtime::{Builder, Handle};
use tokio_rustls::TlsAcceptor;
use wharf_routes::control::Entrance;

use crate::{
    access_log::PendingLines,
    certificates::{Certificates, create_acceptor},
    connection::Limits,
    counts::{CountsByRoute, RouteCounts},
    routes::Routes,
    upstream::Pools,
};

/// Number of blocking threads of each worker. They only check passwords for basic authentication.
const BLOCKING_THREADS: usize = 1;

/// State of the process.
pub(crate) struct Proxy {
    pub(crate) routes: RwLock<Arc<Routes>>,
    pub(crate) pools: Mutex<Pools>,
    pub(crate) limits: Mutex<Limits>,
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) acceptor: TlsAcceptor,
    pub(crate) counts_by_route: Mutex<CountsByRoute>,
    /// Counts for the requests without a route.
    pub(crate) unrouted: Arc<RouteCounts>,
    pub(crate) workers: Vec<Worker>,
    /// True once a new proxy process has taken over the listening sockets. This process then only finishes
    /// its open connections.
    pub(crate) is_retiring: AtomicBool,
}

/// Thread that serves connections, with its own single-threaded runtime. A request stays on one thread from
/// its client to its task, which avoids waking other threads.
pub(crate) struct Worker {
    pub(crate) index: usize,
    pub(crate) runtime: Handle,
    /// Open connections without and with TLS.
    connections: [AtomicU64; 2],
    pub(crate) log: Mutex<PendingLines>,
}

impl Proxy {
    /// Starts the threads. They and the state last as long as the process.
    pub(crate) fn start(threads: usize) -> anyhow::Result<&'static Proxy> {
        let start_worker = |index| {
            let runtime =
                Builder::new_current_thread().max_blocking_threads(BLOCKING_THREADS).enable_all().build()?;
            let worker = Worker {
                index,
                runtime: runtime.handle().clone(),
                connections: Default::default(),
                log: Mutex::default(),
            };
            std::thread::Builder::new().spawn(move || runtime.block_on(std::future::pending::<()>()))?;
            anyhow::Ok(worker)
        };
        let certificates = Arc::new(Certificates::default());
        let mut counts_by_route = CountsByRoute::new(threads);
        Ok(Box::leak(Box::new(Proxy {
            routes: RwLock::default(),
            pools: Mutex::new(Pools::new(threads)),
            limits: Mutex::new(Limits::detect()?),
            acceptor: create_acceptor(certificates.clone())?,
            certificates,
            unrouted: counts_by_route.open(Default::default()),
            counts_by_route: Mutex::new(counts_by_route),
            workers: (0..threads).map(start_worker).collect::<Result<_, _>>()?,
            is_retiring: AtomicBool::new(false),
        })))
    }

    pub(crate) fn is_retiring(&self) -> bool {
        self.is_retiring.load(Ordering::Relaxed)
    }
}

impl Worker {
    pub(crate) fn connections(&self, entrance: Entrance) -> &AtomicU64 {
        &self.connections[usize::from(entrance == Entrance::Https)]
    }

    pub(crate) fn count_connections(&self) -> u64 {
        self.connections.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }
}
