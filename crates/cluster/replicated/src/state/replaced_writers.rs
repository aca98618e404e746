//! Finds the task that a task replaces under another name: that of a renamed service, of a stack that had
//! another name, or of a service that hands its volume over.
//!
//! The rule follows the data. A task waits for each writer that *leaves* its data for good. It does not wait
//! for a writer beside which its own slot has run, because these two share the data on purpose.

use super::{State, dependency};
use std::{collections::BTreeSet, ops::Range, sync::Arc};
use wharf_model::{
    ContainerSpec, DataId, DataMount, DesiredState, Mode, Service, Slot, Task, TaskState,
    ids::{ServiceId, Timestamp},
};

/// Returns the time in which a task has run, by the controllers' clock, as far as the state still tells.
fn find_run_time(task: &Task) -> Option<Range<Timestamp>> {
    let status = &task.status;
    let start = status.running.or((status.state == TaskState::Starting).then_some(status.since))?;
    Some(start..if task.is_final() { status.since } else { Timestamp(u64::MAX) })
}

fn list_writable(mounts: Vec<DataMount>) -> Vec<DataId> {
    mounts.into_iter().filter(|mount| mount.is_writable).map(|mount| mount.data).collect()
}

impl State {
    /// Records whether a service has templates with different mounts. Only such a service can leave data
    /// while it stays, so the start of a task need not visit the whole stack.
    pub(super) fn index_remounts(&mut self, id: ServiceId) {
        let Some(service) = self.services.get(&id) else { return };
        let key = (service.name.stack.clone(), id);
        let mounts = &service.spec.template.container.mounts;
        if service.templates.values().any(|template| template.spec.container.mounts != *mounts) {
            self.remounted_services.insert(key);
        } else {
            self.remounted_services.remove(&key);
        }
    }

    /// Returns a task of another slot that must end before a task of `service` with `container` starts in
    /// `slot`. `may_share` tells whether the two can get the same copy of their data.
    pub(super) fn find_replaced_writer(
        &self,
        (service, container): (&Service, &ContainerSpec),
        slot: Slot,
        may_share: impl Fn(&Service, &Task) -> bool,
    ) -> Option<&Arc<Task>> {
        let removed = self.removing_services.iter().filter_map(|(_, id)| self.service(*id));
        // Several replicas share their data on purpose. A single one can come back in another slot.
        let is_single = service.spec.mode == Mode::Replicated { replicas: 1 };
        let itself = self.service(service.id).filter(|own| is_single && !own.removing);
        let stack = &service.name.stack;
        let of_stack = (stack.clone(), ServiceId(0))..=(stack.clone(), ServiceId(u64::MAX));
        let remounted = self.remounted_services.range(of_stack).filter_map(|(_, id)| self.service(*id));
        let staying = remounted
            .filter(|other| other.id != service.id && other.rollout.is_some() && other.may_leave_data());
        let mut own_data = None;
        for other in removed.chain(itself).chain(staying) {
            for task in self.tasks_of(other.id) {
                // A task that is only prepared does not start before its desired state changes.
                let may_write = !task.is_final()
                    && task.desired != DesiredState::Ready
                    && other.writes_data(task.template_version);
                let is_elsewhere = matches!(slot, Slot::Node(node) if task.node != Some(node));
                if !may_write
                    || (other.id, task.slot) == (service.id, slot)
                    || (is_elsewhere && !self.writes_shared_data(task))
                {
                    continue;
                }
                let own = own_data.get_or_insert_with(|| {
                    list_writable(self.list_data_mounts(&service.name, container, slot))
                });
                let is_replaced = |data: &DataId| self.is_replaced_on((other, task), data, (service, slot));
                if own.iter().any(is_replaced) && may_share(other, task) {
                    return Some(task);
                }
            }
        }
        None
    }

    /// Returns whether `task` hands data over to a service that its own service is waiting for. It then has
    /// to stop before its successor can be placed, or the two services would wait for each other.
    pub fn blocks_own_dependency(&self, task: &Task) -> bool {
        let Some(service) = self.service(task.service) else { return false };
        if service.spec.depends_on.is_empty()
            || !service.may_leave_data()
            || dependency::find_unmet(self, service).is_none()
        {
            return false;
        }
        let is_needed = |other: &&Arc<Service>| {
            !other.removing
                && other.spec.mode != Mode::Replicated { replicas: 0 }
                && self.is_needed_by(other, service.id)
                && !dependency::has_finished(self, other)
        };
        self.services_of(&service.name.stack).filter(is_needed).any(|other| {
            // Its tasks may not exist yet.
            let first = match task.node {
                Some(node) if other.spec.mode.is_global() => Slot::Node(node),
                _ => Slot::Replica(1),
            };
            let slots = BTreeSet::from_iter(self.tasks_of(other.id).map(|found| found.slot).chain([first]));
            slots.into_iter().any(|slot| {
                let mounts = self.list_data_mounts(&other.name, &other.spec.template.container, slot);
                list_writable(mounts)
                    .iter()
                    .any(|data| self.is_replaced_on((service, task), data, (other, slot)))
            })
        })
    }

    /// Returns whether a slot of `waiting` takes `data` over from `task`.
    fn is_replaced_on(
        &self,
        (service, task): (&Service, &Task),
        data: &DataId,
        (waiting, slot): (&Service, Slot),
    ) -> bool {
        self.writes_to(task, data)
            && self.is_leaving_data((service, task), data, waiting)
            && !self.has_run_beside((waiting.id, slot), task, data)
    }

    fn writes_to(&self, task: &Task, data: &DataId) -> bool {
        list_writable(self.list_task_data(task)).iter().any(|other| self.is_same_data(other, data))
    }

    /// Returns whether `task` is the last one of its slot with `data`.
    fn is_leaving_data(&self, (service, task): (&Service, &Task), data: &DataId, waiting: &Service) -> bool {
        if service.removing || task.desired == DesiredState::Remove {
            return true;
        }
        if service.id == waiting.id {
            return task.desired > DesiredState::Running && matches!(task.slot, Slot::Node(_));
        }
        let next = self.list_data_mounts(&service.name, &service.spec.template.container, task.slot);
        let continues = task.template_version == service.template_version
            || list_writable(next).iter().any(|other| self.is_same_data(other, data));
        !continues
    }

    /// Returns whether the service `dependent` depends on `service`, also through other services.
    fn is_needed_by(&self, service: &Service, dependent: ServiceId) -> bool {
        let mut seen = BTreeSet::new();
        let mut open = vec![service.name.clone()];
        while let Some(name) = open.pop() {
            let found = self.dependents_of(&name).filter(|other| seen.insert(other.id));
            open.extend(found.map(|other| other.name.clone()));
        }
        seen.contains(&dependent)
    }

    /// Returns whether a slot and that of `other` have had `data` at the same time.
    fn has_run_beside(&self, (service, slot): (ServiceId, Slot), other: &Task, data: &DataId) -> bool {
        let list_times = |service, slot| {
            let writers = self.slot_tasks(service, slot).filter(|task| self.writes_to(task, data));
            Vec::from_iter(writers.filter_map(|task| find_run_time(task)))
        };
        let others = list_times(other.service, other.slot);
        let overlaps =
            |own: &Range<Timestamp>| others.iter().any(|time| own.start < time.end && time.start < own.end);
        list_times(service, slot).iter().any(overlaps)
    }
}
