//! Chooses the moves of a rebalancing by a greedy search on a copy of the state.
//!
//! The goals are, the most important first:
//!
//! 1. Memory: move tasks off nodes that are short of memory (`find_relief`).
//! 2. Spread: distribute each service evenly over the groups of its placement preferences, such as zones, and
//!    over the nodes.
//! 3. Load: give all nodes a similar number of tasks.
//!
//! The last two are also the scheduler's order. For them, `plan` runs the passes over all services, and
//! starts again with the first pass after each pass that has moved a task. Each move improves one goal and
//! harms no more important goal, so the search ends, and no later plan undoes a move.

use super::{NodeReport, report::find_volume_obstacle};
use crate::{
    event::Event,
    feasibility::{
        Candidate, Locations, check_feasibility, find_service_obstacle, find_task_obstacle, get_property,
        is_replicated, list_claimed_nodes, list_neighbour_nodes,
    },
    ids::{NodeId, ServiceId, TaskId},
    model::{Distance, Node, RebalanceGoal, RebalanceMove, Reservation, Service, Strategy, TaskState},
    planted_bugs::{self, Bug},
    sleep::{ReservedCapacity, list_reserved_capacity},
    state::{NodeLoad, State, apply},
};
use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Two nodes count as even if their numbers of tasks differ by at most the higher number divided by this
/// value.
const LOAD_TOLERANCE: usize = 10;
/// Largest number of old and of new nodes whose pairs are compared. Each stands for all nodes with the same
/// values of the service's placement preferences.
const MAX_COMPARED: usize = 256;

/// Service whose tasks may move.
pub(super) struct MovableService {
    pub(super) service: Arc<Service>,
    /// Number of its tasks on each node that has some.
    counts: BTreeMap<NodeId, usize>,
    /// Tasks that may move, by node.
    tasks: BTreeMap<NodeId, Vec<TaskId>>,
    /// Bytes that its largest task uses.
    memory: u64,
    /// True once the plan has moved one of them.
    has_moves: bool,
    /// Nodes that get none of its tasks.
    pub(super) avoided: BTreeSet<NodeId>,
    /// False if only a shortage of memory moves its tasks.
    pub(super) is_spread: bool,
}

impl MovableService {
    /// Returns whether the service has no running task during a move.
    pub(super) fn is_interrupted(&self) -> bool {
        let version = self.service.template_version;
        self.counts.values().sum::<usize>() == 1 && !self.service.starts_successor_first(version, version)
    }
}

/// Moves that a pass over all services looks for. Tasks first go from nodes above the mean to nodes below it,
/// because other moves can be undone by later ones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Moves that spread a service more evenly.
    Spread,
    /// Gives a move of the plan another new node. That adds no move.
    OtherTarget,
    /// Gives a move of the plan another old node. That adds no move.
    OtherSource,
    /// Both nodes are at least one task away from the mean.
    Extremes,
    /// The mean lies between the two nodes.
    AcrossMean,
    /// Any two nodes with uneven numbers of tasks.
    AnyLoad,
}

/// Nodes that have the same value for a placement preference, such as the nodes of one zone.
#[derive(Clone, Copy)]
struct Group {
    /// Number of the service's tasks on these nodes.
    tasks: usize,
    /// First node, which identifies the group.
    id: NodeId,
}

/// Node as a place for the tasks of one service.
struct NodeRating {
    node: NodeId,
    /// The node's group for each placement preference, and last a group with only the node itself.
    groups: Vec<Group>,
    /// Tasks of all services.
    load: usize,
}

impl NodeRating {
    /// Returns the order of the nodes for a new task, the best first.
    fn rank(&self) -> (Vec<usize>, usize, NodeId) {
        (self.groups.iter().map(|group| group.tasks).collect(), self.load, self.node)
    }

    /// Returns `Less` if the service is spread more evenly after a move from this node to `to`.
    fn compare_spread(&self, to: &NodeRating) -> Ordering {
        let different = self.groups.iter().zip(&to.groups).filter(|(old, new)| old.id != new.id);
        different
            .map(|(old, new)| (new.tasks + 1).cmp(&old.tasks))
            .find(|order| order.is_ne())
            .unwrap_or(Ordering::Equal)
    }
}

/// Search for moves. Callers may narrow the public fields before they call [`Planner::plan`].
pub(super) struct Planner {
    /// State after the moves so far.
    pub(super) state: State,
    pub(super) reports: BTreeMap<NodeId, NodeReport>,
    pub(super) services: BTreeMap<ServiceId, MovableService>,
    /// Other replicated services, and services of which some tasks stay, with the reason.
    pub(super) obstacles: BTreeMap<ServiceId, &'static str>,
    /// Nodes that tasks may leave.
    pub(super) sources: BTreeSet<NodeId>,
    /// Nodes that may get tasks.
    pub(super) targets: BTreeSet<NodeId>,
    /// Nodes that are short of memory.
    pub(super) short: BTreeSet<NodeId>,
    /// Moves so far, each with the old node.
    pub(super) moves: Vec<(RebalanceMove, NodeId)>,
    max_moves: usize,
    reserved_capacity: Vec<ReservedCapacity>,
}

impl Planner {
    /// `is_live` is true if the tasks are to move with their memory and their own volumes.
    pub(super) fn new(
        state: &State,
        reports: &BTreeMap<NodeId, NodeReport>,
        max_moves: usize,
        is_live: bool,
    ) -> Self {
        let locations = Locations::new(state);
        let mut services = BTreeMap::new();
        let mut obstacles = BTreeMap::new();
        for service in state.services().filter(|service| is_replicated(service)) {
            let mut obstacle =
                find_service_obstacle(&locations, service).or_else(|| find_ongoing_change(state, service));
            if obstacle.is_none() {
                let (movable, reason) = collect_tasks(state, service, reports, is_live);
                services.insert(service.id, movable);
                obstacle = reason;
            }
            obstacles.extend(obstacle.map(|reason| (service.id, reason)));
        }
        let sources: BTreeSet<NodeId> =
            state.nodes().filter(|node| node.is_schedulable()).map(|node| node.id).collect();
        let is_short = |node: &NodeId| reports.get(node).is_some_and(NodeReport::is_short);
        let (short, mut targets): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            sources.iter().copied().partition(is_short);
        list_claimed_nodes(state).for_each(|node| _ = targets.remove(&node));
        let reserved_capacity = list_reserved_capacity(state);
        let state = state.clone();
        let reports = reports.clone();
        Planner {
            state,
            reports,
            services,
            obstacles,
            sources,
            targets,
            short,
            moves: Vec::new(),
            max_moves,
            reserved_capacity,
        }
    }

    /// Adds moves until none is an improvement, or there are enough.
    pub(super) fn plan(&mut self) {
        for node in self.short.clone() {
            while !self.is_full()
                && let Some((service, task, to)) = self.find_relief(node)
            {
                self.add_move(service, task, (node, to), RebalanceGoal::Memory);
            }
        }
        let mut order: Vec<ServiceId> =
            self.services.iter().filter(|(_, movable)| movable.is_spread).map(|(id, _)| *id).collect();
        order.sort_by_cached_key(|id| self.services.get(id).is_some_and(MovableService::is_interrupted));
        // A move can free capacity that a move of an earlier pass lacked.
        let passes = [
            Pass::Spread,
            Pass::OtherTarget,
            Pass::OtherSource,
            Pass::Extremes,
            Pass::AcrossMean,
            Pass::AnyLoad,
        ];
        while passes.into_iter().any(|pass| self.run_pass(&order, pass)) {}
    }

    pub(super) fn is_full(&self) -> bool {
        self.moves.len() >= self.max_moves
    }

    /// Returns whether the pass has moved a task.
    fn run_pass(&mut self, services: &[ServiceId], pass: Pass) -> bool {
        let goal = if pass == Pass::Spread { RebalanceGoal::Spread } else { RebalanceGoal::Load };
        let lowest_load =
            self.targets.iter().map(|node| count_load(&self.state, *node)).min().unwrap_or(usize::MAX);
        let mut has_moved = false;
        for service in services {
            while !self.is_full()
                && let Some((task, from, to)) = self.find_move(*service, pass, lowest_load)
            {
                // A task that was to leave the new node stays there, and this one takes its place.
                let replaced = self.list_moves(*service).find(|(_, origin)| *origin == to).copied();
                match replaced {
                    Some((step, _)) => {
                        self.add_move(*service, step.task, (step.to, to), goal);
                        if from != step.to {
                            self.add_move(*service, task, (from, step.to), step.goal);
                        }
                    }
                    None => self.add_move(*service, task, (from, to), goal),
                }
                has_moved = true;
            }
        }
        has_moved
    }

    fn list_moves(&self, service: ServiceId) -> impl Iterator<Item = &(RebalanceMove, NodeId)> {
        let is_own = move |task: TaskId| self.state.task(task).is_some_and(|task| task.service == service);
        self.moves.iter().filter(move |(step, _)| is_own(step.task))
    }

    /// Returns a task that leaves a node that is short of memory: the smallest one that is enough, or else
    /// the largest.
    fn find_relief(&self, node: NodeId) -> Option<(ServiceId, TaskId, NodeId)> {
        let memory = self.reports.get(&node).filter(|memory| memory.excess() > 0)?;
        let mut tasks: Vec<(TaskId, u64)> =
            memory.tasks.iter().map(|(task, bytes)| (*task, *bytes)).collect();
        tasks.retain(|(_, bytes)| memory.is_noticeable(*bytes));
        tasks.sort_by_key(|(_, bytes)| (*bytes < memory.excess(), bytes.abs_diff(memory.excess())));
        tasks.into_iter().find_map(|(task, bytes)| {
            let movable = self.services.get(&self.state.task(task)?.service)?;
            movable.tasks.get(&node).filter(|tasks| tasks.contains(&task))?;
            let locations = Locations::new(&self.state);
            // A node without measurements may be short of memory too.
            let targets = self.rank_nodes(movable).into_iter().filter(|to| {
                self.reports.contains_key(&to.node)
                    && self.can_take(&locations, movable, (task, bytes), to.node)
            });
            Some((movable.service.id, task, targets.min_by_key(NodeRating::rank)?.node))
        })
    }

    /// Returns the best move of a service in a pass: the task, its node and its new node.
    fn find_move(
        &self,
        service: ServiceId,
        pass: Pass,
        lowest_load: usize,
    ) -> Option<(TaskId, NodeId, NodeId)> {
        let movable = self.services.get(&service)?;
        let has_preferences = !movable.service.spec.template.placement.preferences.is_empty();
        // Most services need no look at every node.
        let may_gain = match pass {
            Pass::Spread => has_preferences || movable.counts.values().any(|tasks| *tasks > 1),
            Pass::OtherTarget | Pass::OtherSource => movable.has_moves,
            _ => movable.tasks.keys().any(|node| is_uneven(count_load(&self.state, *node), lowest_load)),
        };
        if !may_gain {
            return None;
        }
        let any_task = *movable.tasks.values().flatten().next()?;
        let locations = Locations::new(&self.state);
        let nodes = self.rank_nodes(movable);
        let is_source =
            |from: &&NodeRating| self.sources.contains(&from.node) && movable.tasks.contains_key(&from.node);
        let mut sources: Vec<&NodeRating> = nodes.iter().filter(is_source).collect();
        let mut targets: Vec<&NodeRating> = nodes
            .iter()
            .filter(|to| self.can_take(&locations, movable, (any_task, movable.memory), to.node))
            .collect();
        if matches!(pass, Pass::OtherTarget | Pass::OtherSource) {
            let (new, old): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
                self.list_moves(service).map(|(step, origin)| (step.to, *origin)).unzip();
            sources.retain(|from| pass == Pass::OtherSource || new.contains(&from.node));
            targets.retain(|to| pass == Pass::OtherTarget || old.contains(&to.node));
        }
        let loads: BTreeMap<NodeId, usize> =
            sources.iter().chain(&targets).map(|node| (node.node, node.load)).collect();
        let total = loads.values().sum::<usize>();
        let count = loads.len().max(1);
        let mean_rounded_down = total / count;
        let mean_rounded_up = total.div_ceil(count);
        let is_gain = |from: &NodeRating, to: &NodeRating| {
            let is_wanted = match pass {
                Pass::Spread => return from.compare_spread(to).is_lt(),
                Pass::Extremes => from.load > mean_rounded_up && to.load < mean_rounded_down,
                Pass::AcrossMean => from.load > mean_rounded_down && to.load < mean_rounded_up,
                Pass::OtherTarget | Pass::OtherSource | Pass::AnyLoad => true,
            };
            is_wanted && is_uneven(from.load, to.load) && from.compare_spread(to).is_le()
        };
        // Try the fullest sources with the emptiest targets first.
        sources.sort_by_cached_key(|from| Reverse(from.rank()));
        targets.sort_by_cached_key(|to| to.rank());
        let targets = keep_first_of_groups(targets);
        let (from, to) = keep_first_of_groups(sources).into_iter().find_map(|from| {
            let to = targets.iter().find(|to| from.node != to.node && is_gain(from, to))?;
            Some((from.node, to.node))
        })?;
        // The last task may have arrived with this plan. Sending it elsewhere changes its move, and adds
        // none.
        Some((*movable.tasks.get(&from)?.last()?, from, to))
    }

    /// Returns all nodes as a service sees them.
    fn rank_nodes(&self, movable: &MovableService) -> Vec<NodeRating> {
        let nodes: Vec<&Arc<Node>> = self.state.nodes().collect();
        let count = |node: NodeId| movable.counts.get(&node).copied().unwrap_or(0);
        let create =
            |node: NodeId| NodeRating { node, groups: Vec::new(), load: count_load(&self.state, node) };
        let mut ratings: Vec<NodeRating> = nodes.iter().map(|node| create(node.id)).collect();
        for preference in &movable.service.spec.template.placement.preferences {
            // Each preference divides the groups of the one before.
            let keys: Vec<_> = (nodes.iter().zip(&ratings))
                .map(|(node, rating)| {
                    (rating.groups.last().map(|group| group.id), get_property(&preference.spread, node))
                })
                .collect();
            let mut groups = BTreeMap::new();
            for (key, node) in keys.iter().zip(&nodes) {
                groups.entry(key).or_insert(Group { tasks: 0, id: node.id }).tasks += count(node.id);
            }
            for (key, rating) in keys.iter().zip(&mut ratings) {
                rating.groups.extend(groups.get(key).copied());
            }
        }
        ratings
            .iter_mut()
            .for_each(|rating| rating.groups.push(Group { tasks: count(rating.node), id: rating.node }));
        ratings
    }

    /// Returns whether a node can get a task that uses these bytes.
    fn can_take(
        &self,
        locations: &Locations<'_>,
        movable: &MovableService,
        (task, bytes): (TaskId, u64),
        to: NodeId,
    ) -> bool {
        let Some((task, node)) = self.state.task(task).zip(self.state.node(to)) else { return false };
        let template = &movable.service.spec.template;
        // The scheduler keeps processors and memory free for the tasks that need a node's devices.
        let mut load = self.state.load(to);
        self.reserved_capacity.iter().filter(|room| room.node == to).for_each(|room| room.add_to(&mut load));
        let strands_devices = template.resources.reservations != Reservation::default()
            && node.description.devices.iter().any(|device| load.find_free_part(device) > 0);
        let candidate = Candidate { template, service: task.service, slot: task.slot };
        let is_allowed = self.targets.contains(&to) && !movable.avoided.contains(&to) && !strands_devices;
        let has_memory = self.reports.get(&to).is_none_or(|memory| memory.has_room(bytes));
        is_allowed && has_memory && check_feasibility(candidate, node, &load, locations).is_ok()
    }

    /// Applies a move to the copy of the state, the counts and the memory reports, and records it.
    fn add_move(
        &mut self,
        service: ServiceId,
        task: TaskId,
        (from, to): (NodeId, NodeId),
        goal: RebalanceGoal,
    ) {
        let Some((movable, found)) = self.services.get_mut(&service).zip(self.state.task(task)) else {
            return;
        };
        let slot = found.slot;
        let newest = self.state.slot_tasks(service, slot).last().map_or(task, |newest| newest.id);
        let candidate = Candidate { template: &movable.service.spec.template, service, slot };
        let mut events = Locations::new(&self.state).add_placement(candidate, to);
        events.push(Event::TaskMoved { id: task, node: to });
        events.iter().for_each(|event| apply(&mut self.state, event));

        movable.has_moves = true;
        movable.counts.entry(from).and_modify(|count| *count -= 1);
        movable.counts.retain(|_, count| *count > 0);
        *movable.counts.entry(to).or_default() += 1;
        movable.tasks.entry(from).or_default().retain(|other| *other != task);
        movable.tasks.retain(|_, tasks| !tasks.is_empty());
        movable.tasks.entry(to).or_default().push(task);

        let measured = self.reports.get_mut(&from).and_then(|memory| {
            let bytes = memory.tasks.remove(&task)?;
            memory.used = memory.used.saturating_sub(bytes);
            Some(bytes)
        });
        if let Some(memory) = self.reports.get_mut(&to) {
            let bytes = measured.unwrap_or(movable.memory);
            memory.used = memory.used.saturating_add(bytes);
            memory.tasks.insert(task, bytes);
        }

        // A task moves at most once. A second move is merged with the first, and both vanish if they cancel
        // out.
        let earlier =
            self.moves.iter().position(|(step, _)| step.task == task).map(|at| self.moves.remove(at));
        let (goal, from) = earlier.map_or((goal, from), |(step, origin)| (step.goal, origin));
        if from != to {
            self.moves.push((RebalanceMove { task, newest, to, goal }, from));
        }
    }
}

/// Returns the number of a node's tasks that are to stay.
pub(super) fn count_load(state: &State, node: NodeId) -> usize {
    state.find_load(node).map_or(0, NodeLoad::count_all_wanted_tasks)
}

fn is_uneven(high: usize, low: usize) -> bool {
    // Tests activate this bug to prove that the simulation detects it.
    let tolerated = if planted_bugs::is_active(Bug::RebalancingNeverRests) { 0 } else { 1 };
    high.saturating_sub(low) > (high / LOAD_TOLERANCE).max(tolerated)
}

/// Keeps the first of the nodes that have the same values of all preferences. No other one is better.
fn keep_first_of_groups(mut nodes: Vec<&NodeRating>) -> Vec<&NodeRating> {
    let mut seen = BTreeSet::new();
    nodes.retain(|node| seen.insert(node.groups.iter().rev().nth(1).map(|group| group.id)));
    nodes.truncate(MAX_COMPARED);
    nodes
}

/// Returns a reason if the nodes of a service's tasks are about to change anyway.
fn find_ongoing_change(state: &State, service: &Service) -> Option<&'static str> {
    let mut placed = state.tasks_of(service.id).filter(|task| task.is_wanted() && task.node.is_some());
    let mut previous_slot = None;
    // The tasks are sorted by slot, so a repeated slot has two tasks, of which one replaces the other.
    let is_changing = placed.any(|task| {
        task.status.state != TaskState::Running || previous_slot.replace(task.slot) == Some(task.slot)
    });
    is_changing.then_some("some of its tasks are starting")
}

/// Returns the tasks of a service, and the reason if some have to stay.
fn collect_tasks(
    state: &State,
    service: &Arc<Service>,
    reports: &BTreeMap<NodeId, NodeReport>,
    is_live: bool,
) -> (MovableService, Option<&'static str>) {
    let template = &service.spec.template;
    let mut movable = MovableService {
        service: service.clone(),
        counts: BTreeMap::new(),
        tasks: BTreeMap::new(),
        memory: 0,
        has_moves: false,
        avoided: list_neighbour_nodes(state, service, Distance::Far).collect(),
        is_spread: template.placement.strategy == Strategy::Spread,
    };
    let mut obstacle = None;
    for task in state.tasks_of(service.id).filter(|task| task.is_wanted()) {
        let Some(node) = task.node else { continue };
        *movable.counts.entry(node).or_default() += 1;
        let bytes = reports.get(&node).and_then(|memory| memory.estimate(task.id));
        movable.memory = movable.memory.max(bytes.unwrap_or(template.resources.reservations.memory));
        let of_volumes = if is_live { None } else { find_volume_obstacle(reports.get(&node), task) };
        match find_task_obstacle(state, task).or(of_volumes) {
            Some(reason) => obstacle = Some(reason),
            None => movable.tasks.entry(node).or_default().push(task.id),
        }
    }
    (movable, obstacle)
}
