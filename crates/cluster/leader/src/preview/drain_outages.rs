//! Finds the services that have no replica for a moment during a drain: while their volumes move, and while
//! their tasks leave the node.

use super::{DrainPlan, Fate, Outage, OutageCause, list_outages};
use std::collections::BTreeSet;
use wharf_model::{Mode, Service, Task, TaskState, ids::NodeId};
use wharf_replicated::state::{Rejection, State};

/// Speed at which the tasks leave a drained node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Each service keeps its budget.
    Paced,
    /// All tasks go together.
    AtOnce,
}

/// Returns the services that have no replica for a moment if `plan` is carried out, sorted by their names.
///
/// # Errors
/// When the node does not exist, or another command of the simulation is rejected.
pub fn list_drain_outages(
    state: &State,
    node: NodeId,
    plan: &DrainPlan,
    pace: Pace,
) -> Result<Vec<Outage>, Rejection> {
    let mut outages = Vec::new();
    // The sets of volumes move one after the other.
    for planned in plan.moves.iter().filter(|planned| planned.to.is_ok()) {
        let is_stopped = |task: &Task| {
            state.volumes_of(task).iter().any(|name| planned.volumes.iter().any(|moved| **moved == **name))
        };
        for service in list_interrupted_services(state, &planned.volumes) {
            if list_serving(state, service).all(is_stopped) {
                outages.push(Outage { service: service.name.clone(), cause: OutageCause::WritesData });
            }
        }
    }
    outages.extend(match pace {
        Pace::Paced => list_outages(state, node)?,
        Pace::AtOnce => list_outages_at_once(state, node, plan),
    });
    outages.sort_by_cached_key(|outage| outage.service.to_string());
    outages.dedup_by(|later, earlier| later.service == earlier.service);
    Ok(outages)
}

/// Returns the services that a paced drain leaves without a replica if their starting tasks miss the start
/// deadline. [`list_drain_outages`] assumes that these tasks will run.
#[must_use]
pub fn list_possible_outages(state: &State, node: NodeId, plan: &DrainPlan) -> Vec<Outage> {
    let mut outages = list_outages_at_once(state, node, plan);
    outages.retain(|outage| {
        state.service_named(&outage.service).is_some_and(|service| {
            let slots = Vec::from_iter(list_serving(state, service).map(|task| task.slot));
            let mut others = state.tasks_of(service.id).filter(|task| !slots.contains(&task.slot));
            slots.len() <= service.parallelism() && others.any(|task| task.is_wanted() && task.node.is_some())
        })
    });
    outages
}

/// Returns the replicated services with a running task that has to stop while these volumes move.
#[must_use]
pub fn list_interrupted_services<'a>(state: &'a State, volumes: &[String]) -> Vec<&'a Service> {
    let tasks = volumes.iter().flat_map(|name| state.tasks_using_volume(name));
    let ids = BTreeSet::from_iter(tasks.filter(|task| is_serving(task)).map(|task| task.service));
    let services = ids.into_iter().filter_map(|id| state.service(id)).map(|service| &**service);
    services.filter(|service| is_replicated(service)).collect()
}

/// Returns the services whose running tasks are all on `node`, and stop before their successors start.
fn list_outages_at_once(state: &State, node: NodeId, plan: &DrainPlan) -> Vec<Outage> {
    let restarted = plan.tasks.iter().filter(|planned| matches!(planned.fate, Fate::Restarts(_)));
    let tasks = restarted.filter_map(|planned| state.task(planned.task)).filter(|task| is_serving(task));
    let ids = BTreeSet::from_iter(tasks.map(|task| task.service));
    let mut outages = Vec::new();
    for service in ids.into_iter().filter_map(|id| state.service(id)).filter(|service| is_replicated(service))
    {
        let stops_first = |task: &Task| {
            task.node == Some(node)
                && !service.starts_successor_first(task.template_version, task.template_version)
        };
        if list_serving(state, service).all(stops_first) {
            let writes_data = service.writes_data(service.template_version);
            let cause = if writes_data {
                OutageCause::WritesData
            } else if service.spec.template.container.shared_namespaces.is_empty() {
                OutageCause::StopsFirst
            } else if matches!(service.spec.mode, Mode::Replicated { replicas: 1 }) {
                OutageCause::FollowsOthers
            } else {
                OutageCause::AllFollowOthers
            };
            outages.push(Outage { service: service.name.clone(), cause });
        }
    }
    outages
}

fn list_serving<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = &'a Task> {
    state.tasks_of(service.id).map(|task| &**task).filter(|task| is_serving(task))
}

fn is_serving(task: &Task) -> bool {
    task.is_wanted() && task.status.state == TaskState::Running
}

fn is_replicated(service: &Service) -> bool {
    matches!(service.spec.mode, Mode::Replicated { .. }) && !service.is_run()
}
