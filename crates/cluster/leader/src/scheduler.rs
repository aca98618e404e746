//! Chooses nodes for tasks, and explains why some tasks have none.
//!
//! [`schedule`] handles all tasks of the same service and template version together, as a group: it filters
//! the nodes once by [`wharf_replicated::feasibility`], then distributes the tasks and updates the load of
//! each node. The leader proposes the resulting [`Decisions`].
//!
//! * `order`: chooses the order of the groups
//! * `group`: places the tasks of one group; `node_queue`: its suitable nodes, the best first;
//!   `failures`: nodes on which a slot keeps failing
//! * `global_tasks`: reserves the capacity of global tasks that are about to be created
//! * `preemption`: preempts tasks with a lower priority; `claims`: reserves the freed capacity; `neighbours`:
//!   affinities
//! * `port_node`: keeps a stack's ports at an address on one node
//! * `sleepers`: reserves the capacity of sleeping services
//! * `fragmentation`: rates what a placement makes useless of a node's devices
//! * `cluster_view`: the nodes with their loads, including the tasks placed so far
//! * `container`: chooses the node of a new single container (`wharf run` or `docker run`)
//! * `explain`: reasons for users

mod claims;
mod cluster_view;
mod container;
mod explain;
mod failures;
mod fragmentation;
mod global_tasks;
mod group;
mod neighbours;
mod new_paths;
mod node_queue;
mod order;
mod port_node;
mod preemption;
mod sleepers;

pub use container::choose_container_node;
pub use explain::{
    NoEligibleNode, check_successor_placement, explain_no_eligible_node, explain_shared_nodes,
};

use cluster_view::ClusterView;
use group::{Group, Turn};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    DesiredState,
    ids::{NodeId, ServiceId, TaskId, Timestamp},
};
use wharf_replicated::{
    command::{Command, MAX_TASKS_PER_COMMAND, Preemption},
    state::{NodeLoad, State},
};

/// Largest number of tasks that one call places, so that log entries stay small.
pub const MAX_PLACEMENTS: usize = 10_000;

/// Nodes for tasks, and reasons why some tasks have none.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decisions {
    /// Tasks with their nodes.
    pub placed: Vec<(TaskId, NodeId)>,
    /// Tasks whose placement only gives their slots a restored or found volume. The next call places them
    /// with it.
    pub taking_volumes: Vec<(TaskId, NodeId)>,
    /// Running tasks that have to stop first, because their successors need their resources.
    pub stopped: Vec<TaskId>,
    /// Tasks that wait for capacity which other tasks release, by node. An entry has no victims if enough
    /// tasks are stopping already.
    pub preemptions: BTreeMap<NodeId, Preemption>,
    /// Tasks without a suitable node.
    pub unplaced: Vec<UnplacedGroup>,
    /// Services and template versions whose tasks all have nodes now, although the state still contains a
    /// reason why some had none.
    pub obsolete_reasons: Vec<(ServiceId, u64)>,
    /// True if the call reached its limit and more tasks have to be placed.
    pub is_incomplete: bool,
    /// Time at which the scheduler has to run again even without an event, because the budget of a service
    /// may let a further task stop then.
    pub next_check: Option<Timestamp>,
}

/// Tasks of one service's template version without a suitable node.
#[derive(Clone, Debug, PartialEq)]
pub struct UnplacedGroup {
    /// Service to which the tasks belong.
    pub service: ServiceId,
    /// Template version.
    pub template_version: u64,
    /// Tasks that have no suitable node.
    pub tasks: Vec<TaskId>,
    /// Reason, with the number of nodes that each filter rejected.
    pub reason: Arc<str>,
    /// True if the tasks only wait for another service.
    pub is_wait: bool,
    /// True if the reason has to be proposed: the state does not contain it yet, or a task is still `new` and
    /// becomes `pending` when the reason is stored.
    pub is_new: bool,
}

impl Decisions {
    /// Returns the commands to propose. Reasons that the state already contains are omitted.
    #[must_use]
    pub fn commands(&self) -> Vec<Command> {
        let placed = self
            .placed
            .chunks(MAX_TASKS_PER_COMMAND)
            .chain(self.taking_volumes.chunks(MAX_TASKS_PER_COMMAND));
        let mut commands =
            Vec::from_iter(placed.map(|placed| Command::PlaceTasks { placements: placed.to_vec() }));
        let preemptions = self.preemptions.values().filter(|preemption| !preemption.victims.is_empty());
        let preemptions: Vec<Preemption> = preemptions.cloned().collect();
        if !preemptions.is_empty() {
            commands.push(Command::PreemptTasks { preemptions });
        }
        if !self.stopped.is_empty() {
            let tasks = self.stopped.iter().map(|task| (*task, DesiredState::Shutdown)).collect();
            commands.push(Command::SetDesired { tasks });
        }
        let new_reasons = self.unplaced.iter().filter(|unplaced| unplaced.is_new);
        let waits = new_reasons.clone().filter(|unplaced| unplaced.is_wait);
        let waits = waits.map(|unplaced| (unplaced.service, unplaced.template_version)).collect();
        let reasons: Vec<_> = new_reasons
            .map(|unplaced| (unplaced.service, unplaced.template_version, Some(unplaced.reason.clone())))
            .chain(self.obsolete_reasons.iter().map(|(service, version)| (*service, *version, None)))
            .collect();
        if !reasons.is_empty() {
            commands.push(Command::ExplainUnplaced { reasons, waits });
        }
        commands
    }
}

/// Position of a group in the order of placement. The fields are compared in their order, and `false` comes
/// first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GroupOrder {
    precedence: Reverse<i32>,
    turn: Turn,
    /// Groups that replace previous tasks come first, because the resources that these release are reserved
    /// for them.
    has_no_replacements: bool,
    /// A group with affinities comes after the services that these are about.
    has_affinities: bool,
    /// A group that reads a bind-mounted directory has to be on the node of the task that writes it. So
    /// groups that only read come last, and before them those that both read and write.
    only_reads_directories: bool,
    reads_directories: bool,
}

impl GroupOrder {
    fn of(group: &Group<'_>) -> Self {
        let container = &group.template.container;
        let reads_directories = container.list_read_directories().next().is_some();
        let writes_directories = container.data_directories().next().is_some();
        GroupOrder {
            precedence: Reverse(group.precedence),
            turn: group.turn,
            has_no_replacements: !group.has_replacements,
            has_affinities: !group.template.placement.affinities.is_empty(),
            only_reads_directories: reads_directories && !writes_directories,
            reads_directories,
        }
    }
}

/// Chooses nodes for all wanted tasks without a node.
#[must_use]
pub fn schedule(state: &State, now: Timestamp) -> Decisions {
    let group_keys: BTreeSet<(ServiceId, u64)> = state.unplaced_groups().collect();
    // A stored reason is obsolete if its group has no task without a node any more.
    let mut obsolete_reasons: BTreeSet<(ServiceId, u64)> = state
        .services()
        .flat_map(|service| service.unplaced.keys().map(|version| (service.id, *version)))
        .filter(|key| !group_keys.contains(key))
        .collect();
    if group_keys.is_empty() {
        return Decisions {
            obsolete_reasons: obsolete_reasons.into_iter().collect(),
            ..Decisions::default()
        };
    }
    // The state has no load for nodes without tasks.
    let empty_load = NodeLoad::default();
    let mut view = ClusterView::new(state, &empty_load);
    let mut groups: Vec<Group<'_>> =
        group_keys.into_iter().filter_map(|(id, version)| Group::new(state, id, version, now)).collect();
    // The orchestrator is about to end these tasks.
    groups.retain(|group| !state.is_stopped(group.service));
    groups.sort_by_key(GroupOrder::of);
    claims::renew_claims(&mut view, &groups);
    sleepers::reserve_all_capacity(&mut view);
    let mut decisions = order::place_groups(&view, &groups);
    defer_for_pre_start(state, &groups, &mut decisions.placed);
    decisions.taking_volumes =
        decisions.placed.extract_if(.., |(task, _)| state.has_waiting_volumes(*task)).collect();
    obsolete_reasons.extend(decisions.obsolete_reasons.drain(..));
    decisions.obsolete_reasons = obsolete_reasons.into_iter().collect();
    decisions
}

/// Keeps only the first placement of each service whose steps of `pre_start` have yet to run. The next call
/// finds that the other tasks wait for this one.
fn defer_for_pre_start(state: &State, groups: &[Group<'_>], placed: &mut Vec<(TaskId, NodeId)>) {
    let with_steps = groups.iter().filter(|group| state.needs_pre_start(group.service, group.version));
    let with_steps: BTreeSet<ServiceId> = with_steps.map(|group| group.service.id).collect();
    if with_steps.is_empty() {
        return;
    }
    let mut begun = BTreeSet::new();
    placed.retain(|(id, _)| {
        state.task(*id).is_none_or(|task| !with_steps.contains(&task.service) || begun.insert(task.service))
    });
}
