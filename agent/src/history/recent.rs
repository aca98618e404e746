//! Keeps the measurements of the last minutes: the machine's CPU, memory and disks, and the requests of each
//! route. The leader detects problems from them, such as a disk that fills up or a route that fails. The
//! agent keeps the sliding windows, so a new leader has them at once.
//!
//! The proxy's counters are cumulative. The difference between two readings goes into the route's window, and
//! also into `unsampled`. Once a minute, `history.rs` moves the latter into a *sample*, which it stores on
//! disk.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use wharf_proto::history::{MAX_RECENT_ROUTES, OUTCOME_LIFETIME};
use wharf_proto::v1::{
    BalanceReport, DiskSpace, Kind, NodeUsage, NodeUse, RecentRoute, RecentUsage, RouteOutcomes,
    RouteRequests,
};
use wharf_routes::control::{Counters, RequestSums};

use super::outcomes::Results;
use super::reading::Resources;
use super::sample::{Series, Subject, Totals, Value};

/// Long window over which the requests of a route are summed.
const REQUESTS_WINDOW: Duration = Duration::from_secs(300);
/// Short window, for the sums named `latest_*`.
const LATEST_WINDOW: Duration = Duration::from_secs(15);
/// Time over which the growth of a disk is measured.
const DISK_WINDOW: Duration = Duration::from_secs(3600);
/// Lower bound for the time over which a rate is computed, which prevents a division by zero.
const MIN_ELAPSED_SECONDS: f64 = 0.001;

/// Stack and name of a route.
type RouteName = (String, String);

/// Cumulative counters of one route, summed over its backends.
#[derive(Debug, Default)]
struct RouteSums {
    /// Sums in the form in which samples store them.
    totals: Totals,
    /// Parts of `totals` by the name of the replica.
    replicas: BTreeMap<String, Totals>,
    /// Numbers of successful and failed requests, for the sliding windows.
    results: Results,
}

impl RouteSums {
    /// Returns the requests since `earlier` by replica. Those that went to no task have an empty name.
    fn split_new_requests(&self, earlier: Option<&RouteSums>) -> Vec<(String, Totals)> {
        let subtract = |now: &Totals, before: Option<&Totals>| {
            before.map_or_else(|| now.clone(), |before| now.subtract(before))
        };
        let mut rest = subtract(&self.totals, earlier.map(|earlier| &earlier.totals));
        let mut parts = Vec::new();
        for (replica, totals) in &self.replicas {
            let part = subtract(totals, earlier.and_then(|earlier| earlier.replicas.get(replica)));
            rest = rest.subtract(&part);
            parts.push((replica.clone(), part));
        }
        parts.push((String::new(), rest));
        parts.retain(|(_, part)| part.get(Value::Requests) > 0);
        parts
    }

    /// Returns whether these sums can have grown from `earlier`. After a restart of the proxy, some have
    /// fallen.
    fn continues(&self, earlier: &RouteSums) -> bool {
        let has_grown =
            |now: &Totals, before: &Totals| before.get(Value::Requests) <= now.get(Value::Requests);
        has_grown(&self.totals, &earlier.totals)
            && earlier
                .replicas
                .iter()
                .all(|(name, before)| self.replicas.get(name).is_some_and(|now| has_grown(now, before)))
    }
}

/// Recent readings of the machine and the proxy.
#[derive(Debug, Default)]
pub(super) struct RecentMeter {
    /// Time of the last reading, and the machine's CPU time in microseconds then.
    cpu: Option<(Instant, u64)>,
    /// Readings of the available bytes within `DISK_WINDOW`, oldest first, by mount point.
    disks: BTreeMap<String, VecDeque<(Instant, u64)>>,
    /// Last counters of the proxy; `None` before the first reading.
    counters: Option<BTreeMap<RouteName, RouteSums>>,
    /// Time of these counters by the machine's clock.
    counted_at: u64,
    requests: BTreeMap<RouteName, RouteHistory>,
    /// Requests that are in no sample yet, by route and replica.
    unsampled: BTreeMap<(RouteName, String), Totals>,
    /// Memory of the tasks that had the most at the last reading of the containers.
    pub(super) largest_tasks: BTreeMap<u64, u64>,
}

/// Recent requests of one route.
#[derive(Debug, Default)]
struct RouteHistory {
    /// New requests of each reading that had some.
    readings: VecDeque<(Instant, Results)>,
    /// Times of the last success and the last failures, which outlive the window.
    outcomes: RouteOutcomes,
}

impl RecentMeter {
    /// Adds a reading, and returns the message for the leader. `clock` is the same moment as `now`, as Unix
    /// time in milliseconds. `counters` is `None` if no proxy has answered.
    pub(super) fn measure(
        &mut self,
        now: Instant,
        clock: u64,
        machine: &NodeUsage,
        counters: Option<&Counters>,
    ) -> RecentUsage {
        match counters {
            Some(counters) => self.add_counters(now, clock, sum_by_route(counters)),
            // No proxy has counted anything yet. The baseline is zero, so that all requests of a proxy that
            // starts later count as new.
            None if self.counters.as_ref().is_none_or(BTreeMap::is_empty) => {
                self.counters = Some(BTreeMap::new());
                self.counted_at = clock;
            }
            // A proxy that has counted before does not answer. Its last counters remain the baseline.
            None => {}
        }
        // From this report, the leader decides whether to move tasks to balance the nodes' memory. The caller
        // fills in `own_volumes`.
        let balance = machine.memory.as_ref().map(|memory| BalanceReport {
            size: memory.total,
            used: memory.total.saturating_sub(memory.available),
            tasks: self.largest_tasks.clone(),
            own_volumes: BTreeMap::new(),
        });
        RecentUsage {
            node: Some(self.measure_machine(now, machine)),
            balance,
            routes: self.count_requests(now, clock),
            ..RecentUsage::default()
        }
    }

    /// Records the machine's CPU time and free disk space, and returns its CPU rate, memory and disk growth.
    fn measure_machine(&mut self, now: Instant, machine: &NodeUsage) -> NodeUse {
        let resources = Resources::from_machine(machine);
        let cpu = resources.get_cpu_time();
        let nano_cpus = match self.cpu.replace((now, cpu)) {
            Some((then, earlier_cpu)) => {
                let cpu_nanos = cpu.saturating_sub(earlier_cpu) as f64 * 1e3;
                (cpu_nanos / (now - then).as_secs_f64().max(MIN_ELAPSED_SECONDS)) as u64
            }
            None => 0,
        };
        let mut disks = Vec::new();
        for (path, space) in &machine.file_systems {
            let readings = self.disks.entry(path.clone()).or_default();
            readings.push_back((now, space.available));
            while readings.front().is_some_and(|(then, _)| now - *then > DISK_WINDOW) {
                readings.pop_front();
            }
            disks.push(DiskSpace {
                path: path.clone(),
                size: space.size,
                available: space.available,
                growth: compute_steady_growth(readings),
                observed: readings.front().map_or(0, |(then, _)| (now - *then).as_secs()),
            });
        }
        NodeUse { nano_cpus, memory: resources.memory, disks }
    }

    /// Adds the requests since the previous reading to the windows and to `unsampled`.
    fn add_counters(&mut self, now: Instant, clock: u64, counters: BTreeMap<RouteName, RouteSums>) {
        // The first reading is only the baseline, because it includes the requests from before this agent
        // process.
        if let Some(earlier) = &self.counters {
            for (name, sums) in &counters {
                let before = earlier.get(name);
                // If the route is new, or the proxy has restarted, all its requests are new.
                let parts = sums.split_new_requests(before.filter(|before| sums.continues(before)));
                if !parts.is_empty() {
                    let new_results = sums.results.subtract(before.map(|before| &before.results));
                    let history = self.requests.entry(name.clone()).or_default();
                    new_results.update_outcomes(&mut history.outcomes, self.counted_at, clock);
                    history.readings.push_back((now, new_results));
                }
                for (replica, totals) in parts {
                    self.unsampled.entry((name.clone(), replica)).or_default().add_all(&totals);
                }
            }
        }
        // A route that the proxy no longer has is forgotten once its window is empty, so that a later route
        // of the same name does not inherit its failures.
        self.requests.retain(|name, history| counters.contains_key(name) || !history.readings.is_empty());
        self.counters = Some(counters);
        self.counted_at = clock;
    }

    /// Drops what has left the windows, and returns the sums and the outcomes of each route.
    fn count_requests(&mut self, now: Instant, clock: u64) -> Vec<RecentRoute> {
        self.requests.retain(|_, RouteHistory { readings, outcomes }| {
            readings.retain(|(then, _)| now - *then < REQUESTS_WINDOW);
            let last_request = outcomes.last_success.max(outcomes.last_failure);
            !readings.is_empty() || clock < last_request + OUTCOME_LIFETIME
        });
        let mut routes = Vec::new();
        for ((stack, name), history) in &self.requests {
            let mut sums = RouteRequests::default();
            for (then, Results { requests, errors, unanswered, .. }) in &history.readings {
                sums.requests += requests;
                sums.errors += errors;
                sums.unanswered += unanswered;
                if now - *then < LATEST_WINDOW {
                    sums.latest_requests += requests;
                    sums.latest_errors += errors;
                    sums.latest_unanswered += unanswered;
                }
            }
            routes.push(RecentRoute {
                stack: stack.clone(),
                name: name.clone(),
                requests: Some(sums),
                outcomes: Some(history.outcomes.clone()),
            });
        }
        // If there are too many routes, the routes with recent failures matter most.
        routes.sort_by_key(|route| {
            route.outcomes.as_ref().map(|last| Reverse((last.last_failure, last.last_success)))
        });
        routes.truncate(MAX_RECENT_ROUTES);
        routes
    }

    /// Returns the requests that are in no sample yet.
    pub(super) fn list_unsampled(&self) -> Vec<Series> {
        let convert = |(((stack, name), replica), totals): (&(RouteName, String), &Totals)| Series {
            subject: Subject {
                kind: Kind::Route.into(),
                stack: stack.clone(),
                name: format!("{stack}/{name}"),
                created: 0,
                replica: replica.clone(),
            },
            totals: totals.clone(),
        };
        self.unsampled.iter().map(convert).collect()
    }

    /// Returns the requests for the next sample.
    pub(super) fn take_unsampled(&mut self) -> Vec<Series> {
        let series = self.list_unsampled();
        self.unsampled.clear();
        series
    }
}

/// Sums the proxy's counters over the backends of each route. Requests without a route are left out.
fn sum_by_route(counters: &Counters) -> BTreeMap<RouteName, RouteSums> {
    let mut sums: BTreeMap<RouteName, RouteSums> = BTreeMap::new();
    for route in counters.routes.iter().filter(|route| !route.route.is_empty()) {
        let RouteSums { totals, replicas, results } =
            sums.entry((route.stack.clone(), route.route.clone())).or_default();
        results.add(route);
        for (kind, counts) in &route.requests {
            totals.add_all(&Totals::from(&RequestSums::of_kind(kind, counts)));
        }
        for (replica, part) in &route.replicas {
            replicas.entry(replica.clone()).or_default().add_all(&Totals::from(part));
        }
    }
    sums
}

/// Returns how fast a disk fills up, in bytes per hour. The readings of its free space are split into thirds,
/// and the lowest rate of the three is used, so that a single burst of writes does not count as growth.
fn compute_steady_growth(readings: &VecDeque<(Instant, u64)>) -> u64 {
    // Three parts need four readings. With seven readings, the parts are 0 to 2, 2 to 4 and 4 to 6.
    if readings.len() < 4 {
        return 0;
    }
    let last = readings.len() - 1;
    let growth = |third: usize| {
        let (start, before) = readings[last * third / 3];
        let (end, after) = readings[last * (third + 1) / 3];
        (before.saturating_sub(after) as f64 * 3600.0 / (end - start).as_secs_f64().max(MIN_ELAPSED_SECONDS))
            as u64
    };
    (0..3).map(growth).min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use wharf_proto::v1::FileSystemUsage;
    use wharf_routes::control::{Entrance, RequestCounts, RequestKind, RouteCounters};

    use super::*;

    fn create_counters(good: u64, failed: u64) -> Counters {
        let count = |code, count| {
            let kind =
                RequestKind { code, entrance: Entrance::Http, method: "GET".into(), protocol: "http".into() };
            (kind, RequestCounts { count, ..RequestCounts::default() })
        };
        let requests = vec![count(404, good), count(503, failed)];
        let route =
            RouteCounters { stack: "shop".into(), route: "web".into(), requests, ..RouteCounters::default() };
        Counters { routes: vec![route], ..Counters::default() }
    }

    #[test]
    fn requests_count_once_across_restarts_and_leave_their_windows() {
        let mut meter = RecentMeter::default();
        let start = Instant::now();
        let mut measure = |seconds, counters: Option<(u64, u64)>| {
            let counters = counters.map(|(good, failed)| create_counters(good, failed));
            let now = start + Duration::from_secs(seconds);
            let sums = meter
                .measure(now, seconds * 1000, &NodeUsage::default(), counters.as_ref())
                .routes
                .pop()?
                .requests?;
            Some([sums.requests, sums.errors, sums.latest_requests, sums.latest_errors])
        };
        assert_eq!(measure(0, Some((1000, 1000))), None, "an earlier agent has counted these");
        assert_eq!(measure(5, Some((1001, 1002))), Some([3, 2, 3, 2]));
        assert_eq!(measure(10, None), Some([3, 2, 3, 2]));
        assert_eq!(measure(20, Some((1002, 1002))), Some([4, 2, 1, 0]));
        assert_eq!(measure(25, Some((5, 0))), Some([9, 2, 6, 0]), "the proxy has restarted");
        assert_eq!(measure(400, Some((5, 0))), Some([0; 4]));
        assert_eq!(measure(26 + OUTCOME_LIFETIME / 1000, Some((5, 0))), None);
        assert_eq!(meter.take_unsampled()[0].totals.get(Value::Requests), 9);
        assert!(meter.take_unsampled().is_empty());
    }

    #[test]
    fn the_requests_of_a_route_are_split_among_its_replicas_and_the_rest() {
        let mut meter = RecentMeter::default();
        for (good, failed, slow) in [(10, 0, 4), (15, 2, 5)] {
            let mut counters = create_counters(good, failed);
            let sums = RequestSums { requests: good, slow, ..RequestSums::default() };
            counters.routes[0].replicas.insert("shop/web.2".to_owned(), sums);
            meter.measure(Instant::now(), 0, &NodeUsage::default(), Some(&counters));
        }
        let series = meter.take_unsampled();
        let found = series.iter().map(|Series { subject, totals }| {
            (subject.replica.as_str(), [Value::Requests, Value::Errors].map(|value| totals.get(value)))
        });
        assert_eq!(Vec::from_iter(found), [("", [2, 2]), ("shop/web.2", [5, 0])]);
        assert_eq!(series[1].totals.get(Value::SlowRequests), 1);
    }

    #[test]
    fn failures_in_a_row_are_remembered_until_a_request_succeeds() {
        let mut meter = RecentMeter::default();
        let start = Instant::now();
        let mut measure = |hours: u64, good, failed, left: (u64, u64)| {
            let mut counters = create_counters(good, failed);
            let kind = RequestKind { code: 499, ..counters.routes[0].requests[0].0.clone() };
            let (at_once, late) = left;
            let counts =
                RequestCounts { count: at_once + late, buckets: [at_once; 4], ..RequestCounts::default() };
            counters.routes[0].requests.push((kind, counts));
            let now = start + Duration::from_secs(hours * 3600);
            let mut usage = meter.measure(now, hours, &NodeUsage::default(), Some(&counters));
            let outcomes = usage.routes.pop().and_then(|route| route.outcomes).unwrap_or_default();
            (outcomes.streak, outcomes.is_unanswered)
        };
        measure(1, 0, 0, (0, 0));
        assert_eq!(measure(2, 0, 1, (0, 0)), (vec![1], false));
        assert_eq!(measure(3, 0, 1, (9, 0)), (vec![1], false), "impatient clients do not count");
        assert_eq!(measure(4, 0, 1, (9, 2)), (vec![1, 3, 3], true));
        assert_eq!(measure(5, 0, 4, (9, 2)), (vec![3, 3, 4, 4, 4], false));
        assert_eq!(measure(6, 1, 5, (9, 2)), (vec![], false));
    }

    #[test]
    fn only_a_steady_loss_of_space_is_growth() {
        let measure = |available: [u64; 4]| {
            let mut meter = RecentMeter::default();
            let start = Instant::now();
            let readings = (0..).zip(available).map(|(minutes, available)| {
                let space = FileSystemUsage { available, ..FileSystemUsage::default() };
                let machine =
                    NodeUsage { file_systems: [("/".to_owned(), space)].into(), ..NodeUsage::default() };
                meter.measure(start + Duration::from_secs(60 * minutes), 0, &machine, None)
            });
            let disk = Vec::from_iter(readings).pop().unwrap().node.unwrap().disks.remove(0);
            (disk.growth, disk.observed)
        };
        assert_eq!(measure([900, 890, 500, 480]), (600, 180));
        assert_eq!(measure([900, 900, 100, 100]), (0, 180));
    }
}
