//! Decides which tasks may displace which. The scheduler and the state machine use the same rules.

use super::{Locations, NodeLoad, State};
use crate::{
    feasibility::{Candidate, compute_allocation},
    ids::{NodeId, ServiceId, TaskId},
    level::Level,
    model::{
        DesiredState, Distance, MountKind, Node, RestartCondition, Service, StopReason, Task, TaskState,
        TaskTemplate,
    },
};
use std::collections::BTreeSet;

impl State {
    /// Returns whether any service has another priority than 0.
    #[must_use]
    pub fn has_priorities(&self) -> bool {
        !self.priorities.is_empty()
    }

    /// Returns the priority with which the tasks of a service get and keep their room. It inherits that of the services in its
    /// stack that need it, also through others, while these have tasks.
    #[must_use]
    pub fn find_priority(&self, service: &Service) -> i32 {
        let mut priority = service.priority();
        if !self.has_priorities() || self.level() < Level::SEVENTH {
            return priority;
        }
        let (mut seen, mut unexamined) = (BTreeSet::new(), vec![service]);
        while let Some(next) = unexamined.pop() {
            let dependents = self.dependents_of(&next.name).map(|other| &**other).filter(|other| {
                other.spec.depends_on.get(&*next.name.service).is_some_and(|dependency| dependency.required)
            });
            let neighbours =
                self.list_affinities_about(next).filter(|(_, rule)| rule.requires(Distance::Near));
            for other in dependents.chain(neighbours.map(|(owner, _)| owner)) {
                if !seen.insert(other.id) {
                    continue;
                }
                if other.priority() > priority && self.has_unfinished_task(other) {
                    priority = other.priority();
                }
                unexamined.push(other);
            }
        }
        priority
    }

    /// Returns whether a service has a task that is to run. A server also counts between its restarts.
    fn has_unfinished_task(&self, service: &Service) -> bool {
        self.tasks_of(service.id).any(|task| match service.spec.mode.is_job() {
            true => task.is_wanted(),
            false => task.desired <= DesiredState::Running && task.status.state != TaskState::Complete,
        })
    }

    /// Returns the number of a service's slots that find no node, because another service of its stack has preempted them. The
    /// stack's file asks for that, so a change does not wait for them.
    #[must_use]
    pub fn count_preempted_slots(&self, service: &Service) -> u32 {
        let is_preempted = |task: &Task| {
            let by = self.find_displacer(task).and_then(|id| self.service(id));
            task.status.state == TaskState::Pending
                && by.is_some_and(|by| by.name.stack == service.name.stack)
        };
        let versions = service.unplaced.keys().take_while(|_| self.has_priorities());
        let tasks = versions.flat_map(|version| self.unplaced_tasks_of(service.id, *version));
        let slots: BTreeSet<_> = tasks.filter(|task| is_preempted(task)).map(|task| task.slot).collect();
        u32::try_from(slots.len()).unwrap_or(u32::MAX)
    }

    /// Returns whether a service with a lower priority than this one may exist.
    pub(crate) fn outranks_any(&self, service: &Service) -> bool {
        self.priorities.get_min().is_some_and(|(lowest, _)| self.find_priority(service) > (*lowest).min(0))
    }

    /// Returns the service that has displaced the previous task of the slot.
    pub(crate) fn find_displacer(&self, task: &Task) -> Option<ServiceId> {
        let Some(StopReason::Displaced(by)) = self.find_last_placed(task)?.stop_reason else { return None };
        Some(by)
    }

    /// Returns the last earlier task of the slot that got a node.
    pub(crate) fn find_last_placed(&self, task: &Task) -> Option<&Task> {
        let earlier = self.slot_tasks(task.service, task.slot).take_while(|other| other.id < task.id);
        earlier.filter(|other| other.node.is_some()).last().map(|other| &**other)
    }

    /// Returns the name of a service that has displaced a task, for users.
    pub(crate) fn name_displacer(&self, id: ServiceId) -> String {
        self.service(id).map_or_else(|| "a removed service".to_owned(), |service| service.name.to_string())
    }

    /// Returns the tasks on a node that have not ended.
    pub(crate) fn list_live_tasks(&self, node: NodeId) -> impl Iterator<Item = &Task> {
        let ids = self.find_load(node).into_iter().flat_map(|load| &load.tasks);
        ids.filter_map(move |id| self.task(*id)).map(|task| &**task)
    }

    /// Removes a task from a copy of its node's load.
    pub(crate) fn release_room(&self, load: &mut NodeLoad, task: &Task) {
        if let Some(template) = self.template_of(task) {
            load.remove_task(task.id, task.service, template);
        }
    }
}

/// Returns whether tasks of this template are never displaced: they would not start again, other tasks need them for their
/// volumes, or they have data. Such data often binds a task to its node, so it would stay down. A negative priority says
/// that this is acceptable.
pub(crate) fn is_protected(state: &State, service: &Service, template: &TaskTemplate) -> bool {
    let container = &template.container;
    let has_data = container.mounts.iter().any(|mount| {
        // The content of an anonymous volume would be lost.
        mount.holds_writable_data() || !mount.read_only && matches!(mount.kind, MountKind::Volume { .. })
    });
    service.is_run()
        || template.restart.condition == RestartCondition::None
        || service.spec.template.restart.condition == RestartCondition::None
        || container.csi_driver.is_some()
        || container.exec_in.is_some()
        || has_data && state.find_priority(service) >= 0
}

/// Adds `tasks`, which have no node, to a copy of a node's load. Returns false if one of them does not fit.
pub(crate) fn add_if_feasible(
    tasks: &[&Task],
    node: &Node,
    load: &mut NodeLoad,
    locations: &Locations<'_>,
) -> bool {
    for task in tasks {
        let Some(template) = locations.state.template_of(task) else { return false };
        let candidate = Candidate { template, service: task.service, slot: task.slot };
        let Ok(allocation) = compute_allocation(candidate, node, load, locations) else { return false };
        load.add_task(task.id, task.service, template);
        load.assign_devices(task.id, allocation.as_ref());
    }
    true
}

/// Service that needs room for its tasks.
pub(crate) struct Displacer<'a> {
    state: &'a State,
    service: &'a Service,
    priority: i32,
    /// Services without which it would not start or work.
    needed: BTreeSet<ServiceId>,
}

impl<'a> Displacer<'a> {
    pub(crate) fn new(state: &'a State, service: &'a Service) -> Self {
        let priority = state.find_priority(service);
        Displacer { state, service, priority, needed: state.list_needed_services(service) }
    }

    /// Returns whether one of the service's tasks without a node is worth displacing others.
    pub(crate) fn is_entitled(&self, task: &Task) -> bool {
        let (state, service) = (self.state, self.service);
        // An update is about to replace a task of an older template, unless it waits for a decision.
        let is_current =
            task.template_version == service.template_version || service.is_paused() || service.runs_canary();
        // The slot has a task that can stay where it is.
        let is_filled = state.slot_tasks(task.service, task.slot).any(|other| {
            let node = other.node.and_then(|node| state.node(node));
            let must_move = || state.level() >= Level::SEVENTH && state.breaks_affinity(other);
            other.is_wanted()
                && node.is_some_and(|node| !node.must_release_tasks())
                && (service.is_paused() || other.template_version == task.template_version && !must_move())
        });
        task.is_wanted()
            && task.node.is_none()
            && !service.removing
            && is_current
            && !is_filled
            && !state.has_returned_predecessor(task)
    }

    /// Returns the tasks on a node that the service may displace.
    pub(crate) fn list_victims(&self, node: NodeId) -> Vec<&'a Task> {
        let state = self.state;
        // Tasks that use the namespaces of another task would stop with it, whatever their priority is.
        let allocations = state.list_live_tasks(node).filter_map(|task| task.allocation.as_ref());
        let owners: BTreeSet<TaskId> =
            allocations.flat_map(|allocation| allocation.namespace_owners.values().copied()).collect();
        let is_victim = |task: &&Task| {
            let (Some(other), Some(template)) = (state.service(task.service), state.template_of(task)) else {
                return false;
            };
            state.find_priority(other) < self.priority
                && task.is_wanted()
                && task.moving.is_none()
                && !other.removing
                && !is_protected(state, other, template)
                && !self.needed.contains(&other.id)
                && !owners.contains(&task.id)
        };
        state.list_live_tasks(node).filter(is_victim).collect()
    }
}
