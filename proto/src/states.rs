//! Typed accessors for the messages of tasks, services, nodes and other objects. Most of them parse a state
//! that the message contains as text.
//!
//! A state that only a newer controller knows is `None`. The message keeps its text, so that clients can
//! still show it.

use crate::v1;
use std::collections::BTreeSet;
use wharf_model::{
    Activity, Availability, ContainerHealth, ContainerPhase, DesiredState, ExecutionState, NodeState,
    Progress, ReleaseOrigin, ReleaseOutcome, RolloutState, TaskState, keywords::Keyword,
};

impl v1::Task {
    /// Returns the state of the task.
    #[must_use]
    pub fn state(&self) -> Option<TaskState> {
        TaskState::from_keyword(&self.state)
    }

    /// Returns the desired state of the task.
    #[must_use]
    pub fn desired(&self) -> Option<DesiredState> {
        DesiredState::from_keyword(&self.desired)
    }

    /// Returns the state of the task's node. It is also `None` for a task without a node.
    #[must_use]
    pub fn node_state(&self) -> Option<NodeState> {
        NodeState::from_keyword(&self.node_state)
    }

    /// Returns whether the task's state is `starting` or `running`.
    #[must_use]
    pub fn is_starting_or_running(&self) -> bool {
        matches!(self.state(), Some(TaskState::Starting | TaskState::Running))
    }

    /// Returns whether the task was last reported as starting or running by a node that no longer reports. It
    /// may have ended, so no client shows it as running.
    #[must_use]
    pub fn is_out_of_reach(&self) -> bool {
        self.is_starting_or_running()
            && matches!(self.node_state(), Some(NodeState::Down | NodeState::Unknown))
    }

    /// Returns whether the task is starting or running, on a node that still reports.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.is_starting_or_running() && !self.is_out_of_reach()
    }

    /// Returns whether the task is starting, and has failed its health check at least once.
    #[must_use]
    pub fn fails_first_checks(&self) -> bool {
        self.unhealthy_start || (self.state() == Some(TaskState::Starting) && self.failed_first_check)
    }

    /// Returns whether the controllers want the task to end.
    #[must_use]
    pub fn must_stop(&self) -> bool {
        matches!(self.desired(), Some(DesiredState::Shutdown | DesiredState::Remove))
    }
}

impl v1::ContainerState {
    /// Returns the phase of the standalone container.
    #[must_use]
    pub fn phase(&self) -> Option<ContainerPhase> {
        ContainerPhase::from_keyword(&self.phase)
    }

    /// Returns the result of its health check. It is also `None` for a container without one.
    #[must_use]
    pub fn health(&self) -> Option<ContainerHealth> {
        ContainerHealth::from_keyword(&self.health)
    }
}

impl v1::Release {
    /// Returns the way in which the release was made.
    #[must_use]
    pub fn origin(&self) -> Option<ReleaseOrigin> {
        ReleaseOrigin::from_keyword(&self.origin)
    }

    /// Returns the leader's verdict on the release.
    #[must_use]
    pub fn outcome(&self) -> Option<ReleaseOutcome> {
        ReleaseOutcome::from_keyword(&self.outcome)
    }

    /// Returns the one of `releases` that has superseded this one in a selected service, with that change.
    /// A restart does not count, because it keeps all settings.
    pub fn find_successor<'a>(
        &self,
        releases: &'a [v1::Release],
        is_selected: impl Fn(&str) -> bool,
    ) -> Option<(&'a v1::Release, &'a v1::ReleaseService)> {
        if self.outcome() != Some(ReleaseOutcome::Superseded) {
            return None;
        }
        let replaced = self.services.iter().filter(|change| change.superseded && is_selected(&change.name));
        let replaced = BTreeSet::from_iter(replaced.map(|change| &change.name));
        let later = releases.iter().filter(|later| later.number > self.number);
        later.filter(|later| later.origin() != Some(ReleaseOrigin::Restart)).find_map(|later| {
            let mut changes = later.services.iter().filter(|change| change.action != "configure");
            Some((later, changes.find(|change| replaced.contains(&change.name))?))
        })
    }
}

impl v1::ReleaseService {
    /// Returns the progress of the service in its release.
    #[must_use]
    pub fn progress(&self) -> Option<Progress> {
        Progress::from_keyword(&self.progress)
    }
}

impl v1::Rollout {
    /// Returns the state of the rollout.
    #[must_use]
    pub fn state(&self) -> Option<RolloutState> {
        RolloutState::from_keyword(&self.state)
    }
}

impl v1::Service {
    /// Returns whether the service is stopped, asleep, waking or running. It is `None` in a state that only a
    /// newer controller knows.
    #[must_use]
    pub fn activity(&self) -> Option<Activity> {
        Activity::from_keyword(&self.activity)
    }

    /// Returns whether the service is a job (`replicated-job` or `global-job`), whose tasks run to
    /// completion.
    #[must_use]
    pub fn is_job(&self) -> bool {
        self.mode.ends_with("-job")
    }

    /// Returns whether a version of the template is the current one, or differs from it only in its
    /// placement. Returns false for an earlier version that is no longer in the history.
    #[must_use]
    pub fn is_equivalent_version(&self, version: u64) -> bool {
        let without_placement = |version: u64| {
            let entry = self.history.iter().find(|entry| entry.version == version)?;
            Some(v1::TaskTemplate { placement: None, ..entry.template.clone()? })
        };
        if version == self.template {
            return true;
        }
        let Some(earlier) = without_placement(version) else { return false };
        without_placement(self.template) == Some(earlier)
    }

    /// Returns whether the last rollout only replaces the tasks, so that an undo would change nothing.
    #[must_use]
    pub fn is_rollout_restart(&self) -> bool {
        let find =
            |version: u64| self.history.iter().find(|entry| entry.version == version)?.template.as_ref();
        let templates = self.rollout.as_ref().and_then(|rollout| find(rollout.from).zip(find(self.template)));
        templates.is_some_and(|(earlier, present)| {
            let (restarted, recreated) = (present.restarted, present.recreated);
            // Templates can also look equal because their values are hidden from the reader.
            earlier != present && *present == v1::TaskTemplate { restarted, recreated, ..earlier.clone() }
        })
    }

    /// Returns the names of a job's parameters: the environment variables that a user sets for each run. The
    /// list is empty for other services.
    #[must_use]
    pub fn parameters(&self) -> &[String] {
        self.spec.as_ref().map(|spec| spec.parameters.as_slice()).unwrap_or_default()
    }

    /// Returns whether the service is a job with a schedule or with parameters.
    #[must_use]
    pub fn has_runs(&self) -> bool {
        self.schedule().is_some() || !self.parameters().is_empty()
    }

    /// Returns the schedule, if the service is a job that has one.
    #[must_use]
    pub fn schedule(&self) -> Option<&v1::Schedule> {
        self.spec.as_ref()?.schedule.as_ref()
    }
}

impl v1::JobRun {
    /// Returns the id of the run's last task, whose log explains the result, or an empty text if no task is
    /// left.
    #[must_use]
    pub fn find_task_with_log(&self) -> &str {
        self.last_task.as_deref().unwrap_or_default()
    }

    /// Returns the state of the run.
    #[must_use]
    pub fn state(&self) -> Option<ExecutionState> {
        ExecutionState::from_keyword(&self.state)
    }
}

impl v1::Node {
    /// Returns the state of the node.
    #[must_use]
    pub fn state(&self) -> Option<NodeState> {
        NodeState::from_keyword(&self.state)
    }

    /// Returns the availability of the node.
    #[must_use]
    pub fn availability(&self) -> Option<Availability> {
        Availability::from_keyword(&self.availability)
    }
}

impl v1::NodeDescription {
    /// Returns whether the agent has feature level 9 or higher. Those of level 9 report no level, but are the
    /// first that keep restore points.
    #[must_use]
    pub fn has_compatible_agent(&self) -> bool {
        self.keeps_points
    }
}

impl v1::VolumeHome {
    /// Returns the state of the node. It is also `None` if the node has left the cluster.
    #[must_use]
    pub fn state(&self) -> Option<NodeState> {
        NodeState::from_keyword(&self.state)
    }
}
