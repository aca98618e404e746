//! The scheduler's working copy of the nodes and their loads, during one call.
//!
//! Each placement is added to the view, so that later tasks see it. A node is identified by its *position* in
//! the list, which is sorted by id. A load is borrowed from the state, and copied when it first changes.
//!
//! A node's load decides whether a task fits. For ranking nodes, the view can deviate from it (`expected`,
//! `hidden`), so that tasks which wait for their dependencies end up on the nodes that the plan of their
//! stack has shown to the user.

use super::{claims::Claims, fragmentation::Demand, new_paths::NewPaths, port_node::MemberCache};
use crate::ranking::DeviceFit;
use std::{borrow::Cow, sync::Arc};
use wharf_model::{
    Node, Reservation, Task, TaskTemplate,
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_replicated::{
    feasibility::{Candidate, Locations, Reason, check_feasibility, compute_allocation},
    state::{NodeLoad, State, host_paths::PathKind},
};

/// Nodes with their loads, by id.
#[derive(Clone)]
pub(super) struct ClusterView<'a> {
    entries: Vec<NodeEntry<'a>>,
    /// Nodes on which each volume and network exists, including the nodes that the current decisions add.
    locations: Locations<'a>,
    /// Nodes on which each volume and network exists in the state.
    applied_locations: Locations<'a>,
    /// Capacity that is set aside for tasks without a node.
    pub(super) claims: Claims,
    /// Device needs of the cluster's tasks, by which the fragmentation of devices is rated.
    demand: Arc<Demand>,
    /// Services that belong on the node of each stack's local ports.
    pub(super) port_members: MemberCache,
    /// Host paths about which other tasks wait for a report.
    pub(super) new_paths: NewPaths,
}

/// Node with its load.
#[derive(Clone)]
pub(super) struct NodeEntry<'a> {
    pub(super) node: &'a Node,
    pub(super) load: Cow<'a, NodeLoad>,
    /// Reservations of tasks that still wait for their dependencies and would be placed on this node now.
    /// They count for the rank of the node, but take no resources from other tasks.
    expected: Reservation,
    /// Reservations of tasks on the node that [`ClusterView::hide_changes`] hides from the node's rank.
    hidden: Reservation,
}

/// Tasks that started or completed while other tasks of their stack waited for their dependencies, with their
/// templates. The nodes are ranked without these changes, so that the waiting tasks go where the plan of
/// the stack showed.
#[derive(Default)]
pub(super) struct ChangesWhileWaiting<'a> {
    /// Tasks that were created after the waiting ones and placed before them.
    pub(super) placed: Vec<(&'a Task, &'a TaskTemplate)>,
    /// Tasks that were created before the waiting ones and have completed meanwhile.
    pub(super) completed: Vec<(&'a Task, &'a TaskTemplate)>,
}

impl NodeEntry<'_> {
    fn add_expected_task(&mut self, task: TaskId, service: ServiceId, template: &TaskTemplate) {
        // Its reservations go to `expected`, which only counts for the rank of the node.
        self.load.to_mut().add_expected_task(task, service);
        add_reservation(&mut self.expected, template.resources.reservations);
    }

    /// Returns the reserved resources that count for the node's rank.
    pub(super) fn reserved(&self) -> Reservation {
        let sum =
            |load: u64, expected: u64, hidden: u64| load.saturating_add(expected).saturating_sub(hidden);
        let load = self.load.reserved;
        let expected = self.expected;
        let hidden = self.hidden;
        Reservation {
            nano_cpus: sum(load.nano_cpus, expected.nano_cpus, hidden.nano_cpus),
            memory: sum(load.memory, expected.memory, hidden.memory),
        }
    }
}

impl<'a> ClusterView<'a> {
    /// Creates the view of the nodes in `state`. `empty_load` is the load of nodes without tasks.
    pub(super) fn new(state: &'a State, empty_load: &'a NodeLoad) -> Self {
        let mut loads = state.loads().peekable();
        let entries = state.nodes().map(|node| {
            // Nodes and loads are sorted by id, so one pass over the loads is enough.
            while loads.next_if(|(id, _)| *id < node.id).is_some() {}
            let load = loads.next_if(|(id, _)| *id == node.id).map_or(empty_load, |(_, load)| load);
            let expected = Reservation::default();
            let hidden = Reservation::default();
            NodeEntry { node, load: Cow::Borrowed(load), expected, hidden }
        });
        let locations = Locations::for_leader(state);
        ClusterView {
            entries: entries.collect(),
            applied_locations: locations.clone(),
            locations,
            demand: Arc::new(Demand::new(state)),
            claims: Claims::default(),
            port_members: MemberCache::default(),
            new_paths: NewPaths::new(),
        }
    }

    /// Returns what a stack knows about a host path, or `None` if no task has written there.
    pub(super) fn find_path_kind(&self, stack: &Arc<str>, source: &str) -> Option<PathKind> {
        self.locations.find_path_kind(stack, source)
    }

    pub(super) fn entries(&self) -> &[NodeEntry<'a>] {
        &self.entries
    }

    pub(super) fn state(&self) -> &'a State {
        self.locations.state
    }

    pub(super) fn locations(&self) -> &Locations<'a> {
        &self.locations
    }

    pub(super) fn load_mut(&mut self, position: usize) -> &mut NodeLoad {
        self.entries[position].load.to_mut()
    }

    /// Records that the volumes and networks of `candidate` will be on the node at `position`.
    pub(super) fn reserve_locations(&mut self, position: usize, candidate: Candidate<'_>) {
        self.locations.reserve(candidate, self.entries[position].node.id);
    }

    /// Returns the position of a node in `entries`.
    pub(super) fn find(&self, node: NodeId) -> Option<usize> {
        self.entries.binary_search_by_key(&node, |entry| entry.node.id).ok()
    }

    /// Checks whether the node at `position` can run `candidate` beside the tasks placed so far.
    pub(super) fn check(&self, position: usize, candidate: Candidate<'_>) -> Result<(), Reason> {
        let entry = &self.entries[position];
        check_feasibility(candidate, entry.node, &entry.load, &self.locations)
    }

    /// Rates how well a task fits the free devices of the node at `position`. Lower numbers are better.
    pub(super) fn rate_device_fit(&self, position: usize, candidate: Candidate<'_>) -> DeviceFit {
        self.demand.rate_node(&self.entries[position], candidate.template)
    }

    /// Returns whether tasks of other services use the namespaces of this service's tasks.
    pub(super) fn has_namespace_users(&self, service: ServiceId) -> bool {
        self.locations.has_namespace_users(service)
    }

    /// Adds a task to the load of a node and returns the node.
    pub(super) fn place_task(&mut self, position: usize, task: TaskId, candidate: Candidate<'_>) -> NodeId {
        let entry = &mut self.entries[position];
        // The allocation is what the task gets on the node: devices, and namespaces of other tasks. Later
        // placements depend only on the devices.
        let needs_devices = !candidate.template.container.devices.requests.is_empty();
        let allocation = if needs_devices {
            compute_allocation(candidate, entry.node, &entry.load, &self.locations).ok().flatten()
        } else {
            None
        };
        entry.load.to_mut().add_task(task, candidate.service, candidate.template);
        entry.load.to_mut().assign_devices(task, allocation.as_ref());
        // The call records the task's volumes and networks on the node. Its result, the events of the
        // placement, is dropped, because the state machine creates them again when it applies the placement.
        drop(self.locations.add_placement(candidate, entry.node.id));
        entry.node.id
    }

    /// Adds a task to the load of `node` and returns the node; `None` if it cannot run the task.
    pub(super) fn place_task_on(
        &mut self,
        node: NodeId,
        task: TaskId,
        candidate: Candidate<'_>,
    ) -> Option<NodeId> {
        let position = self.find(node).filter(|position| self.check(*position, candidate).is_ok())?;
        Some(self.place_task(position, task, candidate))
    }

    /// Adds a task that does not exist yet to the load of `node`, if it fits there.
    pub(super) fn reserve_for_future_task(&mut self, node: NodeId, task: TaskId, candidate: Candidate<'_>) {
        let Some(position) = self.find(node) else { return };
        let entry = &mut self.entries[position];
        if let Ok(allocation) = compute_allocation(candidate, entry.node, &entry.load, &self.locations) {
            entry.load.to_mut().add_task(task, candidate.service, candidate.template);
            entry.load.to_mut().assign_devices(task, allocation.as_ref());
        }
    }

    /// Marks a task as stopping, so that it no longer counts for spreading.
    pub(super) fn mark_stopping(&mut self, task: &Task) {
        if let Some(position) = task.node.and_then(|node| self.find(node)) {
            self.entries[position].load.to_mut().mark_stopping(task.id, task.service);
        }
    }

    /// Adds a waiting task to the node where the scheduler would place it now. The task reserves nothing
    /// there and only counts for the ranks of the nodes.
    pub(super) fn add_expected_task(&mut self, node: NodeId, task: TaskId, candidate: Candidate<'_>) {
        if let Some(position) = self.find(node) {
            self.entries[position].add_expected_task(task, candidate.service, candidate.template);
        }
    }

    /// Ranks nodes as if these changes had not happened, until [`ClusterView::show_changes`] is called. The
    /// resources that tasks really use still count when a node is checked.
    pub(super) fn hide_changes(&mut self, changes: &ChangesWhileWaiting<'_>) {
        for (task, template) in &changes.placed {
            if let Some(entry) = self.entry_of(task) {
                // Stopping tasks do not count when tasks are spread.
                entry.load.to_mut().mark_stopping(task.id, task.service);
                add_reservation(&mut entry.hidden, template.resources.reservations);
            }
        }
        for (task, template) in &changes.completed {
            if let Some(entry) = self.entry_of(task) {
                entry.add_expected_task(task.id, task.service, template);
            }
        }
    }

    /// Reverts [`ClusterView::hide_changes`].
    pub(super) fn show_changes(&mut self, changes: &ChangesWhileWaiting<'_>) {
        for (task, template) in &changes.placed {
            if let Some(entry) = self.entry_of(task) {
                entry.load.to_mut().unmark_stopping(task.id, task.service);
                subtract_reservation(&mut entry.hidden, template.resources.reservations);
            }
        }
        for (task, template) in &changes.completed {
            if let Some(entry) = self.entry_of(task) {
                entry.load.to_mut().remove_task(task.id, task.service, &TaskTemplate::default());
                subtract_reservation(&mut entry.expected, template.resources.reservations);
            }
        }
    }

    fn entry_of(&mut self, task: &Task) -> Option<&mut NodeEntry<'a>> {
        let position = self.find(task.node?)?;
        self.entries.get_mut(position)
    }

    /// Checks whether the node at `position` can run `candidate` once `previous`, which runs `template`, has
    /// ended.
    ///
    /// A volume that only the current decisions put on the node does not count. They may still be rejected,
    /// and `previous` would have stopped without need.
    pub(super) fn check_without(
        &self,
        position: usize,
        (previous, template): (&Task, &TaskTemplate),
        candidate: Candidate<'_>,
    ) -> Result<(), Reason> {
        let entry = &self.entries[position];
        let mut load = entry.load.clone().into_owned();
        load.remove_task(previous.id, previous.service, template);
        // The first check includes the current decisions, and the second one leaves them out.
        check_feasibility(candidate, entry.node, &load, &self.locations)?;
        check_feasibility(candidate, entry.node, &load, &self.applied_locations)
    }

    /// Reserves the resources of `previous`, which runs `template`, for its successor `task`.
    ///
    /// The two tasks never run together, so the node's load becomes the maximum of the load with `previous`
    /// and the load with `task`, and not their sum.
    pub(super) fn reserve_for_successor(
        &mut self,
        position: usize,
        (previous, template): (&Task, &TaskTemplate),
        task: TaskId,
        candidate: Candidate<'_>,
    ) {
        let entry = &mut self.entries[position];
        let mut after = entry.load.clone().into_owned();
        after.remove_task(previous.id, previous.service, template);
        let allocation = compute_allocation(candidate, entry.node, &after, &self.locations).ok().flatten();
        after.add_task(task, candidate.service, candidate.template);
        after.assign_devices(task, allocation.as_ref());
        let load = entry.load.to_mut();
        load.reserve_devices_of(&after);
        load.reserved.nano_cpus = load.reserved.nano_cpus.max(after.reserved.nano_cpus);
        load.reserved.memory = load.reserved.memory.max(after.reserved.memory);
        for port in after.ports {
            load.ports.insert(port);
        }
        self.locations.reserve(candidate, entry.node.id);
        self.claims.promised.insert(previous.id);
    }
}

fn add_reservation(to: &mut Reservation, more: Reservation) {
    to.nano_cpus = to.nano_cpus.saturating_add(more.nano_cpus);
    to.memory = to.memory.saturating_add(more.memory);
}

fn subtract_reservation(from: &mut Reservation, less: Reservation) {
    from.nano_cpus = from.nano_cpus.saturating_sub(less.nano_cpus);
    from.memory = from.memory.saturating_sub(less.memory);
}
