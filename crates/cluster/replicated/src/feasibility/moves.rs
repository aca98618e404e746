//! Decides which tasks a rebalancing may move. A move starts a successor on another node, and stops the task.
//! So only stateless replicas can move, and no more at a time than an update of the service would replace.
//!
//! The planner (`rebalance`) and the state machine use the same checks.

use super::{Candidate, Locations, compute_allocation};
use crate::state::State;
use std::sync::Arc;
use wharf_model::{
    Allocation, Devices, Distance, Mode, Mount, MountKind, NetworkMode, NodeState, PortMode, RebalanceMove,
    RestartCondition, Service, Task, TaskState,
    error::Obstacle,
    ids::{Millis, NodeId, Timestamp},
    level::Level,
};

const LOCAL_DATA: &str = "it has data on its node";

/// Move that is possible now.
pub struct CheckedMove<'a> {
    /// Service of the moved task.
    pub service: &'a Service,
    /// The task that will replace the moved task on the new node.
    pub(crate) candidate: Candidate<'a>,
    pub(crate) allocation: Option<Arc<Allocation>>,
}

/// Checks a move, except for the limit on parallel moves (see [`count_allowed_moves`]).
pub fn check_move<'a>(locations: &Locations<'a>, step: RebalanceMove) -> Result<CheckedMove<'a>, Obstacle> {
    let state = locations.state;
    let changed = || Obstacle("it has changed since the plan".to_owned());
    let task = state.task(step.task).ok_or_else(changed)?;
    let service = state.service(task.service).ok_or_else(changed)?;
    // The plan is stale if the slot has a second wanted task, or a task that is newer than `step.newest`, its
    // newest task at the time of the plan.
    let has_rival = state
        .slot_tasks(task.service, task.slot)
        .any(|other| other.id > step.newest || (other.id != task.id && other.is_wanted()));
    let is_running = task.is_wanted() && task.status.state == TaskState::Running;
    if has_rival || !is_running || task.node == Some(step.to) {
        return Err(changed());
    }
    if let Some(reason) =
        find_service_obstacle(locations, service).or_else(|| find_task_obstacle(state, task))
    {
        return Err(Obstacle(reason.to_owned()));
    }
    let node = state.node(step.to).ok_or_else(|| Obstacle("the new node has left".to_owned()))?;
    if list_claimed_nodes(state).any(|claimed| claimed == node.id) {
        return Err(Obstacle(format!("a more important task waits for room on {}", node.name)));
    }
    let candidate = Candidate { template: &service.spec.template, service: service.id, slot: task.slot };
    let allocation = compute_allocation(candidate, node, &state.load(node.id), locations)
        .map_err(|reason| Obstacle(format!("it cannot run on {}: {reason}", node.name)))?;
    Ok(CheckedMove { service, candidate, allocation })
}

/// Returns whether a service is in replicated mode, and is neither being removed nor a run (a single
/// container, as from `wharf run`).
pub fn is_replicated(service: &Service) -> bool {
    matches!(service.spec.mode, Mode::Replicated { .. }) && !service.is_run() && !service.removing
}

/// Returns why no task of a service may move.
pub fn find_service_obstacle(locations: &Locations<'_>, service: &Service) -> Option<&'static str> {
    let state = locations.state;
    let template = &service.spec.template;
    let container = &template.container;
    let is_anonymous = |mount: &Mount| matches!(mount.kind, MountKind::Volume { name: None, .. });
    let has_data = container.mounts.iter().any(is_anonymous)
        || container.data_directories().next().is_some()
        || state.has_directories(&service.name);
    let has_node_address = container.network_mode == NetworkMode::Host
        || container.ports.iter().any(|port| port.mode == PortMode::Host);
    let is_updating =
        service.is_paused() || service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active());
    let shares_namespaces =
        !container.shared_namespaces.is_empty() || locations.has_namespace_users(service.id);
    // Level 7 allows moving a service that is only the target of another service's affinity. Below level 7,
    // an affinity pins both services.
    let has_affinities = if state.level() >= Level::AFFINITY_MOVES {
        !template.placement.affinities.is_empty()
    } else {
        state.has_affinities(service)
    };
    let obstacles = [
        (!is_replicated(service), "it is no replicated service"),
        (has_data, LOCAL_DATA),
        (template.restart.condition == RestartCondition::None, "its restart policy allows no second start"),
        (container.devices != Devices::default(), "it uses devices of its node"),
        (container.csi_driver.is_some(), "it is a CSI driver"),
        (has_node_address, "its clients use the address of its node"),
        (shares_namespaces, "it shares namespaces with another service"),
        (has_affinities, "an affinity decides its nodes"),
        (is_updating, "its update has not ended"),
    ];
    obstacles.into_iter().find(|(applies, _)| *applies).map(|(_, reason)| reason)
}

/// Returns the nodes on which tasks were preempted for higher-priority tasks that are still unplaced.
pub fn list_claimed_nodes(state: &State) -> impl Iterator<Item = NodeId> {
    // Without priorities nothing is preempted, so the scan is skipped.
    let has_priorities = state.has_priorities();
    state.unplaced_tasks().take_while(move |_| has_priorities).filter_map(|task| task.claimed_node)
}

/// Returns the nodes with tasks of the services that have an affinity with this `distance` to `service`.
pub fn list_neighbour_nodes<'a>(
    state: &'a State,
    service: &'a Service,
    distance: Distance,
) -> impl Iterator<Item = NodeId> + 'a {
    let owners =
        state.list_affinity_owners(service).filter_map(move |id| state.service(id)).filter(move |owner| {
            let mut rules = owner.spec.template.placement.affinities.iter();
            rules.any(|rule| rule.distance == distance && rule.resolve(&owner.name) == service.name)
        });
    owners
        .flat_map(move |owner| state.tasks_of(owner.id))
        .filter(|task| task.is_wanted())
        .filter_map(|task| task.node)
}

/// Returns why a running task may not move, although other tasks of its service may.
pub fn find_task_obstacle(state: &State, task: &Task) -> Option<&'static str> {
    // A volume does not tie the task to its node if it is shared without needing a CSI attachment, or if it
    // is a directory of the project to which nothing has written yet.
    let is_everywhere = |name: &str| {
        state.volume(name).is_some_and(|volume| {
            (volume.is_shared() && volume.csi.is_none()) || volume.is_unwritten_directory()
        })
    };
    let is_current = state.service(task.service).is_some_and(|service| {
        service.has_equivalent_templates(task.template_version, service.template_version)
    });
    let is_affinity_target = state.service(task.service).zip(task.node).is_some_and(|(service, node)| {
        list_neighbour_nodes(state, service, Distance::Near).any(|other| other == node)
    });
    let obstacles = [
        (!state.volumes_of(task).iter().all(|name| is_everywhere(name)), LOCAL_DATA),
        (!is_current, "it has an older version"),
        (is_affinity_target, "another service has an affinity to be near it"),
        (task.status.paused, "it is paused"),
        (task.moving.is_some(), "it is being moved"),
        (!task.connections.is_empty(), "it has joined or left networks since its start"),
    ];
    obstacles.into_iter().find(|(applies, _)| *applies).map(|(_, reason)| reason)
}

/// Returns whether a task is the successor in a move that has not ended. A move ends when the successor has
/// run for the time between two batches of an update, and the previous task has stopped.
pub fn is_moving(state: &State, task: &Task, now: Timestamp) -> bool {
    if !task.rebalances || !task.is_wanted() {
        return false;
    }
    let batch_time = state
        .service(task.service)
        .map_or(Millis::ZERO, |service| service.active_update_config().batch_time());
    let is_live = |other: &Task| {
        let node = other.node.and_then(|node| state.node(node));
        !other.is_final() && node.is_some_and(|node| node.status.state != NodeState::Down)
    };
    let has_proven_itself =
        task.status.running.is_some_and(|since| now.max(state.now()) >= since.plus(batch_time));
    let has_live_predecessor =
        || state.slot_tasks(task.service, task.slot).any(|other| other.id < task.id && is_live(other));
    !has_proven_itself || has_live_predecessor()
}

/// Returns how many more tasks of a service may move now. Slots without a running task count like moves, so
/// that a rebalancing does not take the last tasks of a service in trouble.
pub fn count_allowed_moves(state: &State, service: &Service, now: Timestamp) -> usize {
    let parallelism = match service.active_update_config().parallelism {
        // An update with this value replaces all tasks at once.
        0 => return usize::MAX,
        slots => slots as usize,
    };
    // The task has a node, but has not reached `Running` yet.
    let is_starting =
        |task: &Task| task.is_wanted() && task.node.is_some() && task.status.state < TaskState::Running;
    let busy = state.tasks_of(service.id).filter(|task| is_starting(task) || is_moving(state, task, now));
    parallelism.saturating_sub(busy.count())
}
