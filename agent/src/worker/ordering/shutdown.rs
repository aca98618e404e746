//! Stops the containers when the machine shuts down, within a time limit. [`Worker::shut_down`] has four
//! phases:
//!
//! 1. The node reports the shutdown, and the controllers replace its tasks. As on a drained node, they ask
//!    each task to stop, and some only when their successors run. This takes at most half of the time, and is
//!    skipped without controllers.
//! 2. The agent stops the remaining tasks itself. Services stop before the services that they depend on.
//! 3. Shortly before the deadline, it kills what still runs.
//! 4. It waits until the controllers have stored how the tasks have ended.
//!
//! The tasks' runners do the stopping. They watch the channel `stop_later`: its value is `None` before the
//! shutdown, and then contains the tasks that must not stop yet.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use wharf_model::{TaskState, ids::TaskId};

use crate::tasks::next_step::Step;
use crate::worker::Worker;
use crate::worker::runner::Runner;

/// The wait for the controllers (phase 1) takes at most the shutdown time divided by this number.
const RELEASE_DIVISOR: u32 = 2;
/// The shutdown time divided by this number is reserved for the last two phases.
const KILL_DIVISOR: u32 = 20;
/// Status message of a task that the agent has stopped because the machine shuts down. The task counts as
/// failed, whatever its exit code, as it should have continued to run.
pub(in crate::worker) const SHUTDOWN_REASON: &str = "the node was shut down";

/// A running task, with the properties that determine the order of the stops.
struct RunningTask {
    id: TaskId,
    service: String,
    depends_on: Vec<String>,
    is_standalone: bool,
}

impl Worker {
    /// Stops all containers within `time`, and starts no others.
    pub async fn shut_down(&self, time: Duration) {
        let deadline = Instant::now() + time;
        let kill_time = deadline - time / KILL_DIVISOR;
        let running_tasks = self.running_tasks();
        tracing::info!(containers = running_tasks.len(), "the machine shuts down: stopping containers");
        // The controller of a single server ends too. If it learned of the tasks' ends before, only it could
        // start their successors after the reboot.
        if self.is_single_server() {
            self.reports().withhold_all();
        }
        // From now on, nothing starts. The tasks of services wait for the controllers. Standalone containers
        // stop at once, because nothing replaces them.
        let service_tasks =
            running_tasks.iter().filter(|task| !task.is_standalone).map(|task| task.id).collect();
        self.stop_later.send_replace(Some(service_tasks));
        self.wait_for_release(time / RELEASE_DIVISOR).await;
        self.stop_in_dependency_order(kill_time).await;
        self.kill_remaining(kill_time, deadline).await;
        self.store_ends(deadline).await;
    }

    /// Stops the running tasks group by group. Each group gets an equal part of the time that is left until
    /// `kill_time`.
    async fn stop_in_dependency_order(&self, kill_time: Instant) {
        let running_tasks = self.running_tasks();
        let mut stop_later: BTreeSet<TaskId> = running_tasks.iter().map(|task| task.id).collect();
        let groups = group_by_dependency(running_tasks);
        let mut remaining_groups = u32::try_from(groups.len()).unwrap_or(u32::MAX);
        for group in groups {
            // The runners of all tasks that are not in `stop_later` stop their containers.
            stop_later.retain(|id| !group.contains(id));
            self.stop_later.send_replace(Some(stop_later.clone()));
            let ended = self.wait_until(|| group.iter().all(|id| self.has_ended(*id)).then_some(()));
            let group_timeout = kill_time.saturating_duration_since(Instant::now()) / remaining_groups;
            if timeout(group_timeout, ended).await.is_err() {
                tracing::warn!(
                    ?group_timeout,
                    "containers take long to stop: continuing with the services that they depend on"
                );
            }
            remaining_groups -= 1;
        }
        // Stop containers that were being started, too.
        self.stop_later.send_replace(Some(BTreeSet::new()));
    }

    /// Kills the containers that still run at `kill_time`, and waits for their end until `deadline`.
    async fn kill_remaining(&self, kill_time: Instant, deadline: Instant) {
        let wait_for_all = || self.wait_until(|| self.running_tasks().is_empty().then_some(()));
        if timeout_at(kill_time, wait_for_all()).await.is_err() {
            // If they were left to systemd, it would send SIGTERM, which their shims ignore, and wait another
            // 90 seconds.
            tracing::warn!("some containers did not stop in time: killing them");
            join_all(self.running_tasks().iter().map(|task| self.kill_for_shutdown(task.id))).await;
            // After a timeout, the tasks that have ended are reported all the same.
            let _ = timeout_at(deadline, wait_for_all()).await;
        }
    }

    /// Waits until the controllers have stored how the tasks have ended, at most until `deadline`. Then
    /// writes the agent's database to the disk.
    async fn store_ends(&self, deadline: Instant) {
        // Successors on other nodes may wait for these reports.
        let reports = self.reports();
        let reported = async {
            for task in reports.unstored_tasks() {
                reports.wait_until_stored(task).await;
            }
        };
        if timeout_at(deadline, reported).await.is_err() {
            tracing::warn!("the controllers have not stored how all containers have ended");
        }
        if let Err(error) = self.components.store.flush().await {
            tracing::warn!(%error, "cannot store how containers have ended");
        }
    }

    async fn kill_for_shutdown(&self, task: TaskId) {
        if let Err(error) = self.components.runtime.signal(&task.to_string(), libc::SIGKILL).await {
            tracing::warn!(%task, %error, "cannot kill a container");
        }
    }

    /// Waits up to `time` until the controllers have stopped all tasks of services. Returns early when there
    /// is no session, or if the controllers do not stop the tasks of nodes that shut down.
    async fn wait_for_release(&self, time: Duration) {
        let all_stopped =
            self.wait_until(|| self.running_tasks().iter().all(|task| task.is_standalone).then_some(()));
        tokio::select! {
            () = all_stopped => {}
            () = self.wait_until_not_releasing() => {}
            () = sleep(time) => {
                tracing::info!("the controllers have not replaced all tasks in time: stopping the others");
            }
        }
    }

    /// Returns whether the machine shuts down.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.stop_later.borrow().is_some()
    }

    /// Waits until the machine shuts down.
    pub(crate) async fn wait_for_shutdown(&self) {
        // This cannot fail, because the sender lives as long as the worker.
        let _ = self.stop_later.subscribe().wait_for(Option::is_some).await;
    }

    fn running_tasks(&self) -> Vec<RunningTask> {
        let tasks = self.tasks.lock();
        let tasks_running = tasks.iter().filter_map(|(id, entry)| {
            let status = self.components.reports.get(*id)?;
            // From `Starting` on, the container's process has been started.
            let runs = status.state >= TaskState::Starting && !status.has_ended();
            if !runs {
                return None;
            }
            let task = entry.assignment.borrow().task.clone()?;
            Some(RunningTask {
                id: *id,
                service: task.service.clone(),
                depends_on: task.depends_on.clone(),
                is_standalone: task.lifecycle().is_some(),
            })
        });
        tasks_running.collect()
    }
}

/// Groups the tasks that can stop at the same time, in the order of their stops. If `web` depends on `api`,
/// and `api` on `db`, the groups are `[web]`, `[api]` and `[db]`.
fn group_by_dependency(mut running_tasks: Vec<RunningTask>) -> Vec<Vec<TaskId>> {
    let mut groups = Vec::new();
    while !running_tasks.is_empty() {
        let dependencies: BTreeSet<String> =
            running_tasks.iter().flat_map(|task| task.depends_on.clone()).collect();
        let (mut group, mut remaining): (Vec<RunningTask>, Vec<RunningTask>) =
            running_tasks.into_iter().partition(|task| !dependencies.contains(&task.service));
        // The remaining services form a cycle of dependencies, which controllers reject. They stop together.
        if group.is_empty() {
            std::mem::swap(&mut group, &mut remaining);
        }
        groups.push(group.into_iter().map(|task| task.id).collect());
        running_tasks = remaining;
    }
    groups
}

impl Runner {
    /// Waits until the machine shuts down and the container may stop.
    pub(in crate::worker) async fn wait_for_shutdown_turn(
        id: TaskId,
        mut stop_later: watch::Receiver<Option<BTreeSet<TaskId>>>,
    ) {
        let may_stop = |stop_later: &Option<BTreeSet<TaskId>>| {
            stop_later.as_ref().is_some_and(|tasks| !tasks.contains(&id))
        };
        // This cannot fail, because the sender lives as long as the worker.
        let _ = stop_later.wait_for(may_stop).await;
    }

    /// Never returns if the machine shuts down and the step would start something.
    pub(in crate::worker) async fn block_during_shutdown(&self, step: Step) {
        let starts_something = matches!(step, Step::Accept | Step::Prepare | Step::Start);
        if starts_something && self.worker.stop_later.borrow().is_some() {
            pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_stop_before_those_that_they_depend_on() {
        let task = |id: u64, service: &str, depends_on: &[&str]| RunningTask {
            id: TaskId(id),
            service: service.to_owned(),
            depends_on: depends_on.iter().map(|name| (*name).to_owned()).collect(),
            is_standalone: false,
        };
        let running_tasks = vec![
            task(1, "shop/db", &[]),
            task(2, "shop/web", &["shop/api", "shop/cache"]),
            task(3, "shop/api", &["shop/db"]),
            task(4, "shop/api", &["shop/db"]),
            task(5, "blog/web", &["blog/db"]),
        ];
        let groups = group_by_dependency(running_tasks);
        assert_eq!(groups, [vec![TaskId(2), TaskId(5)], vec![TaskId(3), TaskId(4)], vec![TaskId(1)]]);
        assert_eq!(
            group_by_dependency(vec![task(1, "a", &["b"]), task(2, "b", &["a"])]),
            [[TaskId(1), TaskId(2)]]
        );
        assert!(group_by_dependency(Vec::new()).is_empty());
    }
}
