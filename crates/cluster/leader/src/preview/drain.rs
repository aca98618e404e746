//! Predicts the effects of draining a node: which services have tasks that no other node can run.

use super::{
    Fate,
    simulation::{SimulatedServices, execute, run_until_stable},
    sleepers::list_sleepers,
    stopped::list_stranded_stops,
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    Availability, Service, ServiceName, Task, TaskState,
    ids::{NodeId, ServiceId},
};
use wharf_replicated::{
    command::Command,
    current_tasks::CurrentTasks,
    state::{Rejection, State},
};

/// Reason why a task with the restart condition `none` has no successor.
pub(super) const NO_SECOND_START: &str = "its restart policy allows no second start";

/// Service that loses tasks when a node is drained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrainImpact {
    /// Name of the service.
    pub service: ServiceName,
    /// Number of lost tasks.
    pub tasks: usize,
    /// Number of tasks that still run on other nodes.
    pub running: usize,
    /// Reason why the lost tasks cannot run on other nodes.
    pub reason: String,
    /// True if the service is stopped or asleep. It loses no task, but cannot start.
    pub is_idle: bool,
}

/// Returns the services that would lose tasks if `node` were drained, assuming that every agent does what it
/// is asked:
///
/// * Services with tasks on `node` that no other node can run. A global service always loses its task there,
///   so it counts only if it has no running task left.
/// * Services whose tasks would be preempted by the moved tasks, and find no other node.
/// * Services that are scaled to zero (asleep), or stopped with data, and could no longer start.
///
/// # Errors
/// When the node does not exist, or another command of the simulation is rejected.
pub fn preview_drain(state: &State, node: NodeId) -> Result<Vec<DrainImpact>, Rejection> {
    let mut after = state.clone();
    let mut services = simulate_drain(&mut after, node)?;
    let preempted = super::list_preempted(state, &after).into_iter().filter(|task| task.new_node.is_none());
    services.extend(preempted.filter_map(|task| Some(after.service_named(&task.service)?.id)));
    let impacts = services.iter().filter_map(|id| {
        // The service of a `wharf run` may be removed when its only task ends, and is then only in the real
        // state.
        let service = after.service(*id).or_else(|| state.service(*id))?;
        find_impact(&after, service, node)
    });
    let sleepers = list_sleepers(state, &after, &BTreeSet::from([node]))?.into_iter().filter_map(|sleeper| {
        let Fate::Stranded(reason) = sleeper.fate else { return None };
        let reason = format!("it is asleep, and cannot wake: {reason}");
        Some(DrainImpact { service: sleeper.service, tasks: 1, running: 0, reason, is_idle: true })
    });
    let stopped = list_stranded_stops(state, &after)?.into_iter().map(|stopped| {
        let reason =
            format!("it is already stopped, and a later start would find no node: {}", stopped.reason);
        DrainImpact { service: stopped.service, tasks: 1, running: 0, reason, is_idle: true }
    });
    Ok(impacts.chain(sleepers).chain(stopped).collect())
}

/// Drains a node in a copy of the state. Returns the services that had tasks there.
pub(super) fn simulate_drain(copy: &mut State, node: NodeId) -> Result<BTreeSet<ServiceId>, Rejection> {
    let load = copy.load(node);
    let wanted = load.tasks.iter().filter_map(|id| copy.task(*id)).filter(|task| task.is_wanted());
    let services: BTreeSet<ServiceId> = wanted.map(|task| task.service).collect();
    execute(copy, copy.now(), Command::SetAvailability { node, availability: Availability::Drained })?;
    // Volumes of the node that are replicated to a standby node fail over to that node.
    super::standbys::promote_standbys(copy, |writer| writer == node)?;
    run_until_stable(copy, SimulatedServices { reconciled: &services, awaited: &services })?;
    Ok(services)
}

/// Returns the tasks that a service has lost in `after`, the state after the drain of `node`, or `None` if it
/// has lost none.
fn find_impact(after: &State, service: &Service, node: NodeId) -> Option<DrainImpact> {
    let running = after
        .tasks_of(service.id)
        .filter(|task| task.is_wanted() && task.status.state == TaskState::Running)
        .count();
    // The task of an update may wait for a node beside one that serves.
    let count_unplaced = |tasks: Vec<&Arc<Task>>| {
        let mut wanted = tasks.into_iter().filter(|task| task.is_wanted()).peekable();
        usize::from(wanted.peek().is_some() && wanted.all(|task| task.node.is_none()))
    };
    let unplaced: usize = after.slots_of(service.id).map(|(_, tasks)| count_unplaced(tasks)).sum();
    // These tasks may start only once, and the drain has stopped them before they ended.
    let interrupted = after
        .tasks_of(service.id)
        .filter(|task| task.node == Some(node) && after.is_interrupted(task))
        .count();
    // A job that has completed on the other nodes needs no running task.
    let has_completed = || {
        let current = CurrentTasks::new(after, service);
        let is_complete =
            |task: &Arc<Task>| task.status.state == TaskState::Complete && current.contains(task);
        service.spec.mode.is_job() && after.tasks_of(service.id).any(is_complete)
    };
    let (lost_tasks, reason) = match service.unplaced.values().next() {
        Some(reason) if unplaced > 0 => (unplaced, reason.to_string()),
        // Standalone containers stay on a drained node.
        _ if service.is_standalone() => return None,
        _ if service.is_run() => (1, "runs are never moved to another node".to_owned()),
        _ if interrupted > 0 => (interrupted, NO_SECOND_START.to_owned()),
        _ if service.spec.mode.is_global() && running == 0 && !has_completed() => {
            (1, "no other suitable node".to_owned())
        }
        // The service continues on other nodes.
        _ => return None,
    };
    Some(DrainImpact { service: service.name.clone(), tasks: lost_tasks, running, reason, is_idle: false })
}
