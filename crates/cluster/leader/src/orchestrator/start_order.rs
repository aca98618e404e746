//! Decides which services a task waits for after an outage of its node: a reboot, or a drain.
//!
//! The scheduler holds back only the first tasks of a version. After a reboot, the node does the waiting: the
//! state may still show tasks as running that have ended with its machine. So this module judges only the
//! tasks of other nodes, and leaves those of the task's own node to its agent.

use super::find_unreplaced_tasks;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{Condition, Mode, NodeState, Service, ServiceName, StopReason, Task, TaskState};
use wharf_replicated::state::{State, dependency};

/// Returns whether a task of a service with dependencies has yet to start, and the last task of its slot has
/// ended with the same node, or by its drain.
#[must_use]
pub fn follows_outage(state: &State, task: &Task) -> bool {
    if task.node.is_none() || !task.is_wanted() || task.status.has_started() {
        return false;
    }
    if state.service(task.service).is_none_or(|service| service.spec.depends_on.is_empty()) {
        return false;
    }
    let started = state.slot_tasks(task.service, task.slot).filter(|other| other.status.has_started());
    started.max_by_key(|other| other.id).is_some_and(|last| {
        let has_ended_with_node = last.status.hindrances.ended_with_machine
            || last.lost
            || matches!(
                last.stop_reason,
                Some(StopReason::NodeShutDown | StopReason::NodeLost | StopReason::NodeDrained)
            );
        last.node == task.node && has_ended_with_node
    })
}

/// Returns the services that have to run on the node of `task` before it starts, each with true if it has to
/// be healthy. They should run, and meet their condition on no other node.
#[must_use]
pub fn list_awaited_services(state: &State, task: &Task) -> BTreeMap<ServiceName, bool> {
    if !follows_outage(state, task) {
        return BTreeMap::new();
    }
    list_dependencies(state, task, |other, needs_health| {
        should_run(state, other) && !runs_elsewhere(state, other, task, needs_health)
    })
}

/// Returns the dependencies of a task, as [`list_awaited_services`] does, if its node may start it after a
/// reboot without controllers. Only the cluster's only node may, because no other one can have replaced it.
///
/// Jobs and one-off containers need a controller to count their runs. A task whose clients are held back
/// needs one, too, because its data may be about to return to a restore point.
#[must_use]
pub fn plan_start_without_controllers(state: &State, task: &Task) -> Option<BTreeMap<ServiceName, bool>> {
    if state.nodes().nth(1).is_some() || !task.is_wanted() {
        return None;
    }
    let service = state.service(task.service)?;
    let needs_controller = service.is_run() || service.spec.mode.is_job() || state.holds_clients(service);
    (!needs_controller).then(|| list_dependencies(state, task, |_, _| true))
}

/// Returns the dependencies of a task that `is_awaited` selects, each with true if it has to be healthy.
fn list_dependencies(
    state: &State,
    task: &Task,
    is_awaited: impl Fn(&Service, bool) -> bool,
) -> BTreeMap<ServiceName, bool> {
    let mut awaited = BTreeMap::new();
    let mut dependents: Vec<&Service> = state.service(task.service).map(|own| &**own).into_iter().collect();
    let mut visited = BTreeSet::new();
    while let Some(dependent) = dependents.pop() {
        for (name, entry) in &dependent.spec.depends_on {
            let name = ServiceName::new(&dependent.name.stack, name);
            let Some(other) = state.service_named(&name) else { continue };
            let needs_health = entry.condition == Condition::Healthy;
            if entry.condition == Condition::Completed {
                // A migration does not run again, but a file often names the database only for it.
                if visited.insert(other.id) {
                    dependents.push(other);
                }
            } else if is_awaited(other, needs_health) {
                *awaited.entry(name).or_default() |= needs_health;
            }
        }
    }
    awaited
}

/// Returns whether a service has a task that should run, or is going to get one.
fn should_run(state: &State, service: &Service) -> bool {
    let needs_no_task = service.removing
        || service.spec.mode.is_job()
        || matches!(service.spec.mode, Mode::Replicated { replicas: 0 })
        || state.is_stopped(service);
    let has_ended_for_good =
        || dependency::has_finished(state, service) || !find_unreplaced_tasks(state, service).is_empty();
    !needs_no_task && (state.tasks_of(service.id).any(|task| task.is_wanted()) || !has_ended_for_good())
}

/// Returns whether a task of `service` runs on another node than `waiting`.
fn runs_elsewhere(state: &State, service: &Service, waiting: &Task, needs_health: bool) -> bool {
    let least_state = if needs_health { TaskState::Running } else { TaskState::Starting };
    state.tasks_of(service.id).any(|task| {
        let node = task.node.and_then(|node| state.node(node));
        task.node != waiting.node
            && task.is_wanted()
            && task.status.state >= least_state
            && node.is_some_and(|node| node.status.state == NodeState::Ready)
    })
}
