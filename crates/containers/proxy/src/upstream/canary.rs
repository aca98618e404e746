//! Splits the requests of a pool (the tasks behind a route) between the old version of a service and its
//! *canaries*, the first tasks of an update. It counts the errors and latencies of both versions, from which
//! the leader decides whether the update continues.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Instant,
};

use parking_lot::Mutex;
use wharf_routes::control::{Answers, CanaryCounters, CanaryShare};

use super::pool::{START_TIME, Server};

/// Credit that one request to a canary costs. Each request to the pool adds the canaries' percentage to the
/// credit, so at 10 %, every tenth request goes to a canary.
const PRICE: u64 = 100;
/// Largest credit, so that canaries which could not be reached get no burst afterwards.
const MAX_CREDIT: u64 = 3 * PRICE;

/// Canaries of one service in a pool.
pub(super) struct Canaries {
    stats: Arc<CanaryStats>,
    percent: u32,
    pub(super) servers: Vec<Arc<Server>>,
}

/// Counters and traffic split of one update. All pools of its service share them.
struct CanaryStats {
    /// Time at which the first canary of the update was added.
    opened: Instant,
    counters: Mutex<CanaryCounters>,
    split: Mutex<TrafficSplit>,
}

/// Token bucket that gives the canaries their percentage of the requests.
#[derive(Default)]
struct TrafficSplit {
    credit: u64,
    /// Number of requests that the canaries have got.
    taken: usize,
}

impl TrafficSplit {
    /// Decides whether a request goes to a canary. If so, it returns the running number of the request among
    /// the canaries' requests, which serves for round robin.
    fn take(&mut self, percent: u32) -> Option<usize> {
        self.credit = (self.credit + u64::from(percent)).min(MAX_CREDIT);
        // With a fixed rhythm, the canaries could always get the same request of a client's sequence. So each
        // request needs some pseudo-random extra credit, which it does not spend.
        let mut hasher = DefaultHasher::new();
        self.taken.hash(&mut hasher);
        let jitter = hasher.finish() % PRICE;
        if self.credit < PRICE + jitter {
            return None;
        }
        self.credit -= PRICE;
        self.taken = self.taken.wrapping_add(1);
        Some(self.taken)
    }
}

/// Statistics of the updates that have canaries in some pool, by the id of the service and the number of the
/// update.
#[derive(Default)]
pub(super) struct CanaryStatsByUpdate(HashMap<(u64, u64), Weak<CanaryStats>>);

impl CanaryStatsByUpdate {
    /// Adds `server` to the group of its update in `pool_canaries`. The group and the update's statistics are
    /// created if they do not exist.
    pub(super) fn add(
        &mut self,
        pool_canaries: &mut Vec<Canaries>,
        service: u64,
        share: CanaryShare,
        server: Arc<Server>,
    ) {
        let update = share.update;
        self.0.retain(|_, stats| stats.strong_count() > 0);
        let stats = self.0.get(&(service, update)).and_then(Weak::upgrade).unwrap_or_else(|| {
            let counters = Mutex::new(CanaryCounters { service, update, ..CanaryCounters::default() });
            Arc::new(CanaryStats { opened: Instant::now(), counters, split: Mutex::default() })
        });
        self.0.insert((service, update), Arc::downgrade(&stats));
        match pool_canaries.iter_mut().find(|known| Arc::ptr_eq(&known.stats, &stats)) {
            Some(known) => known.servers.push(server),
            None => pool_canaries.push(Canaries { stats, percent: share.percent, servers: vec![server] }),
        }
    }

    pub(super) fn read(&self) -> Vec<CanaryCounters> {
        self.0.values().filter_map(Weak::upgrade).map(|stats| *stats.counters.lock()).collect()
    }
}

/// Request to a pool that has canaries. It is counted when this is dropped, so also if the client gives up.
pub(super) struct Sample {
    started: Instant,
    /// Statistics of all updates in the pool. A request to the old version counts for each of them.
    canary_stats: Vec<Arc<CanaryStats>>,
    /// Canary that receives the request, with the statistics of its update; `None` for the old version.
    chosen: Option<(Arc<Server>, Arc<CanaryStats>)>,
    pub(super) is_error: bool,
}

impl Sample {
    /// Decides which version receives a request. Returns `None` if the pool has no canaries. If a sticky
    /// cookie names the task `preferred`, the client stays with that task's version.
    pub(super) fn begin(pool_canaries: &[Canaries], preferred: Option<u64>) -> Option<Box<Sample>> {
        if pool_canaries.is_empty() {
            return None;
        }
        let chosen = pool_canaries.iter().find_map(|canaries| {
            let mut usable = canaries.servers.iter().filter(|server| !server.has_failed());
            let server = match preferred {
                Some(id) => usable.find(|server| server.id == id),
                None => {
                    let turn = canaries.stats.split.lock().take(canaries.percent)?;
                    usable.cycle().nth(turn % canaries.servers.len())
                }
            };
            Some((server?.clone(), canaries.stats.clone()))
        });
        let canary_stats = pool_canaries.iter().map(|canaries| canaries.stats.clone()).collect();
        Some(Box::new(Sample { started: Instant::now(), canary_stats, chosen, is_error: false }))
    }

    /// Returns the canary for the next attempt, or `None` for the old version. If the canary has failed or
    /// was removed, the request switches to the old version, and the caller's count of `failures` and the
    /// latency start again.
    pub(super) fn find_canary(&mut self, failures: &mut usize) -> Option<Arc<Server>> {
        if self.chosen.as_ref().is_some_and(|(server, _)| *failures > 0 || server.is_removed()) {
            self.chosen = None;
            *failures = 0;
            self.started = Instant::now();
        }
        self.chosen.as_ref().map(|(server, _)| server.clone())
    }

    /// Counts a refused connection as an error of the canary, if that has had time to start listening. Other
    /// failures, such as timeouts, say nothing about its version.
    pub(super) fn count_refusal(&self, error: &io::Error) {
        if let Some((server, stats)) = &self.chosen
            && error.kind() == io::ErrorKind::ConnectionRefused
            && stats.opened.elapsed() > START_TIME
            && !server.is_removed()
        {
            stats
                .counters
                .lock()
                .new
                .add(&Answers { refused: 1, ..Answers::of_request(/* is_error */ true, 0) });
        }
    }
}

impl Drop for Sample {
    fn drop(&mut self) {
        // The way to another site must not make a canary seem slower than the old version.
        let is_distant =
            self.chosen.as_ref().is_some_and(|(server, _)| server.is_distant_canary.load(Relaxed));
        let millis = if is_distant {
            0
        } else {
            u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
        };
        let answer = Answers::of_request(self.is_error, millis);
        match &self.chosen {
            Some((_, stats)) => stats.counters.lock().new.add(&answer),
            None => {
                for stats in &self.canary_stats {
                    stats.counters.lock().old.add(&answer);
                }
            }
        }
    }
}
