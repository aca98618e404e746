//! The plan of a rebalancing that a user has asked for. It runs the `Planner`, and describes the result for
//! the user: the moves, their effect on services and nodes, and why other tasks stay. In a *live*
//! rebalancing, containers move with their memory instead of being restarted.

use super::{
    NodeReport,
    planner::{MovableService, Planner, count_load},
    report::Obstacle,
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    RebalanceMove, Service,
    ids::{NodeId, ServiceId},
};
use wharf_replicated::state::State;

/// Largest number of moves in one plan.
pub const MAX_MOVES: usize = 1_000;
/// Largest number of services of which a plan says why they stay.
const MAX_EXPLAINED_SERVICES: usize = 50;

/// Tasks that a user wants to rebalance.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Services; `None` means all.
    pub services: Option<BTreeSet<ServiceId>>,
    /// True if the tasks are to move with their memory.
    pub is_live: bool,
}

/// Moves, and their effect.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RebalancePlan {
    /// Moves in their order, each with the old node.
    pub moves: Vec<(RebalanceMove, NodeId)>,
    /// Services whose tasks move.
    pub services: Vec<ServiceGain>,
    /// Nodes that lose or get tasks, or are short of memory.
    pub nodes: Vec<NodeGain>,
    /// Services that are spread unevenly or run on a node that is short of memory, and why their tasks stay.
    pub staying: Vec<(ServiceId, &'static str)>,
    /// True if the plan has [`MAX_MOVES`], so that another plan may find more.
    pub is_incomplete: bool,
    /// True if tasks stay only because they are newer than the report of their node.
    pub lacks_reports: bool,
}

/// Effect on a service. Each pair has the value before and after the moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceGain {
    /// Id of the service.
    pub service: ServiceId,
    /// Number of nodes with its tasks.
    pub nodes: [usize; 2],
    /// Largest number of its tasks on one node.
    pub most_tasks: [usize; 2],
    /// True if it has no running task during its move.
    pub is_interrupted: bool,
}

/// Effect on a node. Each pair has the value before and after the moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeGain {
    /// Id of the node.
    pub node: NodeId,
    /// Number of tasks.
    pub tasks: [usize; 2],
    /// Used share of its memory in percent; `None` without measurements.
    pub memory: Option<[u64; 2]>,
    /// True if it is still short of memory afterwards.
    pub stays_short: bool,
}

/// Plans a rebalancing. `reports` lacks the nodes that have sent none.
#[must_use]
pub fn plan_rebalance(
    state: &State,
    reports: &BTreeMap<NodeId, NodeReport>,
    selection: &Selection,
) -> RebalancePlan {
    let mut planner = Planner::new(state, reports, MAX_MOVES, selection.is_live);
    let is_selected =
        |id: &ServiceId| selection.services.as_ref().is_none_or(|services| services.contains(id));
    planner.obstacles.retain(|id, _| is_selected(id));
    planner.services.retain(|id, _| is_selected(id));
    if selection.is_live {
        planner.services.retain(|id, movable| {
            let obstacle = find_live_obstacle(&movable.service);
            if let Some(reason) = obstacle {
                planner.obstacles.insert(*id, Obstacle::Other(reason));
            }
            obstacle.is_none()
        });
    }
    planner.plan();
    let moved_tasks = planner.moves.iter().filter_map(|(step, _)| state.task(step.task));
    let moved_services: BTreeSet<ServiceId> = moved_tasks.map(|task| task.service).collect();
    let services = moved_services.into_iter().map(|service| {
        // The planner's copy of the state has the tasks on their new nodes.
        let counts = [state, &planner.state].map(|state| count_tasks(state, service));
        ServiceGain {
            service,
            nodes: counts.each_ref().map(BTreeMap::len),
            most_tasks: counts.each_ref().map(|counts| counts.values().copied().max().unwrap_or(0)),
            is_interrupted: !selection.is_live
                && planner.services.get(&service).is_some_and(MovableService::is_interrupted),
        }
    });
    RebalancePlan {
        services: services.collect(),
        nodes: describe_nodes(state, reports, &planner),
        staying: explain_staying(&planner),
        is_incomplete: planner.is_full(),
        lacks_reports: planner.obstacles.values().any(|obstacle| *obstacle == Obstacle::Unreported),
        moves: planner.moves,
    }
}

/// Returns why a rebalancing cannot move the tasks of a service with their memory.
fn find_live_obstacle(service: &Service) -> Option<&'static str> {
    let container = &service.spec.template.container;
    let has_data = container.writes_data() || container.volume_names().next().is_some();
    container.find_checkpoint_obstacle().or(has_data.then_some("its mounts cannot move with its memory"))
}

/// Returns the number of a service's tasks on each node that has some.
fn count_tasks(state: &State, service: ServiceId) -> BTreeMap<NodeId, usize> {
    let mut counts = BTreeMap::new();
    for node in state.tasks_of(service).filter(|task| task.is_wanted()).filter_map(|task| task.node) {
        *counts.entry(node).or_default() += 1;
    }
    counts
}

fn describe_nodes(
    before: &State,
    reports: &BTreeMap<NodeId, NodeReport>,
    planner: &Planner,
) -> Vec<NodeGain> {
    let mut nodes = planner.short.clone();
    nodes.extend(planner.moves.iter().flat_map(|(step, from)| [*from, step.to]));
    let to_percent = |memory: &NodeReport| memory.used.saturating_mul(100) / memory.size.max(1);
    let describe = |node: NodeId| NodeGain {
        node,
        tasks: [before, &planner.state].map(|state| count_load(state, node)),
        memory: reports
            .get(&node)
            .zip(planner.reports.get(&node))
            .map(|(old, new)| [old, new].map(to_percent)),
        stays_short: planner.reports.get(&node).is_some_and(NodeReport::is_short),
    };
    nodes.into_iter().map(describe).collect()
}

/// Returns why services stay although a user would expect a move: they run on a node that is short of memory,
/// or are spread unevenly.
fn explain_staying(planner: &Planner) -> Vec<(ServiceId, &'static str)> {
    let is_move_expected = |service: ServiceId| {
        let counts = count_tasks(&planner.state, service);
        let most = counts.values().copied().max().unwrap_or(0);
        let is_on_short_node =
            counts.keys().any(|node| planner.reports.get(node).is_some_and(NodeReport::is_short));
        // A move helps only if its new node has at least two tasks fewer than the fullest node.
        let has_emptier_node =
            || planner.targets.iter().any(|node| counts.get(node).copied().unwrap_or(0) + 1 < most);
        is_on_short_node || (most > 1 && has_emptier_node())
    };
    let mut reasons: Vec<(ServiceId, &'static str)> =
        planner.obstacles.iter().map(|(id, obstacle)| (*id, obstacle.describe())).collect();
    // If the plan is full, the other services may stay only for that reason.
    if !planner.is_full() {
        for (id, movable) in planner.services.iter().filter(|(id, _)| !planner.obstacles.contains_key(id)) {
            let reason = if movable.is_spread {
                "no better node can take its tasks"
            } else {
                "its strategy is binpack"
            };
            reasons.push((*id, reason));
        }
    }
    reasons.into_iter().filter(|(id, _)| is_move_expected(*id)).take(MAX_EXPLAINED_SERVICES).collect()
}
