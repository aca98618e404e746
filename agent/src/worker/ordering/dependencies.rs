//! Lets tasks start in the order of `depends_on` after a reboot. The controllers name the dependencies that
//! run on no other node, and this node sees when they run here. So the order holds if the controllers are
//! lost meanwhile. A cluster's only node has them in its stored assignment, and needs no controller.
//!
//! The wait is limited, because a service may be of use without its dependency, and Docker would start it at
//! once.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use wharf_model::TaskState;
use wharf_proto::v1::AwaitedService;

use crate::tasks::task::Status;
use crate::worker::Worker;
use crate::worker::runner::Runner;

/// Longest wait for a dependency that is not on its way.
const MAX_WAIT: Duration = Duration::from_secs(5 * 60);

/// Progress of a dependency towards its condition, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    /// It has no task here, or one that has not started, has ended or is unhealthy.
    Absent,
    /// Its health check has no verdict yet, or it waits for its own dependencies. Both end by themselves.
    OnItsWay,
    Met,
}

impl Progress {
    /// Judges one task of a dependency.
    fn of(status: &Status, awaits_dependencies: bool, needs_health: bool) -> Self {
        match status.state {
            TaskState::Running => Progress::Met,
            TaskState::Starting if !needs_health => Progress::Met,
            TaskState::Starting if !status.unhealthy => Progress::OnItsWay,
            _ if awaits_dependencies => Progress::OnItsWay,
            _ => Progress::Absent,
        }
    }

    fn delays_start(self, is_overdue: bool) -> bool {
        self == Progress::OnItsWay || (self == Progress::Absent && !is_overdue)
    }
}

impl Worker {
    /// Returns the greatest progress among the tasks of a dependency.
    fn find_progress(&self, awaited: &AwaitedService) -> Progress {
        let tasks = self.tasks.lock();
        let all = tasks.iter().filter_map(|(id, entry)| {
            let is_awaited = entry.assignment.borrow().task.as_ref()?.service == awaited.name;
            // The status of a task from before the reboot may still be `Running`, but its directory is gone.
            if !is_awaited || !self.components.node_config.task_dir(*id).exists() {
                return None;
            }
            Some(Progress::of(&self.status(*id)?, entry.awaits_dependencies, awaited.needs_health))
        });
        all.max().unwrap_or(Progress::Absent)
    }
}

impl Runner {
    /// Waits until the task's dependencies run, or have had their time. Returns false if the task has to stop
    /// meanwhile.
    pub(in crate::worker) async fn wait_for_dependencies(&mut self) -> bool {
        let worker = self.worker.clone();
        let mut assignment = self.assignment.clone();
        let mut stopping = pin!(Self::wait_until_stopping(&mut assignment));
        let deadline = Instant::now() + MAX_WAIT;
        let may_start = loop {
            // Listen before the check, so that a change right after it is not missed.
            let mut changed = pin!(worker.task_changed.notified());
            changed.as_mut().enable();
            let is_overdue = Instant::now() >= deadline;
            let Some(task) = self.assignment.borrow().task.clone() else { break false };
            // A controller has returned, so the runner gives up its own restart.
            if self.is_restarting && worker.is_connected() {
                break false;
            }
            let planned = worker.list_planned_dependencies(&task);
            let mut awaited = task.awaited_services.iter().chain(&planned);
            let Some(unmet) = awaited.find(|other| worker.find_progress(other).delays_start(is_overdue))
            else {
                if is_overdue {
                    tracing::warn!(task = %self.id, name = task.name, "no longer waiting for dependencies");
                }
                break true;
            };
            // The dependency may need this permit for its own start.
            self.permit = None;
            self.set_awaits_dependencies(true);
            let goal = if unmet.needs_health { "be healthy" } else { "start" };
            self.set_message(format!("waiting for {} to {goal}", unmet.name));
            tokio::select! {
                () = changed => {}
                () = sleep_until(deadline), if !is_overdue => {}
                () = &mut stopping => break false,
            }
        };
        self.set_awaits_dependencies(false);
        may_start
    }

    fn set_awaits_dependencies(&self, awaits_dependencies: bool) {
        if let Some(entry) = self.worker.tasks.lock().get_mut(&self.id) {
            entry.awaits_dependencies = awaits_dependencies;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_dependency_on_its_way_delays_a_start_beyond_the_limit() {
        let delays = |state, unhealthy, awaits_dependencies, needs_health| {
            let status = Status { unhealthy, ..Status::new(state, "") };
            let progress = Progress::of(&status, awaits_dependencies, needs_health);
            [false, true].map(|is_overdue| progress.delays_start(is_overdue))
        };
        assert_eq!(delays(TaskState::Running, false, false, true), [false, false]);
        assert_eq!(delays(TaskState::Starting, true, false, false), [false, false]);
        assert_eq!(delays(TaskState::Starting, false, false, true), [true, true]);
        assert_eq!(delays(TaskState::Ready, false, true, false), [true, true]);
        assert_eq!(delays(TaskState::Starting, true, false, true), [true, false]);
        assert_eq!(delays(TaskState::Ready, false, false, false), [true, false]);
        assert_eq!(delays(TaskState::Failed, false, false, false), [true, false]);
    }
}
