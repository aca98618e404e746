//! `POST /containers/{id}/attach`: connects a client to the input and output of a container. This is possible
//! before the container has started, which `docker run` needs.
//!
//! The handler opens a `Session`, which is a stream of frames to and from the container's node, and sends the
//! headers of the response. A tokio task then copies data between the session and the client's connection.

use std::{sync::Arc, time::Duration};

use futures::StreamExt;
use http::StatusCode;
use tokio::io::AsyncWrite;
use wharf_proto::{
    detach_keys::DetachKeys,
    v1::{Attach, Leave, client_frame, interaction::What, server_frame::Frame},
};

use super::{
    container::{Container, Status},
    lookup,
};
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    reply::Reply,
    session::Session,
    streams::{self, Connection, Input, LogOptions, Outcome, Output, StdStream},
};

/// Docker's keys to detach from a terminal.
const DEFAULT_DETACH_KEYS: &str = "ctrl-p,ctrl-q";
/// Delay between the headers and the existing log. docker-py loses output that it reads together with the
/// headers.
const LOG_DELAY: Duration = Duration::from_millis(100);

pub(super) async fn attach(engine: &Arc<Engine>, mut call: Call, name: &str) -> Reply {
    let detach_keys = parse_detach_keys(call.param("detachKeys").unwrap_or_default())?;
    let container = lookup::find(engine, name).await?;
    check_state(&container, name)?;
    let terminal = container.spec().terminal.unwrap_or_default();
    // Without a terminal, standard output and standard error are separate streams that share the connection,
    // so each piece of output gets a header that names its stream.
    let multiplexed = !terminal.tty;
    let has_input = call.flag("stdin") && terminal.stdin_open && call.can_stream_input();
    let closes_input = container.definition().is_some_and(|definition| definition.config.stdin_once);
    let request = AttachRequest {
        input: has_input,
        // As in Docker, the input of a terminal stays open when a client's input ends.
        owns_input: has_input && closes_input && !terminal.tty,
        stdout: call.flag("stdout"),
        stderr: call.flag("stderr"),
        logs: call.flag("logs"),
        detach_keys: terminal.tty.then_some(detach_keys),
    };
    // The client starts the container as soon as it gets the headers. So the session is opened before the
    // headers are sent, or the first output would be lost. Without `stream`, the client gets at most the
    // existing log.
    let session = if call.flag("stream") {
        let options = Attach { input: request.input, owner: request.owns_input };
        match start_session(engine, &container, options).await {
            Ok(session) => Some(session),
            // The node could not create the container. This is not an error of this request: the client gets
            // the reason when it starts the container.
            Err(error) if container.is_standalone() && error.status == StatusCode::CONFLICT => {
                tracing::debug!(container = container.name(), %error, "cannot attach to a container");
                None
            }
            Err(error) => return Err(error),
        }
    } else {
        None
    };
    let (response, connection) = streams::accept(&mut call, multiplexed);
    engine.events.publish_container("attach", &container, &[]);
    let engine = engine.clone();
    tokio::spawn(async move {
        serve(&engine, &container, request, session, connection, multiplexed).await;
    });
    Ok(response)
}

/// Settings of a client that attaches.
struct AttachRequest {
    /// True if the client's input is forwarded to the container.
    input: bool,
    /// True if the container's input is closed when the client's input ends.
    owns_input: bool,
    stdout: bool,
    stderr: bool,
    /// True to send the existing log first.
    logs: bool,
    /// Keys to detach, if the container has a terminal.
    detach_keys: Option<DetachKeys>,
}

/// Parses the keys to detach from a terminal. An empty text selects Docker's default keys. Most clients
/// detect the keys themselves.
pub(crate) fn parse_detach_keys(text: &str) -> Result<DetachKeys, ApiError> {
    let keys = if text.is_empty() { DEFAULT_DETACH_KEYS } else { text };
    DetachKeys::parse(keys)
        .map_err(|invalid| ApiError::invalid(format!("Invalid escape keys ({keys}) provided: {invalid}")))
}

fn check_state(container: &Container, name: &str) -> Result<(), ApiError> {
    match container.status() {
        Status::Paused => Err(ApiError::conflict(format!(
            "container {name} is paused, unpause the container before attach"
        ))),
        Status::Restarting => Err(ApiError::conflict(format!(
            "container {name} is restarting, wait until the container is running"
        ))),
        _ => Ok(()),
    }
}

/// Attaches to the container on its node. No later output is missed when this function has returned.
async fn start_session(engine: &Engine, container: &Container, options: Attach) -> Result<Session, ApiError> {
    let mut session = engine.interact(&container.task.id, What::Attach(options)).await?;
    loop {
        match session.next_frame().await? {
            Frame::Begun(_) => return Ok(session),
            Frame::Ended(_) => {
                return Err(ApiError::conflict(format!("container {} has exited", container.name())));
            }
            _ => {}
        }
    }
}

/// Serves an attached client until it detaches or disconnects, or the output ends. Sends the existing log if
/// it was requested, and then forwards input and output if there is a `session`.
async fn serve(
    engine: &Arc<Engine>,
    container: &Container,
    request: AttachRequest,
    session: Option<Session>,
    connection: Connection,
    multiplexed: bool,
) {
    let (input, output) = match connection.open().await {
        Ok(streams) => streams,
        Err(error) => {
            tracing::debug!(container = container.name(), %error, "the client has disconnected before it was attached");
            return;
        }
    };
    let mut output = Output::new(output, multiplexed).select(request.stdout, request.stderr);
    if request.logs {
        tokio::time::sleep(LOG_DELAY).await;
        send_log(engine, container, &request, multiplexed, &mut output).await;
    }
    if let Some(session) = session {
        let (sender, mut frames) = session.split();
        let input = request.input.then_some(Input {
            stream: input,
            detach_keys: request.detach_keys,
            detaches_at_end: !request.owns_input,
        });
        match streams::forward(input, &mut output, &sender, &mut frames).await {
            Outcome::Detached => {
                // Tell the node, and wait until it has disconnected the client and ends the session.
                let _ = sender.send(client_frame::Frame::Leave(Leave {}).into()).await;
                let _ = frames.finish().await;
                engine.events.publish_container("detach", container, &[]);
            }
            // The headers were sent long ago, so the error can only be written to the client's standard
            // error.
            Outcome::Failed(error) => {
                tracing::debug!(container = container.name(), %error, "an attached client was disconnected");
                let _ = output.write(StdStream::Stderr, format!("{error}\r\n").as_bytes()).await;
            }
            Outcome::Ended(_) | Outcome::ClientGone => {}
        }
    }
    output.finish().await;
}

/// Sends the existing log to a client that attaches.
async fn send_log<W: AsyncWrite + Unpin>(
    engine: &Engine,
    container: &Container,
    request: &AttachRequest,
    multiplexed: bool,
    output: &mut Output<W>,
) {
    let options = LogOptions { stdout: request.stdout, stderr: request.stderr, ..LogOptions::default() };
    let log = streams::read_logs(engine, &container.task.id, options, multiplexed, streams::no_details).await;
    let mut log = match log {
        Ok(log) => log,
        Err(error) => {
            tracing::debug!(container = container.name(), %error, "cannot send the log to an attached client");
            return;
        }
    };
    while let Some(Ok(lines)) = log.next().await {
        // The error need not be reported: `serve` notices a disconnected client when it forwards the next
        // output.
        if output.write_frames(&lines).await.is_err() {
            return;
        }
    }
}
