//! Starts the program of an ended task again while no controller answers. [`crate::tasks::local_restart`]
//! applies the restart policy.
//!
//! The controllers must never see a task that leaves a final state. So the report of the task's end is held
//! back during the restart. If a controller answers before the program runs again, the restart is given up,
//! the end is reported, and the controllers decide.

use wharf_model::{ContainerSpec, DesiredState, TaskState, ids::Timestamp};

use super::runner::Runner;
use crate::tasks::next_step::{Observed, ObservedContainer};
use crate::tasks::task::{Status, TaskAssignment, now};

impl Runner {
    /// Waits until the program of an ended task may start again without controllers, and then resets the
    /// runner for that start.
    ///
    /// Returns true if the runner has to decide on its next step again: the restart begins, or the session or
    /// the assignment has changed. Returns false if only the controllers can replace the task.
    pub(super) async fn restart_without_controllers(&mut self) -> bool {
        let Some(task) = self.assignment.borrow().task.clone() else { return false };
        let Some((status, start_at)) = self.find_local_start(&task) else { return false };
        let worker = self.worker.clone();
        if worker.is_connected() {
            // `wait_until_stored` returns in two cases. If the controllers have stored the task's end, they
            // replace the task. If the session has ended first, they may not know of the end, so the runner
            // tries again.
            let reports = worker.reports();
            tokio::select! {
                () = reports.wait_until_stored(self.id) => return !worker.is_connected(),
                _ = self.assignment.changed() => return true,
            }
        }
        // Wait for the timeout of the controllers, and then for the delay of the restart policy.
        tokio::select! {
            () = worker.wait_until_connected() => return true,
            () = worker.wait_for_shutdown() => return false,
            _ = self.assignment.changed() => return true,
            () = async {
                worker.wait_until_controllers_are_missing().await;
                tokio::time::sleep(start_at.duration_since(now())).await;
            } => {}
        }
        // A controller that has received the end without acknowledging it may have created a successor. With
        // local volumes only, a restart is still safe: a successor that uses them is on this node, which
        // never runs both tasks at the same time. Volumes on other machines could get two writers, so
        // `hold_back` refuses then.
        // After a reboot, `prepare_start_by_itself` admits only tasks with local data.
        let has_only_local_data =
            !worker.is_confirmed() || (task.volume_options.is_empty() && task.plugin_volumes.is_empty());
        if !Box::pin(worker.prepare_start_by_itself(&task)).await
            || !worker.reports().hold_back(self.id, has_only_local_data)
        {
            // The restart is refused. The runner only has something new to decide if a session has begun.
            return worker.is_connected();
        }
        tracing::info!(task = %self.id, name = task.name, "no controller answers: starting an ended task again");
        self.local_restarts.record(now(), status.at);
        self.is_restarting = true;
        self.exit = None;
        self.started = None;
        self.failure = None;
        self.end_message.clear();
        // From this state, the next steps prepare and start the task.
        self.observed = Observed { state: Some(TaskState::Accepted), ..Observed::EMPTY };
        true
    }

    /// Returns the status of an ended task, and when it may start again without controllers. Returns `None`
    /// if it may not.
    fn find_local_start(&self, task: &TaskAssignment) -> Option<(Status, Timestamp)> {
        let policy = task.restart.as_ref()?;
        if task.desired != DesiredState::Running || task.moving.is_some() {
            return None;
        }
        let status = self.worker.status(self.id)?;
        // The controllers may have given up a task that had ended before the reboot.
        if !self.worker.is_confirmed()
            && !status.hindrances.ended_with_machine
            && !self.has_run_since_reboot()
        {
            return None;
        }
        let is_server = status.exposed_port.is_some()
            && task.container.as_ref().is_ok_and(ContainerSpec::runs_command_of_image);
        let was_stopped = status.unhealthy || status.node_trouble || status.hindrances.ended_with_machine;
        if task.runs_once && self.exit.is_some() && !is_server && !was_stopped {
            return None;
        }
        let run_time = match &self.exit {
            Some(exit) => exit.finished_at.duration_since(exit.started_at).unwrap_or_default(),
            None => std::time::Duration::ZERO,
        };
        let start_at = self.local_restarts.find_next_start(policy, status.state, status.at, run_time)?;
        self.worker.may_start_by_itself(task).then_some((status, start_at))
    }

    fn has_run_since_reboot(&self) -> bool {
        self.exit.is_some() || self.local_restarts.has_restarted()
    }

    /// Gives up a restart that has not started the program yet, because a controller answers again.
    pub(super) fn cancel_restart_if_connected(&mut self) {
        if self.is_restarting
            && self.observed.container == ObservedContainer::None
            && self.worker.is_connected()
        {
            self.is_restarting = false;
            // Return to the task's final state, and send the report that was held back.
            self.observed.state = self.worker.status(self.id).map(|status| status.state);
            self.worker.reports().release(self.id);
        }
    }

    /// Makes the task reachable by its names again, if its program had ended and runs again.
    pub(super) async fn announce(&self) {
        if self.observed.state == Some(TaskState::Running)
            && let Err(error) = self.worker.components.network.announce(self.id).await
        {
            tracing::warn!(task = %self.id, %error, "cannot make a restarted task reachable; the network retries");
        }
    }
}
