//! Finds out why the cluster stops a task, so that users see the reason. The command that stops a task does
//! not name a reason. The reason is derived from the state at the time of that command, by checking the
//! possible causes in order.

use super::{Candidate, State, check_placement_rules};
use wharf_model::{
    Availability, DesiredState, NodeState, RolloutState, Service, Slot, StopReason, Task, TaskState,
};

impl State {
    /// Returns why a task gets this desired state, which is `Shutdown` or `Remove`.
    pub(super) fn find_stop_reason(&self, task: &Task, desired: DesiredState) -> StopReason {
        let Some(service) = self.service(task.service).filter(|service| !service.removing) else {
            return StopReason::ServiceRemoved;
        };
        let node = task.node.and_then(|node| self.node(node));
        let is_node_lost = match node {
            Some(node) => task.lost || node.status.state == NodeState::Down,
            // The task's node has left the cluster, unless the task never had one.
            None => task.node.is_some(),
        };
        if is_node_lost {
            return StopReason::NodeLost;
        }
        if self.is_stopped(service) {
            return StopReason::ServiceStopped;
        }
        if node.is_some_and(|node| node.availability == Availability::Drained) {
            return StopReason::NodeDrained;
        }
        // Apart from a drain, a node releases its tasks when its machine shuts down.
        if node.is_some_and(|node| node.must_release_tasks()) {
            return StopReason::NodeShutDown;
        }
        if self.is_slot_reclaimed(service, task) {
            return StopReason::Withdrawn;
        }
        if let Some(reason) = self.find_replacement_reason(service, task) {
            return reason;
        }
        // A node in trouble cannot start tasks, so those that it has not prepared yet are replaced.
        let has_trouble = node.is_some_and(|node| !node.description.trouble.is_empty());
        if has_trouble && task.status.state < TaskState::Ready {
            return StopReason::NodeTroubled;
        }
        // The tasks of a job that runs by a schedule or on request end with their run.
        if service.spec.has_runs() {
            return StopReason::RunEnded;
        }
        self.find_slot_reason(task, desired)
    }

    /// Returns which change of its service or of its volumes stops a task, if there is one.
    pub(crate) fn find_replacement_reason(&self, service: &Service, task: &Task) -> Option<StopReason> {
        self.find_change(service, task)
            .or_else(|| self.is_volume_leaving(task).then_some(StopReason::VolumeMoved))
            .or_else(|| self.is_volume_held(task).then_some(StopReason::VolumeHeld))
    }

    /// Returns why a task stops although its service, its node and its volumes give no reason.
    pub(crate) fn find_slot_reason(&self, task: &Task, desired: DesiredState) -> StopReason {
        // Only tasks that need no successor are removed together with their slot.
        if desired == DesiredState::Remove && matches!(task.slot, Slot::Replica(_)) {
            return StopReason::ScaledDown;
        }
        if self.has_ended_namespaces(task) {
            return StopReason::NamespacesLost;
        }
        let is_successor = |other: &Task| other.rebalances && other.id > task.id && other.is_wanted();
        if self.slot_tasks(task.service, task.slot).any(|other| is_successor(other)) {
            return StopReason::Rebalanced;
        }
        let mut others = self.slot_tasks(task.service, task.slot).filter(|other| other.id != task.id);
        if others.any(|other| other.is_wanted()) { StopReason::Surplus } else { StopReason::Restarted }
    }

    /// Returns whether a lost task with the same settings is about to get the slot back.
    fn is_slot_reclaimed(&self, service: &Service, task: &Task) -> bool {
        self.slot_tasks(task.service, task.slot).any(|other| {
            let node = other.node.and_then(|node| self.node(node));
            other.is_recoverable()
                && node.is_some_and(|node| node.status.state == NodeState::Ready)
                && service.has_equivalent_templates(other.template_version, task.template_version)
        })
    }

    /// Returns which change of the service replaces a task, if there is one.
    fn find_change(&self, service: &Service, task: &Task) -> Option<StopReason> {
        let current = &service.spec.template;
        let template = self.template_of(task)?;
        if !template.runs_like(current) {
            let is_rollback = service.rollout.as_ref().is_some_and(|rollout| {
                matches!(
                    rollout.state,
                    RolloutState::RollingBack | RolloutState::RollbackPaused | RolloutState::RolledBack
                )
            });
            // `restarted` counts the restarts that users have asked for.
            let is_restart =
                template.restarted != current.restarted && self.is_same_container(template, current);
            return Some(if is_rollback {
                StopReason::RolledBack
            } else if is_restart {
                StopReason::Restarted
            } else {
                StopReason::Updated
            });
        }
        let node = self.node(task.node?)?;
        let candidate = Candidate { template: current, service: service.id, slot: task.slot };
        let is_misplaced = check_placement_rules(candidate, node).is_err() || self.breaks_affinity(task);
        is_misplaced.then_some(StopReason::Misplaced)
    }

    /// Returns whether the data of a volume that a task uses moves to another node, or is already there.
    fn is_volume_leaving(&self, task: &Task) -> bool {
        let (Some(node), Some(template)) = (task.node, self.template_of(task)) else { return false };
        let service = self.service(task.service).into_iter();
        let of_image = service.flat_map(|service| service.list_task_image_volumes(task));
        let names = template.container.volume_names().chain(of_image.map(|(name, _)| &**name));
        names.filter_map(|name| self.volume(name)).any(|volume| {
            volume.moving.is_some()
                || (!volume.is_shared() && volume.data.has_home() && !volume.data.is_on(node))
        })
    }

    /// Returns whether a volume of a task is being copied or restored, for which its tasks have to stop.
    fn is_volume_held(&self, task: &Task) -> bool {
        self.volumes_of(task).iter().filter_map(|name| self.volume(name)).any(|volume| volume.hold.is_some())
            || self.has_held_path(task)
    }

    /// Returns whether a task shares namespaces with another task that has ended or is stopping.
    fn has_ended_namespaces(&self, task: &Task) -> bool {
        let mut owners = task.allocation.iter().flat_map(|allocation| allocation.namespace_owners.values());
        owners.any(|owner| {
            self.task(*owner).is_none_or(|owner| owner.is_final() || owner.desired > DesiredState::Running)
        })
    }

    /// Returns whether the previous task of the slot was stopped so that `task` can take its place.
    #[must_use]
    pub fn has_yielding_predecessor(&self, task: &Task) -> bool {
        let earlier = self.slot_tasks(task.service, task.slot).filter(|other| other.id < task.id);
        earlier.filter(|other| other.node.is_some()).last().is_some_and(|previous| {
            let is_node_gone = matches!(
                previous.stop_reason,
                Some(StopReason::NodeLost | StopReason::NodeDrained | StopReason::NodeShutDown)
            );
            let was_preempted = matches!(previous.stop_reason, Some(StopReason::Preempted(_)));
            // A task that was asked to stop before `task` existed was not stopped for it.
            previous.stopping >= task.created && !is_node_gone && !was_preempted
        })
    }

    /// Returns why a task was stopped and how it ended, for users. `message` is what its node has reported.
    #[must_use]
    pub fn explain_end(&self, task: &Task, message: &str) -> String {
        match task.stop_reason.map(|reason| self.describe_stop_reason(reason, task)) {
            Some(reason) if message.is_empty() => reason,
            Some(reason) => format!("{reason}; {message}"),
            None => message.to_owned(),
        }
    }

    fn describe_stop_reason(&self, reason: StopReason, task: &Task) -> String {
        let node = || task.node.map_or_else(String::new, |node| self.node_name(node));
        match reason {
            StopReason::Updated => "replaced by an update".to_owned(),
            StopReason::RolledBack => "replaced by a rollback".to_owned(),
            StopReason::Restarted => "replaced by a restart".to_owned(),
            StopReason::ScaledDown => "the service was scaled down".to_owned(),
            StopReason::ServiceRemoved => "the service was removed".to_owned(),
            StopReason::ServiceStopped => "the service was stopped".to_owned(),
            StopReason::NodeDrained => format!("node {} was drained", node()),
            StopReason::NodeShutDown => format!("the machine of node {} shut down", node()),
            StopReason::NodeLost => {
                format!("node {} was lost, and another task has replaced this one", node())
            }
            StopReason::Misplaced => format!("node {} no longer meets the placement rules", node()),
            StopReason::VolumeMoved => format!("its volume was moved away from node {}", node()),
            StopReason::VolumeHeld => "its volume was copied or restored".to_owned(),
            StopReason::NamespacesLost => "the task whose namespaces it used has stopped".to_owned(),
            StopReason::Preempted(by) => {
                format!("displaced by {}, which has a higher priority", self.describe_preemptor(by))
            }
            StopReason::Rebalanced => format!("a rebalancing has moved it away from node {}", node()),
            StopReason::Surplus => "another task has its slot".to_owned(),
            StopReason::Withdrawn => "the lost node has returned, and the previous task continues".to_owned(),
            StopReason::NodeTroubled => format!("node {} could not start tasks", node()),
            StopReason::RunEnded => "its run was replaced, or no longer needs it".to_owned(),
        }
    }
}
