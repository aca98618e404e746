//! Places a group of tasks: the tasks of one service and template version that have no node.
//!
//! `place_tasks` is the entry point. Unless the group waits for another service, or for the node of its ports
//! (`port_node`), each task gets the first of:
//!
//! 1. the capacity that an earlier preemption has freed for it (`claims`)
//! 2. another node than those on which its slot keeps failing (`failures`)
//! 3. the node of its slot's previous task, if that task may have written to a mounted path of the Compose
//!    project or to a path that its image declares, or if the task restarts it and so takes over its files
//! 4. the best suitable node (`node_queue`), or else a node's system reserve, if the slot has had a place
//! 5. a cordoned node to which its slot belongs
//! 6. capacity that is reserved for a service with a lower priority that has scaled to zero (`sleepers`)
//!
//! A task that is left over gets no node in this call. If it would fit in place of the previous task of its
//! slot, that task is stopped. Otherwise, tasks with a lower priority are preempted if that helps.

use super::{
    Decisions, MAX_PLACEMENTS, UnplacedGroup, claims,
    cluster_view::{ChangesWhileWaiting, ClusterView},
    explain, failures, neighbours, new_paths,
    node_queue::NodeQueue,
    port_node::{self, Hold},
    preemption, sleepers,
};
use crate::orchestrator::StopBudget;
use std::{cell::OnceCell, sync::Arc};
use wharf_model::{
    Availability, Distance, Mode, Reservation, Service, Slot, Task, TaskState, TaskTemplate,
    ids::{NodeId, ServiceId, Timestamp},
    planted_bugs::{self, Bug},
};
use wharf_replicated::{
    feasibility::Candidate,
    state::{State, Wait},
};
use wharf_units::text::escape_value;

/// Largest number of services for which the scheduler foresees and remembers placements around waits for
/// dependencies. That only refines the ranks of nodes, and its cost grows with the square of this number.
pub(super) const MAX_FORESEEN_SERVICES: usize = 64;

/// Tasks without a node that have the same service and template version.
pub(super) struct Group<'a> {
    pub(super) state: &'a State,
    pub(super) service: &'a Service,
    pub(super) version: u64,
    pub(super) template: &'a TaskTemplate,
    /// True if any task replaces a previous one of its slot.
    pub(super) has_replacements: bool,
    /// Groups with a higher number are placed first.
    pub(super) precedence: i32,
    pub(super) turn: Turn,
    now: Timestamp,
    /// True if any node is cordoned. Only tasks without another node need to know.
    has_cordon: OnceCell<bool>,
}

/// Position of a group among those with the same precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Turn {
    /// A task has stopped to make room for one of the group. Its service would otherwise lose a replica.
    Successor,
    /// Each task has only one possible node.
    Global,
    Other,
}

/// Result of placing a group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GroupResult {
    /// Every task has a node.
    Placed,
    /// Some tasks have no suitable node.
    Unplaced,
    /// The tasks wait for their dependencies.
    Waiting,
    /// The maximum number of placements in one call was reached.
    LimitReached,
}

impl<'a> Group<'a> {
    /// Creates the group of a service's template version; `None` if the version does not exist.
    pub(super) fn new(state: &'a State, id: ServiceId, version: u64, now: Timestamp) -> Option<Self> {
        let service = state.service(id)?;
        let template = &service.templates.get(&version)?.spec;
        let has_replacements = state.unplaced_tasks_of(id, version).take(MAX_PLACEMENTS).any(|task| {
            state.slot_tasks(task.service, task.slot).next().is_some_and(|first| first.id < task.id)
        });
        let precedence = state.find_priority(service);
        let mut tasks = state.unplaced_tasks_of(id, version).take(MAX_PLACEMENTS);
        // A global service that must be far from another one would leave no node to it.
        let is_repelling = template.placement.affinities.iter().any(|rule| rule.requires(Distance::Far));
        let turn = if has_replacements && tasks.any(|task| state.has_yielding_predecessor(task)) {
            Turn::Successor
        } else if service.spec.mode.is_global() && !is_repelling {
            Turn::Global
        } else {
            Turn::Other
        };
        let mut group = Group {
            state,
            service,
            version,
            template,
            has_replacements,
            precedence,
            turn,
            now,
            has_cordon: OnceCell::new(),
        };
        if claims::precedes_all_priorities(&group) {
            group.precedence = i32::MAX;
        }
        Some(group)
    }

    /// Places the tasks, as the module comment describes, and adds the results to `decisions`.
    pub(super) fn place_tasks(&self, view: &mut ClusterView<'_>, decisions: &mut Decisions) -> GroupResult {
        let wait = self.state.find_service_wait(self.service, self.version);
        let wait = wait.or_else(|| new_paths::find_unreported(self, view).map(Wait::PathReport));
        if let Some(wait) = wait.or_else(|| self.invent_wait()) {
            decisions.unplaced.push(self.describe_wait(&Vec::from_iter(self.tasks()), wait));
            return GroupResult::Waiting;
        }
        if let Some(hold) = port_node::find_hold(self, view) {
            let held: Vec<&Task> = self.tasks().collect();
            let unplaced = match hold {
                Hold::PreviousTasks => self.free_capacity(view, &held, decisions),
                Hold::Node(node, tied) => self.describe_wait(&held, Wait::PortNode(node, &tied)),
            };
            decisions.unplaced.push(unplaced);
            return GroupResult::Unplaced;
        }
        // If the service wakes from zero tasks, it may use the capacity that was reserved for that.
        let own_capacity =
            sleepers::release_capacity(view, |reserved| reserved.service.id == self.service.id);
        let Some(mut unplaced_tasks) = self.place_on_free_capacity(view, decisions) else {
            return GroupResult::LimitReached;
        };
        let borrowed_capacity =
            sleepers::take_capacity_by_priority(self, view, &mut unplaced_tasks, decisions);
        if unplaced_tasks.is_empty() {
            sleepers::reserve_capacity(view, borrowed_capacity);
            return GroupResult::Placed;
        }
        let unplaced = self.free_capacity(view, &unplaced_tasks, decisions);
        sleepers::reserve_capacity(view, [own_capacity, borrowed_capacity].concat());
        decisions.unplaced.push(unplaced);
        GroupResult::Unplaced
    }

    /// Does steps 1 to 5 of the module comment. Returns the tasks that have found no node, or `None` if the
    /// limit of placements was reached.
    fn place_on_free_capacity(
        &self,
        view: &mut ClusterView<'_>,
        decisions: &mut Decisions,
    ) -> Option<Vec<&Task>> {
        // Successors whose previous task was stopped for them, by id. They are placed first. Otherwise, the
        // task of a new slot could take the released resources, and the update would wait for ever.
        let mut successors: Vec<&Task> = Vec::new();
        if self.has_replacements {
            for task in self.tasks().take(MAX_PLACEMENTS) {
                // Previous tasks stop soon, so they do not count when their successors are spread.
                for previous in self.previous_tasks(task) {
                    view.mark_stopping(previous);
                }
                if self.state.has_yielding_predecessor(task) {
                    successors.push(task);
                }
            }
        }
        let others =
            self.tasks().filter(|task| successors.binary_search_by_key(&task.id, |other| other.id).is_err());
        let is_bound_by_slot = self.is_bound_by_slot(view);
        let placed_by_claim = claims::take_claimed_capacity(self, view, decisions);
        let must_take_turns = neighbours::must_take_turns(self);
        let mut shared_queue: Option<NodeQueue<'_>> = None;
        let even_share = OnceCell::new();
        let mut unplaced_tasks = Vec::new();
        for task in
            successors.iter().copied().chain(others).filter(|task| !placed_by_claim.contains(&task.id))
        {
            if decisions.placed.len() >= MAX_PLACEMENTS {
                return None;
            }
            let chosen =
                if self.has_replacements { self.place_by_history(view, task, &even_share) } else { None };
            if chosen.is_some() {
                // The queue does not know the node's new load.
                shared_queue = None;
            }
            let node =
                chosen.or_else(|| self.place_on_best_node(view, task, is_bound_by_slot, &mut shared_queue));
            let Some(node) = node else {
                unplaced_tasks.push(task);
                continue;
            };
            decisions.placed.push((task.id, node));
            // A service that must be far from this one has no node yet, and gets its turn now. The remaining
            // tasks follow when the scheduler runs again, which it does after each placement. They
            // also let the first task with a host path go ahead.
            if new_paths::add_task(self, view) || must_take_turns {
                break;
            }
        }
        Some(unplaced_tasks)
    }

    /// Does steps 2 and 3 of the module comment.
    fn place_by_history(
        &self,
        view: &mut ClusterView<'_>,
        task: &Task,
        even_share: &OnceCell<usize>,
    ) -> Option<NodeId> {
        let Slot::Replica(_) = task.slot else { return None };
        let candidate = self.candidate(task.slot);
        let avoided = failures::find_avoided_nodes(self.state, task);
        if !avoided.is_empty()
            && let Some(node) = NodeQueue::without(view, candidate, &avoided).place_task(view, task.id)
        {
            return Some(node);
        }
        let homes =
            [self.find_node_with_possible_writes(task), self.find_node_with_files(view, task, even_share)];
        let mut homes = homes.into_iter().flatten().filter(|node| !self.is_cordoned(*node));
        homes.find_map(|node| view.place_task_on(node, task.id, candidate))
    }

    /// Does steps 4 and 5 of the module comment. `shared_queue` is kept for the next task.
    fn place_on_best_node<'q>(
        &'q self,
        view: &mut ClusterView<'_>,
        task: &Task,
        is_bound_by_slot: bool,
        shared_queue: &mut Option<NodeQueue<'q>>,
    ) -> Option<NodeId> {
        let candidate = self.candidate(task.slot);
        let best = match task.slot {
            Slot::Node(node) => return view.place_task_on(node, task.id, candidate),
            // Each task needs its own queue, because its possible nodes depend on the slot.
            Slot::Replica(_) if is_bound_by_slot => NodeQueue::new(view, candidate).place_task(view, task.id),
            Slot::Replica(_) => {
                shared_queue.get_or_insert_with(|| NodeQueue::new(view, candidate)).place_task(view, task.id)
            }
        };
        best.or_else(|| self.place_in_reserve(view, task)).or_else(|| {
            let find_cordon = || self.state.nodes().any(|node| node.availability == Availability::Cordoned);
            if !*self.has_cordon.get_or_init(find_cordon) {
                return None;
            }
            let mut own =
                self.state.list_own_nodes(candidate).into_iter().filter(|node| self.is_cordoned(*node));
            own.find_map(|node| view.place_task_on(node, task.id, candidate))
        })
    }

    /// Places a task that no node can run outside of its system reserve.
    fn place_in_reserve(&self, view: &mut ClusterView<'_>, task: &Task) -> Option<NodeId> {
        // These conditions only save a visit of all nodes for each task.
        let may_have_had_place = self.has_replacements
            || self.service.scaling.has_slept
            || self.service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active());
        let none = Reservation::default();
        if !may_have_had_place
            || self.template.resources.reservations == none
            || view.entries().iter().all(|entry| entry.node.description.system_reserve == none)
        {
            return None;
        }
        NodeQueue::with_reserves(view, self.candidate(task.slot)).place_task(view, task.id)
    }

    fn is_cordoned(&self, node: NodeId) -> bool {
        self.state.node(node).is_some_and(|node| node.availability == Availability::Cordoned)
    }

    /// Returns the last node of a task's slot, if a previous task may have left unreported data there.
    ///
    /// Each node has its own copy of a writable path of the Compose project. The path binds tasks to a node
    /// once that node has reported a write, but a node may report it only after the task has ended. Until
    /// then, the path counts as *unwritten*, and the successor prefers the same node. The same holds for the
    /// paths that an image declares.
    fn find_node_with_possible_writes(&self, task: &Task) -> Option<NodeId> {
        let mut volumes =
            self.template.container.directory_mounts().filter_map(|mount| self.state.volume(&mount.volume));
        let has_unwritten_directory = volumes.any(|volume| volume.is_unwritten_directory());
        let earlier = self.state.slot_tasks(task.service, task.slot).filter(|other| other.id < task.id);
        let writers = earlier.filter(|other| has_unwritten_directory || other.status.has_image_volumes);
        writers.filter_map(|other| other.node).last()
    }

    /// Returns the node of the task that `task` restarts, where its files are.
    ///
    /// A restart of the whole service is also the way to spread its tasks again, so it leaves only an even
    /// share of them on a node. `even_share` caches that number.
    fn find_node_with_files(
        &self,
        view: &ClusterView<'_>,
        task: &Task,
        even_share: &OnceCell<usize>,
    ) -> Option<NodeId> {
        let Mode::Replicated { replicas } = self.service.spec.mode else { return None };
        let previous = self.state.find_restarted_task(task)?;
        let node = previous.node?;
        if previous.template_version == self.version {
            return Some(node);
        }
        // New placement rules may prefer another node.
        if self.state.template_of(previous)?.placement != self.template.placement {
            return None;
        }
        let tasks = view.entries()[view.find(node)?].load.count_wanted_tasks(self.service.id) as usize;
        let find_share = || (replicas as usize).div_ceil(self.count_suitable_nodes(view).max(1));
        (tasks == 0 || tasks < *even_share.get_or_init(find_share)).then_some(node)
    }

    /// Returns whether the suitable nodes of a task depend on its slot: each slot has its own volumes or
    /// bind-mounted directories, follows the writers of other slots, or shares namespaces with the same slot
    /// of another service.
    pub(super) fn is_bound_by_slot(&self, view: &ClusterView<'_>) -> bool {
        self.template.container.is_bound_by_slot()
            || self.service.has_image_volumes(&self.template.container)
            || self.state.has_directories(&self.service.name)
            || self.template.container.data_directories().next().is_some()
            || self.state.list_unwritten_mounts(&self.template.container, Slot::Replica(1)).next().is_some()
            || view.has_namespace_users(self.service.id)
    }

    /// Returns the smallest number of suitable nodes that a task has. Tasks without a suitable node are
    /// ignored; if all tasks are, the result is 0.
    pub(super) fn count_suitable_nodes(&self, view: &ClusterView<'_>) -> usize {
        let count = |task: &Task| {
            let is_suitable = |position: &usize| view.check(*position, self.candidate(task.slot)).is_ok();
            match task.slot {
                Slot::Node(node) => view.find(node).into_iter().filter(is_suitable).count(),
                Slot::Replica(_) => (0..view.entries().len()).filter(is_suitable).count(),
            }
        };
        let is_uniform = !self.service.spec.mode.is_global() && !self.is_bound_by_slot(view);
        let tasks = self.tasks().take(if is_uniform { 1 } else { MAX_PLACEMENTS });
        tasks.map(count).filter(|nodes| *nodes > 0).min().unwrap_or(0)
    }

    /// Reserves resources in `view` for tasks that wait for another service, without placing them. Returns
    /// false if a task finds no node.
    pub(super) fn reserve_nodes(&self, view: &mut ClusterView<'_>) -> bool {
        // If other services use this service's namespaces, nothing is reserved. Their tasks would otherwise
        // be placed beside a task that only appears to have a node.
        if view.has_namespace_users(self.service.id) {
            return true;
        }
        self.try_placement(view).len() == self.list_next_tasks().count()
    }

    /// Returns the tasks that one call would place.
    fn list_next_tasks(&self) -> impl Iterator<Item = &Task> {
        self.tasks().take(if neighbours::must_take_turns(self) { 1 } else { MAX_PLACEMENTS })
    }

    /// Adds the waiting tasks to `view`, and returns the tasks that have found a node.
    fn try_placement(&self, view: &mut ClusterView<'_>) -> Vec<(&Task, NodeId)> {
        let is_bound_by_slot = self.is_bound_by_slot(view);
        let mut queue: Option<NodeQueue<'_>> = None;
        let placed = self.list_next_tasks().filter_map(|task| {
            Some((task, self.place_on_best_node(view, task, is_bound_by_slot, &mut queue)?))
        });
        placed.collect()
    }

    /// Adds the waiting tasks to the load of the nodes where they would go now, so that other tasks are
    /// placed as if these tasks were placed already.
    pub(super) fn add_expected_tasks(&self, view: &mut ClusterView<'_>) {
        for (task, node) in self.try_placement(&mut view.clone()) {
            view.add_expected_task(node, task.id, self.candidate(task.slot));
        }
    }

    /// Returns the tasks of the stack that started or completed while this group waited for its dependencies.
    /// The scheduler ranks the nodes without them, so that the group goes where the plan of the stack
    /// showed.
    pub(super) fn find_changes_while_waiting(&self) -> ChangesWhileWaiting<'a> {
        let mut changes = ChangesWhileWaiting::default();
        let Some(last) = self.tasks().max_by_key(|task| task.id) else { return changes };
        // Only the first tasks of a service with `depends_on` wait. A service with affinities is excepted,
        // because affinities are about the tasks that nodes really have.
        if self.has_replacements
            || self.service.spec.depends_on.is_empty()
            || self.state.has_affinities(self.service)
            || self.state.services_of(&self.service.name.stack).nth(MAX_FORESEEN_SERVICES).is_some()
        {
            return changes;
        }
        let stack = self.state.services_of(&self.service.name.stack);
        for task in stack.flat_map(|service| self.state.tasks_of(service.id)) {
            let (Some(template), Some(_)) = (self.state.template_of(task), task.node) else { continue };
            let has_completed = task.status.state == TaskState::Complete;
            if task.id > last.id && task.is_wanted() {
                changes.placed.push((&**task, &**template));
            } else if task.id < last.id && has_completed && task.status.since >= last.created {
                changes.completed.push((&**task, &**template));
            }
        }
        changes
    }

    /// Frees capacity for tasks that have found no node, and returns the reason why they have none yet.
    ///
    /// If a task lacks only the resources of the previous task of its slot, that task is stopped. The other
    /// tasks preempt less important tasks if they can.
    fn free_capacity(
        &self,
        view: &mut ClusterView<'_>,
        unplaced_tasks: &[&Task],
        decisions: &mut Decisions,
    ) -> UnplacedGroup {
        let awaits_point = self.state.awaits_point(self.service);
        let mut blocked: Vec<&Task> = Vec::new();
        let mut budget = None;
        for task in unplaced_tasks {
            let previous = self
                .previous_tasks(task)
                .find(|previous| self.try_reserve_for_successor(view, previous, task));
            match previous {
                Some(previous) => {
                    if previous.is_wanted()
                        && !awaits_point
                        && self.take_budget(previous, &mut budget, decisions)
                    {
                        decisions.stopped.push(previous.id);
                    }
                }
                None => blocked.push(task),
            }
        }
        if blocked.is_empty() {
            let wait = if awaits_point { Wait::Point } else { Wait::Room { is_preempted: false } };
            return self.describe_wait(unplaced_tasks, wait);
        }
        preemption::preempt_for_group(self, view, &mut blocked, decisions);
        if blocked.is_empty() {
            return self.describe_wait(unplaced_tasks, Wait::Room { is_preempted: true });
        }
        let reason = self.find_reason(view, &blocked);
        let reason = sleepers::add_to_reason(self, view, blocked[0], reason);
        self.describe_unplaced(unplaced_tasks, &preemption::add_to_reason(self, &blocked, reason))
    }

    /// Returns whether the service's budget lets `previous` stop now. `budget` is kept for the next task.
    fn take_budget(
        &self,
        previous: &Task,
        budget: &mut Option<StopBudget>,
        decisions: &mut Decisions,
    ) -> bool {
        if previous.status.state != TaskState::Running || self.state.blocks_own_dependency(previous) {
            return true;
        }
        let budget = budget.get_or_insert_with(|| StopBudget::find(self.state, self.service, self.now));
        if budget.left == 0 {
            decisions.next_check = decisions.next_check.into_iter().chain(budget.next_check).min();
            return false;
        }
        budget.left -= 1;
        true
    }

    /// Returns whether `previous` may stop so that its successor `task` can use its resources. In this case,
    /// reserves these resources for `task`.
    fn try_reserve_for_successor(&self, view: &mut ClusterView<'_>, previous: &Task, task: &Task) -> bool {
        let position = previous.node.and_then(|node| view.find(node));
        let (Some(position), Some(template)) = (position, self.state.template_of(previous)) else {
            return false;
        };
        let previous_task = (previous, &**template);
        let candidate = self.candidate(task.slot);
        if (previous.is_wanted() && self.must_continue(view, position, previous))
            || view.check_without(position, previous_task, candidate).is_err()
        {
            return false;
        }
        view.reserve_for_successor(position, previous_task, task.id, candidate);
        true
    }

    /// Returns whether `previous`, which is on the node at `position`, may not stop to make room for its
    /// successor.
    pub(super) fn must_continue(&self, view: &ClusterView<'_>, position: usize, previous: &Task) -> bool {
        let Some(template) = self.state.template_of(previous) else { return true };
        // The previous task continues while the service's rollout is paused, and if its successor has to
        // start first. If the two can never run together, it stops even so, but not for a canary, an update
        // that has yet to be promoted.
        let starts_first = self.service.starts_successor_first(previous.template_version, self.version);
        self.service.is_paused()
            || (starts_first
                && (self.service.runs_canary() || !self.can_never_run_together(view, position, template)))
    }

    /// Returns whether no task of this group can run beside a task of `previous` on the node at `position`,
    /// so that starting it first is impossible: both publish the same port there, or the service has its
    /// largest number of tasks there.
    fn can_never_run_together(
        &self,
        view: &ClusterView<'_>,
        position: usize,
        previous: &TaskTemplate,
    ) -> bool {
        let max_tasks = self.template.placement.max_replicas_per_node;
        let is_full =
            max_tasks > 0 && view.entries()[position].load.count_tasks(self.service.id) >= max_tasks;
        is_full || previous.container.shares_host_port(&self.template.container)
    }

    /// Returns the previous tasks of the slot that have a node and have not ended.
    pub(super) fn previous_tasks(&self, task: &Task) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let id = task.id;
        let others = self.state.slot_tasks(task.service, task.slot);
        others.filter(move |other| other.id < id && other.node.is_some() && !other.is_final())
    }

    /// Describes tasks that have no node.
    fn describe_unplaced(&self, unplaced_tasks: &[&Task], reason: &str) -> UnplacedGroup {
        // The reason quotes values, such as a constraint. It gets into events, plans and the reasons of other
        // objects, which are cleaned like the output of a program, and would lose what is invisible.
        let reason: Arc<str> = escape_value(reason).into();
        let is_known = self.service.unplaced.get(&self.version) == Some(&reason);
        UnplacedGroup {
            service: self.service.id,
            template_version: self.version,
            tasks: unplaced_tasks.iter().map(|task| task.id).collect(),
            is_new: !is_known || unplaced_tasks.iter().any(|task| task.status.state == TaskState::New),
            reason,
            is_wait: false,
        }
    }

    /// Describes tasks that have no node because of a wait.
    fn describe_wait(&self, tasks: &[&Task], wait: Wait<'_>) -> UnplacedGroup {
        let lacks_node = matches!(wait, Wait::Room { .. } | Wait::PortNode(..));
        let unplaced = self.describe_unplaced(tasks, &wait.describe(self.state, self.service));
        UnplacedGroup { is_wait: !lacks_node, ..unplaced }
    }

    /// Returns the wait of a deliberate bug, which only tests activate.
    fn invent_wait(&self) -> Option<Wait<'a>> {
        if planted_bugs::is_active(Bug::PortNodeAwaitedInVain) {
            return Some(Wait::PortNode(self.state.nodes().next()?, self.service));
        }
        planted_bugs::is_active(Bug::RoomAwaitedInVain).then_some(Wait::Room { is_preempted: false })
    }

    /// Returns the group's task with the lowest id, as a candidate for a node.
    pub(super) fn first_candidate(&self) -> Option<Candidate<'_>> {
        self.tasks().next().map(|task| self.candidate(task.slot))
    }

    /// Returns the tasks of the group, by id. A task is left out if its predecessor was lost with a node that
    /// is back now, because the orchestrator first has to choose which of the two keeps the slot.
    pub(super) fn tasks(&self) -> impl Iterator<Item = &Task> {
        let unplaced = self.state.unplaced_tasks_of(self.service.id, self.version).map(|task| &**task);
        unplaced.filter(|task| !self.state.has_returned_predecessor(task))
    }

    pub(super) fn candidate(&self, slot: Slot) -> Candidate<'_> {
        Candidate { template: self.template, service: self.service.id, slot }
    }

    /// Returns why these tasks have no node: for global services, why they cannot run on their own nodes.
    fn find_reason(&self, view: &ClusterView<'_>, unplaced_tasks: &[&Task]) -> Arc<str> {
        let assigned: Vec<(Candidate<'_>, NodeId)> = unplaced_tasks
            .iter()
            .filter_map(|task| match task.slot {
                Slot::Node(node) => Some((self.candidate(task.slot), node)),
                Slot::Replica(_) => None,
            })
            .collect();
        match unplaced_tasks.iter().find(|task| matches!(task.slot, Slot::Replica(_))) {
            Some(task) => explain::explain_all_nodes(view, self.candidate(task.slot)),
            None => explain::explain_assigned_nodes(view, &assigned),
        }
    }
}
