//! Finds the task that must end before another task of the same slot may run, so that two tasks of a slot
//! never write to the same data at the same time.
//!
//! The task that is to run *claims* the slot. For example, when a database is updated, the new task of slot 1
//! is prepared but does not start until the old task of slot 1 has ended.

use super::State;
use crate::command::NewTask;
use std::sync::Arc;
use wharf_model::{
    DesiredState, MountKind, NodeState, Order, Service, Slot, Task,
    ids::{NodeId, ServiceId, TaskId},
    level::Level,
    planted_bugs::{self, Bug},
};

/// Task that is to run in a slot: what the rules about its slot need to know. It may not have been created
/// yet.
#[derive(Clone, Copy, Debug)]
pub struct SlotClaim {
    /// Id of the task; `None` if it has not been created.
    pub(crate) id: Option<TaskId>,
    service: ServiceId,
    pub(crate) slot: Slot,
    pub(crate) template_version: u64,
    /// Node of the task; `None` if the scheduler has not chosen one yet.
    node: Option<NodeId>,
}

impl SlotClaim {
    /// Describes a task that is about to be created.
    #[must_use]
    pub fn new(service: ServiceId, slot: Slot, template_version: u64) -> Self {
        SlotClaim { id: None, service, slot, template_version, node: None }
    }
}

impl From<&Task> for SlotClaim {
    fn from(task: &Task) -> Self {
        let Task { id, service, slot, template_version, node, .. } = *task;
        SlotClaim { id: Some(id), service, slot, template_version, node }
    }
}

impl From<&NewTask> for SlotClaim {
    fn from(task: &NewTask) -> Self {
        SlotClaim::new(task.service, task.slot, task.template_version)
    }
}

impl State {
    /// Returns the task that must end before the task of `claim` may run:
    ///
    /// * another task of the slot, unless the update's order is start-first
    /// * a task that may write to the same data as the task of `claim`. It belongs to the same slot, also of
    ///   a removed service with the same name, or it leaves that data (`replaced_writers`)
    ///
    /// A task whose node is down may still run, but nobody can tell when it ends. It counts only if it could
    /// write to the same data.
    #[must_use]
    pub fn find_blocking_task(&self, claim: SlotClaim) -> Option<&Arc<Task>> {
        // Tests activate this bug to prove that the simulation detects it.
        if planted_bugs::is_active(Bug::SlotShared) {
            return None;
        }
        let service = self.service(claim.service)?;
        if self.level() < Level::WRITERS_BY_DATA {
            return self.find_blocking_task_below_level_9(service, &claim);
        }
        let in_same_slot =
            self.slot_tasks(claim.service, claim.slot).find(|task| self.blocks(service, task, &claim));
        in_same_slot.or_else(|| self.find_earlier_writer(service, &claim))
    }

    /// Returns whether `task` keeps running while its successor of the template `version` starts. A paced
    /// drain starts first if updates do, even if the last rollout was a rollback with another order.
    pub fn starts_successor_first(&self, task: &Task, version: u64) -> bool {
        let Some(service) = self.service(task.service) else { return false };
        let is_paced = task.node.and_then(|node| self.node(node)).is_some_and(|node| node.is_paced());
        // A task that was started under the order `stop-first` may have a fixed address for itself.
        let has_fixed_address = || {
            let mut networks = service.spec.template.container.networks.values();
            networks.any(|network| network.address.is_some())
        };
        service.starts_successor_first(task.template_version, version)
            || (is_paced
                && service.planned_config().order == Order::StartFirst
                && !(service.writes_data(task.template_version) && service.writes_data(version))
                && !has_fixed_address())
    }

    /// Returns a task outside of the slot of `claim` that has to end first, because both write data.
    fn find_earlier_writer(&self, service: &Service, claim: &SlotClaim) -> Option<&Arc<Task>> {
        if !service.writes_data(claim.template_version) {
            return None;
        }
        // As within a slot, the names of the data do not matter here.
        let mut namesakes = self.removing_services_named(&service.name);
        namesakes.find_map(|removed| self.find_remaining_writer(removed, claim)).or_else(|| {
            let container = &service.templates.get(&claim.template_version)?.spec.container;
            let may_share = |other: &Service, task: &Task| self.may_share_data(other, task, claim);
            self.find_replaced_writer((service, container), claim.slot, may_share)
        })
    }

    /// Returns a task of a `removed` service that may still write to the data of `claim`.
    pub(crate) fn find_remaining_writer(&self, removed: &Service, claim: &SlotClaim) -> Option<&Arc<Task>> {
        self.tasks_of(removed.id).find(|task| {
            removed.writes_data(task.template_version)
                && !task.is_final()
                && self.may_share_data(removed, task, claim)
        })
    }

    /// Returns whether a task could not start on `node`, because a task on a node that is down may write to
    /// the same data.
    pub fn is_blocked_by_lost_node(&self, task: &Task, node: NodeId) -> bool {
        let blocking = self.find_blocking_task(SlotClaim { node: Some(node), ..SlotClaim::from(task) });
        blocking.and_then(|other| other.node).is_some_and(|other| self.is_down(other))
    }

    /// Returns whether `task` prevents the task of `claim`, which has the same slot, from running.
    pub(crate) fn blocks(&self, service: &Service, task: &Task, claim: &SlotClaim) -> bool {
        let has_ended = task.is_final() && !planted_bugs::is_active(Bug::TaskAwaitedInVain);
        // A task with the desired state `Ready` is only prepared, and does not start before that state
        // changes.
        if has_ended || claim.id == Some(task.id) || task.desired == DesiredState::Ready {
            return false;
        }
        if task.is_wanted() && self.starts_successor_first(task, claim.template_version) {
            return false;
        }
        if service.writes_data(task.template_version) && service.writes_data(claim.template_version) {
            return self.may_share_data(service, task, claim);
        }
        // No data is at risk, so a task on a node that is down is not waited for.
        task.node.is_none_or(|node| !self.is_down(node))
    }

    /// Returns whether `task`, which has not ended and writes data, may write to the same data as `claim`.
    ///
    /// That is always assumed unless its node is down. Then the task may still run, but its data is only at
    /// risk if `claim` may get the same node, or if the data is on a network file system.
    fn may_share_data(&self, service: &Service, task: &Task, claim: &SlotClaim) -> bool {
        let Some(node) = task.node else { return true };
        !self.is_down(node)
            || claim.node.is_none_or(|claim_node| claim_node == node)
            || self.writes_shared(service, task.template_version)
    }

    /// Returns whether a task may change data on a network file system. A node may write to a CSI volume even
    /// if its task only reads.
    #[must_use]
    pub fn writes_shared_data(&self, task: &Task) -> bool {
        let is_csi = |name: &str| self.volume(name).is_some_and(|volume| volume.csi.is_some());
        self.service(task.service).is_some_and(|service| self.writes_shared(service, task.template_version))
            || self.volumes_of(task).iter().any(|name| is_csi(name))
    }

    /// Returns whether a template version writes to a volume that several nodes can reach.
    fn writes_shared(&self, service: &Service, version: u64) -> bool {
        let Some(template) = service.templates.get(&version) else { return false };
        template.spec.container.mounts.iter().filter(|mount| mount.holds_writable_data()).any(|mount| {
            let MountKind::Volume { name: Some(name), .. } = &mount.kind else { return false };
            self.volume(name).is_some_and(|volume| volume.is_shared())
        })
    }

    /// Returns whether a node is down or has left.
    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.node(node).is_none_or(|node| node.status.state == NodeState::Down)
    }
}
