//! Autoscaling: the leader's loop that adapts the number of tasks to the load. An idle service can be scaled
//! to zero (it *sleeps*), and the next request *wakes* it.
//!
//! Each round publishes a `LoadQuery`, which tells the agents whose tasks to measure and whose requests to
//! count. The agents send `LoadReport`s in their sessions. The loop adds them up, and
//! `wharf_leader::scaling` decides.

mod leases;

pub(crate) use leases::Lease;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    core::{Core, Extension, propose::WriteError},
    leader::{
        Feature, Loops,
        decide::dispatcher::{SessionKey, list_proxy_nodes},
        dispatcher::Sessions,
    },
};
use wharf_leader::{
    routing::Routing,
    scaling::{Loads, Scaler, TaskLoad, Traffic, list_scaled_services},
};
use wharf_model::ids::{NodeId, ServiceId, TaskId};
use wharf_proto::v1::{LoadQuery, LoadReport, agent_message::Message};
use wharf_replicated::state::State;

const INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a round with commands. It is short, because a service that has woken may depend on another
/// sleeping service, which the next round wakes.
const NEXT_ROUND: Duration = Duration::from_millis(10);
/// Time after which a report expires. An empty report is valid as long as its session, so that an idle node
/// need not repeat it.
const REPORT_LIFETIME: Duration = Duration::from_secs(10);
/// Largest number of tasks, and of services, in a report.
const MAX_ENTRIES: usize = 10_000;

pub(super) struct Hooks;

impl Feature for Hooks {
    fn spawn_loops(&self, loops: &mut Loops, core: &Arc<Core>, sessions: &Arc<Sessions>) {
        loops.spawn(run(core.clone(), sessions.clone()));
    }

    fn intercept_message(&self, sessions: &Sessions, key: SessionKey, message: Message) -> Option<Message> {
        let Message::LoadReport(report) = message else { return Some(message) };
        sessions.extension::<ReportedLoads>().set_report(&sessions.core.published.state(), key, report);
        None
    }

    fn on_session_closed(&self, sessions: &Sessions, key: SessionKey) {
        sessions.extension::<ReportedLoads>().remove_report(key);
    }
}

/// Loads that the agents have reported in one term, and the leases that keep services awake.
#[derive(Default)]
pub(crate) struct ReportedLoads {
    reports: Mutex<BTreeMap<NodeId, NodeReport>>,
    leases: leases::Leases,
    /// Notified when a request or a lease waits for a sleeping service.
    wake_due: Notify,
}

impl Extension<Sessions> for ReportedLoads {
    fn create(_: &Sessions) -> Self {
        Self::default()
    }
}

struct NodeReport {
    session: SessionKey,
    received: Instant,
    report: LoadReport,
}

impl ReportedLoads {
    /// Replaces the report of a node.
    pub(crate) fn set_report(&self, state: &State, session: SessionKey, mut report: LoadReport) {
        report.tasks.truncate(MAX_ENTRIES);
        report.services.truncate(MAX_ENTRIES);
        // A request for a sleeping service starts the next round at once.
        let mut services =
            report.services.iter().filter_map(|traffic| state.service(ServiceId(traffic.service)));
        let is_wake_due = services.any(|service| service.spec.is_asleep());
        self.reports.lock().insert(session.node, NodeReport { session, received: Instant::now(), report });
        if is_wake_due {
            self.wake_due.notify_one();
        }
    }

    /// Forgets the report of a session that has ended.
    pub(crate) fn remove_report(&self, session: SessionKey) {
        let mut reports = self.reports.lock();
        if reports.get(&session.node).is_some_and(|known| known.session == session) {
            reports.remove(&session.node);
        }
    }

    /// Adds up the reports of all nodes, and drops the reports that have expired.
    fn collect(&self, state: &State, routing: &Routing, query: &LoadQuery) -> Loads {
        // Only services with a route have traffic. Each of them gets an entry, even if no node reports
        // requests.
        let routed = query.counted.iter().filter(|id| routing.table.services.contains_key(*id));
        let mut loads = Loads::default();
        loads.traffic.extend(routed.map(|id| (ServiceId(*id), Traffic::default())));
        let mut reports = self.reports.lock();
        reports.retain(|_, known| {
            known.received.elapsed() < REPORT_LIFETIME
                || (known.report.tasks.is_empty() && known.report.services.is_empty())
        });
        for (node, NodeReport { report, .. }) in &*reports {
            // A node is trusted only about its own tasks.
            let runs_on_node = |id: u64| state.task(TaskId(id)).is_some_and(|task| task.node == Some(*node));
            for load in report.tasks.iter().filter(|load| runs_on_node(load.task)) {
                loads
                    .tasks
                    .insert(TaskId(load.task), TaskLoad { nano_cpus: load.nano_cpus, memory: load.memory });
            }
            for part in &report.services {
                if let Some(sum) = loads.traffic.get_mut(&ServiceId(part.service)) {
                    sum.milli_requests = sum.milli_requests.saturating_add(part.milli_requests);
                    sum.open = sum.open.saturating_add(part.open);
                }
            }
        }
        // The sums are complete only if every node with a proxy has reported that it counts requests.
        loads.has_all_traffic = loads.traffic.is_empty()
            || list_proxy_nodes(state, routing)
                .all(|node| reports.get(&node).is_some_and(|known| known.report.counts_requests));
        loads
    }
}

fn create_query(state: &State) -> LoadQuery {
    let mut query = LoadQuery::default();
    for (service, policy) in list_scaled_services(state) {
        if policy.measures_tasks() {
            query.measured.push(service.id.0);
        }
        // Requests are counted for a target rate, and for services that can sleep.
        if policy.milli_requests > 0 || policy.min == 0 {
            query.counted.push(service.id.0);
        }
    }
    query
}

/// Runs while this controller leads.
async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> Result<(), WriteError> {
    let mut scaler = Scaler::default();
    let reported = sessions.extension::<ReportedLoads>();
    loop {
        let state = core.published.state();
        let query = create_query(&state);
        // Publish the query to the agents' sessions. They are woken only if it has changed.
        sessions.load_query.send_if_modified(|last| std::mem::replace(last, query.clone()) != query);
        let mut loads = if query == LoadQuery::default() {
            Loads::default()
        } else {
            let routing = sessions.with_dispatcher(|dispatcher, state, _| dispatcher.find_routing(state));
            reported.collect(&state, &routing, &query)
        };
        loads.leases = reported.leases.collect();
        let commands = scaler.decide(&state, &loads, core.proposer.now());
        drop(state);
        if commands.is_empty() {
            // Wait for the interval, or until a sleeping service has to be woken.
            let _ = tokio::time::timeout(INTERVAL, reported.wake_due.notified()).await;
        } else {
            core.proposer.propose_all(commands).await?;
            tokio::time::sleep(NEXT_ROUND).await;
        }
    }
}
