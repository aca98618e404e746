//! Passes the requests of users to standalone containers, whose program can be started several times (`docker
//! run`). The container's *runner*, the Tokio task that starts and stops it, handles them one after the other
//! (`Runner::handle_request`).
//!
//! Most requests that change a running container fail while it is *held*: paused for a live migration or a
//! checkpoint.

use std::sync::Arc;

use anyhow::Result;
use tokio::sync::{oneshot, watch};
use wharf_model::ids::TaskId;
use wharf_runtime::api::{RuntimeError, StopSignal};

use crate::tasks::lifecycle::SettingsChange;
use crate::worker::requests::{
    ContainerRequest, ContainerRoot, RequestError, StartOutcome, StopOptions, StopOutcome,
};
use crate::worker::{Worker, runner};

/// Signals with which users end programs, besides the stop signal of the container.
const ENDING_SIGNALS: [i32; 4] = [libc::SIGKILL, libc::SIGTERM, libc::SIGINT, libc::SIGQUIT];

impl Worker {
    /// Starts the program of a container, and returns when it runs.
    pub(crate) async fn start_container(
        self: &Arc<Self>,
        task: TaskId,
    ) -> Result<StartOutcome, RequestError> {
        Ok(self.send_request(task, ContainerRequest::Start).await??)
    }

    /// Stops the program of a container, and waits for its exit.
    pub(crate) async fn stop_container(
        self: &Arc<Self>,
        task: TaskId,
        options: StopOptions,
    ) -> Result<StopOutcome, RequestError> {
        self.check_not_held(task)?;
        self.set_stop_options(task, options);
        self.send_request(task, ContainerRequest::Stop).await
    }

    /// Stops the container of a task that is not standalone, and returns when it has exited. The cluster may
    /// then replace the task. If the cluster stops the task at the same time, the runtime still sends only
    /// one signal.
    pub(crate) async fn stop_task(&self, task: TaskId, options: StopOptions) -> Result<(), RuntimeError> {
        self.check_not_held(task)?;
        let (own_signal, own_grace) = runner::find_stop_settings(self.prepared(task).as_ref());
        let signal = options.signal.map_or(StopSignal::Own(own_signal), StopSignal::Chosen);
        let grace = options.grace.unwrap_or(own_grace);
        let runtime = self.runtime();
        let id = task.to_string();
        // A separate Tokio task does the stop, so that it continues if the user disconnects, as in Docker.
        let stopping = tokio::spawn(async move { runtime.stop(&id, signal, grace).await });
        wharf_runtime::joining::take_result(stopping.await).await.map(drop)
    }

    /// Stops the program of a container if it runs, starts it again, and returns when it runs.
    pub(crate) async fn restart_container(
        self: &Arc<Self>,
        task: TaskId,
        options: StopOptions,
    ) -> Result<StartOutcome, RequestError> {
        self.check_not_held(task)?;
        self.set_stop_options(task, options);
        Ok(self.send_request(task, ContainerRequest::Restart).await??)
    }

    /// Sets the options for the next stop. They also apply to one that is in progress, for example to shorten
    /// its grace period.
    fn set_stop_options(&self, task: TaskId, options: StopOptions) {
        if let Some(entry) = self.tasks.lock().get(&task) {
            entry.stop_options.send_replace(options);
        }
    }

    /// Changes settings of a container, also while its program runs.
    pub(crate) async fn change_container(
        self: &Arc<Self>,
        task: TaskId,
        changes: SettingsChange,
    ) -> Result<(), RequestError> {
        self.check_not_held(task)?;
        Ok(self.send_request(task, |result| ContainerRequest::Change(Box::new(changes), result)).await??)
    }

    /// Opens the root filesystem of a container whose program does not run.
    pub(crate) async fn open_stopped_root(
        self: &Arc<Self>,
        task: TaskId,
    ) -> Result<ContainerRoot, RequestError> {
        self.send_request(task, ContainerRequest::OpenRoot).await?.map_err(RequestError::Root)
    }

    /// Sends a signal to the first process of a task's container. The container's stop signal and the
    /// `ENDING_SIGNALS` make the next exit count as a stop by the user, so the restart policy does not start
    /// the program again.
    pub(crate) async fn signal(&self, task: TaskId, signal: i32) -> Result<(), RuntimeError> {
        self.check_not_held(task)?;
        self.send_signal(task, signal).await
    }

    /// Like `signal`, but also for a held container.
    pub(in crate::worker) async fn send_signal(&self, task: TaskId, signal: i32) -> Result<(), RuntimeError> {
        let stop_signal = self.prepared(task).map(|prepared| prepared.stop_signal);
        let is_ending = ENDING_SIGNALS.contains(&signal) || stop_signal == Some(signal);
        // The flag is set before the signal is sent, because the runner may handle the exit before the
        // runtime returns.
        if is_ending && let Some(entry) = self.tasks.lock().get_mut(&task) {
            entry.is_ended_by_user = true;
        }
        let sent = self.components.runtime.signal(&task.to_string(), signal).await;
        // Without a signal, the flag is cleared again.
        if sent.is_err() {
            self.take_ended_by_user(task);
        }
        sent
    }

    /// Returns a receiver that is notified at each exit of a container, and contains the last exit code.
    /// Returns `None` if the container does not exist.
    pub(crate) fn subscribe_exits(&self, task: TaskId) -> Option<watch::Receiver<i32>> {
        self.tasks.lock().get(&task).map(|entry| entry.exits.subscribe())
    }

    /// Returns whether a user has sent a signal that ends the program, and forgets it.
    pub(super) fn take_ended_by_user(&self, task: TaskId) -> bool {
        self.tasks.lock().get_mut(&task).is_some_and(|entry| std::mem::take(&mut entry.is_ended_by_user))
    }

    /// Returns whether a container can handle requests, or `None` while it is being created.
    fn check_created(&self, task: TaskId) -> Option<Result<(), RequestError>> {
        let Some(assigned) = self.assignment(task) else { return Some(Err(RequestError::Removed)) };
        // Only standalone containers have a `lifecycle`.
        if assigned.lifecycle().is_none() {
            return Some(Err(RequestError::NotStandalone));
        }
        let status = self.status(task)?;
        if status.state.is_final() {
            return Some(Err(RequestError::NotCreated(status.message)));
        }
        let is_created = status.container.is_some();
        is_created.then_some(Ok(()))
    }

    /// Sends a request to the runner of a container, which is started if needed, and waits for the result.
    pub(in crate::worker) async fn send_request<T>(
        self: &Arc<Self>,
        task: TaskId,
        request: impl FnOnce(oneshot::Sender<T>) -> ContainerRequest,
    ) -> Result<T, RequestError> {
        self.wait_until(|| self.check_created(task)).await?;
        self.ask_runner(task, request).await
    }

    /// Sends a request to the runner of any task, and waits for the result.
    pub(in crate::worker) async fn ask_runner<T>(
        self: &Arc<Self>,
        task: TaskId,
        request: impl FnOnce(oneshot::Sender<T>) -> ContainerRequest,
    ) -> Result<T, RequestError> {
        let (sender, result) = oneshot::channel();
        {
            let mut tasks = self.tasks.lock();
            let entry = tasks.get_mut(&task).ok_or(RequestError::Removed)?;
            // This cannot fail, because the receiver lives as long as the entry.
            let _ = entry.requests.send(request(sender));
            runner::start_if_idle(self, task, entry);
        }
        // The runner drops the sender if the container is removed.
        result.await.map_err(|_| RequestError::Removed)
    }
}
