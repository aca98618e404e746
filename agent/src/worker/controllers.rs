//! Tracks whether the node has a session with the leading controller, and decides what the worker may do on
//! its own. Running tasks continue without a session. Starting a task is restricted, because the cluster may
//! have replaced it on another node:
//!
//! * After a restart of the machine, tasks of services start only once a controller has *confirmed* the
//!   assignment by sending it. [`super::only_node`] has the exception.
//! * If the controllers have been missing for a long time, the node restarts ended tasks by itself, unless a
//!   controller has refused the node.
//!
//! When a node is drained, the controllers *release* each task: they tell the agent that no new connections
//! are sent to it, so it may stop.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::time::{Instant, sleep_until};
use wharf_model::{DesiredState, keywords::Keyword};
use wharf_proto::v1::{AssignedTask, HeartbeatTaken};

use super::runner::Runner;
use super::{AssignmentChange, NodeConfig, Worker};
use crate::tasks::next_step::Step;
use crate::tasks::task::TaskAssignment;

/// State of the session with the leading controller.
#[derive(Debug, Clone, Copy)]
pub(super) struct SessionStatus {
    is_connected: bool,
    /// Set if the controllers drain this node when its machine shuts down: they ask each task to stop, so the
    /// agent waits for that before it stops the tasks itself.
    releases_tasks: bool,
    /// Set if the only controller is on the machine of this only node. Outlasts the session.
    is_single_server: bool,
    /// Time of the last start or end of a session.
    since: Instant,
    /// Set if a controller has refused the node since the last session: it was removed from the cluster, or
    /// is a copy of another node.
    is_refused: bool,
}

impl SessionStatus {
    /// Returns the state before the first session.
    pub(super) fn new() -> Self {
        SessionStatus {
            is_connected: false,
            releases_tasks: false,
            is_single_server: false,
            since: Instant::now(),
            is_refused: false,
        }
    }
}

impl Worker {
    /// Records that a session with a controller has started or ended.
    pub fn set_connected(&self, is_connected: bool) {
        // The session is updated before the reports. `Reports::set_connected` wakes runners, which then check
        // whether there is a session.
        self.session.send_if_modified(|session| {
            // A failed attempt to connect must not reset `since` or `is_refused`.
            let is_new = session.is_connected != is_connected;
            if is_new {
                *session = SessionStatus {
                    is_connected,
                    is_single_server: session.is_single_server,
                    ..SessionStatus::new()
                };
            }
            is_new
        });
        self.components.reports.set_connected(is_connected);
        self.components.network.set_connected(is_connected);
    }

    /// Records that a controller has refused the node. Its tasks may run elsewhere.
    pub fn mark_refused(&self) {
        self.session.send_modify(|session| session.is_refused = true);
    }

    /// Stops the tasks of services, because the node was removed from the cluster. They stay assigned, so
    /// their logs and anonymous volumes are kept. Standalone containers continue, because no other node
    /// replaces them.
    pub(crate) async fn stop_service_tasks(self: &Arc<Self>) -> anyhow::Result<()> {
        let assigned = self.assignments();
        // Select the tasks that were not asked to stop yet. Only standalone containers have a `lifecycle`.
        let active = assigned
            .iter()
            .filter(|task| task.desired <= DesiredState::Running && task.lifecycle().is_none());
        let ids: BTreeSet<String> = active.map(|task| task.id.to_string()).collect();
        if ids.is_empty() {
            return Ok(());
        }
        let records = self.components.store.tasks()?.into_iter().filter(|record| ids.contains(&record.id));
        let stop = |record: AssignedTask| AssignedTask {
            desired: DesiredState::Shutdown.keyword().to_owned(),
            // No leader is going to release the task, so its stop must not wait for that.
            awaits_release: false,
            release_timeout: 0,
            ..record
        };
        let tasks = records.map(stop).collect();
        let change = AssignmentChange { generation: self.generation(), tasks, ..AssignmentChange::default() };
        Ok(self.assign(change).await?)
    }

    /// Returns whether there is a session with a controller.
    pub(super) fn is_connected(&self) -> bool {
        self.session.borrow().is_connected
    }

    /// Waits until there is a session with a controller.
    pub(crate) async fn wait_until_connected(&self) {
        // This cannot fail, because the sender lives as long as the worker.
        let _ = self.session.subscribe().wait_for(|session| session.is_connected).await;
    }

    /// Returns whether this node may start a task when no controller answers. It may not while its machine
    /// shuts down, nor if the task may have been replaced on another node: while the assignment of a node
    /// among others is unconfirmed, or after a controller has refused the node.
    pub(super) fn may_start_by_itself(&self, task: &TaskAssignment) -> bool {
        (self.is_confirmed() || task.reboot_plan.is_some())
            && !self.session.borrow().is_refused
            && !self.is_shutting_down()
    }

    /// Returns whether a controller has sent the assignment since the start of the machine.
    pub(super) fn is_confirmed(&self) -> bool {
        *self.is_assignment_confirmed.borrow()
    }

    /// Returns whether a shutdown of the machine also ends the cluster's only controller.
    pub(crate) fn is_single_server(&self) -> bool {
        self.session.borrow().is_single_server
    }

    /// Waits until there has been no session for `controller_timeout`, however many begin and end before.
    async fn wait_until_alone(&self) {
        let mut session = self.session.subscribe();
        loop {
            let is_connected = session.borrow_and_update().is_connected;
            tokio::select! {
                () = self.wait_until_controllers_are_missing(), if !is_connected => return,
                _ = session.changed() => {}
            }
        }
    }

    /// Waits until `controller_timeout` has passed since the last session ended. That is much longer than an
    /// agent needs to find a new leader. The caller has to stop waiting if a session begins.
    pub(super) async fn wait_until_controllers_are_missing(&self) {
        let since = self.session.borrow().since;
        sleep_until(since + self.components.node_config.controller_timeout).await;
    }

    /// Records how the controllers treat a shutdown of the machine.
    pub fn set_shutdown_settings(&self, taken: &HeartbeatTaken) {
        self.session.send_if_modified(|session| {
            let releases_tasks = taken.releases_tasks && !taken.is_single_server;
            let is_new = session.releases_tasks != releases_tasks;
            session.releases_tasks = releases_tasks;
            session.is_single_server = taken.is_single_server;
            is_new
        });
    }

    /// Waits until no controller is going to ask the tasks to stop during a shutdown of the machine: there is
    /// no session, or its controller does not drain such nodes.
    pub(super) async fn wait_until_not_releasing(&self) {
        let is_releasing = |session: &SessionStatus| session.is_connected && session.releases_tasks;
        // This cannot fail, because the sender lives as long as the worker.
        let _ = self.session.subscribe().wait_for(|session| !is_releasing(session)).await;
    }

    /// Records that a controller has sent the assignment since the start of the machine.
    pub(super) fn confirm_assignment(&self) {
        let tasks_dir = &self.components.node_config.tasks_dir;
        // This directory is in memory. If the agent restarts without the machine, `Worker::start` finds it,
        // and takes the assignment as confirmed.
        if let Err(error) = std::fs::create_dir_all(tasks_dir) {
            tracing::warn!(directory = %tasks_dir.display(), %error, "cannot create a directory");
        }
        if !self.is_assignment_confirmed.send_replace(true) {
            // If the file stays, the next agent only waits for a controller again.
            let _ = std::fs::remove_file(find_unconfirmed_mark(&self.components.node_config));
        }
    }
}

/// Returns whether an agent has received an assignment since the machine started.
///
/// The directory `tasks_dir` serves as the flag: `Worker::confirm_assignment` creates it after each
/// assignment. It is in memory, so it outlives an agent, but not a restart of the machine. Containers that
/// start without controllers create it too, so [`mark_unconfirmed`] overrules it.
pub(super) fn was_assigned_since_boot(config: &NodeConfig) -> bool {
    config.tasks_dir.exists() && !find_unconfirmed_mark(config).exists()
}

/// Tells the next agent of this boot that the assignment is unconfirmed.
pub(super) fn mark_unconfirmed(config: &NodeConfig) -> std::io::Result<()> {
    let mark = find_unconfirmed_mark(config);
    std::fs::create_dir_all(wharf_files::parent(&mark))?;
    std::fs::write(mark, "")
}

fn find_unconfirmed_mark(config: &NodeConfig) -> PathBuf {
    config.tasks_dir.with_file_name("unconfirmed")
}

impl Runner {
    /// Delays a step that starts something, while the task may also run on another node. Returns whether it
    /// has waited, in which case the caller must decide on the step again.
    ///
    /// * A task that is being moved waits for the next change of its assignment.
    /// * After a restart of the machine, a task of a service waits until a controller has sent the
    ///   assignment, or until the only node starts it by itself. A standalone container does not wait,
    ///   because no other node replaces it.
    pub(super) async fn wait_for_confirmation(&mut self, step: Step) -> bool {
        let starts_something = matches!(step, Step::Accept | Step::Prepare | Step::Start);
        // During a live migration, the container may already run on the other node.
        let is_moving = self.assignment.borrow().task.as_ref().is_some_and(|task| task.moving.is_some());
        if starts_something && is_moving {
            // This cannot fail, because the sender lives as long as the task's entry.
            let _ = self.assignment.changed().await;
            return true;
        }
        let Some(task) = self.assignment.borrow().task.clone() else { return false };
        if !starts_something || task.lifecycle().is_some() || self.worker.is_confirmed() {
            return false;
        }
        let worker = self.worker.clone();
        let mut confirmed = worker.is_assignment_confirmed.subscribe();
        let starting_alone = async {
            worker.wait_until_alone().await;
            if !worker.prepare_start_by_itself(&task).await {
                std::future::pending::<()>().await;
            }
        };
        let mut assignment = self.assignment.clone();
        tokio::select! {
            biased;
            // This cannot fail, because the sender lives as long as the worker.
            () = async { drop(confirmed.wait_for(|confirmed| *confirmed).await) } => true,
            () = Self::wait_until_stopping(&mut assignment) => true,
            () = Box::pin(starting_alone) => worker.is_connected(),
        }
    }
}
