//! Reports the load of autoscaled services to the leader: the CPU and memory usage of their tasks, and the
//! requests that this node's proxy has seen. The leader's `LoadQuery` names these services; if it names none,
//! nothing is measured.
//!
//! Rates are computed from the difference between the current counters and earlier readings. A report is sent
//! at a fixed interval, and also at once when the proxy holds a request that waits for its service to be
//! started (a *wake*).

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::future::pending;
use std::time::{Duration, Instant};

use futures::future::OptionFuture;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, sleep};
use wharf_cluster::ids::ServiceId;
use wharf_proto::v1::{AgentMessage, LoadQuery, LoadReport, ServiceTraffic, TaskLoad, agent_message};
use wharf_routes::control::Demand;

use crate::proxy::Proxy;
use crate::worker::Worker;

const INTERVAL: Duration = Duration::from_secs(2);
/// Number of intervals over which rates are averaged.
const WINDOW: usize = 2;
/// Shortest time between two reports that are triggered by wakes.
const WAKE_PAUSE: Duration = Duration::from_millis(10);

/// Counters at one moment.
#[derive(Debug)]
struct LoadCounters {
    at: Instant,
    /// CPU time in nanoseconds and bytes of memory, by the task's id.
    tasks: BTreeMap<u64, (u64, u64)>,
    /// Requests by the service's id; `None` if no proxy has counted them.
    demand: Option<BTreeMap<u64, Demand>>,
}

/// Runs for as long as the session.
pub(super) async fn report_load(
    worker: &Worker,
    proxy: Option<&Proxy>,
    mut queries: watch::Receiver<LoadQuery>,
    to_controller: mpsc::Sender<AgentMessage>,
) -> Infallible {
    let mut query = LoadQuery::default();
    let mut readings = VecDeque::new();
    let mut last: Option<LoadReport> = None;
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_asked = query != LoadQuery::default();
        let is_wake = tokio::select! {
            Ok(()) = queries.changed() => {
                query = queries.borrow_and_update().clone();
                readings.clear();
                ticks.reset_immediately();
                continue;
            }
            _ = ticks.tick(), if is_asked => false,
            Some(()) = OptionFuture::from(proxy.map(Proxy::wait_for_wake)), if is_asked => true,
            else => return pending().await,
        };
        let tasks = if is_wake { BTreeMap::new() } else { read_tasks(worker, &query.measured).await };
        let at = Instant::now();
        let demand = match proxy {
            Some(proxy) if !query.counted.is_empty() => {
                proxy.read_counters().await.and_then(|counters| counters.demand)
            }
            _ => None,
        };
        let reading = LoadCounters { at, tasks, demand };
        let mut report = create_report(&readings, &reading, &query.counted);
        if is_wake {
            // A request waits for this report, and containers take long to read, so the last measurements are
            // repeated.
            report.tasks = last.as_ref().map(|last| last.tasks.clone()).unwrap_or_default();
        } else {
            readings.push_back(reading);
            readings.drain(..readings.len().saturating_sub(WINDOW));
        }
        let is_empty = report.tasks.is_empty() && report.services.is_empty();
        if !is_empty || last.as_ref() != Some(&report) {
            last = Some(report.clone());
            // This fails only if the session has ended.
            let _ = to_controller
                .send(AgentMessage { message: Some(agent_message::Message::LoadReport(report)) })
                .await;
        }
        if is_wake {
            sleep(WAKE_PAUSE).await;
        }
    }
}

/// Returns the CPU time and the memory of each running task of these services, by the task's id.
async fn read_tasks(worker: &Worker, services: &[u64]) -> BTreeMap<u64, (u64, u64)> {
    let runtime = worker.runtime();
    let mut tasks = BTreeMap::new();
    for task in worker.assignments() {
        // The call fails for a container that does not run.
        if task.service_id.parse::<ServiceId>().is_ok_and(|id| services.contains(&id.0))
            && let Ok(stats) = runtime.stats(&task.id.to_string()).await
        {
            // The page cache is not counted as load, because more replicas would not make it smaller.
            tasks.insert(task.id.0, (stats.cpu_nanos, stats.memory.saturating_sub(stats.active_page_cache)));
        }
    }
    tasks
}

/// Returns the load between the `earlier` readings, oldest first, and `now`. A task needs two readings.
fn create_report(earlier: &VecDeque<LoadCounters>, now: &LoadCounters, counted: &[u64]) -> LoadReport {
    // The elapsed time counts as at least one interval. Otherwise, a single request right after the first
    // reading would yield a high rate.
    let compute_rate =
        |growth: u64, since: &LoadCounters| growth as f64 / (now.at - since.at).max(INTERVAL).as_secs_f64();
    let tasks = now.tasks.iter().filter_map(|(id, (cpu, memory))| {
        let (since, before) = earlier.iter().find_map(|reading| Some((reading, reading.tasks.get(id)?.0)))?;
        Some(TaskLoad {
            task: *id,
            nano_cpus: compute_rate(cpu.saturating_sub(before), since) as u64,
            memory: *memory,
        })
    });
    let first = earlier.iter().find_map(|reading| Some((reading, reading.demand.as_ref()?)));
    let services = counted.iter().filter_map(|id| {
        let demand = now.demand.as_ref()?.get(id)?;
        let rate = first.map_or(0.0, |(since, before)| {
            compute_rate(
                demand.requests.saturating_sub(before.get(id).map_or(0, |before| before.requests)),
                since,
            )
        });
        let traffic =
            ServiceTraffic { service: *id, milli_requests: (rate * 1000.0).ceil() as u64, open: demand.open };
        (traffic.milli_requests > 0 || traffic.open > 0).then_some(traffic)
    });
    LoadReport { tasks: tasks.collect(), services: services.collect(), counts_requests: now.demand.is_some() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_need_two_readings_and_a_whole_interval() {
        let start = Instant::now();
        let read = |millis, cpu, requests, open| LoadCounters {
            at: start + Duration::from_millis(millis),
            tasks: [(7, (cpu, 100))].into(),
            demand: Some([(1, Demand { requests, open }), (2, Demand { requests, open })].into()),
        };
        let report = |earlier: Vec<LoadCounters>, now: LoadCounters| {
            let report = create_report(&earlier.into(), &now, &[1]);
            let tasks = Vec::from_iter(report.tasks.iter().map(|task| task.nano_cpus));
            (
                tasks,
                Vec::from_iter(report.services.iter().map(|service| (service.milli_requests, service.open))),
            )
        };
        assert_eq!(report(vec![], read(0, 900, 900, 0)), (vec![], vec![]));
        assert_eq!(report(vec![], read(0, 900, 900, 1)), (vec![], vec![(0, 1)]));
        assert_eq!(report(vec![read(0, 0, 0, 0)], read(5, 0, 1, 1)), (vec![0], vec![(500, 1)]));
        let earlier = vec![read(0, 100, 10, 0), read(2000, 100, 10, 0)];
        assert_eq!(report(earlier, read(4000, 500, 30, 0)), (vec![100], vec![(5000, 0)]));
        assert_eq!(
            report(vec![read(0, 900, 900, 0)], read(2000, 1, 1, 0)),
            (vec![0], vec![]),
            "both have restarted"
        );
    }
}
