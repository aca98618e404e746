//! Chooses the moves of a rebalancing by a greedy search on a copy of the state.
//!
//! The goals are, the most important first:
//!
//! 1. Memory: move tasks off nodes that are short of memory (`find_relief`).
//! 2. Spread: distribute each service evenly over the groups of its placement preferences, such as zones, and
//!    over the nodes.
//! 3. Load: give all nodes a similar number of tasks.
//!
//! The scheduler has the last two goals too, in the same order. A *source* is a node that a task leaves, a
//! *target* is its new node, and the *load* of a node is its number of tasks. For spread and load, `plan`
//! runs the passes over all services, and starts again with the first pass after each pass that has moved a
//! task. Each move improves one goal and harms no more important goal, so the search ends, and no later plan
//! undoes a move.

use super::{
    NodeReport,
    report::{Obstacle, find_volume_obstacle},
};
use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    Distance, Node, RebalanceGoal, RebalanceMove, Reservation, Service, Strategy, TaskState,
    ids::{NodeId, ServiceId, TaskId},
    planted_bugs::{self, Bug},
};
use wharf_replicated::{
    event::Event,
    feasibility::{
        Candidate, Locations, check_feasibility, find_service_obstacle, find_task_obstacle, get_property,
        is_replicated, list_claimed_nodes, list_neighbour_nodes, spares_reserve,
    },
    sleep::{ReservedCapacity, list_reserved_capacity},
    state::{NodeLoad, State, apply},
};

/// Two nodes count as even if their numbers of tasks differ by at most the higher number divided by this
/// value.
const LOAD_TOLERANCE: usize = 10;
/// Largest number of sources, and of targets, whose pairs are compared (see `keep_first_of_groups`).
const MAX_COMPARED: usize = 256;

/// Service whose tasks may move.
pub(super) struct MovableService {
    pub(super) service: Arc<Service>,
    /// Number of its tasks on each node that has some.
    counts: BTreeMap<NodeId, usize>,
    /// Tasks that may move, by node.
    tasks: BTreeMap<NodeId, Vec<TaskId>>,
    /// Bytes of memory that its largest task uses, or reserves if it was not measured.
    memory: u64,
    /// True once the plan has moved one of its tasks.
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

/// Kind of moves that one pass over all services looks for. All but the first even out the load. Moves across
/// the mean load come before arbitrary ones, because a later move may have to undo an arbitrary one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Spreads a service more evenly.
    Spread,
    /// Gives a planned move another target, which adds no move to the plan.
    OtherTarget,
    /// Gives a planned move another source, which adds no move to the plan.
    OtherSource,
    /// The source is at least one task above the mean load, and the target at least one task below it.
    Extremes,
    /// The source is above the mean load, and the target below it.
    AcrossMean,
    /// Any two nodes with uneven loads.
    AnyLoad,
}

/// Move of a task in the planner's copy of the state.
#[derive(Clone, Copy)]
struct Move {
    task: TaskId,
    from: NodeId,
    to: NodeId,
}

/// Mean load of the nodes that a pass considers.
#[derive(Clone, Copy)]
struct MeanLoad {
    rounded_down: usize,
    rounded_up: usize,
}

impl MeanLoad {
    fn of(sources: &[&NodeRating], targets: &[&NodeRating]) -> Self {
        // A node may be in both lists, and counts once.
        let loads: BTreeMap<NodeId, usize> =
            sources.iter().chain(targets).map(|rating| (rating.node, rating.load)).collect();
        let total = loads.values().sum::<usize>();
        let count = loads.len().max(1);
        MeanLoad { rounded_down: total / count, rounded_up: total.div_ceil(count) }
    }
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

    /// Compares the spread of the service after a move from this node to `to` with the spread before. `Less`
    /// means more even.
    ///
    /// The groups that the task would change decide, the widest first. With 3 tasks in the source's zone, a
    /// move is better if the target's zone has 1 task, and worse if it has 3. If it has 2, the two zones only
    /// swap their numbers, so the next groups decide.
    fn compare_spread(&self, to: &NodeRating) -> Ordering {
        let changed_groups = self.groups.iter().zip(&to.groups).filter(|(old, new)| old.id != new.id);
        changed_groups
            .map(|(old, new)| (new.tasks + 1).cmp(&old.tasks))
            .find(|order| order.is_ne())
            .unwrap_or(Ordering::Equal)
    }
}

/// Returns whether `pass` wants a move between two nodes. A move that evens out the load must not harm the
/// spread.
fn is_gain(pass: Pass, from: &NodeRating, to: &NodeRating, mean: MeanLoad) -> bool {
    let fits_pass = match pass {
        Pass::Spread => return from.compare_spread(to).is_lt(),
        Pass::Extremes => from.load > mean.rounded_up && to.load < mean.rounded_down,
        Pass::AcrossMean => from.load > mean.rounded_down && to.load < mean.rounded_up,
        Pass::OtherTarget | Pass::OtherSource | Pass::AnyLoad => true,
    };
    fits_pass && is_uneven(from.load, to.load) && from.compare_spread(to).is_le()
}

/// Search for moves. Callers may narrow the public fields before they call [`Planner::plan`].
pub(super) struct Planner {
    /// State after the moves so far.
    pub(super) state: State,
    /// Memory usage of the nodes after the moves so far.
    pub(super) reports: BTreeMap<NodeId, NodeReport>,
    pub(super) services: BTreeMap<ServiceId, MovableService>,
    /// Reasons why some or all tasks of a replicated service cannot move.
    pub(super) obstacles: BTreeMap<ServiceId, Obstacle>,
    /// Nodes that tasks may leave.
    pub(super) sources: BTreeSet<NodeId>,
    /// Nodes that may get tasks.
    pub(super) targets: BTreeSet<NodeId>,
    /// Nodes that are short of memory.
    pub(super) short: BTreeSet<NodeId>,
    /// Moves so far, each with the old node.
    pub(super) moves: Vec<(RebalanceMove, NodeId)>,
    max_moves: usize,
    /// Capacity that is kept free for services that are scaled to zero, and can wake only on one node.
    reserved_capacity: Vec<ReservedCapacity>,
}

impl Planner {
    /// Collects the tasks that may move, and the nodes that may take part. `is_live` is true if the tasks are
    /// to move with their memory and their own volumes.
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
            let service_obstacle =
                find_service_obstacle(&locations, service).or_else(|| find_ongoing_change(state, service));
            if let Some(reason) = service_obstacle {
                obstacles.insert(service.id, Obstacle::Other(reason));
                continue;
            }
            let (movable, task_obstacle) = collect_tasks(state, service, reports, is_live);
            services.insert(service.id, movable);
            if let Some(reason) = task_obstacle {
                obstacles.insert(service.id, reason);
            }
        }
        let sources: BTreeSet<NodeId> =
            state.nodes().filter(|node| node.is_schedulable()).map(|node| node.id).collect();
        let is_short = |node: &NodeId| reports.get(node).is_some_and(NodeReport::is_short);
        let (short, mut targets): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            sources.iter().copied().partition(is_short);
        // On a claimed node, a preemption has freed capacity for a task that is still waiting, so no move may
        // take it.
        for node in list_claimed_nodes(state) {
            targets.remove(&node);
        }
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
                && let Some((service, relief)) = self.find_relief(node)
            {
                self.add_move(service, relief, RebalanceGoal::Memory);
            }
        }
        let mut order: Vec<ServiceId> =
            self.services.iter().filter(|(_, movable)| movable.is_spread).map(|(id, _)| *id).collect();
        // Services that a move would interrupt come last, so that they move only if the others do not
        // suffice.
        order.sort_by_cached_key(|id| self.services.get(id).is_some_and(MovableService::is_interrupted));
        let passes = [
            Pass::Spread,
            Pass::OtherTarget,
            Pass::OtherSource,
            Pass::Extremes,
            Pass::AcrossMean,
            Pass::AnyLoad,
        ];
        // `any` stops at the first pass that has moved a task, and the loop then starts again with the first
        // pass: the move may have freed capacity that an earlier pass lacked.
        while passes.into_iter().any(|pass| self.run_pass(&order, pass)) {}
    }

    pub(super) fn is_full(&self) -> bool {
        self.moves.len() >= self.max_moves
    }

    /// Makes all moves that `pass` finds, one service after the other. Returns whether it has moved a task.
    fn run_pass(&mut self, services: &[ServiceId], pass: Pass) -> bool {
        let goal = if pass == Pass::Spread { RebalanceGoal::Spread } else { RebalanceGoal::Load };
        let lowest_load =
            self.targets.iter().map(|node| count_load(&self.state, *node)).min().unwrap_or(usize::MAX);
        let mut has_moved = false;
        for service in services {
            while !self.is_full()
                && let Some(found) = self.find_move(*service, pass, lowest_load)
            {
                self.add_or_merge_move(*service, found, goal);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Adds the move `wanted`, from A to B. If the plan already moves a task of the service from B to C, that
    /// task returns to B instead, and the wanted task goes from A to C. The result is the same, with one move
    /// fewer.
    fn add_or_merge_move(&mut self, service: ServiceId, wanted: Move, goal: RebalanceGoal) {
        let leaves_target = self.list_moves(service).find(|(_, origin)| *origin == wanted.to).copied();
        let Some((planned, _)) = leaves_target else {
            self.add_move(service, wanted, goal);
            return;
        };
        self.add_move(service, Move { task: planned.task, from: planned.to, to: wanted.to }, goal);
        if wanted.from != planned.to {
            self.add_move(service, Move { to: planned.to, ..wanted }, planned.goal);
        }
    }

    /// Returns the planned moves of a service, each with its old node.
    fn list_moves(&self, service: ServiceId) -> impl Iterator<Item = &(RebalanceMove, NodeId)> {
        let is_of_service =
            move |task: TaskId| self.state.task(task).is_some_and(|task| task.service == service);
        self.moves.iter().filter(move |(step, _)| is_of_service(step.task))
    }

    /// Returns a move that relieves a node that is short of memory, and the service of its task. It prefers
    /// the smallest task that frees enough memory, and otherwise takes the largest.
    fn find_relief(&self, node: NodeId) -> Option<(ServiceId, Move)> {
        let report = self.reports.get(&node).filter(|report| report.excess() > 0)?;
        let excess = report.excess();
        let mut tasks: Vec<(TaskId, u64)> =
            report.tasks.iter().map(|(task, bytes)| (*task, *bytes)).collect();
        // A small task is not worth a restart.
        tasks.retain(|(_, bytes)| report.is_noticeable(*bytes));
        // Tasks that free enough come first. In both halves, those closest to the excess come first.
        tasks.sort_by_key(|(_, bytes)| (*bytes < excess, bytes.abs_diff(excess)));
        tasks.into_iter().find_map(|(task, bytes)| {
            let movable = self.services.get(&self.state.task(task)?.service)?;
            if !movable.tasks.get(&node)?.contains(&task) {
                return None;
            }
            let locations = Locations::for_leader(&self.state);
            // A node without a report may be short of memory too, so no task moves to it.
            let targets = self.rate_nodes(movable).into_iter().filter(|to| {
                self.reports.contains_key(&to.node)
                    && self.can_take(&locations, movable, task, bytes, to.node)
            });
            let to = targets.min_by_key(NodeRating::rank)?.node;
            Some((movable.service.id, Move { task, from: node, to }))
        })
    }

    /// Returns whether `pass` could find a move for a service. This cheap check spares most services the
    /// rating of all nodes. `lowest_load` is the lowest load of any target at the start of the pass.
    fn may_find_move(&self, movable: &MovableService, pass: Pass, lowest_load: usize) -> bool {
        match pass {
            Pass::Spread => {
                let has_preferences = !movable.service.spec.template.placement.preferences.is_empty();
                has_preferences || movable.counts.values().any(|tasks| *tasks > 1)
            }
            Pass::OtherTarget | Pass::OtherSource => movable.has_moves,
            Pass::Extremes | Pass::AcrossMean | Pass::AnyLoad => {
                movable.tasks.keys().any(|node| is_uneven(count_load(&self.state, *node), lowest_load))
            }
        }
    }

    /// Returns the best move of a service in a pass.
    fn find_move(&self, service: ServiceId, pass: Pass, lowest_load: usize) -> Option<Move> {
        let movable = self.services.get(&service)?;
        if !self.may_find_move(movable, pass, lowest_load) {
            return None;
        }
        // The task to move is chosen only after the nodes. Until then, any task stands in for it, with the
        // memory of the largest one.
        let any_task = *movable.tasks.values().flatten().next()?;
        let locations = Locations::for_leader(&self.state);
        let nodes = self.rate_nodes(movable);
        let is_source =
            |from: &&NodeRating| self.sources.contains(&from.node) && movable.tasks.contains_key(&from.node);
        let is_target =
            |to: &&NodeRating| self.can_take(&locations, movable, any_task, movable.memory, to.node);
        let mut sources: Vec<&NodeRating> = nodes.iter().filter(is_source).collect();
        let mut targets: Vec<&NodeRating> = nodes.iter().filter(is_target).collect();
        if pass == Pass::OtherTarget {
            // A task that a planned move has brought to its node moves on.
            let planned_targets: BTreeSet<NodeId> =
                self.list_moves(service).map(|(step, _)| step.to).collect();
            sources.retain(|from| planned_targets.contains(&from.node));
        } else if pass == Pass::OtherSource {
            // A task goes to a node that a planned move leaves. `add_or_merge_move` merges the two moves.
            let planned_sources: BTreeSet<NodeId> =
                self.list_moves(service).map(|(_, origin)| *origin).collect();
            targets.retain(|to| planned_sources.contains(&to.node));
        }
        let mean = MeanLoad::of(&sources, &targets);
        // Try the fullest sources with the emptiest targets first.
        sources.sort_by_cached_key(|from| Reverse(from.rank()));
        targets.sort_by_cached_key(|to| to.rank());
        let targets = keep_first_of_groups(targets);
        let (from, to) = keep_first_of_groups(sources).into_iter().find_map(|from| {
            let to = targets.iter().find(|to| from.node != to.node && is_gain(pass, from, to, mean))?;
            Some((from.node, to.node))
        })?;
        // The last task of the source is chosen, because it may have arrived with this plan. Sending it
        // elsewhere then changes its move, and adds none.
        let task = *movable.tasks.get(&from)?.last()?;
        Some(Move { task, from, to })
    }

    /// Rates all nodes as places for the tasks of a service.
    fn rate_nodes(&self, movable: &MovableService) -> Vec<NodeRating> {
        let nodes: Vec<&Arc<Node>> = self.state.nodes().collect();
        let count = |node: NodeId| movable.counts.get(&node).copied().unwrap_or(0);
        let create =
            |node: NodeId| NodeRating { node, groups: Vec::new(), load: count_load(&self.state, node) };
        let mut ratings: Vec<NodeRating> = nodes.iter().map(|node| create(node.id)).collect();
        for preference in &movable.service.spec.template.placement.preferences {
            // Each preference divides the groups of the one before, such as zones into racks. So the key of a
            // node's group is its previous group and its value for this preference.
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
                if let Some(group) = groups.get(key) {
                    rating.groups.push(*group);
                }
            }
        }
        for rating in &mut ratings {
            rating.groups.push(Group { tasks: count(rating.node), id: rating.node });
        }
        ratings
    }

    /// Returns whether the node `to` can get a task that uses `bytes` of memory.
    fn can_take(
        &self,
        locations: &Locations<'_>,
        movable: &MovableService,
        task: TaskId,
        bytes: u64,
        to: NodeId,
    ) -> bool {
        let Some((task, node)) = self.state.task(task).zip(self.state.node(to)) else { return false };
        let template = &movable.service.spec.template;
        let mut load = self.state.load(to);
        for reserved in self.reserved_capacity.iter().filter(|reserved| reserved.node == to) {
            reserved.add_to(&mut load);
        }
        // Like the scheduler, keep processors and memory free on a node with free devices, for the tasks that
        // need these devices.
        let strands_devices = template.resources.reservations != Reservation::default()
            && node.description.devices.iter().any(|device| load.find_free_part(device) > 0);
        let candidate = Candidate { template, service: task.service, slot: task.slot };
        let is_allowed = self.targets.contains(&to) && !movable.avoided.contains(&to) && !strands_devices;
        let has_memory = self.reports.get(&to).is_none_or(|memory| memory.has_room(bytes));
        is_allowed
            && has_memory
            && spares_reserve(template.resources.reservations, node, &load)
            && check_feasibility(candidate, node, &load, locations).is_ok()
    }

    /// Applies a move to the copy of the state, the counts and the memory reports, and records it.
    fn add_move(&mut self, service: ServiceId, Move { task, from, to }: Move, goal: RebalanceGoal) {
        let Some((movable, found)) = self.services.get_mut(&service).zip(self.state.task(task)) else {
            return;
        };
        let slot = found.slot;
        let newest = self.state.slot_tasks(service, slot).last().map_or(task, |newest| newest.id);
        let candidate = Candidate { template: &movable.service.spec.template, service, slot };
        let mut events = Locations::new(&self.state).add_placement(candidate, to);
        events.push(Event::TaskMoved { id: task, node: to });
        for event in &events {
            apply(&mut self.state, event);
        }

        movable.has_moves = true;
        movable.counts.entry(from).and_modify(|count| *count -= 1);
        movable.counts.retain(|_, count| *count > 0);
        *movable.counts.entry(to).or_default() += 1;
        movable.tasks.entry(from).or_default().retain(|other| *other != task);
        movable.tasks.retain(|_, tasks| !tasks.is_empty());
        movable.tasks.entry(to).or_default().push(task);

        // A task that was not measured is assumed to be as large as the service's largest one.
        let mut bytes = movable.memory;
        if let Some(memory) = self.reports.get_mut(&from)
            && let Some(measured) = memory.tasks.remove(&task)
        {
            memory.used = memory.used.saturating_sub(measured);
            bytes = measured;
        }
        if let Some(memory) = self.reports.get_mut(&to) {
            memory.used = memory.used.saturating_add(bytes);
            memory.tasks.insert(task, bytes);
        }

        // A task moves at most once. A second move is merged with the first, and both vanish if they cancel
        // out.
        let (first_goal, origin) = match self.moves.iter().position(|(step, _)| step.task == task) {
            Some(position) => {
                let (earlier, origin) = self.moves.remove(position);
                (earlier.goal, origin)
            }
            None => (goal, from),
        };
        if origin != to {
            self.moves.push((RebalanceMove { task, newest, to, goal: first_goal }, origin));
        }
    }
}

/// Returns the number of a node's tasks that are to stay.
pub(super) fn count_load(state: &State, node: NodeId) -> usize {
    state.find_load(node).map_or(0, NodeLoad::count_all_wanted_tasks)
}

/// Returns whether two loads differ by more than one task, and by more than `LOAD_TOLERANCE` allows. With a
/// difference of one, a move would only swap the loads.
fn is_uneven(high: usize, low: usize) -> bool {
    // Tests activate this bug to prove that the simulation detects it.
    let tolerated = if planted_bugs::is_active(Bug::RebalancingNeverRests) { 0 } else { 1 };
    high.saturating_sub(low) > (high / LOAD_TOLERANCE).max(tolerated)
}

/// Keeps only the first node of each group of nodes that have the same values for all preferences, and at
/// most `MAX_COMPARED` nodes. `nodes` is sorted with the best first, so no other node of a group is better.
fn keep_first_of_groups(mut nodes: Vec<&NodeRating>) -> Vec<&NodeRating> {
    let mut seen = BTreeSet::new();
    // The last group of a node is the node itself, so the group before it belongs to the last preference.
    // Without preferences there is none, and only one node is kept.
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

/// Returns a service with its tasks that may move, and a reason if some other tasks have to stay.
fn collect_tasks(
    state: &State,
    service: &Arc<Service>,
    reports: &BTreeMap<NodeId, NodeReport>,
    is_live: bool,
) -> (MovableService, Option<Obstacle>) {
    let template = &service.spec.template;
    let mut movable = MovableService {
        service: service.clone(),
        counts: BTreeMap::new(),
        tasks: BTreeMap::new(),
        memory: 0,
        has_moves: false,
        // Nodes with the tasks of services that have an anti-affinity to this one.
        avoided: list_neighbour_nodes(state, service, Distance::Far).collect(),
        is_spread: template.placement.strategy == Strategy::Spread,
    };
    let mut obstacle = None;
    for task in state.tasks_of(service.id).filter(|task| task.is_wanted()) {
        let Some(node) = task.node else { continue };
        *movable.counts.entry(node).or_default() += 1;
        let bytes = reports.get(&node).and_then(|memory| memory.estimate(task.id));
        movable.memory = movable.memory.max(bytes.unwrap_or(template.resources.reservations.memory));
        // A restart would lose the data of a volume that only the image declares. A live move takes it along.
        let of_volumes = if is_live { None } else { find_volume_obstacle(reports.get(&node), task) };
        match find_task_obstacle(state, task).map(Obstacle::Other).or(of_volumes) {
            Some(reason) => obstacle = Some(reason),
            None => movable.tasks.entry(node).or_default().push(task.id),
        }
    }
    (movable, obstacle)
}
