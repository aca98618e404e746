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
use wharf_model::ids::ServiceId;
use wharf_proto::v1::{AgentMessage, LoadQuery, LoadReport, ServiceTraffic, TaskLoad, agent_message};
use wharf_routes::control::Demand;

use crate::proxy::Proxy;
use crate::worker::Worker;

const INTERVAL: Duration = Duration::from_secs(2);
/// Number of intervals over which rates are averaged.
const WINDOW: usize = 2;
/// Shortest time between two reports that are triggered by wakes.
const WAKE_PAUSE: Duration = Duration::from_millis(10);

/// A reading: the counters at one moment.
#[derive(Debug)]
struct LoadCounters {
    at: Instant,
    /// Usage by the task's id.
    tasks: BTreeMap<u64, TaskUsage>,
    /// Requests by the service's id; `None` if no proxy has counted them.
    demand: Option<BTreeMap<u64, Demand>>,
}

/// Resource usage of one task.
#[derive(Debug)]
struct TaskUsage {
    /// CPU time since the task's start, in nanoseconds.
    cpu_nanos: u64,
    /// Memory in bytes.
    memory: u64,
}

/// Sends load reports for the services of the latest query. Runs for as long as the session.
pub(super) async fn report_load(
    worker: &Worker,
    proxy: Option<&Proxy>,
    mut queries: watch::Receiver<LoadQuery>,
    to_controller: mpsc::Sender<AgentMessage>,
) -> Infallible {
    let mut query = LoadQuery::default();
    // The last `WINDOW` periodic readings, oldest first.
    let mut readings = VecDeque::new();
    let mut last_sent: Option<LoadReport> = None;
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
            // Nothing is asked, and no new query can arrive: the session is ending, and drops this future.
            else => return pending().await,
        };
        // After a wake, a request waits for the report. Containers take long to read, so they are skipped.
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
            // The containers were not read, so the last measurements are repeated.
            report.tasks = last_sent.as_ref().map(|last| last.tasks.clone()).unwrap_or_default();
        } else {
            readings.push_back(reading);
            if readings.len() > WINDOW {
                readings.pop_front();
            }
        }
        // A report with entries is always sent, but an empty one is not repeated.
        let has_entries = !report.tasks.is_empty() || !report.services.is_empty();
        if has_entries || last_sent.as_ref() != Some(&report) {
            last_sent = Some(report.clone());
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
async fn read_tasks(worker: &Worker, services: &[u64]) -> BTreeMap<u64, TaskUsage> {
    let runtime = worker.runtime();
    let mut tasks = BTreeMap::new();
    for task in worker.assignments() {
        // `stats` fails for a container that does not run, so such tasks are left out.
        if task.service_id.parse::<ServiceId>().is_ok_and(|id| services.contains(&id.0))
            && let Ok(stats) = runtime.stats(&task.id.to_string()).await
        {
            // The page cache is not counted as load, because more replicas would not make it smaller.
            let memory = stats.memory.saturating_sub(stats.active_page_cache);
            tasks.insert(task.id.0, TaskUsage { cpu_nanos: stats.cpu_nanos, memory });
        }
    }
    tasks
}

/// Returns the load between the `earlier` readings, oldest first, and `now`. `counted` has the ids of the
/// services whose requests are reported.
fn create_report(earlier: &VecDeque<LoadCounters>, now: &LoadCounters, counted: &[u64]) -> LoadReport {
    LoadReport {
        tasks: compute_task_loads(earlier, now),
        services: compute_traffic(earlier, now, counted),
        counts_requests: now.demand.is_some(),
    }
}

/// Returns the CPU rate and the memory of each task. The rate is measured since the oldest reading that has
/// the task, so a task without an earlier reading is left out.
fn compute_task_loads(earlier: &VecDeque<LoadCounters>, now: &LoadCounters) -> Vec<TaskLoad> {
    let mut loads = Vec::new();
    for (id, usage) in &now.tasks {
        let oldest = earlier.iter().find_map(|reading| Some((reading.at, reading.tasks.get(id)?)));
        let Some((since, old_usage)) = oldest else { continue };
        let nano_cpus = compute_rate(old_usage.cpu_nanos, usage.cpu_nanos, now.at - since) as u64;
        loads.push(TaskLoad { task: *id, nano_cpus, memory: usage.memory });
    }
    loads
}

/// Returns the request rate and the open requests of the `counted` services. The rate is measured since the
/// oldest reading with counters of the proxy, and is 0 if there is none. Idle services are left out.
fn compute_traffic(
    earlier: &VecDeque<LoadCounters>,
    now: &LoadCounters,
    counted: &[u64],
) -> Vec<ServiceTraffic> {
    let Some(demands) = &now.demand else { return Vec::new() };
    let oldest = earlier.iter().find_map(|reading| Some((reading.at, reading.demand.as_ref()?)));
    let mut traffic = Vec::new();
    for id in counted {
        let Some(demand) = demands.get(id) else { continue };
        let rate = match oldest {
            Some((since, old_demands)) => {
                let old_requests = old_demands.get(id).map_or(0, |old_demand| old_demand.requests);
                compute_rate(old_requests, demand.requests, now.at - since)
            }
            None => 0.0,
        };
        let milli_requests = (rate * 1000.0).ceil() as u64;
        if milli_requests > 0 || demand.open > 0 {
            traffic.push(ServiceTraffic { service: *id, milli_requests, open: demand.open });
        }
    }
    traffic
}

/// Returns the growth per second of a counter. A counter that was reset by a restart has the rate 0.
fn compute_rate(old_count: u64, new_count: u64, elapsed: Duration) -> f64 {
    // The elapsed time counts as at least one interval. Otherwise, a single request right after the first
    // reading would yield a high rate.
    new_count.saturating_sub(old_count) as f64 / elapsed.max(INTERVAL).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_need_two_readings_and_a_whole_interval() {
        let start = Instant::now();
        let read = |millis, cpu, requests, open| LoadCounters {
            at: start + Duration::from_millis(millis),
            tasks: [(7, TaskUsage { cpu_nanos: cpu, memory: 100 })].into(),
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
