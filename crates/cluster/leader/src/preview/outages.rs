//! Predicts which services have no replica for a moment while a node is drained.

use super::simulation::{SimulatedServices, execute, run_rounds};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    Service, ServiceName, Task, TaskState,
    ids::{NodeId, ServiceId},
};
use wharf_replicated::{
    command::Command,
    feasibility::is_replicated,
    state::{Rejection, State},
};

/// Service that has no replica for a moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    /// Name of the service.
    pub service: ServiceName,
    /// Reason, from which the remedy follows.
    pub cause: OutageCause,
}

/// Reason why a service has no replica for a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutageCause {
    /// Its only replica stops before the successor starts. The order `start-first` prevents that.
    StopsFirst,
    /// Its parallelism lets all replicas go together.
    Parallelism,
    /// It writes data, so its tasks stop before their successors start, whatever the order is.
    WritesData,
    /// The successor of its only replica gets a node after another task has moved, whose namespaces it uses,
    /// for example.
    FollowsOthers,
    /// It has several replicas, but no successor gets a node before all of them have left.
    AllFollowOthers,
}

/// Returns the services that serve before and after the drain of `node`, but not all the time. The drain is
/// paced if the feature level allows it.
///
/// # Errors
/// When the node does not exist, or another command of the simulation is rejected.
pub fn list_outages(state: &State, node: NodeId) -> Result<Vec<Outage>, Rejection> {
    let mut copy = state.clone();
    let drain = Command::DrainNode { node };
    execute(&mut copy, state.now(), drain)?;
    let services: BTreeSet<ServiceId> = state.list_live_tasks(node).map(|task| task.service).collect();
    let is_leaving = |task: &Task| {
        task.node.and_then(|node| copy.node(node)).is_some_and(|node| node.must_release_tasks())
    };
    let endangered: Vec<&Service> = (services.iter().filter_map(|id| state.service(*id)))
        .map(|service| &**service)
        .filter(|service| is_replicated(service) && serves(state, service))
        .filter(|service| list_serving(state, service).all(is_leaving))
        .collect();
    if endangered.is_empty() {
        return Ok(Vec::new());
    }
    super::standbys::promote_standbys(&mut copy, |writer| writer == node)?;
    let mut causes: BTreeMap<ServiceId, OutageCause> = BTreeMap::new();
    let mut observe = |during: &State| {
        for service in endangered.iter().filter(|service| !serves(during, service)) {
            causes.entry(service.id).or_insert_with(|| find_cause(state, during, service));
        }
        // The rest of the drain is of no interest once each of these services serves on another node.
        endangered.iter().all(|service| {
            let mut nodes = list_serving(during, service).filter_map(|task| during.node(task.node?));
            nodes.any(|node| !node.must_release_tasks())
        })
    };
    run_rounds(&mut copy, SimulatedServices { reconciled: &services, awaited: &services }, &mut observe)?;
    let recovered = endangered.into_iter().filter(|service| serves(&copy, service));
    let outages = recovered.filter_map(|service| {
        Some(Outage { service: service.name.clone(), cause: *causes.get(&service.id)? })
    });
    Ok(outages.collect())
}

fn list_serving<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = &'a Task> + use<'a> {
    let tasks = state.tasks_of(service.id).map(|task| &**task);
    tasks.filter(|task| task.is_wanted() && task.status.state == TaskState::Running)
}

fn serves(state: &State, service: &Service) -> bool {
    list_serving(state, service).next().is_some()
}

/// Returns why a service that serves in `before` has no replica in `during`.
fn find_cause(before: &State, during: &State, service: &Service) -> OutageCause {
    let serving: Vec<&Task> = list_serving(before, service).collect();
    let moves_together = serving.iter().any(|task| before.follows_other_writers(task));
    let is_placed = during.tasks_of(service.id).any(|task| task.is_wanted() && task.node.is_some());
    let moves_in_pairs = !service.spec.template.container.shared_namespaces.is_empty();
    if serving.len() > 1 && service.parallelism() > 1 && (is_placed || moves_in_pairs) && !moves_together {
        OutageCause::Parallelism
    } else if serving.iter().any(|task| service.writes_data(task.template_version)) {
        OutageCause::WritesData
    } else if is_placed && !moves_in_pairs {
        OutageCause::StopsFirst
    } else if serving.len() > 1 {
        OutageCause::AllFollowOthers
    } else {
        OutageCause::FollowsOthers
    }
}
