//! Counts the requests of each route, for metrics. Each counter is labelled with the names of a stack, a
//! route and a backend (the service that the route forwards to).
//!
//! The counts of a removed route are kept, because Prometheus would interpret a falling sum as a counter
//! reset.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use wharf_routes::control::{RequestCounts, RequestKind, RequestSums, RouteCounters};

/// Largest number of stacks that keep their own counters although they no longer have routes.
const MAX_FORMER_STACKS: usize = 1000;
/// Largest number of replicas that a route counts separately in a thread. Containers with random names would
/// otherwise fill the memory.
const MAX_REPLICAS: usize = 1000;

/// Counts for the requests of a route.
pub(crate) struct RouteCounts {
    by_thread: Box<[Mutex<Counts>]>,
    last_problem: Mutex<String>,
}

#[derive(Default)]
struct Counts {
    by_kind: Vec<(RequestKind, RequestCounts)>,
    /// Lacks the requests that went to no task.
    by_replica: BTreeMap<String, RequestSums>,
}

impl RouteCounts {
    fn new(threads: usize) -> Self {
        RouteCounts {
            by_thread: (0..threads).map(|_| Mutex::default()).collect(),
            last_problem: Mutex::default(),
        }
    }

    /// Records why a request has failed. The text is empty if a task has answered it.
    pub(crate) fn set_last_problem(&self, problem: &str) {
        // If the lock is taken, the reason is dropped. Usually another thread is then storing an equally
        // recent one.
        if let Some(mut last) = self.last_problem.try_lock() {
            problem.clone_into(&mut last);
        }
    }

    pub(crate) fn add(
        &self,
        thread: usize,
        kind: RequestKind,
        request: &RequestCounts,
        replica: Option<&str>,
    ) {
        let mut counts = self.by_thread[thread].lock();
        if let Some(replica) = replica {
            let sums = RequestSums::of_kind(&kind, request);
            if let Some(known) = counts.by_replica.get_mut(replica) {
                known.add(&sums);
            } else if counts.by_replica.len() < MAX_REPLICAS {
                counts.by_replica.insert(replica.to_owned(), sums);
            }
        }
        match counts.by_kind.iter_mut().find(|(known, _)| *known == kind) {
            Some((_, sum)) => sum.add(request),
            None => counts.by_kind.push((kind, *request)),
        }
    }

    fn read(&self) -> Counts {
        let mut by_kind: BTreeMap<RequestKind, RequestCounts> = BTreeMap::new();
        let mut by_replica: BTreeMap<String, RequestSums> = BTreeMap::new();
        for thread in &self.by_thread {
            let thread = thread.lock();
            for (kind, counts) in &thread.by_kind {
                by_kind.entry(kind.clone()).or_default().add(counts);
            }
            for (replica, sums) in &thread.by_replica {
                by_replica.entry(replica.clone()).or_default().add(sums);
            }
        }
        Counts { by_kind: by_kind.into_iter().collect(), by_replica }
    }
}

/// Labels of a counter: `[stack, route, backend]`. A name is empty if the counter sums over it.
type Names = [String; 3];

/// Counts of all routes that the process has had.
pub(crate) struct CountsByRoute {
    threads: usize,
    counts: BTreeMap<Names, Arc<RouteCounts>>,
}

impl CountsByRoute {
    pub(crate) fn new(threads: usize) -> Self {
        CountsByRoute { threads, counts: BTreeMap::new() }
    }

    /// Returns the counts for these names. All versions of a route share them.
    pub(crate) fn open(&mut self, names: Names) -> Arc<RouteCounts> {
        self.counts.entry(names).or_insert_with(|| Arc::new(RouteCounts::new(self.threads))).clone()
    }

    /// Merges the counters of removed routes into counters with fewer names, so that the number of metric
    /// series stays bounded.
    ///
    /// Metrics are summed by stack, by route and by backend, and none of these sums may fall. So the counter
    /// of a removed route keeps:
    ///
    /// 1. all names, if a live route of its stack has the same name;
    /// 2. otherwise its stack and backend, if a live route of the stack has that backend;
    /// 3. otherwise its stack, if that has live routes or is within [`MAX_FORMER_STACKS`];
    /// 4. otherwise no name.
    pub(crate) fn drop_unused_names(&mut self) {
        let mut live_stacks = BTreeSet::new();
        let mut live_routes = BTreeSet::new();
        let mut live_backends = BTreeSet::new();
        let mut removed = Vec::new();
        for (names, counts) in &self.counts {
            let [stack, route, backend] = names.each_ref().map(String::as_str);
            // This map holds one reference, and each route that still exists holds another.
            if Arc::strong_count(counts) > 1 {
                live_stacks.insert(stack);
                live_routes.insert((stack, route));
                live_backends.insert((stack, backend));
            } else {
                removed.push(names);
            }
        }
        let mut former_stacks = BTreeSet::new();
        let mut merges = Vec::new();
        for names in removed {
            let [stack, route, backend] = names.each_ref().map(String::as_str);
            if !live_stacks.contains(stack) && former_stacks.len() < MAX_FORMER_STACKS {
                former_stacks.insert(stack);
            }
            let kept = if !route.is_empty() && live_routes.contains(&(stack, route)) {
                [stack, route, backend]
            } else if live_backends.contains(&(stack, backend)) {
                [stack, "", backend]
            } else if live_stacks.contains(stack) || former_stacks.contains(stack) {
                [stack, "", ""]
            } else {
                [""; 3]
            };
            if *names != kept {
                merges.push((names.clone(), kept.map(str::to_owned)));
            }
        }
        // The counts of all threads are added up when they are read, so the merged counts go to thread 0.
        for (names, kept) in merges {
            for (kind, counts) in self.counts.remove(&names).map(|old| old.read().by_kind).unwrap_or_default()
            {
                self.open(kept.clone()).add(0, kind, &counts, /* replica */ None);
            }
        }
    }

    pub(crate) fn read(&self) -> Vec<RouteCounters> {
        let all = self.counts.iter().map(|(names, counts)| (names, counts, counts.read()));
        all.filter(|(.., sums)| !sums.by_kind.is_empty())
            .map(|(names, counts, sums)| {
                let [stack, route, backend] = names.clone();
                RouteCounters {
                    stack,
                    route,
                    backend,
                    requests: sums.by_kind,
                    replicas: sums.by_replica,
                    last_problem: counts.last_problem.lock().clone(),
                }
            })
            .collect()
    }
}
