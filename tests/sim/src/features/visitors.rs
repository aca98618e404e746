//! Visitors of routes, and what the proxies and agents measure of them.

use super::{
    platform::Platform,
    release::{Defect, Release},
};
use crate::time::{Micros, SECOND};
use std::collections::{BTreeMap, BTreeSet};
use wharf_leader::{
    canary::Measurements,
    routing::Routing,
    scaling::{Loads, TaskLoad, Traffic, list_scaled_services},
};
use wharf_model::{
    Service, Task, TaskState,
    ids::{ServiceId, Timestamp},
};
use wharf_proto::{history::FAILURE_STREAK, v1::RouteOutcomes};
use wharf_replicated::state::State;
use wharf_routes::labels::ROUTE_LABEL;

/// Requests of all routes.
#[derive(Debug, Default)]
pub(super) struct Visitors {
    /// Requests per second of the services that have visitors.
    pub(super) rates: BTreeMap<ServiceId, u64>,
    /// Services whose latest request has no answer yet.
    pub(super) waiting: BTreeSet<ServiceId>,
    /// True while a system outside the cluster is down, so that all versions answer with errors.
    pub(super) has_outage: bool,
    /// Results of the routes whose last request has got an error, by stack and name.
    pub(super) failures: BTreeMap<(String, String), RouteOutcomes>,
    /// Answers during canaries, by service and start of the update.
    canaries: BTreeMap<(ServiceId, Timestamp), Measurements>,
}

pub(super) fn has_route(service: &Service) -> bool {
    let all_labels = [&service.spec.template.container.labels, &service.spec.labels];
    !service.removing && all_labels.iter().any(|labels| labels.contains_key(ROUTE_LABEL))
}

/// Returns the stack and the name of a service's route.
pub(super) fn make_route_key(service: &Service) -> (String, String) {
    (service.name.stack.to_string(), service.name.service.to_string())
}

/// Returns the tasks of a service whose programs run and do not crash.
pub(super) fn list_working_tasks<'a>(
    platform: &'a dyn Platform,
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = &'a Task> {
    state.tasks_of(service.id).map(|task| &**task).filter(move |task| {
        task.status.state == TaskState::Running
            && task.is_wanted()
            && platform.is_running(task.id)
            && !Release::of_task(state, task).is_some_and(|release| release.breaks(&service.name.service))
    })
}

impl Visitors {
    /// Sends the requests of the time that has passed.
    pub(super) fn send_requests(
        &mut self,
        platform: &dyn Platform,
        state: &State,
        now: Timestamp,
        elapsed: Micros,
    ) {
        self.waiting.clear();
        for (id, rate) in &self.rates {
            let Some(service) = state.service(*id) else { continue };
            let (new, old): (Vec<&Task>, Vec<&Task>) =
                list_working_tasks(platform, state, service).partition(|task| service.is_canary(task));
            let share = new.first().map_or(0, |task| u64::from(service.find_canary_share(task)));
            if old.is_empty() && share == 0 {
                self.waiting.insert(*id);
            }
            let fails = |task: &&Task| {
                self.has_outage
                    || Release::of_task(state, task).is_some_and(|release| release.defect == Defect::Errors)
            };
            let reached_canaries = if share > 0 { new.as_slice() } else { &[] };
            let answering = Vec::from_iter(old.iter().chain(reached_canaries).map(fails));
            if answering.contains(&false) {
                self.failures.remove(&make_route_key(service));
            } else if !answering.is_empty() {
                let outcomes = RouteOutcomes {
                    last_failure: now.0,
                    streak: vec![now.0; FAILURE_STREAK],
                    ..RouteOutcomes::default()
                };
                self.failures.insert(make_route_key(service), outcomes);
            }
            let Some(rollout) = service.rollout.as_ref() else { continue };
            if !service.runs_canary() {
                continue;
            }
            let figures = self.canaries.entry((*id, rollout.started)).or_default();
            let requests = rate * elapsed / SECOND;
            let of_canary = (requests * share).div_ceil(100);
            let versions =
                [(&mut figures.new, new, of_canary), (&mut figures.old, old, requests - of_canary)];
            for (answers, tasks, requests) in versions {
                let Some(task) = tasks.first() else { continue };
                answers.requests += requests;
                answers.errors += if fails(task) { requests } else { 0 };
            }
        }
    }

    /// Returns the answers since the canary of a service began.
    pub(super) fn measure_canary(&self, service: &Service) -> Measurements {
        let key = service.rollout.as_ref().map(|rollout| (service.id, rollout.started));
        key.and_then(|key| self.canaries.get(&key)).copied().unwrap_or_default()
    }

    /// Returns the loads of the scaled services. Processor time and memory follow the requests.
    pub(super) fn measure_loads(&self, state: &State, routing: &Routing) -> Loads {
        let mut loads = Loads { has_all_traffic: true, ..Loads::default() };
        for (service, policy) in list_scaled_services(state) {
            let rate = self.rates.get(&service.id).copied().unwrap_or(0);
            if routing.table.services.contains_key(&service.id.0)
                && (policy.milli_requests > 0 || policy.min == 0)
            {
                let open = u64::from(self.waiting.contains(&service.id));
                loads.traffic.insert(service.id, Traffic { milli_requests: rate * 1_000, open });
            }
            if policy.measures_tasks() {
                let running =
                    || state.tasks_of(service.id).filter(|task| task.status.state == TaskState::Running);
                let count = running().count().max(1) as u64;
                let load = TaskLoad { nano_cpus: rate * 10_000_000 / count, memory: rate * 100 / count };
                loads.tasks.extend(running().map(|task| (task.id, load)));
            }
        }
        loads
    }
}
