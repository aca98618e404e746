//! Request counters. They outlive their routes, because Prometheus would interpret a falling sum as a counter
//! reset.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use wharf_routes::control::{RequestCounts, RequestKind, RouteCounters};

/// Largest number of stacks without routes whose requests are still told apart.
const MAX_FORMER_STACKS: usize = 1000;

/// Counts for the requests of a route.
pub(crate) struct RouteCounts {
    by_thread: Box<[Mutex<CountsByKind>]>,
    last_problem: Mutex<String>,
}

type CountsByKind = Vec<(RequestKind, RequestCounts)>;

impl RouteCounts {
    fn new(threads: usize) -> Self {
        RouteCounts {
            by_thread: (0..threads).map(|_| Mutex::default()).collect(),
            last_problem: Mutex::default(),
        }
    }

    /// Records why a request has failed. The text is empty if a task has answered it.
    pub(crate) fn set_last_problem(&self, problem: &str) {
        // Another thread records an equally recent reason.
        if let Some(mut last) = self.last_problem.try_lock() {
            problem.clone_into(&mut last);
        }
    }

    pub(crate) fn add(&self, thread: usize, kind: RequestKind, request: &RequestCounts) {
        let mut counts = self.by_thread[thread].lock();
        match counts.iter_mut().find(|(known, _)| *known == kind) {
            Some((_, sum)) => sum.add(request),
            None => counts.push((kind, *request)),
        }
    }

    fn read(&self) -> CountsByKind {
        let mut sums: BTreeMap<RequestKind, RequestCounts> = BTreeMap::new();
        for thread in &self.by_thread {
            thread.lock().iter().for_each(|(kind, counts)| sums.entry(kind.clone()).or_default().add(counts));
        }
        sums.into_iter().collect()
    }
}

/// Names of a stack, a route and its backend. Names that are not told apart are empty.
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

    /// Merges the counters of removed routes into counters with fewer names, so that the number of series
    /// stays bounded. Metrics are summed by stack, by route and by backend. A removed route keeps each name
    /// that a live route still has, so that none of these sums falls.
    pub(crate) fn drop_unused_names(&mut self) {
        let mut used = BTreeSet::new();
        let mut unused = Vec::new();
        for (names @ [stack, route, backend], counts) in &self.counts {
            if Arc::strong_count(counts) > 1 {
                used.extend([[stack.as_str(), "", ""], [stack, route, ""], [stack, "", backend]]);
            } else {
                unused.push(names);
            }
        }
        let mut former_stacks = BTreeSet::new();
        let mut changes = Vec::new();
        for names @ [stack, route, backend] in unused {
            let [stack, route, backend] = [stack, route, backend].map(String::as_str);
            if !used.contains(&[stack, "", ""]) && former_stacks.len() < MAX_FORMER_STACKS {
                former_stacks.insert(stack);
            }
            let kept = if !route.is_empty() && used.contains(&[stack, route, ""]) {
                [stack, route, backend]
            } else if used.contains(&[stack, "", backend]) {
                [stack, "", backend]
            } else if used.contains(&[stack, "", ""]) || former_stacks.contains(stack) {
                [stack, "", ""]
            } else {
                [""; 3]
            };
            changes.extend((*names != kept).then(|| (names.clone(), kept.map(str::to_owned))));
        }
        for (names, kept) in changes {
            for (kind, counts) in self.counts.remove(&names).map(|old| old.read()).unwrap_or_default() {
                self.open(kept.clone()).add(0, kind, &counts);
            }
        }
    }

    pub(crate) fn read(&self) -> Vec<RouteCounters> {
        let all = self.counts.iter().map(|(names, counts)| (names, counts, counts.read()));
        all.filter(|(.., requests)| !requests.is_empty())
            .map(|(names, counts, requests)| {
                let [stack, route, backend] = names.clone();
                RouteCounters {
                    stack,
                    route,
                    backend,
                    requests,
                    last_problem: counts.last_problem.lock().clone(),
                }
            })
            .collect()
    }
}
