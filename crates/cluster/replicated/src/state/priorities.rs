//! Queries about the priorities of services, and about preempted tasks. If a task finds no node, the
//! scheduler may *preempt* (stop) tasks of a lower priority to free their capacity. The service of the new
//! task is their *preemptor*.

use super::{NodeLoad, State};
use std::collections::BTreeSet;
use wharf_model::{
    DesiredState, Distance, Service, StopReason, Task, TaskState,
    ids::{NodeId, ServiceId},
    level::Level,
};

impl State {
    /// Returns whether any service has another priority than 0.
    #[must_use]
    pub fn has_priorities(&self) -> bool {
        !self.priorities.is_empty()
    }

    /// Returns the effective priority of a service. A service inherits the highest priority of the services
    /// in its stack that need it (by a required dependency or affinity, directly or indirectly), as long as
    /// these have unfinished tasks.
    #[must_use]
    pub fn find_priority(&self, service: &Service) -> i32 {
        let mut priority = service.priority();
        if !self.has_priorities() || self.level() < Level::INHERITED_PRIORITIES {
            return priority;
        }
        let mut seen = BTreeSet::new();
        let mut unexamined = vec![service];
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

    /// Returns whether a service has a task that is to run. For a service that is not a job, a failed task
    /// counts too, because it may be restarted.
    fn has_unfinished_task(&self, service: &Service) -> bool {
        self.tasks_of(service.id).any(|task| {
            if service.spec.mode.is_job() {
                task.is_wanted()
            } else {
                // The task was not asked to stop, and has not ended with success.
                task.desired <= DesiredState::Running && task.status.state != TaskState::Complete
            }
        })
    }

    /// Returns the number of a service's slots that find no node, because another service of its stack has
    /// preempted them. The stack's file asks for that, so a change does not wait for them.
    #[must_use]
    pub fn count_preempted_slots(&self, service: &Service) -> u32 {
        if !self.has_priorities() {
            return 0;
        }
        let is_preempted = |task: &Task| {
            let preemptor = self.find_preemptor(task).and_then(|id| self.service(id));
            task.status.state == TaskState::Pending
                && preemptor.is_some_and(|preemptor| preemptor.name.stack == service.name.stack)
        };
        let versions = service.unplaced.keys();
        let tasks = versions.flat_map(|version| self.unplaced_tasks_of(service.id, *version));
        let slots: BTreeSet<_> = tasks.filter(|task| is_preempted(task)).map(|task| task.slot).collect();
        u32::try_from(slots.len()).unwrap_or(u32::MAX)
    }

    /// Returns whether a service with a lower priority than this one may exist.
    pub fn outranks_any(&self, service: &Service) -> bool {
        // Services with priority 0 are not in the index, so one is assumed to exist.
        self.priorities.get_min().is_some_and(|(lowest, _)| self.find_priority(service) > (*lowest).min(0))
    }

    /// Returns the service that has preempted the previous task of the slot.
    pub fn find_preemptor(&self, task: &Task) -> Option<ServiceId> {
        let Some(StopReason::Preempted(by)) = self.find_last_placed(task)?.stop_reason else { return None };
        Some(by)
    }

    /// Returns the last earlier task of the slot that got a node.
    pub fn find_last_placed(&self, task: &Task) -> Option<&Task> {
        let earlier = self.slot_tasks(task.service, task.slot).take_while(|other| other.id < task.id);
        earlier.filter(|other| other.node.is_some()).last().map(|other| &**other)
    }

    /// Returns the name of a service that has preempted a task, for users.
    pub fn describe_preemptor(&self, id: ServiceId) -> String {
        self.service(id).map_or_else(|| "a removed service".to_owned(), |service| service.name.to_string())
    }

    /// Returns the tasks on a node that have not ended.
    pub fn list_live_tasks(&self, node: NodeId) -> impl Iterator<Item = &Task> {
        let ids = self.find_load(node).into_iter().flat_map(|load| &load.tasks);
        ids.filter_map(move |id| self.task(*id)).map(|task| &**task)
    }

    /// Removes a task from a copy of its node's load.
    pub fn release_capacity(&self, load: &mut NodeLoad, task: &Task) {
        if let Some(template) = self.template_of(task) {
            load.remove_task(task.id, task.service, template);
        }
    }
}
