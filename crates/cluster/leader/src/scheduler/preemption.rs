//! Frees capacity for tasks that fit on no node, by preempting tasks with a lower priority, as Kubernetes
//! does.
//!
//! For each node, all possible victims are first removed from a copy of its load. If the task then fits, they
//! are put back one by one, the most valuable first, unless their capacity is needed. The node with the
//! cheapest remaining victims is chosen, and the task gets a claim on its capacity (see `claims`).
//!
//! Tasks that are stopping anyway count as gone. So a later call finds the same capacity again, and preempts
//! nothing more.
//!
//! A *group* is the tasks of one service and template version that have no node. A *position* is the index of
//! a node in the scheduler's view.

use super::{Decisions, MAX_PLACEMENTS, claims, cluster_view::ClusterView, group::Group};
use crate::ranking::Neighbours;
use std::{
    cmp::Reverse,
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};
use wharf_model::{
    Slot, Task, TaskState,
    ids::TaskId,
    planted_bugs::{self, Bug},
};
use wharf_replicated::{
    command::Preemption,
    feasibility::{Preemptor, add_if_feasible, check_feasibility},
    state::{NodeLoad, State},
};

/// Largest number of nodes whose plans are compared. Examining a node costs as much as it has tasks.
const MAX_COMPARED_NODES: usize = 100;

/// Victims whose preemption would let a task fit on one node.
struct NodePlan<'a> {
    position: usize,
    victims: Vec<&'a Task>,
    cost: PlanCost,
}

/// Cost of a plan. The fields are compared in their order, and the lowest cost is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PlanCost {
    /// `None` without victims.
    highest_victim_priority: Option<i32>,
    victims_with_data: usize,
    started_victims: usize,
    victims: usize,
    missed_affinities: u64,
    /// Tasks of the preempting service that the node has already.
    own_tasks: u32,
    position: usize,
}

/// Search for the cheapest plan. Tasks with the same needs share a search.
struct Search<'a> {
    /// Positions of nodes, the most promising first.
    unexamined: VecDeque<usize>,
    plans: Vec<NodePlan<'a>>,
}

impl<'a> Search<'a> {
    fn new(unexamined: VecDeque<usize>) -> Self {
        Search { unexamined, plans: Vec::new() }
    }

    /// Returns the cheapest plan among up to `MAX_COMPARED_NODES` nodes. The other plans are kept for the
    /// next task.
    fn take_best(&mut self, plan_on_node: impl Fn(usize) -> Option<NodePlan<'a>>) -> Option<NodePlan<'a>> {
        loop {
            while self.plans.len() < MAX_COMPARED_NODES
                && let Some(position) = self.unexamined.pop_front()
            {
                if let Some(plan) = plan_on_node(position) {
                    self.plans.push(plan);
                }
            }
            let best = (0..self.plans.len()).min_by_key(|index| self.plans[*index].cost)?;
            let position = self.plans.swap_remove(best).position;
            // The plan may have been made for an earlier task, whose claim may have put a volume on another
            // node since. So it is made again.
            if let Some(plan) = plan_on_node(position) {
                // The node may have capacity for the next task too.
                self.unexamined.push_front(position);
                return Some(plan);
            }
        }
    }
}

/// Claims capacity for tasks of `group` that have no node. Tasks that get a claim are removed from `blocked`.
pub(super) fn preempt_for_group(
    group: &Group<'_>,
    view: &mut ClusterView<'_>,
    blocked: &mut Vec<&Task>,
    decisions: &mut Decisions,
) {
    let state = group.state;
    if !state.outranks_any(group.service) {
        return;
    }
    let preemptor = Preemptor::new(state, group.service);
    let promising = list_promising_nodes(group, view);
    let mut shared = Search::new(promising.clone());
    let is_bound_by_slot = group.is_bound_by_slot(view);
    // The closure returns true for a task that remains blocked.
    blocked.retain(|task| {
        if view.claims.leaving.len() >= MAX_PLACEMENTS || !preemptor.is_entitled(task) {
            return true;
        }
        let plan_at = |position: usize| plan_on_node(group, &preemptor, view, position, task);
        // A task stays with the node of its earlier preemption if that needs no further victim.
        let claimed = task.claimed_node.and_then(|node| view.find(node)).and_then(plan_at);
        let plan = claimed.filter(|plan| plan.victims.is_empty()).or_else(|| match task.slot {
            Slot::Node(node) => view.find(node).and_then(plan_at),
            // The possible nodes depend on the slot, so each task needs its own search.
            Slot::Replica(_) if is_bound_by_slot => Search::new(promising.clone()).take_best(plan_at),
            // The tasks share one search. Each task also tries the nodes of its previous tasks, whose
            // capacity only this task can take over.
            Slot::Replica(_) => {
                let own_nodes = group.previous_tasks(task).filter_map(|previous| view.find(previous.node?));
                own_nodes.filter_map(plan_at).chain(shared.take_best(plan_at)).min_by_key(|plan| plan.cost)
            }
        });
        match plan {
            Some(plan) if !state.is_blocked_by_lost_node(task, view.entries()[plan.position].node.id) => {
                commit_plan(group, view, &plan, task, decisions);
                false
            }
            _ => true,
        }
    });
}

/// Returns the nodes that have stopping or less important tasks. Nodes with stopping tasks come first, then
/// nodes with the lowest priorities.
fn list_promising_nodes(group: &Group<'_>, view: &ClusterView<'_>) -> VecDeque<usize> {
    let priority = group.state.find_priority(group.service);
    let mut nodes: Vec<(i32, usize)> = Vec::new();
    for (position, entry) in view.entries().iter().enumerate() {
        let services = entry.load.services().filter_map(|id| group.state.service(id));
        // This is each service's own priority. A priority that it inherits from other services can only be
        // higher, so no node with a possible victim is missed.
        let lowest = services.map(|service| service.priority()).min();
        let has_stopping_tasks = entry.load.count_all_wanted_tasks() < entry.load.tasks.len();
        // A stopping task frees its capacity at no cost, so it counts as the lowest possible priority.
        let lowest = if has_stopping_tasks { Some(i32::MIN) } else { lowest };
        if let Some(lowest) = lowest
            && lowest < priority
        {
            nodes.push((lowest, position));
        }
    }
    nodes.sort_unstable();
    nodes.into_iter().map(|(_, position)| position).collect()
}

/// Returns the tasks that have to stop on the node at `position` for `task`; `None` if it would not fit even
/// then.
fn plan_on_node<'a>(
    group: &Group<'a>,
    preemptor: &Preemptor<'a>,
    view: &ClusterView<'_>,
    position: usize,
    task: &Task,
) -> Option<NodePlan<'a>> {
    let state = group.state;
    let entry = &view.entries()[position];
    let candidate = group.candidate(task.slot);
    let fits = |load: &NodeLoad| check_feasibility(candidate, entry.node, load, view.locations()).is_ok();
    // This rejects most nodes without reading their tasks.
    if !fits(&NodeLoad::default()) {
        return None;
    }
    let mut load = claims::predict_load(view, position);
    for previous in claims::list_replaced(group, view, position, task) {
        state.release_capacity(&mut load, previous);
    }
    let mut victims = Vec::new();
    if !fits(&load) {
        // Tasks that are leaving already, or whose capacity is promised to their successors, free nothing.
        victims = preemptor.list_victims(entry.node.id);
        victims
            .retain(|victim| load.tasks.contains(&victim.id) && !view.claims.promised.contains(&victim.id));
        victims.retain(|victim| !state.would_drive_away(victim, task));
        for victim in &victims {
            state.release_capacity(&mut load, victim);
        }
        if !fits(&load) {
            return None;
        }
        spare_victims(state, &mut victims, load, fits);
    }
    let victim_costs: Vec<VictimCost> = victims.iter().map(|victim| VictimCost::of(state, victim)).collect();
    let cost = PlanCost {
        highest_victim_priority: victim_costs.iter().map(|value| value.priority).max(),
        victims_with_data: victim_costs.iter().filter(|value| value.has_data).count(),
        started_victims: victim_costs.iter().filter(|value| value.has_started).count(),
        victims: victim_costs.len(),
        missed_affinities: Neighbours::new(state, candidate).count_missed(&entry.load),
        own_tasks: entry.load.count_wanted_tasks(task.service),
        position,
    };
    Some(NodePlan { position, victims, cost })
}

/// Cost of preempting a task. Tasks with a higher cost are spared first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct VictimCost {
    priority: i32,
    has_data: bool,
    has_started: bool,
    /// Reserved memory and CPUs. It is better to stop one large task than many small ones.
    size: Reverse<(u64, u64)>,
    /// An older task has done more work.
    id: Reverse<TaskId>,
}

impl VictimCost {
    fn of(state: &State, task: &Task) -> Self {
        let service = state.service(task.service);
        let reserved =
            state.template_of(task).map(|template| template.resources.reservations).unwrap_or_default();
        VictimCost {
            priority: service.map_or(0, |service| state.find_priority(service)),
            has_data: service.is_some_and(|service| service.writes_data(task.template_version)),
            // From `Starting` on, the container's process has been started.
            has_started: task.status.state >= TaskState::Starting,
            size: Reverse((reserved.memory, reserved.nano_cpus)),
            id: Reverse(task.id),
        }
    }
}

/// Removes the tasks from `victims` whose capacity is not needed. `load` is the load of their node without
/// all of them.
fn spare_victims(
    state: &State,
    victims: &mut Vec<&Task>,
    mut load: NodeLoad,
    fits: impl Fn(&NodeLoad) -> bool,
) {
    // Tests activate this bug to prove that the simulation detects it.
    if planted_bugs::is_active(Bug::VictimsNotSpared) {
        return;
    }
    // Put the victims back, the most valuable first. A victim remains one only if the load no longer fits
    // with it.
    victims.sort_by_cached_key(|victim| Reverse(VictimCost::of(state, victim)));
    victims.retain(|victim| {
        let Some(template) = state.template_of(victim) else { return true };
        load.add_task(victim.id, victim.service, template);
        load.assign_devices(victim.id, victim.allocation.as_ref());
        let is_needed = !fits(&load);
        if is_needed {
            load.remove_task(victim.id, victim.service, template);
        }
        is_needed
    });
}

/// Records the victims of `plan`, and claims their capacity for `task`.
fn commit_plan(
    group: &Group<'_>,
    view: &mut ClusterView<'_>,
    plan: &NodePlan<'_>,
    task: &Task,
    decisions: &mut Decisions,
) {
    let position = plan.position;
    let node = view.entries()[plan.position].node.id;
    let replaced = claims::list_replaced(group, view, position, task);
    view.claims.leaving.extend(plan.victims.iter().chain(&replaced).map(|leaving| leaving.id));
    claims::claim(group, view, position, task);
    view.reserve_locations(position, group.candidate(task.slot));
    let preemption =
        decisions.preemptions.entry(node).or_insert_with(|| Preemption { node, ..Preemption::default() });
    let has_earlier_victims = !preemption.victims.is_empty();
    preemption.tasks.push(task.id);
    preemption.victims.extend(plan.victims.iter().map(|victim| (victim.id, task.service)));
    if has_earlier_victims && !plan.victims.is_empty() {
        spare_earlier_victims(view, position, preemption);
    }
}

/// Spares the victims that are no longer needed, because the victims of a later task make enough room for
/// all.
fn spare_earlier_victims(view: &mut ClusterView<'_>, position: usize, preemption: &mut Preemption) {
    let state = view.state();
    let find_task = |id: TaskId| state.task(id).map(|task| &**task);
    let tasks: Vec<&Task> = preemption.tasks.iter().filter_map(|id| find_task(*id)).collect();
    let mut victims: Vec<&Task> = preemption.victims.iter().filter_map(|(id, _)| find_task(*id)).collect();
    let mut load = claims::predict_load(view, position);
    for task in &tasks {
        state.release_capacity(&mut load, task);
    }
    let node = view.entries()[position].node;
    spare_victims(state, &mut victims, load, |load| {
        add_if_feasible(&tasks, node, &mut load.clone(), view.locations())
    });
    let needed: BTreeSet<TaskId> = victims.iter().map(|victim| victim.id).collect();
    for (spared, _) in preemption.victims.iter().filter(|(id, _)| !needed.contains(id)) {
        view.claims.leaving.remove(spared);
    }
    preemption.victims.retain(|(id, _)| needed.contains(id));
}

/// Extends the reason why the tasks `blocked` have no node: they were preempted themselves, or their own
/// preemption of others would not help.
pub(super) fn add_to_reason(group: &Group<'_>, blocked: &[&Task], reason: Arc<str>) -> Arc<str> {
    let state = group.state;
    if !state.has_priorities() {
        return reason;
    }
    match blocked.iter().take(MAX_PLACEMENTS).find_map(|task| state.find_preemptor(task)) {
        Some(by) => format!("{reason}; displaced by {}", state.describe_preemptor(by)).into(),
        None if state.find_priority(group.service) > 0 => {
            format!("{reason}; displacing other tasks would not help").into()
        }
        None => reason,
    }
}
