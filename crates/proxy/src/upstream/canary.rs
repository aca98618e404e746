//! Gives canaries their share of a pool's requests, and counts the answers of both versions for the leader's
//! verdict.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    sync::{Arc, Weak},
    time::Instant,
};

use parking_lot::Mutex;
use wharf_routes::control::{Answers, CanaryCounters, CanaryShare};

use super::pool::{START_TIME, Server};

/// Credit that one request to a canary costs. Each request adds the percentage of the share.
const PRICE: u64 = 100;
/// Largest credit, so that canaries which could not be reached get no burst afterwards.
const MAX_CREDIT: u64 = 3 * PRICE;

/// Canaries of one service in a pool.
pub(super) struct Canaries {
    stats: Arc<CanaryStats>,
    percent: u32,
    pub(super) servers: Vec<Arc<Server>>,
}

/// Numbers of one update. All pools of its service share them.
struct CanaryStats {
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
    /// Counts a request. If it is for a canary, returns how many requests the canaries have got.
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

/// Numbers of the updates whose canaries are in a pool, by the id of the service and the number of the
/// update.
#[derive(Default)]
pub(super) struct CanaryStatsByUpdate(HashMap<(u64, u64), Weak<CanaryStats>>);

impl CanaryStatsByUpdate {
    /// Adds a canary to the canaries of a pool.
    pub(super) fn add(
        &mut self,
        all: &mut Vec<Canaries>,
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
        match all.iter_mut().find(|known| Arc::ptr_eq(&known.stats, &stats)) {
            Some(known) => known.servers.push(server),
            None => all.push(Canaries { stats, percent: share.percent, servers: vec![server] }),
        }
    }

    pub(super) fn read(&self) -> Vec<CanaryCounters> {
        self.0.values().filter_map(Weak::upgrade).map(|stats| *stats.counters.lock()).collect()
    }
}

/// Request to a pool that has canaries. It is counted when this is dropped, so also if the client gives up.
pub(super) struct Sample {
    started: Instant,
    /// Numbers of all updates in the pool.
    canary_stats: Vec<Arc<CanaryStats>>,
    /// Canary that gets the request, with the numbers of its update.
    chosen: Option<(Arc<Server>, Arc<CanaryStats>)>,
    pub(super) is_error: bool,
}

impl Sample {
    /// Decides which version gets a request. A client whose cookie names a task keeps its version.
    pub(super) fn begin(all: &[Canaries], preferred: Option<u64>) -> Option<Box<Sample>> {
        if all.is_empty() {
            return None;
        }
        let chosen = all.iter().find_map(|canaries| {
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
        let canary_stats = all.iter().map(|canaries| canaries.stats.clone()).collect();
        Some(Box::new(Sample { started: Instant::now(), canary_stats, chosen, is_error: false }))
    }

    /// Returns the canary for the next attempt. After a failed one, the old version gets the request, and
    /// `failures` counts anew.
    pub(super) fn find_canary(&mut self, failures: &mut usize) -> Option<Arc<Server>> {
        if self.chosen.take_if(|(server, _)| *failures > 0 || server.is_removed()).is_some() {
            *failures = 0;
            self.started = Instant::now();
        }
        self.chosen.as_ref().map(|(server, _)| server.clone())
    }

    /// Counts a failed connection against a canary that should listen by now. Other causes say nothing about
    /// its version.
    pub(super) fn count_refusal(&self, error: &io::Error) {
        if let Some((server, stats)) = &self.chosen
            && error.kind() == io::ErrorKind::ConnectionRefused
            && stats.opened.elapsed() > START_TIME
            && !server.is_removed()
        {
            stats.counters.lock().new.add(&Answers { refused: 1, ..Answers::of_request(true, 0) });
        }
    }
}

impl Drop for Sample {
    fn drop(&mut self) {
        let millis = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let answer = Answers::of_request(self.is_error, millis);
        match &self.chosen {
            Some((_, stats)) => stats.counters.lock().new.add(&answer),
            None => self.canary_stats.iter().for_each(|stats| stats.counters.lock().old.add(&answer)),
        }
    }
}
