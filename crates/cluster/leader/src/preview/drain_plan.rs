//! Plans the drain of a node, including its data: chooses new nodes for the volumes of the node, and predicts
//! what happens to each of its tasks.
//!
//! Everything is simulated on copies of the state. Volumes that a task uses together form a set, which moves
//! to one node. For each set, candidate nodes are tried in order until the set's services can start there.
//! Then the drain itself is simulated.

use super::{
    drain::{NO_SECOND_START, simulate_drain},
    simulation::{SimulatedServices, execute, run_until_stable},
    sleepers::{Sleeper, list_sleepers, wake_all},
    stopped::{StrandedStop, list_stranded_stops, start_all},
};
use std::collections::BTreeSet;
use wharf_model::{
    Mode, Task, TaskState,
    error::Obstacle,
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_replicated::{
    command::Command,
    handlers::derive_events,
    state::{NodeLoad, Rejection, State},
};

/// Largest number of nodes on which the tasks of the same volumes are simulated.
const MAX_SIMULATED_NODES: usize = 8;

/// Steps that empty a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrainPlan {
    /// Moves of volumes, in their order.
    pub moves: Vec<PlannedMove>,
    /// Tasks of the node.
    pub tasks: Vec<DrainedTask>,
    /// Services that are scaled to zero (asleep), and that could no longer start, or whose data would leave
    /// the node.
    pub sleepers: Vec<Sleeper>,
    /// Stopped services that could no longer start on their data.
    pub stopped: Vec<StrandedStop>,
}

/// Volumes that have to stay together, because tasks use several of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedMove {
    /// Names of the volumes that are on the drained node.
    pub volumes: Vec<String>,
    /// New node, or the reason why there is none.
    pub to: Result<NodeId, Obstacle>,
}

/// Task on the drained node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrainedTask {
    /// Id of the task.
    pub task: TaskId,
    /// True if the state allows a move with its memory. The nodes may still fail at it.
    pub can_move_live: bool,
    /// Effect of the drain, unless the task moves with its memory.
    pub fate: Fate,
}

/// Effect of a drain on a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Its successor starts on this node.
    Restarts(NodeId),
    /// It stops and needs no successor, as the task of a global service.
    Stops,
    /// It is a standalone container, which a drain does not stop.
    Stays,
    /// It would stop, and no successor would start, for this reason.
    Stranded(String),
}

/// Volumes that tasks use together, wherever they are, and the services of these tasks.
#[derive(Default)]
struct VolumeSet {
    names: BTreeSet<String>,
    services: BTreeSet<ServiceId>,
}

/// Plans the drain of `node`. With `moves_volumes`, the volumes that services use there move first.
///
/// # Errors
/// When the node does not exist, or another command of the simulation is rejected.
pub fn plan_drain(state: &State, node: NodeId, moves_volumes: bool) -> Result<DrainPlan, Rejection> {
    let mut after = state.clone();
    let sets = if moves_volumes { find_volume_sets(state, node) } else { Vec::new() };
    let mut moves = Vec::new();
    for set in &sets {
        // Each move changes `after`, so the next set sees the capacity that this one takes.
        moves.push(plan_move(&mut after, node, set));
    }
    simulate_drain(&mut after, node)?;
    let load = state.load(node);
    let tasks = load.tasks.iter().filter_map(|id| state.task(*id)).filter(|task| task.is_wanted());
    let tasks = tasks.filter_map(|task| {
        let service = state.service(task.service)?;
        let mut others = state.nodes().filter(|other| other.is_schedulable());
        let can_move_live = others
            .any(|other| derive_events(state, &Command::MoveTask { task: task.id, to: other.id }).is_ok());
        let fate = match service.spec.mode {
            _ if service.is_standalone() => Fate::Stays,
            Mode::Global => Fate::Stops,
            _ if state.has_no_restarts(task) => Fate::Stranded(NO_SECOND_START.to_owned()),
            Mode::GlobalJob => Fate::Stops,
            Mode::Replicated { .. } | Mode::ReplicatedJob { .. } => find_fate(&after, task),
        };
        Some(DrainedTask { task: task.id, can_move_live, fate })
    });
    Ok(DrainPlan {
        moves,
        tasks: tasks.collect(),
        sleepers: list_sleepers(state, &after, &BTreeSet::from([node]))?,
        stopped: list_stranded_stops(state, &after)?,
    })
}

/// Returns what has become of a task's slot in `after`: its successor has another node, waits for a node, or
/// does not exist.
pub(super) fn find_fate(after: &State, task: &Task) -> Fate {
    let is_elsewhere = |other: &Task| {
        let has_completed = other.id > task.id && other.status.state == TaskState::Complete;
        (other.is_wanted() || has_completed) && other.node.is_some() && other.node != task.node
    };
    let slot = || after.slot_tasks(task.service, task.slot);
    if let Some(node) = slot().find(|other| is_elsewhere(other)).and_then(|other| other.node) {
        return Fate::Restarts(node);
    }
    match slot().find(|other| other.is_wanted() && other.node.is_none()) {
        Some(waiting) => Fate::Stranded(explain_unplaced(after, waiting)),
        None => Fate::Stops,
    }
}

/// Returns the scheduler's reason why a task has no node.
pub(super) fn explain_unplaced(state: &State, task: &Task) -> String {
    let reason = state.service(task.service).and_then(|service| service.unplaced.get(&task.template_version));
    reason.map_or_else(|| "no suitable node".to_owned(), ToString::to_string)
}

/// Returns the sets of volumes that have to move away from `node`. Each set has a volume on `node`, and all
/// volumes that tasks use together with it, directly or through other volumes.
fn find_volume_sets(state: &State, node: NodeId) -> Vec<VolumeSet> {
    let mut sets: Vec<VolumeSet> = Vec::new();
    for volume in state.volumes().filter(|volume| is_bound_to(state, &volume.name, node)) {
        let mut set = find_volumes_used_with(state, &volume.name);
        // Earlier sets that have a volume in common with this one are merged into it.
        let overlapping: Vec<VolumeSet> =
            sets.extract_if(.., |other| !other.names.is_disjoint(&set.names)).collect();
        for other in overlapping {
            set.names.extend(other.names);
            set.services.extend(other.services);
        }
        // A volume that no movable service uses stays on the node.
        if !set.services.is_empty() {
            sets.push(set);
        }
    }
    sets
}

/// Returns the services that would need the volume `name` on another node, and the volumes that their tasks
/// mount together with it. Global services and the containers of `wharf run` and `docker run` do not move, so
/// they are ignored.
fn find_volumes_used_with(state: &State, name: &str) -> VolumeSet {
    let mut set = VolumeSet::default();
    let users = state.services_using_volume(name);
    let users = users.iter().filter_map(|user| state.service_named(user));
    for service in users.filter(|service| !service.spec.mode.is_global() && !service.is_run()) {
        // Both lists are needed: a service may have no task now, and only a task has the values for
        // placeholders in the names.
        let container = &service.spec.template.container;
        let of_image = service.list_all_image_volumes(container).map(|(name, _)| &**name);
        let declared = Vec::from_iter(container.volume_names().chain(of_image).map(Into::into));
        let used = state.tasks_of(service.id).map(|task| state.volumes_of(task));
        for names in used.chain([declared]).filter(|names| names.iter().any(|other| other == name)) {
            set.names.extend(names.into_iter().map(String::from));
            set.services.insert(service.id);
        }
    }
    // Shared volumes are available on every node, so they tie no tasks together.
    set.names
        .retain(|name| state.volume(name).is_some_and(|volume| !volume.is_shared() && volume.csi.is_none()));
    set
}

/// Returns whether the tasks of a volume have to run on `node`.
fn is_bound_to(state: &State, name: &str, node: NodeId) -> bool {
    state.volume(name).is_some_and(|volume| {
        volume.data.is_on(node) && !volume.removing && !volume.is_shared() && volume.csi.is_none()
    })
}

/// Chooses the new node of a set, and moves its volumes there in `copy`.
fn plan_move(copy: &mut State, from: NodeId, set: &VolumeSet) -> PlannedMove {
    let volumes = Vec::from_iter(set.names.iter().filter(|name| is_bound_to(copy, name, from)).cloned());
    let to = match choose_node(copy, from, set, &volumes) {
        Ok((node, after)) => {
            *copy = after;
            Ok(node)
        }
        Err(obstacle) => Err(obstacle),
    };
    PlannedMove { volumes, to }
}

/// Returns a node that can run the tasks of `volumes`, and the state after the move. If no node can, returns
/// the obstacle of the first node that was tried.
fn choose_node(
    state: &State,
    from: NodeId,
    set: &VolumeSet,
    volumes: &[String],
) -> Result<(NodeId, State), Obstacle> {
    let mut users = volumes.iter().flat_map(|name| state.tasks_using_volume(name));
    if let Some(task) = users.find(|task| task.is_wanted() && state.has_no_restarts(task)) {
        return Err(Obstacle(format!("{} would have to stop, and {NO_SECOND_START}", state.task_name(task))));
    }
    let mut nodes = Vec::from_iter(
        state.nodes().filter(|node| node.id != from && node.is_schedulable()).map(|node| node.id),
    );
    // Prefer a node to which an interrupted drain has already moved a part of the set, and then nodes with
    // few tasks.
    nodes.sort_by_cached_key(|node| {
        let has_part = set.names.iter().any(|name| is_bound_to(state, name, *node));
        (!has_part, state.find_load(*node).map_or(0, NodeLoad::count_all_wanted_tasks))
    });
    let mut first_reason = None;
    let mut simulated = 0;
    for node in nodes {
        let obstacle = match simulate_moves(state, volumes, node) {
            Err(rejection) => Obstacle(rejection.to_string()),
            Ok(moved) => {
                // Only the simulation of the services is expensive, so only it counts towards the limit.
                simulated += 1;
                match start_users(moved, set, node) {
                    Ok(after) => return Ok((node, after)),
                    Err(obstacle) => obstacle,
                }
            }
        };
        first_reason.get_or_insert(obstacle);
        if simulated == MAX_SIMULATED_NODES {
            break;
        }
    }
    Err(first_reason.unwrap_or_else(|| Obstacle("no other node accepts tasks".to_owned())))
}

/// Returns the state after `volumes` have moved to the node `to`.
fn simulate_moves(state: &State, volumes: &[String], to: NodeId) -> Result<State, Rejection> {
    let mut after = state.clone();
    let now = state.now();
    for name in volumes {
        execute(&mut after, now, Command::MoveVolume { name: name.clone(), to })?;
        if let Some(moving) = after.volume(name).and_then(|volume| volume.moving) {
            execute(
                &mut after,
                now,
                Command::EndVolumeMove { name: name.clone(), number: moving.number, complete: true },
            )?;
        }
    }
    // A volume that is replicated to a standby node moves by a handover, which `MoveVolume` has only begun.
    // This completes it, and starts no other failover.
    super::standbys::promote_standbys(&mut after, |_| false)?;
    Ok(after)
}

/// Lets the services of a set start on `node`, and fails if one of their tasks with these volumes cannot.
fn start_users(mut after: State, set: &VolumeSet, node: NodeId) -> Result<State, Obstacle> {
    let services = SimulatedServices { reconciled: &set.services, awaited: &set.services };
    run_until_stable(&mut after, services).map_err(|rejection| Obstacle(rejection.to_string()))?;
    // Services that are stopped or scaled to zero must be able to start too. They do so only in a copy.
    let awake = start_all(&after).and_then(|started| wake_all(&started));
    let awake = awake.map_err(|rejection| Obstacle(rejection.to_string()))?;
    let is_left_out = |task: &Task| {
        task.is_wanted()
            && task.node.is_none()
            && awake.volumes_of(task).iter().any(|name| set.names.contains(&**name))
    };
    if let Some(task) =
        set.services.iter().flat_map(|service| awake.tasks_of(*service)).find(|task| is_left_out(task))
    {
        let name = awake.task_name(task);
        let node = awake.node_name(node);
        return Err(Obstacle(format!("{name} could not run on {node} ({})", explain_unplaced(&awake, task))));
    }
    Ok(after)
}
