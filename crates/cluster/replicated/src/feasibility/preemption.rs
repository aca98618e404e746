//! Decides which tasks may preempt which. If a task fits on no node, tasks of services with a lower priority
//! (victims) can be stopped to free capacity for it. The scheduler chooses the victims, and the state machine
//! checks that choice with the same rules.

use super::{Candidate, Locations, compute_allocation};
use crate::state::{NodeLoad, State};
use std::collections::BTreeSet;
use wharf_model::{
    MountKind, Node, RestartCondition, Service, Task, TaskTemplate,
    ids::{NodeId, ServiceId, TaskId},
    level::Level,
};

/// Returns whether tasks of this template are never preempted. These are:
///
/// * tasks that would not start again: single containers as from `wharf run`, tasks with the restart policy
///   `none`, and commands in another container (`exec_in`),
/// * CSI drivers, which other tasks need for their volumes,
/// * tasks with data, which often binds a task to its node, so that it would stay down. A negative priority
///   says that this is acceptable.
pub fn is_protected(state: &State, service: &Service, template: &TaskTemplate) -> bool {
    let container = &template.container;
    let has_data = container.mounts.iter().any(|mount| {
        // The second condition includes anonymous volumes, whose content would be lost.
        mount.holds_writable_data() || (!mount.read_only && matches!(mount.kind, MountKind::Volume { .. }))
    });
    service.is_run()
        || template.restart.condition == RestartCondition::None
        || service.spec.template.restart.condition == RestartCondition::None
        || container.csi_driver.is_some()
        || container.exec_in.is_some()
        || ((has_data || service.has_image_volumes(container)) && state.find_priority(service) >= 0)
}

/// Adds `tasks`, which have no node, to a copy of a node's load. Returns false if one of them does not fit.
pub fn add_if_feasible(tasks: &[&Task], node: &Node, load: &mut NodeLoad, locations: &Locations<'_>) -> bool {
    for task in tasks {
        let Some(template) = locations.state.template_of(task) else { return false };
        let candidate = Candidate { template, service: task.service, slot: task.slot };
        let Ok(allocation) = compute_allocation(candidate, node, load, locations) else { return false };
        load.add_task(task.id, task.service, template);
        load.assign_devices(task.id, allocation.as_ref());
    }
    true
}

/// Service whose unplaced tasks need the capacity of other tasks.
pub struct Preemptor<'a> {
    state: &'a State,
    service: &'a Service,
    priority: i32,
    /// Services without which it would not start or work.
    needed: BTreeSet<ServiceId>,
}

impl<'a> Preemptor<'a> {
    /// Looks up the priority and the needs of a service.
    pub fn new(state: &'a State, service: &'a Service) -> Self {
        let priority = state.find_priority(service);
        Preemptor { state, service, priority, needed: state.list_needed_services(service) }
    }

    /// Returns whether one of the service's tasks may preempt others. It must wait for a node, be going to
    /// stay, and be needed in its slot.
    pub fn is_entitled(&self, task: &Task) -> bool {
        let state = self.state;
        let service = self.service;
        // A task of an older template is not worth it, because the update is about to replace it. This does
        // not hold while the update is paused, or waits for the verdict on a canary.
        let is_current =
            task.template_version == service.template_version || service.is_paused() || service.runs_canary();
        // The slot does not need the task if it has another task that can stay on its node. That task must
        // have the same version, unless the update is paused.
        let is_filled = state.slot_tasks(task.service, task.slot).any(|other| {
            let node = other.node.and_then(|node| state.node(node));
            let must_move = || state.level() >= Level::AFFINITY_MOVES && state.breaks_affinity(other);
            other.is_wanted()
                && node.is_some_and(|node| !node.must_release_tasks())
                && (service.is_paused() || (other.template_version == task.template_version && !must_move()))
        });
        let needs_node = task.is_wanted() && task.node.is_none() && !service.removing;
        let is_useful = is_current && !is_filled;
        // If the node of the slot's lost task has come back, that task may keep the slot.
        needs_node && is_useful && !state.has_returned_predecessor(task)
    }

    /// Returns the tasks on a node that the service may preempt.
    pub fn list_victims(&self, node: NodeId) -> Vec<&'a Task> {
        let state = self.state;
        // A task whose namespaces others use is not preempted, because they would stop with it, whatever
        // their priority is.
        let allocations = state.list_live_tasks(node).filter_map(|task| task.allocation.as_ref());
        let owners: BTreeSet<TaskId> =
            allocations.flat_map(|allocation| allocation.namespace_owners.values().copied()).collect();
        let is_victim = |task: &&Task| {
            let (Some(other), Some(template)) = (state.service(task.service), state.template_of(task)) else {
                return false;
            };
            if state.find_priority(other) >= self.priority {
                return false;
            }
            let is_leaving = !task.is_wanted() || task.moving.is_some() || other.removing;
            let is_needed = self.needed.contains(&other.id) || owners.contains(&task.id);
            !is_leaving && !is_needed && !is_protected(state, other, template)
        };
        state.list_live_tasks(node).filter(is_victim).collect()
    }
}
