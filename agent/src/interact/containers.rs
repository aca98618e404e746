//! Starts, stops and changes standalone containers, and waits for their exit: `docker start`, `stop`,
//! `restart`, `update`, `wait` and `checkpoint`.
//!
//! A request is answered either with `Ended`, which has an exit code and a message, or with a `Refusal`.
//! Before a start, a stop or an exit is reported, the agent waits until the controllers have stored the
//! container's new state, so that a following `docker ps` shows it.

use std::time::Duration;

use tonic::Code;
use wharf_model::{ContainerPhase, INGRESS_NETWORK};
use wharf_proto::v1::checkpoint_action::Action;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{
    CheckpointAction, Ended, KnownNetworks, Refusal, ResizeTerminal, StopContainer, UpdateContainer,
    WaitContainer,
};

use super::frames::FrameSender;
use super::stdio::convert_window_size;
use super::{InteractionResult, TaskHandle, invalid_request, refusal};
use crate::error::format_error;
use crate::tasks::lifecycle::SettingsChange;
use crate::worker::{RequestError, StartOutcome, StopOptions, StopOutcome};

/// Message of `Ended` that accompanies `was_running`.
const RUNNING: &str = "running";
/// Message of `Ended` that accompanies `has_exited`.
const EXITED: &str = "exited";
/// Grace period of a container that is never killed: a hundred years.
const UNLIMITED: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
/// Longest wait for the controllers to store a new state.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for a change of a container's networks.
const NETWORKS_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the program, and returns when it runs. `networks` are the container's networks as the client knows
/// them.
pub(super) async fn start(
    task_handle: &TaskHandle<'_>,
    networks: Option<KnownNetworks>,
) -> InteractionResult {
    task_handle.wait_for_networks(networks).await;
    if task_handle.worker.status(task_handle.task).is_some_and(|status| status.paused) {
        return Err(task_handle.state_refusal("is paused: resume it instead"));
    }
    let started = task_handle.worker.start_container(task_handle.task).await;
    report_start(task_handle, started).await
}

/// Creates or removes a checkpoint, or starts the container from it. A request without an action lists the
/// names of the checkpoints.
pub(super) async fn use_checkpoint(
    task_handle: &TaskHandle<'_>,
    request: CheckpointAction,
) -> InteractionResult {
    let worker = task_handle.worker;
    let task = task_handle.task;
    if !task_handle.is_standalone() {
        return Err(task_handle.request_refusal(&RequestError::NotStandalone));
    }
    let names = worker.list_checkpoints(task);
    let done = match request.action {
        None => return Ok(Ended { code: 0, message: names.join("\n"), ..Ended::default() }),
        Some(Action::Create(name)) if names.contains(&name) => {
            return Err(refusal(Code::AlreadyExists, format!("checkpoint with name {name} already exists")));
        }
        Some(Action::Create(_)) if worker.has_ended(task) => {
            return Err(task_handle.state_refusal("is not running"));
        }
        Some(Action::Create(name)) => worker.create_checkpoint(task, name, request.exit).await,
        Some(Action::Remove(name) | Action::Start(name)) if !names.contains(&name) => {
            return Err(refusal(
                Code::NotFound,
                format!("checkpoint {name} does not exist for {}", task_handle.name),
            ));
        }
        Some(Action::Remove(name)) => worker.remove_checkpoint(task, &name).await,
        Some(Action::Start(name)) => {
            return report_start(task_handle, worker.start_from_checkpoint(task, &name).await).await;
        }
    };
    done.map_err(|error| {
        refusal(Code::FailedPrecondition, format!("task {}: {}", task_handle.name, format_error(&error)))
    })?;
    task_handle.wait_until_reported().await;
    Ok(Ended::default())
}

/// Converts the result of a start for the client, and waits until the controllers have stored the new state.
async fn report_start(
    task_handle: &TaskHandle<'_>,
    started: Result<StartOutcome, RequestError>,
) -> InteractionResult {
    let ended = match started {
        Ok(StartOutcome::AlreadyRunning) => {
            Ended { was_running: true, message: RUNNING.to_owned(), ..Ended::default() }
        }
        Ok(StartOutcome::Started) => Ended::default(),
        Err(RequestError::Start(failure)) => failure.into(),
        Err(error) => return Err(task_handle.request_refusal(&error)),
    };
    task_handle.wait_until_reported().await;
    Ok(ended)
}

/// Stops the program, and returns when it has exited. Then starts it again, if that is requested.
pub(super) async fn stop(task_handle: &TaskHandle<'_>, request: StopContainer) -> InteractionResult {
    let options = stop_options(&request);
    if request.restart {
        task_handle.wait_for_networks(request.networks).await;
        let restarted = task_handle.worker.restart_container(task_handle.task, options).await;
        return report_start(task_handle, restarted).await;
    }
    let stopped = task_handle.worker.stop_container(task_handle.task, options).await;
    let outcome = stopped.map_err(|error| task_handle.request_refusal(&error))?;
    task_handle.wait_until_reported().await;
    Ok(match outcome {
        StopOutcome::Stopped => Ended::default(),
        StopOutcome::NotRunning => report_exit(),
    })
}

/// Returns the reply that tells the Docker endpoint that the container's process has exited.
pub(super) fn report_exit() -> Ended {
    Ended { has_exited: true, message: EXITED.to_owned(), ..Ended::default() }
}

/// Converts a request to stop. `None` in the result means the container's own stop signal or grace period.
pub(super) fn stop_options(request: &StopContainer) -> StopOptions {
    StopOptions {
        signal: Some(request.signal).filter(|signal| *signal != 0),
        // A negative number means that there is no limit.
        grace: request.timeout.map(|time| u64::try_from(time).map_or(UNLIMITED, Duration::from_millis)),
    }
}

/// Waits for the next exit, and returns its code. With `only_if_running`, a container that does not run
/// returns its last exit code at once.
pub(super) async fn wait(
    task_handle: &TaskHandle<'_>,
    request: WaitContainer,
    sender: &FrameSender,
) -> InteractionResult {
    let worker = task_handle.worker;
    let task = task_handle.task;
    let exits = worker.subscribe_exits(task);
    let mut exits = exits.ok_or_else(|| task_handle.request_refusal(&RequestError::Removed))?;
    // The worker changes the status first, and announces the exit afterwards. The status is read after the
    // subscription, so every exit shows in this status or in `exits`.
    let status = worker.status(task);
    let last_exit = status.as_ref().and_then(|status| status.exit);
    // Tells the client that it will not miss an exit from now on. The caller notices if the client has
    // disconnected.
    let _ = sender.send(Frame::Begun(task_handle.create_begun())).await;
    // The final status of a container that is being removed has no exit, so the last announced code is used.
    let last_code = last_exit.map_or_else(|| *exits.borrow(), |exit| exit.code);
    let phase = status.and_then(|status| status.container).map(|record| record.state.phase);
    let is_running = matches!(phase, Some(ContainerPhase::Running | ContainerPhase::Restarting));
    let code = if request.only_if_running && !is_running {
        last_code
    } else {
        match exits.changed().await {
            Ok(()) => *exits.borrow(),
            // The container has been removed.
            Err(_) => last_code,
        }
    };
    task_handle.wait_until_reported().await;
    Ok(Ended { code, ..Ended::default() })
}

/// Changes settings of the container, for `docker update`.
pub(super) async fn update(task_handle: &TaskHandle<'_>, request: UpdateContainer) -> InteractionResult {
    let changes = SettingsChange::try_from(request).map_err(|error| invalid_request(&error))?;
    let changed = task_handle.worker.change_container(task_handle.task, changes).await;
    changed.map_err(|error| task_handle.request_refusal(&error))?;
    Ok(Ended::default())
}

/// Changes the size of the container's terminal, or of the terminal of a command that a user runs in it.
pub(super) async fn resize(task_handle: &TaskHandle<'_>, request: ResizeTerminal) -> InteractionResult {
    let size = request.size.ok_or_else(|| refusal(Code::InvalidArgument, "size: is missing"))?;
    let worker = task_handle.worker;
    let size = convert_window_size(size);
    if request.exec.is_empty() {
        let resized = worker.runtime().resize(&task_handle.container_id, size).await;
        resized.map_err(|error| task_handle.to_refusal(error))?;
        return Ok(Ended::default());
    }
    let process = worker.find_exec(task_handle.task, &request.exec);
    let process = process.ok_or_else(|| {
        let message = format!("task {}: command {} is not running", task_handle.name, request.exec);
        refusal(Code::NotFound, message)
    })?;
    process.resize(size).await.map_err(|error| task_handle.state_refusal(&error.to_string()))?;
    Ok(Ended::default())
}

impl TaskHandle<'_> {
    /// Waits until the task is assigned with exactly these networks and requested addresses. A request to
    /// start a container may arrive before the controllers have sent the networks that the client has
    /// changed.
    async fn wait_for_networks(&self, known: Option<KnownNetworks>) {
        let Some(KnownNetworks { addresses: mut expected }) = known else { return };
        // A container is in the ingress network because of its ports, which never change. So this network is
        // left out of the comparison.
        expected.remove(INGRESS_NETWORK);
        let has_expected = || {
            // If the task is gone or its spec is invalid, there is nothing to wait for.
            let Some(assigned) = self.worker.assignment(self.task) else { return true };
            let Ok(container) = &assigned.container else { return true };
            let assigned_addresses = container.networks.iter().map(|(name, network)| (name, network.address));
            let expected_addresses = expected.iter().map(|(name, address)| (name, address.parse().ok()));
            assigned_addresses.eq(expected_addresses)
        };
        let assigned = self.worker.wait_until(|| has_expected().then_some(()));
        if tokio::time::timeout(NETWORKS_TIMEOUT, assigned).await.is_err() {
            // The start continues, because the container can also join its networks while it runs.
            tracing::debug!(
                task = self.name,
                "starting a container before the change of its networks has arrived"
            );
        }
    }

    /// Waits until clients of the controllers see the current state.
    async fn wait_until_reported(&self) {
        let reports = self.worker.reports();
        // If the controllers do not answer in time, the request has succeeded on this node nevertheless.
        let _ = tokio::time::timeout(REPORT_TIMEOUT, reports.wait_until_stored(self.task)).await;
    }

    /// Refuses a request because of the state of the container.
    pub(super) fn state_refusal(&self, problem: &str) -> Refusal {
        refusal(Code::FailedPrecondition, format!("task {} {problem}", self.name))
    }

    pub(super) fn request_refusal(&self, error: &RequestError) -> Refusal {
        let code = match error {
            RequestError::Removed => Code::NotFound,
            _ => Code::FailedPrecondition,
        };
        refusal(code, format!("task {}: {error}", self.name))
    }
}
