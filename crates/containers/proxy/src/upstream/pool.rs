//! Keeps the tasks of each route, and the open connections to them.
//!
//! * A `Server` is one task at one port.
//! * A `Pool` contains the servers among which a route distributes its requests by round robin. Routes with
//!   the same services and port share a pool. If these services prefer near tasks, it takes the nearest ones
//!   first.
//! * `Pools` contains all pools, and updates them when the agent reports other healthy tasks. It holds only
//!   weak references, so a pool is dropped with its last route and request.
//!
//! A service *sleeps* if it was scaled to zero while idle. *Canaries* are tasks of a new version that receive
//! only a share of the requests.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, HashMap},
    hash::{DefaultHasher, Hash, Hasher},
    net::{Ipv4Addr, SocketAddrV4},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::{Mutex, RwLock};
use wharf_routes::{
    attempts::list_candidates,
    control::{self, CONSOLE_SOCKET, CanaryCounters, Proximity, Servers, TaskLabel},
    table::{self, CONSOLE_SERVICE, Scheme},
};

use super::{
    canary::{Canaries, CanaryStatsByUpdate},
    demand::NoTaskReason,
    http1::Http1Connection,
    http2::Http2Connection,
    sockets::OpenSockets,
};

/// Time for which requests wait after the last task has left a pool. It allows that task to stop, and its
/// successor to become healthy.
const REPLACEMENT_TIME: Duration = Duration::from_secs(30);
/// Time for which requests wait for a new task to listen. A task without a health check joins its pool as
/// soon as it starts, possibly before it listens.
pub(super) const START_TIME: Duration = Duration::from_secs(10);
/// Time for which other tasks are preferred after a connection has failed.
const FAILURE_TIME: Duration = Duration::from_secs(1);
/// Time after which an unused connection with HTTP/2 is closed. Many servers close idle connections after
/// 5 s, which could race with a request, so the proxy closes them first.
const IDLE_TIME: Duration = Duration::from_secs(3);

/// Time without a connection of the agent after which it counts as gone. It connects every second.
const AGENT_TIME: Duration = Duration::from_secs(10);
/// Time for which a failed connection makes a proxy without an agent unhealthy. It ends, because the proxy
/// then gets no requests that could show that the task is back.
const OUTDATED_TIME: Duration = Duration::from_secs(60);

/// Task that gets requests.
pub(crate) struct Server {
    /// Value of the sticky cookie that keeps a client with this task. It is the same on all nodes.
    pub(crate) id: u64,
    pub(super) address: SocketAddrV4,
    pub(crate) address_text: String,
    /// Names of the task. They change if another task gets the address.
    pub(crate) label: RwLock<Option<TaskLabel>>,
    /// Address of this node from which the proxy connects.
    pub(super) source: Option<Ipv4Addr>,
    pub(super) scheme: Scheme,
    /// True for the agent's socket for the console, which has no address.
    pub(super) is_console: bool,
    pub(super) sockets: Arc<OpenSockets>,
    /// True for a canary that is further away than the tasks of the old version that get this node's
    /// requests.
    pub(super) is_distant_canary: AtomicBool,
    is_removed: AtomicBool,
    /// Time of the last failed attempt to connect.
    failed: Mutex<Option<Instant>>,
    /// Reusable connections, by the index of their worker thread.
    connections: Box<[Mutex<Connections>]>,
}

/// Connections of one thread to one task.
#[derive(Default)]
pub(super) struct Connections {
    /// Idle connections, each with the time until which it may get a request. The most recent one comes last.
    pub(super) http1: Vec<(Http1Connection, Instant)>,
    pub(super) http2: Vec<Http2Connection>,
}

impl Server {
    fn new(key: &table::Pool, address: SocketAddrV4, source: Option<Ipv4Addr>, threads: usize) -> Self {
        let is_console = key.services == [CONSOLE_SERVICE];
        let mut hasher = DefaultHasher::new();
        (&key.services, address).hash(&mut hasher);
        Server {
            id: hasher.finish(),
            address,
            address_text: if is_console { CONSOLE_SOCKET.to_owned() } else { address.to_string() },
            label: RwLock::default(),
            is_console,
            source,
            scheme: key.scheme,
            sockets: Arc::default(),
            is_distant_canary: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
            failed: Mutex::default(),
            connections: (0..threads).map(|_| Mutex::default()).collect(),
        }
    }

    /// Returns whether the task has left its pool.
    pub(super) fn is_removed(&self) -> bool {
        self.is_removed.load(Relaxed)
    }

    pub(super) fn mark_failed(&self) {
        *self.failed.lock() = Some(Instant::now());
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed.lock().is_some_and(|time| time.elapsed() < FAILURE_TIME)
    }

    /// Calls `action` with the connections of a thread. Returns `None` if the task has left its pool. No
    /// connections to such a task may be kept, because its node waits for them to end before it stops the
    /// task.
    pub(super) fn use_connections<T>(
        &self,
        thread: usize,
        action: impl FnOnce(&mut Connections) -> T,
    ) -> Option<T> {
        let mut connections = self.connections[thread].lock();
        (!self.is_removed()).then(|| action(&mut connections))
    }

    fn remove(&self) {
        self.is_removed.store(true, Relaxed);
        for connections in &self.connections {
            *connections.lock() = Connections::default();
        }
    }
}

/// Tasks between which requests are distributed.
#[derive(Default)]
pub(crate) struct Pool {
    pub(super) demand: super::demand::Demand,
    /// Tasks with their places, the nearest first.
    servers: RwLock<Vec<(Proximity, Arc<Server>)>>,
    /// Tasks of a new version that get a share of the requests. They are not among `servers`.
    pub(super) canaries: RwLock<Vec<Canaries>>,
    /// Counter for round robin.
    next: AtomicUsize,
    /// After a change of the tasks: the time until which requests wait for a usable task instead of failing.
    changing_until: Mutex<Option<Instant>>,
}

impl Pool {
    /// Returns the task for the next attempt of a request, or `None` if as many attempts have failed as there
    /// are tasks.
    pub(super) fn choose(&self, preferred: Option<u64>, failures: usize) -> Option<Arc<Server>> {
        let servers = self.servers.read();
        if failures >= servers.len() {
            return None;
        }
        let turn = self.next.fetch_add(1, Relaxed);
        // Only the first attempt goes to the task of a sticky cookie.
        if failures == 0
            && let Some(id) = preferred
            && let Some((_, server)) = servers.iter().find(|(_, server)| server.id == id)
            && !server.has_failed()
        {
            return Some(server.clone());
        }
        let candidates = || list_candidates(&servers, failures, turn);
        // If all tasks have failed recently, the one whose turn it is gets the request anyway.
        candidates().find(|server| !server.has_failed()).or_else(|| candidates().next()).cloned()
    }

    pub(super) fn is_changing(&self) -> bool {
        self.changing_until.lock().is_some_and(|end| Instant::now() < end)
    }

    /// Returns all tasks, also the canaries.
    fn list_servers(&self) -> Vec<Arc<Server>> {
        let mut all: Vec<_> = self.servers.read().iter().map(|(_, server)| server.clone()).collect();
        for canaries in self.canaries.read().iter() {
            all.extend_from_slice(&canaries.servers);
        }
        all
    }

    /// Replaces the servers by the tasks that `tasks_by_service` has for the services in `key`. A task that
    /// remains keeps its `Server`, and so its connections. Returns the sockets of the tasks that have left.
    fn update(
        &self,
        key: &table::Pool,
        tasks_by_service: &Servers,
        threads: usize,
        canary_stats: &mut CanaryStatsByUpdate,
    ) -> Vec<Weak<OpenSockets>> {
        // The loop below takes out the servers that remain, which leaves those that have left.
        let mut previous_servers: HashMap<_, _> =
            self.list_servers().into_iter().map(|server| ((server.address, server.source), server)).collect();
        let mut servers = Vec::new();
        let mut canaries = Vec::new();
        let mut has_new = false;
        // The web console has no tasks. Its pool gets one pseudo-task, which stands for the agent's Unix
        // socket.
        let console_task = (key.services == [CONSOLE_SERVICE]).then_some(control::Server {
            address: Ipv4Addr::UNSPECIFIED,
            source: None,
            exposed_port: None,
            version: 0,
            canary: None,
            label: None,
            proximity: None,
        });
        let tasks = key.services.iter().flat_map(|service| {
            tasks_by_service.get(service).into_iter().flatten().map(move |task| (*service, task))
        });
        // In a pool that it shares with an ordinary service, a near service would take all requests.
        let is_ranked = tasks.clone().all(|(_, task)| task.proximity.is_some());
        let locate = |task: &control::Server| match task.proximity {
            Some(proximity) if is_ranked => proximity,
            _ => Proximity::Anywhere,
        };
        let ordinary = tasks.clone().filter(|(_, task)| task.canary.is_none());
        let nearest = ordinary.map(|(_, task)| locate(task)).max().unwrap_or_default();
        for (service, task) in tasks.chain(console_task.iter().map(|task| (CONSOLE_SERVICE, task))) {
            let port = key.find_port(service, task.version).choose(task.exposed_port);
            let address = SocketAddrV4::new(task.address, port);
            let server = if let Some(known) = previous_servers.remove(&(address, task.source)) {
                known
            } else {
                has_new = true;
                Arc::new(Server::new(key, address, task.source, threads))
            };
            server.label.write().clone_from(&task.label);
            server.is_distant_canary.store(task.canary.is_some() && locate(task) < nearest, Relaxed);
            match task.canary {
                Some(share) => canary_stats.add(&mut canaries, service, share, server),
                None => servers.push((locate(task), server)),
            }
        }
        servers.sort_by_key(|(proximity, _)| Reverse(*proximity));
        if has_new || !previous_servers.is_empty() {
            *self.changing_until.lock() =
                Some(Instant::now() + if servers.is_empty() { REPLACEMENT_TIME } else { START_TIME });
        }
        *self.servers.write() = servers;
        *self.canaries.write() = canaries;
        for server in previous_servers.values() {
            server.remove();
        }
        previous_servers.values().map(|server| Arc::downgrade(&server.sockets)).collect()
    }
}

/// All pools that routes or running requests use.
pub(crate) struct Pools {
    threads: usize,
    servers: Servers,
    pools: HashMap<table::Pool, Weak<Pool>>,
    /// Sockets of the tasks that have left their pools.
    departed: Vec<Weak<OpenSockets>>,
    canary_stats: CanaryStatsByUpdate,
    /// Time at which the agent last connected.
    agent_seen: Instant,
}

impl Pools {
    pub(crate) fn new(threads: usize) -> Self {
        Pools {
            threads,
            servers: Servers::new(),
            pools: HashMap::new(),
            departed: Vec::new(),
            canary_stats: CanaryStatsByUpdate::default(),
            agent_seen: Instant::now(),
        }
    }

    pub(crate) fn mark_agent_seen(&mut self) {
        self.agent_seen = Instant::now();
    }

    /// Returns whether the agent is gone, and all tasks of a pool have failed since. They were probably
    /// replaced, and only other nodes know their successors. Neither sign is enough alone: a proxy works
    /// without its agent, and a broken service fails on all nodes.
    pub(crate) fn are_outdated(&self) -> bool {
        let is_gone = |server: &Arc<Server>| {
            let failed = *server.failed.lock();
            !server.is_console
                && failed.is_some_and(|time| time > self.agent_seen && time.elapsed() < OUTDATED_TIME)
        };
        self.agent_seen.elapsed() > AGENT_TIME
            && self.list_live().any(|(_, pool)| {
                let servers = pool.servers.read();
                !servers.is_empty() && servers.iter().all(|(_, server)| is_gone(server))
            })
    }

    /// Returns the pools that are still in use.
    fn list_live(&self) -> impl Iterator<Item = (&table::Pool, Arc<Pool>)> {
        self.pools.iter().filter_map(|(key, pool)| Some((key, pool.upgrade()?)))
    }

    /// Returns the pool for some services and a port, and creates it if necessary.
    pub(crate) fn open(&mut self, key: &table::Pool) -> Arc<Pool> {
        self.pools.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let pool = Arc::new(Pool::default());
            pool.update(key, &self.servers, self.threads, &mut self.canary_stats);
            self.pools.insert(key.clone(), Arc::downgrade(&pool));
            pool
        })
    }

    /// Stores the healthy tasks of all services, and updates the pools whose tasks have changed.
    pub(crate) fn set_servers(&mut self, servers: Servers) {
        for (key, pool) in &self.pools {
            let has_changed = key.services.iter().any(|id| servers.get(id) != self.servers.get(id));
            if has_changed && let Some(pool) = pool.upgrade() {
                self.departed.extend(pool.update(key, &servers, self.threads, &mut self.canary_stats));
            }
        }
        self.servers = servers;
    }

    pub(crate) fn read_canaries(&self) -> Vec<CanaryCounters> {
        self.canary_stats.read()
    }

    /// Marks the pools that contain one of the `sleepers`: the services that may be scaled to zero while
    /// idle.
    pub(crate) fn set_sleepers(&self, sleepers: &[u64]) {
        for (key, pool) in self.list_live() {
            pool.demand.set_can_sleep(key.services.iter().any(|id| sleepers.contains(id)));
        }
    }

    /// Marks the pools whose requests a release holds back.
    pub(crate) fn set_held(&self, held: &BTreeSet<u64>) {
        for (key, pool) in self.list_live() {
            let is_held = key.services.iter().any(|id| held.contains(id));
            // The tasks arrive in another message, and those of a stopped front have yet to start.
            if pool.demand.is_held() && !is_held {
                *pool.changing_until.lock() = Some(Instant::now() + REPLACEMENT_TIME);
            }
            pool.demand.set_held(is_held);
        }
    }

    /// Marks the pools that have no tasks on purpose, because each of their services is asleep or was stopped
    /// by a user.
    pub(crate) fn set_absent(&self, asleep: &BTreeSet<u64>, stopped: &BTreeSet<u64>) {
        for (key, pool) in self.list_live() {
            let absence = if key.services.iter().all(|id| stopped.contains(id)) {
                Some(NoTaskReason::Stopped)
            } else if key.services.iter().all(|id| stopped.contains(id) || asleep.contains(id)) {
                Some(NoTaskReason::Asleep)
            } else {
                None
            };
            pool.demand.set_absence(absence);
        }
    }

    /// Returns the request counters of each service that has had any requests, for autoscaling.
    pub(crate) fn read_demand(&self) -> std::collections::BTreeMap<u64, control::Demand> {
        let mut sums = std::collections::BTreeMap::<u64, control::Demand>::new();
        for (key, pool) in self.list_live() {
            let part = pool.demand.read(key.services.len());
            if part.requests == 0 {
                continue;
            }
            for id in &key.services {
                let sum = sums.entry(*id).or_default();
                sum.requests += part.requests;
                sum.open += part.open;
            }
        }
        sums
    }

    /// Returns the sockets of tasks that have left their pools, but still have requests.
    pub(crate) fn list_departed(&mut self) -> Vec<Arc<OpenSockets>> {
        self.departed.retain(|sockets| sockets.strong_count() > 0);
        self.departed.iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn close_unused(&mut self) {
        self.pools.retain(|_, pool| pool.strong_count() > 0);
        for pool in self.pools.values().filter_map(Weak::upgrade) {
            for connections in pool.list_servers().iter().flat_map(|server| &server.connections) {
                let mut connections = connections.lock();
                connections.http1.retain(|(_, reusable_until)| Instant::now() < *reusable_until);
                connections.http2.retain(|connection| connection.is_in_use(IDLE_TIME));
            }
        }
    }
}
