//! Decides whether a task may run beside other tasks, by the rules of older feature levels.
//! `state/slot_claims.rs` has the present rule.

use crate::state::{SlotClaim, State};
use std::sync::Arc;
use wharf_model::{
    Order, Service, Slot, Task,
    ids::{ServiceId, TaskId},
    level::Level,
    planted_bugs::{self, Bug},
};

impl State {
    /// Returns the task that must end before the task of `claim` may run. Of the services with other names,
    /// it waits only for those that are being removed and have one of its project volumes.
    pub(crate) fn find_blocking_task_below_level_9(
        &self,
        service: &Service,
        claim: &SlotClaim,
    ) -> Option<&Arc<Task>> {
        let in_same_slot = self.slot_tasks(service.id, claim.slot).find(|task| {
            self.blocks(service, task, claim)
                || (self.level() < Level::EXCLUSIVE_DATA
                    && self.blocks_below_level_4(service, task, claim.id))
        });
        if in_same_slot.is_some() || !service.writes_data(claim.template_version) {
            return in_same_slot;
        }
        let in_stack = service.has_project_volumes().then(|| self.removing_services_in(&service.name.stack));
        let sharing = in_stack.into_iter().flatten().filter(|removed| removed.shares_directory(service));
        let mut removed = self.removing_services_named(&service.name).chain(sharing);
        removed.find_map(|removed| self.find_remaining_writer(removed, claim))
    }

    /// Returns whether a slot has a task that prevents another task from running, by the rule that applies
    /// below feature level 4. `except` is the task that is to run, if it exists already.
    pub(crate) fn is_occupied(&self, service: ServiceId, slot: Slot, except: Option<TaskId>) -> bool {
        let Some(service) = self.service(service) else { return false };
        let mut tasks = self.slot_tasks(service.id, slot);
        // Tests activate this bug to prove that the simulation detects it.
        !planted_bugs::is_active(Bug::SlotShared)
            && tasks.any(|task| self.blocks_below_level_4(service, task, except))
    }

    /// Returns whether `task` prevents another task of its slot from running, by the rule that applies below
    /// feature level 4. Every task does, except:
    ///
    /// * the task `except` itself
    /// * tasks that have ended, or whose node is down
    /// * with start-first updates, tasks that have not been told to stop
    fn blocks_below_level_4(&self, service: &Service, task: &Task, except: Option<TaskId>) -> bool {
        let starts_first = service.active_update_config().order == Order::StartFirst;
        let is_live = !task.is_final() && task.node.is_none_or(|node| !self.is_down(node));
        is_live && except != Some(task.id) && !(starts_first && task.is_wanted())
    }
}
