//! Predicts what happens to the tasks of nodes that are lost without warning.

use super::{
    PreemptedTask,
    drain::NO_SECOND_START,
    drain_plan::{Fate, find_fate},
    list_preempted,
    simulation::{SimulatedServices, execute, run_until_stable},
    sleepers::{Sleeper, list_sleepers},
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    NodeState, Task,
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_replicated::{
    command::Command,
    state::{Rejection, State},
};

/// Effects of the loss of some nodes.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeLoss {
    /// Tasks of these nodes.
    pub tasks: Vec<LostTask>,
    /// Tasks of other nodes that stop for more important ones.
    pub preempted: Vec<PreemptedTask>,
    /// Services that are scaled to zero (asleep), and that could no longer start, or whose data would be used
    /// from another node.
    pub sleepers: Vec<Sleeper>,
}

/// Task on a lost node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostTask {
    /// Id of the task.
    pub task: TaskId,
    /// Outcome for its slot. This is never [`Fate::Stays`].
    pub fate: Fate,
    /// Reason why the successor has a node, but does not start by itself.
    pub wait: Option<String>,
}

/// Returns the effects of losing `nodes` at once, if every other agent does what it is asked.
///
/// # Errors
/// When a command of the simulation is rejected.
pub fn plan_node_loss(state: &State, nodes: &BTreeSet<NodeId>) -> Result<NodeLoss, Rejection> {
    let loads = nodes.iter().filter_map(|node| state.find_load(*node));
    let mut tasks: Vec<&Arc<Task>> =
        loads.flat_map(|load| &load.tasks).filter_map(|id| state.task(*id)).collect();
    tasks.retain(|task| task.is_wanted());
    tasks.sort_by_key(|task| (task.service, task.slot));
    let services: BTreeSet<ServiceId> = tasks.iter().map(|task| task.service).collect();
    let mut after = state.clone();
    let states = nodes.iter().map(|node| (*node, NodeState::Down, String::new())).collect();
    execute(&mut after, state.now(), Command::SetNodeStates { nodes: states })?;
    // Volumes of these nodes that are replicated to a standby node fail over to that node.
    super::standbys::promote_standbys(&mut after, |node| nodes.contains(&node))?;
    run_until_stable(&mut after, SimulatedServices { reconciled: &services, awaited: &services })?;
    let tasks = tasks.into_iter().filter_map(|task| {
        let service = state.service(task.service)?;
        let fate = if service.spec.mode.is_global() {
            Fate::Stops
        } else if service.is_run() {
            Fate::Stranded("containers of run are never started on another node".to_owned())
        } else if state.has_no_restarts(task) {
            Fate::Stranded(NO_SECOND_START.to_owned())
        } else {
            find_fate(&after, task)
        };
        let mut placed = after.slot_tasks(task.service, task.slot).filter(|other| other.node.is_some());
        Some(LostTask { task: task.id, fate, wait: placed.find_map(|other| after.explain_wait(other)) })
    });
    Ok(NodeLoss {
        tasks: tasks.collect(),
        preempted: list_preempted(state, &after),
        sleepers: list_sleepers(state, &after, nodes)?,
    })
}
