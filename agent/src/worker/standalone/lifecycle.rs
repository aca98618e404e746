//! Runs a standalone container: it is created once, its program can be started several times, and everything
//! of it stays until its removal. The container's [`Runner`] calls these functions. Its `record` is the
//! stored state of the container. `next_step.rs` chooses the next step from its `observed`, in which
//! `program` is the agent's goal for the program.
//!
//! For the controllers, the container's task is `running` until the removal, even while the program does not
//! run.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;
use tokio::sync::oneshot;

use wharf_model::{ContainerHealth, ContainerPhase, Exit as TaskExit, TaskState};
use wharf_runtime::api::{Exit, RuntimeError, Started, StopSignal};

use crate::spec;
use crate::tasks::health::HealthLog;
use crate::tasks::lifecycle::{ContainerRecord, SettingsChange};
use crate::tasks::next_step::{ObservedContainer, ProgramGoal};
use crate::tasks::task::{Status, TaskAssignment, now, to_timestamp};
use crate::worker::entry::Assignment;
use crate::worker::exit::{convert_exit, describe_exit, join_messages};
use crate::worker::requests::{ContainerRequest, StartFailure, StartOutcome, StopOutcome};
use crate::worker::runner::Runner;

/// Exit code of a program that ran when the machine was switched off, as in Docker.
const LOST_CODE: i32 = 255;

/// Last exit of a program, as the status of its task shows it.
#[derive(Default)]
struct LastExit {
    /// `None` if no exit is known.
    exit: Option<TaskExit>,
    /// Description for users.
    message: String,
}

impl ContainerRecord {
    /// Returns whether the record belongs to this start of the program.
    pub(in crate::worker) fn is_from(&self, started: &Started) -> bool {
        self.state.phase == ContainerPhase::Running && self.started == to_timestamp(started.started_at)
    }
}

impl Runner {
    /// Reports that a standalone container has been created. Its program waits for a user.
    pub(in crate::worker) fn report_created(&mut self) {
        self.record = Some(ContainerRecord::new(now()));
        self.observed.program = Some(ProgramGoal::Stopped);
        self.set_status(Status::new(TaskState::Running, ""));
    }

    /// Creates the record of a standalone container that the runtime has, but the agent's database does not,
    /// because that database was lost.
    pub(in crate::worker) fn adopt_container(&mut self, assignment: &Assignment) {
        let is_standalone = assignment.task.as_ref().is_some_and(|task| task.lifecycle().is_some());
        if is_standalone && self.record.is_none() && self.observed.container != ObservedContainer::None {
            self.record = Some(ContainerRecord::new(now()));
            self.observed.program = Some(ProgramGoal::Started);
            self.observed.state = Some(TaskState::Running);
        }
    }

    /// Records that the program runs. Returns false for a container that is not standalone.
    pub(in crate::worker) fn record_start(&mut self, started: &Started, has_health_check: bool) -> bool {
        let Some(record) = &mut self.record else { return false };
        self.observed.program = Some(ProgramGoal::Started);
        // After a restart of the agent, this start is already recorded, and its health must not be reset.
        if !record.is_from(started) {
            record.state.phase = ContainerPhase::Running;
            record.state.health = has_health_check.then_some(ContainerHealth::Starting);
            record.state.error.clear();
            record.started = to_timestamp(started.started_at);
            if let Some(entry) = self.worker.tasks.lock().get(&self.id) {
                *entry.health.lock() = HealthLog::default();
            }
        }
        true
    }

    /// Informs the users who have started the program.
    pub(in crate::worker) fn answer_start_waiters(&mut self) {
        self.end_database_claim();
        for starter in self.start_waiters.drain(..) {
            // The user may have disconnected.
            let _ = starter.send(Ok(StartOutcome::Started));
        }
    }

    /// Handles the exit of the program. Its network and ports are released before anybody learns of the exit,
    /// so that a client can use them at once.
    pub(in crate::worker) async fn handle_program_exit(&mut self, task: &TaskAssignment) {
        // If the exit status cannot be read, the runner decides on the next step again.
        if !self.read_exit().await {
            return;
        }
        self.worker.close_clients(self.id);
        if let Err(error) = self.worker.components.network.detach(self.id).await {
            tracing::warn!(task = %self.id, %error, "cannot release the network of a container; its next start retries");
        }
        self.worker.unmount_plugin_volumes(self.id).await;
        let LastExit { exit, message } = self.record_exit(task);
        self.observed.container = ObservedContainer::None;
        let is_restarting =
            self.record.as_ref().is_some_and(|record| record.state.phase == ContainerPhase::Restarting);
        self.observed.program =
            Some(if is_restarting { ProgramGoal::Starting } else { ProgramGoal::Stopped });
        self.set_status(Status { exit, ..Status::new(TaskState::Running, message) });
        // If the program has exited right after its start, the users who started it still wait for an answer.
        self.answer_start_waiters();
        self.announce_exit();
        self.delete_container().await;
        self.exit = None;
        self.started = None;
        // Users who have requested a restart now wait for the start.
        self.start_waiters.append(&mut self.restart_waiters);
    }

    /// Updates the record after an exit, or after a restart of the machine. This also decides whether the
    /// program starts again: the record's phase is then `Restarting`.
    fn record_exit(&mut self, task: &TaskAssignment) -> LastExit {
        let mut last = match self.worker.status(self.id) {
            Some(status) => LastExit { exit: status.exit, message: status.message },
            None => LastExit::default(),
        };
        let is_ended_by_user = self.worker.take_ended_by_user(self.id);
        let Some(record) = &mut self.record else { return last };
        let policy = record.restart_policy(task);
        record.is_stopped_by_user |= is_ended_by_user;
        // Without an exit status, the machine was restarted, and the runtime no longer knows the container.
        let Some(exit) = &self.exit else {
            // A program that had exited before the restart keeps its last exit.
            if record.state.phase == ContainerPhase::Running {
                record.state.finished = Some(now());
                last.exit = Some(TaskExit { code: LOST_CODE, oom_killed: false, signal: None });
                last.message = "the node was restarted".to_owned();
            }
            record.record_node_start(policy, last.exit.map_or(LOST_CODE, |exit| exit.code));
            return last;
        };
        // An agent that was killed may have recorded this exit already, and the restart policy must not count
        // it twice.
        let finished = to_timestamp(exit.finished_at);
        let is_recorded =
            record.state.phase != ContainerPhase::Running && record.state.finished == Some(finished);
        if !is_recorded {
            record.record_exit(policy, exit.code, finished, run_time(exit));
        }
        // `docker restart` starts the program again, whatever the restart policy says.
        if !self.restart_waiters.is_empty() {
            record.request_restart();
        }
        let stop = self.worker.components.runtime.stop_request(&self.id.to_string());
        let pre_stop_error = std::mem::take(&mut self.end_message);
        let message = match self.failure.take() {
            // The agent itself has stopped the program, for this reason.
            Some(reason) => reason,
            // A successful exit that nobody has requested needs no description.
            None if exit.code == 0 && !exit.lost && stop.is_none() => pre_stop_error,
            None => join_messages(&pre_stop_error, &describe_exit(exit, stop.as_ref())),
        };
        LastExit { exit: Some(convert_exit(exit)), message }
    }

    /// Informs the users who wait for the exit of the program.
    pub(in crate::worker) fn announce_exit(&mut self) {
        for stopper in self.stop_waiters.drain(..) {
            // The user may have disconnected.
            let _ = stopper.send(StopOutcome::Stopped);
        }
        if let (Some(exit), Some(entry)) = (&self.exit, self.worker.tasks.lock().get(&self.id)) {
            entry.exits.send_replace(exit.code);
        }
    }

    /// Announces the previous exit once more, because a pending restart will not happen. Users who wait for
    /// the container's end would otherwise wait forever.
    pub(super) fn announce_last_exit(&self) {
        let last_exit = self.worker.status(self.id).and_then(|status| status.exit);
        if let (Some(exit), Some(entry)) = (last_exit, self.worker.tasks.lock().get(&self.id)) {
            entry.exits.send_replace(exit.code);
        }
    }

    /// Deletes the runtime's container. The root filesystem and the log stay.
    pub(super) async fn delete_container(&mut self) {
        // The exit status should be on the disk before the runtime's own record is removed. But a disk that
        // rejects writes must not keep the program from being started again, so an error is only logged.
        if let Err(error) = self.worker.components.store.flush().await {
            tracing::warn!(task = %self.id, %error, "cannot store the exit status of a container");
        }
        let runtime = self.worker.components.runtime.clone();
        let id = self.id.to_string();
        while let Err(error) = runtime.delete(&id).await {
            tracing::warn!(task = %self.id, %error, "cannot delete a container whose program has exited; retrying");
            self.wait_before_retry().await;
        }
    }

    /// Handles a request of a user.
    pub(in crate::worker) async fn handle_request(&mut self, request: ContainerRequest) {
        let is_running = self.observed.container == ObservedContainer::Running;
        // Errors of `send` are ignored, because the user may have disconnected.
        match request {
            ContainerRequest::Start(result) | ContainerRequest::StartFrom(_, result) if is_running => {
                drop(result.send(Ok(StartOutcome::AlreadyRunning)));
            }
            ContainerRequest::Restart(result) if is_running => {
                self.restart_waiters.push(result);
                self.stop_program().await;
            }
            ContainerRequest::Start(result) | ContainerRequest::Restart(result) => {
                self.request_start(/* checkpoint */ None, result);
            }
            ContainerRequest::StartFrom(checkpoint, result) => self.request_start(Some(checkpoint), result),
            // During a live migration to this node, `serve_arrival` receives these requests instead.
            ContainerRequest::Arrive(_, result) => drop(result.send(Err(anyhow!("the move has ended")))),
            ContainerRequest::Stop(result) => {
                self.stop_waiters.push(result);
                if is_running {
                    // This is stored before the stop. Otherwise, if the agent restarted meanwhile, the
                    // restart policy would start the program again.
                    if let Some(record) = &mut self.record {
                        record.is_stopped_by_user = true;
                    }
                    self.update_record();
                    self.stop_program().await;
                } else {
                    self.cancel_restart();
                }
            }
            ContainerRequest::Change(changes, result) => self.change_settings(*changes, result).await,
            ContainerRequest::OpenRoot(result) => {
                let assigned = self.assignment.borrow().task.clone();
                let opened = match assigned {
                    Some(task) => self.worker.open_root_directory(&task).await,
                    None => Err(anyhow!("the container is being removed")),
                };
                drop(result.send(opened));
            }
        }
    }

    /// Makes the runner's next step start the program, from `checkpoint` if one is given.
    fn request_start(
        &mut self,
        checkpoint: Option<PathBuf>,
        result: oneshot::Sender<Result<StartOutcome, StartFailure>>,
    ) {
        if let Some(record) = &mut self.record {
            record.reset_restarts();
        }
        self.checkpoint = checkpoint;
        self.start_waiters.push(result);
        self.observed.program = Some(ProgramGoal::Starting);
    }

    /// Stops the program for a user.
    pub(in crate::worker) async fn stop_program(&mut self) {
        let mut assignment = self.assignment.clone();
        let mut stop_options = self.stop_options.clone();
        while self.observed.container == ObservedContainer::Running {
            let options = *stop_options.borrow_and_update();
            let (signal, grace) = self.stop_settings();
            let signal = options.signal.map_or(StopSignal::Own(signal), StopSignal::Chosen);
            let grace = options.grace.unwrap_or(grace);
            tokio::select! {
                () = self.stop_with(signal, grace) => {}
                // A later request has other options.
                Ok(()) = stop_options.changed() => {}
                // The container is being removed, which has a grace period of its own.
                () = Self::wait_until_stopping(&mut assignment) => return,
            }
        }
    }

    /// Answers a request to stop a program that does not run. If the restart policy is about to start it,
    /// cancels that restart.
    fn cancel_restart(&mut self) {
        let was_restarting = self.observed.program == Some(ProgramGoal::Starting);
        if was_restarting && let Some(record) = &mut self.record {
            record.state.phase = ContainerPhase::Exited;
            record.is_stopped_by_user = true;
            self.observed.program = Some(ProgramGoal::Stopped);
            self.update_record();
            self.announce_last_exit();
        }
        // As in Docker, a container that would have been restarted counts as running.
        let outcome = if was_restarting { StopOutcome::Stopped } else { StopOutcome::NotRunning };
        for stopper in self.stop_waiters.drain(..) {
            let _ = stopper.send(outcome);
        }
    }

    /// Adds changed settings (`docker update`) to the earlier changes. A running program gets new limits and
    /// links at once.
    async fn change_settings(
        &mut self,
        changes: SettingsChange,
        result: oneshot::Sender<Result<(), RuntimeError>>,
    ) {
        let assigned = self.assignment.borrow().task.clone();
        // Dropping `result` tells the user that the container has been removed.
        let (Some(record), Some(task)) = (&mut self.record, assigned) else { return };
        let has_new_limits = changes.resources.is_some() || changes.kernel_settings.is_some();
        let has_new_hosts = changes.extra_hosts.is_some();
        let mut merged = record.changes.clone();
        merged.merge(changes);
        let mut updated = Ok(());
        let is_running = self.observed.container == ObservedContainer::Running;
        if has_new_hosts && is_running {
            self.worker.replace_links(&record.changes.apply(&task), &merged.apply(&task)).await;
        }
        if has_new_limits && is_running {
            let limits = spec::choose_cgroup_limits(&merged.apply(&task));
            updated = self.worker.components.runtime.update(&self.id.to_string(), &limits).await;
        }
        // If the kernel has rejected the limits, the changes are not stored, so they do not apply to the next
        // start either.
        if updated.is_ok() {
            record.changes = merged;
            self.update_record();
        }
        drop(result.send(updated));
    }

    /// Stores and reports a changed record. The rest of the status stays.
    pub(super) fn update_record(&mut self) {
        if let Some(status) = self.worker.status(self.id) {
            self.set_status(status);
        }
    }
}

/// Returns the time for which a program ran.
fn run_time(exit: &Exit) -> Duration {
    exit.finished_at.duration_since(exit.started_at).unwrap_or_default()
}
