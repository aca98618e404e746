//! Decides which tasks continue with the files that an earlier task has written to its root filesystem.
//!
//! Docker restarts the same container, which keeps these files. Here a restart is a new task, which takes
//! them over if its settings and its node are the same. Nothing of this is stored: the scheduler and
//! the assignments of agents use it.
//!
//! No replacement that the cluster starts by itself deletes them. Jobs are the exception: their files end
//! with each attempt, as they do with their success.

use super::{Candidate, State};
use wharf_model::{
    DesiredState, Node, ReleaseOrigin, Service, StopReason, Task, TaskState, TroubleCause, level::Level,
};

impl State {
    /// Returns whether a task has yet to start, and deletes the files that it takes over if they fill the
    /// disk. The last task of its slot may have ended long before.
    #[must_use]
    pub fn frees_disk_at_start(&self, task: &Task) -> bool {
        !task.status.has_started()
            && self.find_restarted_task(task).is_some_and(|last| self.may_lose_files_to_full_disk(last))
    }

    /// Returns whether the files of a task are deleted at its end if they fill the disk.
    #[must_use]
    pub fn frees_disk_at_end(&self, task: &Task) -> bool {
        task.ends_by_restart() && self.may_lose_files_to_full_disk(task)
    }

    /// Returns whether a user has restarted the service of a task whose node has a full disk. The controller
    /// has asked for consent then. The restart of a task or of a dependency is none.
    fn may_lose_files_to_full_disk(&self, task: &Task) -> bool {
        let Some(service) = self.service(task.service) else { return false };
        let Some(template) = self.template_of(task) else { return false };
        let current = &service.spec.template;
        let is_restart = |origin: ReleaseOrigin| {
            // A restart that brings the contents of replaced secrets or configs is a change of the service.
            origin == ReleaseOrigin::Restart
                || (origin == ReleaseOrigin::Service
                    && !template.has_same_settings(current)
                    && self.is_same_container(template, current))
        };
        let stack = self.stack(&service.name.stack);
        let mut changes = stack.into_iter().flat_map(|stack| stack.list_changes(&service.name.service));
        template.restarted != current.restarted
            && self.has_full_disk(task)
            && changes.find(|(_, change)| change.replaces_tasks).is_some_and(|(release, _)| {
                let mut dependencies = service.spec.depends_on.iter();
                is_restart(release.origin)
                    && !dependencies
                        .any(|(name, needed)| needed.restart && release.services.contains_key(name))
            })
    }

    /// Returns whether a change, which leads to the state `after`, counts as a restart that may delete the
    /// files of a task of `service`. A forced update does if it brings the contents of replaced secrets.
    #[must_use]
    pub fn frees_disk_by_change(&self, service: &Service, after: &State) -> bool {
        self.tasks_of(service.id).any(|task| {
            self.keeps_files(task)
                && after.may_lose_files_to_full_disk(task)
                && !self.may_lose_files_to_full_disk(task)
        })
    }

    /// Returns a task whose files a restart of `service` would delete if they fill the disk of its node.
    #[must_use]
    pub fn find_files_on_full_disk(&self, service: &Service) -> Option<&Task> {
        let mut tasks = self.tasks_of(service.id).map(|task| &**task);
        tasks.find(|task| task.status.has_started() && self.has_full_disk(task) && self.keeps_files(task))
    }

    fn has_full_disk(&self, task: &Task) -> bool {
        let node = task.node.and_then(|node| self.node(node));
        node.is_some_and(|node| node.description.trouble_cause == Some(TroubleCause::Disk))
    }

    /// Returns whether a task was removed to let its service sleep, and stays until another one has started
    /// with its files.
    pub fn sleeps_with_files(&self, service: &Service, task: &Task) -> bool {
        let has_taken_over = |other: &Task| {
            other.status.has_started()
                && (other.is_wanted() || (other.slot == task.slot && other.id > task.id))
        };
        task.desired == DesiredState::Remove
            && service.spec.can_sleep()
            && !service.removing
            && task.status.has_started()
            && task.status.state != TaskState::Orphaned
            && !self.tasks_of(service.id).any(|other| has_taken_over(other))
    }

    /// Returns whether a task's root filesystem stays when it ends, because a restart may need it.
    #[must_use]
    pub fn keeps_files(&self, task: &Task) -> bool {
        let Some(service) = self.service(task.service) else { return false };
        if service.is_run() || service.spec.mode.is_job() {
            return false;
        }
        if task.desired <= DesiredState::Running && !task.is_final() {
            return true;
        }
        if task.desired == DesiredState::Remove {
            return self.sleeps_with_files(service, task);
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
            && !self.slot_tasks(task.service, task.slot).any(|other| has_taken_over(other))
    }

    /// Returns the task that `task` restarts: the last one that has run in its slot, if that has the same
    /// settings and keeps its files.
    pub fn find_restarted_task(&self, task: &Task) -> Option<&Task> {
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
    /// slot or its service, and no other node takes tasks. The restart of a service may delete the files
    /// that fill the disk.
    pub fn restarts_despite_full_disk(&self, candidate: Candidate<'_>, node: &Node) -> bool {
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
        // Users of Swarm expect a new container from `docker service update --force`.
        let follows_compose =
            || self.service(to.service).is_some_and(|service| self.follows_compose(service));
        let is_restart = || match (self.template_of(from), self.template_of(to)) {
            (Some(old), Some(new)) => {
                self.passes_files(old, new) && (old.restarted == new.restarted || follows_compose())
            }
            _ => false,
        };
        self.keeps_files(from) && (from.template_version == to.template_version || is_restart())
    }
}
