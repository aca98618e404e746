//! Attaches a client to the input and output of a task's main process.
//!
//! * For a task of a service or of `wharf run`, the client may connect before the task has started. The agent
//!   waits for the start, and meanwhile sends the task's status as notes.
//! * A standalone container can be started many times. A client that connects while it is stopped is
//!   registered with the worker, which attaches the client at the next start.
//!
//! In both cases, the client receives the frame `Begun`, then the output, and finally the exit code. An
//! *owner* (`AttachOptions::owner`) is a client that must not miss any output, such as `wharf run`: the
//! container's output waits for it, and the container's input ends with its input.

use std::time::Duration;

use tonic::Code;
use wharf_model::{ContainerPhase, TaskState, Terminal};
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{Attach, Begun, Ended};
use wharf_runtime::api::{AttachOptions, CommandError, RuntimeError};
use wharf_runtime::interactive::Streams;

use super::frames::{ClientFrames, FrameSender};
use super::stdio::forward_stdio;
use super::{InteractionResult, TaskHandle, refusal};
use crate::tasks::task::Status;
use crate::worker::{Registration, RequestError, StartFailure};

/// Delay before the client gets a message about why the task is not running yet.
const MESSAGE_DELAY: Duration = Duration::from_secs(1);

/// Attaches the client until the task ends or the client detaches.
pub(super) async fn attach(
    task_handle: &TaskHandle<'_>,
    request: Attach,
    client: &mut ClientFrames,
    sender: &FrameSender,
) -> InteractionResult {
    let worker = task_handle.worker;
    let terminal = worker.terminal(task_handle.task);
    let input = request.input && terminal.stdin_open;
    if task_handle.is_standalone() {
        // As in Docker, no client misses output, so the runtime treats each one as an owner. But only a
        // client that requested `owner` closes the container's input for the others.
        let options = AttachOptions { input, owner: true, shares_input: !request.owner, more_follow: false };
        return attach_to_container(task_handle, terminal, options, client, sender).await;
    }
    let status = wait_for_start_or_end(task_handle, sender).await;
    if status.state.is_final() {
        return describe_end(task_handle, status);
    }
    let options = AttachOptions { input, owner: request.owner, ..AttachOptions::default() };
    let streams = match worker.runtime().attach(&task_handle.container_id, options).await {
        Ok(streams) => streams,
        // The client of `wharf run` owns its task, and gets the task's exit code even if the task ended
        // quickly.
        Err(RuntimeError::NotRunning(_) | RuntimeError::NotFound(_)) if options.owner => {
            return handle_missed_end(task_handle).await;
        }
        Err(error) => return Err(task_handle.to_refusal(error)),
    };
    send_begun(task_handle, terminal, options, sender).await;
    forward(streams, client, sender).await
}

/// Attaches the client to the process of a standalone container. If no process runs, waits for the next
/// start.
async fn attach_to_container(
    task_handle: &TaskHandle<'_>,
    terminal: Terminal,
    options: AttachOptions,
    client: &mut ClientFrames,
    sender: &FrameSender,
) -> InteractionResult {
    let worker = task_handle.worker;
    let registration = worker.register_client(task_handle.task, options);
    let registration = registration.ok_or_else(|| task_handle.request_refusal(&RequestError::Removed))?;
    // The status is checked after the registration. In the other order, the container's creation could fail
    // between the two steps, and the client would not learn of it.
    if let Some(status) = worker.status(task_handle.task) {
        if status.state.is_final() {
            return Err(task_handle.request_refusal(&RequestError::NotCreated(status.message)));
        }
        if status.paused {
            return Err(task_handle.state_refusal("is paused: resume it before you attach"));
        }
        if status.container.is_some_and(|record| record.state.phase == ContainerPhase::Restarting) {
            return Err(task_handle.state_refusal("is restarting: wait until it runs"));
        }
    }
    let streams = match registration {
        Registration::Running => {
            let attached = worker.runtime().attach(&task_handle.container_id, options).await;
            let streams = attached.map_err(|error| task_handle.to_refusal(error))?;
            send_begun(task_handle, terminal, options, sender).await;
            streams
        }
        Registration::Waiting(start) => {
            // `Begun` is sent before the wait, because it tells the client that it can request the start now.
            send_begun(task_handle, terminal, options, sender).await;
            match start.await {
                Ok(Ok(streams)) => streams,
                Ok(Err(failure)) => return Ok(failure.into()),
                // The container has been removed.
                Err(_) => return Ok(Ended::default()),
            }
        }
    };
    forward(streams, client, sender).await
}

async fn send_begun(
    task_handle: &TaskHandle<'_>,
    terminal: Terminal,
    options: AttachOptions,
    sender: &FrameSender,
) {
    let begun = Begun { tty: terminal.tty, input: options.input, ..task_handle.create_begun() };
    // A disconnected client is noticed while input and output are forwarded.
    let _ = sender.send(Frame::Begun(begun)).await;
}

async fn forward(streams: Streams, client: &mut ClientFrames, sender: &FrameSender) -> InteractionResult {
    // The terminal stays open for other clients. Without a terminal, the container's input also ends if this
    // client owns the container (`AttachOptions::owner`).
    let ends_terminal_input = false;
    let code = forward_stdio(streams, ends_terminal_input, client, sender).await?;
    Ok(Ended { code, ..Ended::default() })
}

/// Waits until the task has started or ended, and returns its status. Meanwhile, sends the client each new
/// status message, such as the progress of a pull.
async fn wait_for_start_or_end(task_handle: &TaskHandle<'_>, sender: &FrameSender) -> Status {
    let worker = task_handle.worker;
    let task = task_handle.task;
    let mut last_message = String::new();
    loop {
        let started_or_ended = || {
            let status = worker.status(task)?;
            let has_started = status.state == TaskState::Starting || status.state == TaskState::Running;
            (has_started || status.state.is_final()).then_some(status)
        };
        if let Ok(status) = tokio::time::timeout(MESSAGE_DELAY, worker.wait_until(started_or_ended)).await {
            return status;
        }
        let message = worker.status(task).map(|status| status.message).unwrap_or_default();
        if !message.is_empty() && message != last_message {
            // A disconnected client is noticed by the caller.
            let _ = sender.send(Frame::Note(format!("{}: {message}", task_handle.name))).await;
            last_message = message;
        }
    }
}

/// Returns the outcome for a task that ended before the client was attached. A command that could not be
/// started has an exit code, too, as in Docker.
fn describe_end(task_handle: &TaskHandle<'_>, status: Status) -> InteractionResult {
    // The status has only the text of the error. If that text is exactly the message for a missing or
    // non-executable command, the client gets Docker's exit code for it.
    if let Some(error) = CommandError::find(&status.message)
        && error.to_string() == status.message
    {
        return Ok(StartFailure::from(&error).into());
    }
    if let Some(exit) = status.exit {
        return Ok(Ended { code: exit.code, message: status.message, ..Ended::default() });
    }
    Err(refusal(
        Code::FailedPrecondition,
        format!("task {} did not start; it is {}: {}", task_handle.name, status.state, status.message),
    ))
}

/// Handles a container that ended just before its client was attached: waits for the task's final status, and
/// returns its outcome.
async fn handle_missed_end(task_handle: &TaskHandle<'_>) -> InteractionResult {
    let worker = task_handle.worker;
    // `wait_until` waits for the closure to return `Some`.
    let find_outcome = || match worker.status(task_handle.task) {
        Some(status) if status.state.is_final() => Some(Ok(status)),
        Some(_) => None,
        None => Some(Err(RequestError::Removed)),
    };
    match worker.wait_until(find_outcome).await {
        Ok(status) => describe_end(task_handle, status),
        Err(error) => Err(task_handle.request_refusal(&error)),
    }
}
