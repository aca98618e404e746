//! Runs one task, step by step. The runner compares what the cluster wants with what exists on the node, and
//! takes the next step until there is nothing to do.
//!
//! [`crate::tasks::next_step`] has the diagram of the steps. Most steps are methods of [`Runner`] in `steps`
//! and `standalone`. A task has at most one runner, so its steps never overlap.
//!
//! The task of a service ends with its program. The task of a standalone container lasts until the container
//! is removed, and its program can be started many times. Only such a task has a `record`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use wharf_model::{ContainerPhase, DesiredState, TaskState, ids::TaskId};
use wharf_replicated::command::ImageVolumeReport;
use wharf_runtime::api::{Exit, RuntimeError, Started, Status as ContainerStatus, StopRequest, StopSignal};
use wharf_units::text::escape_value;

use super::entry::{Assignment, IdleTask, TaskEntry};
use super::exit::{convert_exit, describe_exit, join_messages};
use super::node_trouble::FailureCause;
use super::requests::{ContainerRequest, StartFailure, StartOutcome, StopOptions, StopOutcome};
use super::{PreparedContainer, Worker};
use crate::error::format_error;
use crate::tasks::data::{DataFindings, Moment};
use crate::tasks::lifecycle::ContainerRecord;
use crate::tasks::local_restart::LocalRestarts;
use crate::tasks::next_step::{Observed, ObservedContainer, ProgramGoal, Step, next_step};
use crate::tasks::task::{Status, TaskAssignment, now, to_timestamp};

/// Delays between retries of operations that failed because of a problem on the node.
const RETRY_BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(500))
    .with_max_delay(MAX_RETRY_DELAY)
    .without_max_times();
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// Minimum time that a container gets to stop if its `pre_stop` hooks have used up its grace period. A
/// shorter grace period is not extended.
const MIN_GRACE: Duration = Duration::from_secs(2);
/// Grace period of a container whose `PreparedContainer` is missing.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// Status message of a task that ran when the machine was restarted.
const RESTART_REASON: &str = "the container no longer exists: the node was restarted";

/// Runs one task.
pub(super) struct Runner {
    pub(super) worker: Arc<Worker>,
    pub(super) id: TaskId,
    pub(super) assignment: watch::Receiver<Assignment>,
    /// Notified when the container is paused or resumed.
    pub(super) pauses: watch::Receiver<()>,
    /// What exists of the task on this node. The steps keep it up to date.
    pub(super) observed: Observed,
    /// Settings with which the container was prepared; `None` before the preparation.
    pub(super) prepared: Option<PreparedContainer>,
    /// Facts about the paths that only the image declares, for each status.
    pub(super) image_volumes: Option<Arc<ImageVolumeReport>>,
    /// What the node has found at the task's mounts, for each status.
    pub(super) data: DataFindings,
    /// Start time and process id of the container.
    pub(super) started: Option<Started>,
    /// Exit status of the container.
    pub(super) exit: Option<Exit>,
    /// Set while it is certain that the program was never started. An agent cannot tell this about tasks that
    /// it took over from an earlier agent process.
    pub(super) never_started: bool,
    /// Reason why the agent itself decided to stop the container; `None` if the cluster requested the stop.
    pub(super) failure: Option<String>,
    /// Cause of `failure`.
    failure_cause: FailureCause,
    /// Additional message for the status after the container's end.
    pub(super) end_message: String,
    /// State of a standalone container (of `docker run` or `docker create`, which can be started again), once
    /// it has been created.
    pub(super) record: Option<ContainerRecord>,
    /// Requests of users to a standalone container.
    pub(super) requests: mpsc::UnboundedReceiver<ContainerRequest>,
    /// Options of the last request to stop the program.
    pub(super) stop_options: watch::Receiver<StopOptions>,
    /// Users who wait until the program has started, and until it has exited.
    pub(super) start_waiters: Vec<oneshot::Sender<Result<StartOutcome, StartFailure>>>,
    pub(super) stop_waiters: Vec<oneshot::Sender<StopOutcome>>,
    /// Users who have requested a restart. They wait for the start as soon as the program has exited.
    pub(super) restart_waiters: Vec<oneshot::Sender<Result<StartOutcome, StartFailure>>>,
    /// Checkpoint from which the program of a standalone container starts next.
    pub(super) checkpoint: Option<PathBuf>,
    retry_delays: ExponentialBackoff,
    /// Restarts of the program while no controller answered.
    pub(super) local_restarts: LocalRestarts,
    /// Set while the program of an ended task is being started again without controllers. Until it runs, the
    /// task keeps its final status.
    pub(super) is_restarting: bool,
    /// Permit to prepare and start the task. If the task is to start at once, the permit is held from the
    /// preparation until the container runs: otherwise, more tasks would be prepared before this one starts,
    /// and their networks and mounts slow down every start.
    pub(super) permit: Option<OwnedSemaphorePermit>,
}

/// Starts a runner for a task, unless it has one. The runner continues from the state in the task's entry.
pub(super) fn start_if_idle(worker: &Arc<Worker>, id: TaskId, entry: &mut TaskEntry) {
    let Some(IdleTask { observed, started, is_new, requests }) = entry.idle.take() else { return };
    let prepared = PreparedContainer::load(&worker.components.node_config.task_dir(id));
    let runner = Runner {
        worker: worker.clone(),
        id,
        assignment: entry.assignment.subscribe(),
        pauses: entry.pauses.subscribe(),
        observed,
        started,
        exit: None,
        never_started: is_new,
        failure: prepared.as_ref().and_then(|prepared| prepared.failure.clone()),
        failure_cause: prepared.as_ref().map(|prepared| prepared.failure_cause).unwrap_or_default(),
        prepared,
        image_volumes: worker.status(id).and_then(|status| status.image_volumes),
        data: worker.status(id).map(|status| status.data).unwrap_or_default(),
        end_message: String::new(),
        record: worker.status(id).and_then(|status| status.container),
        requests,
        stop_options: entry.stop_options.subscribe(),
        start_waiters: Vec::new(),
        stop_waiters: Vec::new(),
        restart_waiters: Vec::new(),
        checkpoint: None,
        retry_delays: RETRY_BACKOFF.build(),
        local_restarts: LocalRestarts::default(),
        is_restarting: false,
        permit: None,
    };
    tokio::spawn(runner.run());
}

impl Runner {
    /// Takes one step after the other, until the task is removed or has nothing to do.
    async fn run(mut self) {
        loop {
            let assignment = self.assignment.borrow_and_update().clone();
            let desired = assignment.desired();
            // The steps of a live migration take precedence.
            if Box::pin(self.follow_move(&assignment)).await {
                continue;
            }
            // Only has an effect if the agent's database, with the record of a standalone container, was
            // lost.
            self.adopt_container(&assignment);
            self.cancel_restart_if_connected();
            let step = next_step(desired, &self.observed);
            tracing::debug!(task = %self.id, ?step, ?desired, observed = ?self.observed, "next");
            // The permit of a preparation is only kept for a start that follows at once.
            if step != Step::Start {
                self.permit = None;
            }
            // While the machine shuts down, nothing is started.
            self.block_during_shutdown(step).await;
            // Nothing is started either while the task may also run on another node.
            if self.wait_for_confirmation(step).await {
                continue;
            }
            // The futures of most steps are boxed, so that a runner that only waits needs little memory.
            match (step, assignment.task) {
                (Step::Accept, Some(task)) => self.accept(&task),
                (Step::Prepare, Some(task)) => Box::pin(self.prepare(&task)).await,
                // Only standalone containers have a record.
                (Step::Start, Some(task)) if self.record.is_some() => {
                    Box::pin(self.start_program(&task)).await;
                }
                (Step::Start, Some(task)) => Box::pin(self.start(&task)).await,
                (Step::Monitor, Some(_)) => Box::pin(self.monitor()).await,
                // Only for standalone containers, too. Other tasks end with their program (`Finish`).
                (Step::HandleExit, Some(task)) => {
                    Box::pin(self.examine_data(Moment::End)).await;
                    Box::pin(self.handle_program_exit(&task)).await;
                }
                (Step::Stop, _) => self.stop().await,
                (Step::Finish, _) => self.finish(desired).await,
                (Step::CleanUp, _) => self.clean_up().await,
                (Step::Remove, _) => {
                    if self.remove().await {
                        return;
                    }
                }
                // The task is not assigned, or there is nothing to do.
                (
                    Step::Wait
                    | Step::Accept
                    | Step::Prepare
                    | Step::Start
                    | Step::Monitor
                    | Step::HandleExit,
                    _,
                ) => {
                    if self.restart_without_controllers().await {
                        continue;
                    }
                    if self.become_idle() {
                        return;
                    }
                    tokio::select! {
                        // This cannot fail, because the sender lives as long as the task's entry.
                        _ = self.assignment.changed() => {}
                        Some(request) = self.requests.recv() => Box::pin(self.handle_request(request)).await,
                    }
                }
            }
        }
    }

    /// Ends the runner of a task that has ended, or whose program only users start again. Returns true if the
    /// runner has to end; `start_if_idle` creates a new one when it is needed.
    ///
    /// The runner stays if a change of the assignment or a request is pending. A task that waits for its
    /// first start keeps its runner, too, so that it starts quickly.
    fn become_idle(&mut self) -> bool {
        let mut tasks = self.worker.tasks.lock();
        let has_ended = self.observed.state.is_some_and(TaskState::is_final)
            || self.observed.program == Some(ProgramGoal::Stopped);
        if !has_ended || self.assignment.has_changed().unwrap_or(false) || !self.requests.is_empty() {
            return false;
        }
        if let Some(entry) = tasks.get_mut(&self.id) {
            // The next runner gets the receiver. This one is left with a dummy, as it ends now.
            let requests = std::mem::replace(&mut self.requests, mpsc::unbounded_channel().1);
            entry.idle = Some(IdleTask { observed: self.observed, started: None, is_new: false, requests });
        }
        true
    }

    /// Stores and reports a status, unless the task has already reached this state or a later one.
    pub(super) fn report(&mut self, status: Status) {
        if self.observed.state.is_some_and(|state| !state.may_become(status.state)) {
            return;
        }
        self.set_status(status);
    }

    /// Stores and reports a status. For a standalone container, adds the state of the container.
    pub(super) fn set_status(&mut self, mut status: Status) {
        // The output of programs is cleaned where it is read. So what is invisible here belongs to a value,
        // such as a path, and clients would drop it.
        status.message = escape_value(status.message.trim_end());
        if let Some(record) = &self.record {
            // For controllers, such a container runs until it is removed, and the status has the time of its
            // last start.
            if !status.state.is_final() {
                status.at = record.started;
            }
            status.container = Some(record.clone());
        }
        // A standalone container never counts as unused, because users can copy files into it before its
        // first start.
        status.never_started = status.state.is_final() && self.never_started && self.record.is_none();
        status.exposed_port = self.prepared.as_ref().and_then(|prepared| prepared.exposed_port);
        status.image_volumes.clone_from(&self.image_volumes);
        status.data.clone_from(&self.data);
        let may_wait = self.observed.state < Some(status.state)
            && !status.state.is_final()
            && self.assignment.borrow().task.as_ref().is_some_and(|task| task.allows_late_start_report());
        self.observed.state = Some(status.state);
        // During a restart without controllers, the task keeps its final status until the program runs again.
        if self.is_restarting && status.state < TaskState::Starting {
            return;
        }
        self.is_restarting = false;
        if let Err(error) = self.worker.components.store.set_status(self.id, &status) {
            tracing::error!(task = %self.id, %error, "cannot store the status of a task");
        }
        // `Running` and the final states matter to users. The steps before them are only logged for
        // debugging.
        if status.state >= TaskState::Running {
            tracing::info!(task = %self.id, state = %status.state, reason = status.message, "task changed its state");
        } else {
            tracing::debug!(task = %self.id, state = %status.state, reason = status.message, "task changed its state");
        }
        let is_failed = matches!(status.state, TaskState::Failed | TaskState::Rejected);
        let failure = is_failed.then(|| StartFailure::new(&status.message));
        let shows_start_result = status.pid.is_some() || status.state.is_final();
        self.worker.components.reports.insert(self.id, status, may_wait);
        if shows_start_result {
            self.end_database_claim();
        }
        self.worker.task_changed.notify_waiters();
        // The program of a container that could not be created never starts.
        if let Some(failure) = failure {
            self.worker.refuse_clients(self.id, &failure);
        }
    }

    fn accept(&mut self, task: &TaskAssignment) {
        let status = match self.worker.find_rejection_reason(task) {
            None => Status::new(TaskState::Accepted, ""),
            Some(reason) => Status::new(TaskState::Rejected, reason),
        };
        // A task that needs this step has never started, even if an earlier agent process has stored it.
        self.never_started = true;
        self.report(status);
    }

    /// Returns whether the task should prepare or run.
    pub(super) fn should_run(&self) -> bool {
        self.assignment.borrow().desired().is_some_and(|desired| desired <= DesiredState::Running)
    }

    /// Returns whether the task should start as soon as possible.
    pub(super) fn should_start_now(&self) -> bool {
        self.assignment.borrow().desired() == Some(DesiredState::Running)
    }

    /// Waits until the task should stop.
    pub(super) async fn wait_until_stopping(assignment: &mut watch::Receiver<Assignment>) {
        // The task is no longer assigned to this node, or its desired state is `Shutdown` or `Remove`.
        let is_stopping = |assignment: &Assignment| {
            assignment.desired().is_none_or(|desired| desired > DesiredState::Running)
        };
        // This cannot fail, because the sender lives as long as the task's entry.
        let _ = assignment.wait_for(is_stopping).await;
    }

    /// Reads the state of the container from the runtime.
    pub(super) async fn update_container_state(&mut self) {
        match self.worker.components.runtime.status(&self.id.to_string()).await {
            Ok(ContainerStatus::Running(started)) => {
                self.started = Some(started);
                self.observed.container = ObservedContainer::Running;
            }
            // The step `Finish` reads the exit status.
            Ok(ContainerStatus::Exited(_)) => self.observed.container = ObservedContainer::Ended,
            Ok(ContainerStatus::Failed(_)) => self.observed.container = ObservedContainer::None,
            Err(error) => self.handle_runtime_error(&error).await,
        }
    }

    /// Reads the exit status of a container that has ended, unless it is known. Returns false if that failed:
    /// the runner then decides on the next step again.
    pub(super) async fn read_exit(&mut self) -> bool {
        if self.observed.container != ObservedContainer::Ended || self.exit.is_some() {
            return true;
        }
        match self.worker.components.runtime.clone().wait(&self.id.to_string()).await {
            Ok(exit) => {
                self.set_exit(exit).await;
                true
            }
            Err(error) => {
                self.handle_runtime_error(&error).await;
                false
            }
        }
    }

    /// Records that the container has ended, when none of its processes is running any more.
    pub(super) async fn set_exit(&mut self, exit: Exit) {
        Box::pin(self.worker.end_tools(self.id)).await;
        self.exit = Some(exit);
        self.observed.container = ObservedContainer::Ended;
        self.retry_delays = RETRY_BACKOFF.build();
        // Now the next task of the slot may write to the same volumes.
        self.worker.release_slot(self.id);
    }

    /// Records why the agent stops the container by itself. The reason is stored, because a task that fails
    /// must not count as completed if the agent restarts meanwhile.
    pub(super) fn set_failure(&mut self, reason: String, cause: FailureCause) {
        // The program of a standalone container can be started again, so its reason only belongs to this
        // exit.
        if self.record.is_none()
            && let Some(prepared) = &mut self.prepared
        {
            prepared.failure = Some(reason.clone());
            prepared.failure_cause = cause;
            if let Err(error) = prepared.save(&self.worker.components.node_config.task_dir(self.id)) {
                tracing::warn!(task = %self.id, %error, "cannot store why a container is stopped");
            }
        }
        self.failure = Some(reason);
        self.failure_cause = cause;
    }

    /// Handles an error of the runtime when it reads the state of a container or stops it. "Not found" and
    /// "not running" update the observed state. Other errors are shown in the task's status, and the function
    /// waits before the runner retries.
    pub(super) async fn handle_runtime_error(&mut self, error: &RuntimeError) {
        if let RuntimeError::NotFound(_) = error {
            self.observed.container = ObservedContainer::None;
            return;
        }
        if let RuntimeError::NotRunning(_) = error {
            self.observed.container = ObservedContainer::Ended;
            return;
        }
        tracing::warn!(task = %self.id, %error, "cannot read the state of a container; retrying");
        self.set_message(error.to_string());
        self.wait_before_retry().await;
    }

    /// Replaces the message of the current status, unless that status is final.
    pub(super) fn set_message(&mut self, reason: String) {
        let status = self.worker.components.reports.get(self.id);
        let shown = escape_value(reason.trim_end());
        if let Some(status) = status.filter(|status| !status.state.is_final() && status.message != shown) {
            self.set_status(Status { message: reason, ..status });
        }
    }

    pub(super) async fn wait_before_retry(&mut self) {
        tokio::time::sleep(self.retry_delays.next().unwrap_or(MAX_RETRY_DELAY)).await;
    }

    /// Stops the container with its own stop signal and grace period.
    pub(super) async fn stop(&mut self) {
        // A container gets time to finish answering its clients only if the cluster stops it, and not if a
        // health check or a hook has failed or the machine shuts down.
        if self.failure.is_none() && !self.is_asked_to_stop() {
            self.remember_listeners();
            self.drain().await;
        }
        let (signal, grace) = self.stop_settings();
        self.stop_with(StopSignal::Own(signal), grace).await;
    }

    /// Returns whether the container has got its stop signal, perhaps from an earlier agent process.
    fn is_asked_to_stop(&self) -> bool {
        self.worker.components.runtime.stop_request(&self.id.to_string()).is_some()
    }

    /// Continues a stop that an earlier agent process has begun. Returns false if there is none.
    pub(super) async fn continue_stop(&mut self) -> bool {
        if !self.is_asked_to_stop() {
            return false;
        }
        let (signal, _) = self.stop_settings();
        let mut assignment = self.assignment.clone();
        let mut stop_options = self.stop_options.clone();
        tokio::select! {
            // The runtime still has the original deadline, so this call sets no limit of its own.
            () = self.stop_with(StopSignal::Own(signal), Duration::MAX) => {}
            // A user has changed the grace period.
            Ok(()) = stop_options.changed() => self.stop_program().await,
            () = Self::wait_until_stopping(&mut assignment) => {}
        }
        true
    }

    /// Returns the signal that asks the container to stop, and the time until it is killed.
    pub(super) fn stop_settings(&self) -> (i32, Duration) {
        let (signal, grace) = find_stop_settings(self.prepared.as_ref());
        let chosen = self.assignment.borrow().task.as_ref().and_then(|task| task.stop_timeout);
        // Without any time, the stop signal could only race with the kill.
        let signal = if chosen == Some(Duration::ZERO) { libc::SIGKILL } else { signal };
        (signal, chosen.unwrap_or(grace))
    }

    /// Runs the `pre_stop` hooks, sends the signal, and kills the container after the grace period. A
    /// container that is stopping already gets neither of them again.
    pub(super) async fn stop_with(&mut self, signal: StopSignal, grace: Duration) {
        let hooks_time =
            if self.is_asked_to_stop() { Duration::ZERO } else { self.run_pre_stop_hooks().await };
        let id = self.id.to_string();
        let grace = grace.saturating_sub(hooks_time).max(MIN_GRACE.min(grace));
        match self.worker.components.runtime.clone().stop(&id, signal, grace).await {
            Ok(exit) => self.set_exit(exit).await,
            Err(error) => self.handle_runtime_error(&error).await,
        }
    }

    /// Returns the final status of a task whose container has ended or is gone. The first matching row
    /// applies:
    ///
    /// | situation | state |
    /// |---|---|
    /// | the node has stopped the container for a reason of its own (`failure`, which is taken) | `Failed` |
    /// | the cluster wants the task to stop | `Shutdown` |
    /// | there is no exit status, because the machine was restarted | `Failed` |
    /// | the program has exited with code 0 | `Complete` |
    /// | any other exit | `Failed` |
    ///
    /// `stop` is the runtime's record of the request to stop the container, if there was one.
    fn take_final_status(&mut self, desired: Option<DesiredState>, stop: Option<&StopRequest>) -> Status {
        let description = self.exit.as_ref().map(|exit| describe_exit(exit, stop)).unwrap_or_default();
        if let Some(reason) = self.failure.take() {
            // The exit only adds something to the reason if the container had to be killed.
            let was_killed = stop.is_some_and(|stop| stop.killed_after.is_some());
            let detail = if was_killed { description.as_str() } else { "" };
            return Status::new(TaskState::Failed, join_messages(&reason, detail));
        }
        // The task is no longer assigned to this node, or its desired state is `Shutdown` or `Remove`.
        let should_stop = desired.is_none_or(|desired| desired > DesiredState::Running);
        if should_stop {
            return Status::new(TaskState::Shutdown, join_messages(&self.end_message, &description));
        }
        match &self.exit {
            None => Status::new(TaskState::Failed, RESTART_REASON),
            // Without a request to stop, a successful end needs no explanation.
            Some(exit) if exit.code == 0 && !exit.lost => {
                Status::new(TaskState::Complete, if stop.is_some() { description } else { String::new() })
            }
            Some(_) => Status::new(TaskState::Failed, description),
        }
    }

    /// Reports the final state of the task.
    async fn finish(&mut self, desired: Option<DesiredState>) {
        if !self.read_exit().await {
            return;
        }
        // An earlier agent may have left a step of `pre_start` running.
        Box::pin(self.end_step()).await;
        // The successor may need the volumes on another node as soon as this end is reported, so they are
        // unmounted first.
        Box::pin(self.worker.unmount_plugin_volumes(self.id)).await;
        // Some programs write only when they stop. The controllers must know that before the successor runs.
        Box::pin(self.examine_image_directories()).await;
        Box::pin(self.examine_data(Moment::End)).await;
        self.worker.rescue_superseded_data(self.id);
        let stop = self.worker.components.runtime.stop_request(&self.id.to_string());
        // A container with a replicated volume may only run under a lease. Its shim kills it when the lease
        // expires.
        if let Some(reason) = self.worker.explain_expiry(self.id) {
            self.failure = Some(reason);
            self.failure_cause = FailureCause::Node;
        }
        let cause = match (&self.failure, &self.exit) {
            (Some(_), _) => self.failure_cause,
            // There is no exit status, because the machine was restarted.
            (None, None) => FailureCause::Node,
            (None, Some(_)) => FailureCause::Unknown,
        };
        let has_lost_container = self.failure.is_none() && self.exit.is_none();
        let mut status = self.take_final_status(desired, stop.as_ref());
        status.hindrances.ended_with_machine =
            status.state == TaskState::Failed && (has_lost_container || self.worker.is_shutting_down());
        status.unhealthy = cause == FailureCause::Unhealthy;
        if let Some(exit) = &self.exit {
            status.at = to_timestamp(exit.finished_at);
            status.exit = Some(convert_exit(exit));
        }
        self.worker.add_node_trouble(&mut status, cause).await;
        if let Some(record) = self.record.as_mut().filter(|record| record.state.phase.is_active()) {
            record.state.phase = ContainerPhase::Exited;
        }
        self.report(status);
        self.announce_exit();
    }

    /// Removes what an ended task does not need.
    async fn clean_up(&mut self) {
        // The exit status must be on the disk before the container's own record is removed.
        let flushed = self.worker.components.store.flush().await;
        let cleaned = match flushed {
            Ok(()) => self.worker.clean_up(self.id).await,
            Err(error) => {
                // The write may have failed because the root filesystem fills the disk, so that is deleted
                // anyway, unless a restart may need it.
                if self.observed.container != ObservedContainer::Running
                    && let Err(error) = self.worker.remove_unwanted_root(self.id).await
                {
                    tracing::warn!(task = %self.id, %error, "cannot delete the files of an ended task");
                }
                Err(error.into())
            }
        };
        match cleaned {
            Ok(()) => {
                self.worker.retain_log(self.id, now()).await;
                // The task's directories from its Compose project are reported once more, because the program
                // may have written to one just before its end.
                let task = self.assignment.borrow().task.clone();
                self.worker.release_directories(self.id, task.as_deref()).await;
                if let Some(task) = task {
                    self.worker.report_directories(&task).await;
                }
                let state = self.observed.state;
                self.observed = Observed { state, ..Observed::EMPTY };
                self.prepared = None;
                self.retry_delays = RETRY_BACKOFF.build();
            }
            Err(error) => {
                tracing::warn!(task = %self.id, error = format_error(&error), "cannot clean up after a task; retrying");
                self.wait_before_retry().await;
            }
        }
    }

    /// Removes the rest of the task. Returns whether it is done.
    async fn remove(&mut self) -> bool {
        if let Err(error) = self.worker.remove_task(self.id).await {
            tracing::warn!(task = %self.id, error = format_error(&error), "cannot remove everything of a task; retrying");
            self.wait_before_retry().await;
            return false;
        }
        self.worker.release_directories(self.id, /* task */ None).await;
        let mut tasks = self.worker.tasks.lock();
        if self.assignment.borrow().desired().is_some() {
            // The task was assigned again meanwhile.
            self.observed = Observed::EMPTY;
            self.record = None;
            return false;
        }
        tasks.remove(&self.id);
        true
    }
}

/// Returns the stop signal and the grace period of a container.
pub(super) fn find_stop_settings(prepared: Option<&PreparedContainer>) -> (i32, Duration) {
    match prepared {
        Some(prepared) => (prepared.stop_signal, prepared.stop_grace.to_duration()),
        None => (libc::SIGTERM, DEFAULT_GRACE),
    }
}
