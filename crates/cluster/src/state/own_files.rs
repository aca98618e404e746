//! Decides which tasks continue with the files that an earlier task has written to its root filesystem.
//!
//! Docker restarts the same container, which keeps these files. Here a restart is a new task, which takes
//! them over if its settings and its node are the same. Nothing of this is stored: the scheduler and
//! the assignments of agents use it.

use super::{Candidate, State};
use crate::{
    level::Level,
    model::{DesiredState, Node, StopReason, Task, TroubleCause},
};

impl Task {
    /// Returns whether the task was stopped because a user has restarted it or its service.
    #[must_use]
    pub fn ends_by_restart(&self) -> bool {
        self.stop_reason == Some(StopReason::Restarted) && !self.status.hindrances.ended_with_machine
    }
}

impl State {
    /// Returns whether a task has yet to start, and a user has restarted its service since the last task of
    /// its slot was created. That task may have ended long before.
    #[must_use]
    pub fn begins_by_restart(&self, task: &Task) -> bool {
        let previous = self.find_restarted_task(task).and_then(|last| self.template_of(last));
        let templates = previous.zip(self.template_of(task));
        !task.status.has_started() && templates.is_some_and(|(old, new)| old.restarted != new.restarted)
    }

    /// Returns whether a task's root filesystem stays when it ends, because a restart may need it.
    #[must_use]
    pub fn keeps_files(&self, task: &Task) -> bool {
        let Some(service) = self.service(task.service) else { return false };
        if service.is_run() || service.spec.mode.is_job() || !self.follows_compose(service) {
            return false;
        }
        if task.desired <= DesiredState::Running && !task.is_final() {
            return true;
        }
        let may_be_restarted = matches!(
            task.stop_reason,
            None | Some(
                StopReason::Restarted
                    | StopReason::NodeDrained
                    | StopReason::NodeShutDown
                    | StopReason::NodeLost
                    | StopReason::NodeTroubled
                    | StopReason::Misplaced
                    | StopReason::Preempted(_)
                    | StopReason::VolumeMoved
                    | StopReason::VolumeHeld
                    | StopReason::NamespacesLost
                    | StopReason::ServiceStopped
            )
        );
        let has_taken_over =
            |other: &Task| other.id > task.id && other.is_wanted() && other.status.has_started();
        // Adopted files are data, so they pass to any successor with the same settings.
        (service.spec.has_adopted_files() || may_be_restarted)
            && task.desired != DesiredState::Remove
            && !self.slot_tasks(task.service, task.slot).any(|other| has_taken_over(other))
    }

    /// Returns the task that `task` restarts: the last one that has run in its slot, if that has the same
    /// settings and keeps its files.
    pub(crate) fn find_restarted_task(&self, task: &Task) -> Option<&Task> {
        self.find_last_started(task).filter(|last| self.can_pass_files(last, task))
    }

    /// Returns the earlier tasks on the node of `task` whose files it takes over, the oldest first. Besides
    /// the task that it restarts, these are the later attempts that have not started, because one of them may
    /// have taken the files already.
    #[must_use]
    pub fn list_predecessors(&self, task: &Task) -> Vec<&Task> {
        if !task.is_wanted() || task.status.has_started() {
            return Vec::new();
        }
        let last = self.find_last_started(task).map(|last| last.id);
        let may_have_files =
            |other: &Task| Some(other.id) == last || (Some(other.id) > last && !other.status.has_started());
        self.list_earlier_tasks(task)
            .into_iter()
            .filter(|other| {
                other.node == task.node && may_have_files(other) && self.can_pass_files(other, task)
            })
            .collect()
    }

    /// Returns whether a node with a full disk takes a task all the same, because a user restarts the
    /// slot or its service, and no other node takes tasks. The end of the previous task deletes its files,
    /// which may be what fills the disk.
    pub(crate) fn restarts_despite_full_disk(&self, candidate: Candidate<'_>, node: &Node) -> bool {
        if self.level() < Level::RESTARTS_DESPITE_FULL_DISK
            || node.description.trouble_cause != Some(TroubleCause::Disk)
        {
            return false;
        }
        let tasks = self.slot_tasks(candidate.service, candidate.slot);
        let Some(last) = tasks.filter(|task| task.status.has_started()).max_by_key(|task| task.id) else {
            return false;
        };
        let Some(previous) = self.template_of(last) else { return false };
        // A task that is still wanted has not failed, so only a user can ask for its successor.
        let is_requested = last.is_wanted()
            || last.stop_reason == Some(StopReason::Restarted)
            || previous.restarted != candidate.template.restarted;
        let is_restarted = is_requested && self.is_same_container(previous, candidate.template);
        last.node == Some(node.id) && is_restarted && !self.nodes().any(|other| other.is_schedulable())
    }

    fn list_earlier_tasks(&self, task: &Task) -> Vec<&Task> {
        let tasks = self.slot_tasks(task.service, task.slot).map(|other| &**other);
        tasks.filter(|other| other.id < task.id).collect()
    }

    /// Returns the earlier task of the slot that has run last. That need not be the newest: an update can
    /// fail while the old task continues, and a lost task can get its slot back.
    fn find_last_started(&self, task: &Task) -> Option<&Task> {
        let earlier = self.list_earlier_tasks(task).into_iter();
        earlier
            .filter(|other| other.status.has_started() && !other.has_yielded_slot())
            .max_by_key(|other| (!other.is_final() && !other.lost, other.status.since, other.id))
    }

    fn can_pass_files(&self, from: &Task, to: &Task) -> bool {
        let is_restart = || match (self.template_of(from), self.template_of(to)) {
            (Some(old), Some(new)) => self.passes_files(old, new),
            _ => false,
        };
        self.keeps_files(from) && (from.template_version == to.template_version || is_restart())
    }
}
