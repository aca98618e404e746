//! `docker exec`: runs commands in containers. A client first creates a command, then starts it, and finally
//! asks for its exit code. These are separate requests, so the endpoint keeps each `Command` in memory
//! (`state`).
//!
//! The container's node runs the command. A `Session` is the stream of frames to and from that node.

mod state;

use std::sync::Arc;

use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::json;
use tokio::task::JoinHandle;
use wharf_proto::{
    detach_keys::DetachKeys,
    v1::{Ended, Exec, ResizeTerminal, interaction::What, server_frame::Frame},
};

use crate::{
    call::Call,
    containers::{self, Status, parse_detach_keys, parse_size},
    engine::Engine,
    error::{ApiError, reject_if},
    reply::{self, Reply},
    route,
    session::Session,
    streams::{self, Connection, Input, Outcome, Output, StdStream},
};
use state::{Command, ExecRequest};

pub(crate) use state::Execs;

/// Exit code if the connection to the node was lost, so that the real one is unknown.
const UNKNOWN_CODE: i32 = -1;
/// Exit code if the node refuses to start the command, as in Docker.
const REFUSED_CODE: i32 = 126;

/// Body of a request to start a command.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct StartRequest {
    detach: bool,
    /// True if the client expects raw output, without the headers that separate standard output from standard
    /// error. As in Docker, this is independent of whether the command has a terminal.
    tty: bool,
    /// Rows and columns of the terminal.
    console_size: Vec<u32>,
}

/// Handles all paths below `/exec`.
pub(crate) async fn route(engine: &Arc<Engine>, call: Call) -> Reply {
    let method = call.method.clone();
    let path = call.path.clone();
    let segments: Vec<&str> = path.split('/').collect();
    let ["exec", id, action] = segments[..] else { return Err(route::not_found()) };
    match (method, action) {
        (Method::POST, "start") => start(engine, call, id).await,
        (Method::POST, "resize") => resize(engine, &call, id).await,
        (Method::GET, "json") => reply::json(StatusCode::OK, &engine.execs.find(id)?.describe()),
        _ => Err(route::not_found()),
    }
}

/// `POST /containers/{id}/exec`: creates a command without starting it.
pub(crate) async fn create(engine: &Arc<Engine>, mut call: Call, name: &str) -> Reply {
    let request: ExecRequest = call.json().await?;
    reject_if(request.cmd.as_ref().is_none_or(Vec::is_empty), "No exec command specified")?;
    // Invalid keys are rejected here, but used only at the start.
    parse_detach_keys(&request.detach_keys)?;
    let container = containers::find(engine, name).await?;
    match container.status() {
        Status::Running => {}
        Status::Paused => {
            return Err(ApiError::conflict(format!(
                "Container {name} is paused, unpause the container before exec"
            )));
        }
        _ => return Err(ApiError::conflict(format!("container {} is not running", container.id()))),
    }
    let command = engine.execs.add(request, container);
    publish(engine, &command, "exec_create");
    reply::json(StatusCode::CREATED, &json!({ "Id": command.id }))
}

/// Publishes an event of a command, such as `exec_start: ls -l`.
fn publish(engine: &Engine, command: &Command, action: &str) {
    let action = format!("{action}: {}", command.request.command_line().join(" "));
    engine.events.publish_container(&action, &command.container, &[("execID", command.id.clone())]);
}

async fn start(engine: &Arc<Engine>, mut call: Call, id: &str) -> Reply {
    let command = engine.execs.find(id)?;
    let detach_keys = parse_detach_keys(&command.request.detach_keys)?;
    let request: StartRequest = call.json().await?;
    // Fails if a client has started the command before.
    command.start()?;
    let has_client = !request.detach;
    let exec = command.request.to_exec(&command.id, &request.console_size, has_client);
    if request.detach {
        return start_detached(engine, command, exec).await;
    }
    let multiplexed = !request.tty;
    let (response, connection) = streams::accept(&mut call, multiplexed);
    let client = Client {
        connection,
        has_input: exec.input,
        detach_keys: exec.tty.then_some(detach_keys),
        multiplexed,
    };
    tokio::spawn(serve(engine.clone(), command, exec, client));
    Ok(response)
}

/// Starts a command without a client.
async fn start_detached(engine: &Arc<Engine>, command: Arc<Command>, exec: Exec) -> Reply {
    let engine = engine.clone();
    // The start runs in its own tokio task, so that it is not cancelled if the client disconnects before the
    // response.
    let started: JoinHandle<Reply> = tokio::spawn(async move {
        let session = start_on_node(&engine, &command, exec).await?;
        // The response does not wait for the end of the command.
        tokio::spawn(async move {
            let code = exit_code(session.finish().await);
            record_exit(&engine, &command, code);
        });
        Ok(reply::empty(StatusCode::OK))
    });
    started.await.unwrap_or_else(|error| Err(ApiError::internal(error.to_string())))
}

/// Starts a command on its node, and returns the session with its output. If the start fails, the command is
/// recorded as ended.
async fn start_on_node(engine: &Engine, command: &Command, exec: Exec) -> Result<Box<Session>, ApiError> {
    publish(engine, command, "exec_start");
    match request_start(engine, command, exec).await {
        Ok(StartResult::Running { session, pid }) => {
            command.set_running(pid);
            Ok(session)
        }
        Ok(StartResult::Failed(ended)) => {
            record_exit(engine, command, ended.code);
            Err(ApiError::invalid(ended.message))
        }
        Err(error) => {
            record_exit(engine, command, REFUSED_CODE);
            Err(error)
        }
    }
}

/// Result of the start of a command.
enum StartResult {
    Running {
        session: Box<Session>,
        pid: i32,
    },
    /// The command could not be executed.
    Failed(Ended),
}

async fn request_start(engine: &Engine, command: &Command, exec: Exec) -> Result<StartResult, ApiError> {
    let mut session = engine.interact(&command.container.task.id, What::Exec(exec)).await?;
    loop {
        match session.next_frame().await? {
            Frame::Begun(begun) => {
                return Ok(StartResult::Running { session: Box::new(session), pid: begun.pid });
            }
            Frame::Ended(ended) => return Ok(StartResult::Failed(ended)),
            _ => {}
        }
    }
}

/// Connection of the client that has started a command.
struct Client {
    connection: Connection,
    has_input: bool,
    /// Keys to detach, if the command has a terminal.
    detach_keys: Option<DetachKeys>,
    /// True if each piece of output gets a header that names its stream.
    multiplexed: bool,
}

/// Starts a command, and connects the client to it until the command ends. The command continues if the
/// client leaves.
async fn serve(engine: Arc<Engine>, command: Arc<Command>, exec: Exec, client: Client) {
    // As in Docker, the command starts after the response was sent: docker-py loses output that arrives
    // together with the headers.
    let Ok((input, output)) = client.connection.open().await else {
        // The client has disconnected, so the command does not start.
        return command.finish(UNKNOWN_CODE);
    };
    let mut output = Output::new(output, client.multiplexed);
    let session = match start_on_node(&engine, &command, exec).await {
        Ok(session) => session,
        Err(error) => {
            // As in Docker, the reason is part of the output. The client may have disconnected.
            let _ = output.write(StdStream::Stdout, format!("{}\r\n", error.message).as_bytes()).await;
            return output.finish().await;
        }
    };
    let mut output = output.select(command.request.attach_stdout, command.request.attach_stderr);
    let input = client.has_input.then_some(Input {
        stream: input,
        detach_keys: client.detach_keys,
        detaches_at_end: false,
    });
    let (sender, mut frames) = session.split();
    let code = match streams::forward(input, &mut output, &sender, &mut frames).await {
        Outcome::Ended(ended) => ended.code,
        Outcome::Failed(error) => exit_code(Err(error)),
        Outcome::Detached => {
            // The client's stream ends now, although the command continues.
            output.finish().await;
            let code = exit_code(frames.finish().await);
            return record_exit(&engine, &command, code);
        }
        Outcome::ClientGone => exit_code(frames.finish().await),
    };
    // The client asks for the exit code as soon as its stream ends, so the code is stored first.
    record_exit(&engine, &command, code);
    output.finish().await;
}

fn exit_code(ended: Result<Ended, ApiError>) -> i32 {
    match ended {
        Ok(ended) => ended.code,
        Err(error) => {
            tracing::debug!(%error, "the connection to a command was lost");
            UNKNOWN_CODE
        }
    }
}

/// Stores the exit code of a command, and publishes its end.
fn record_exit(engine: &Engine, command: &Command, code: i32) {
    command.finish(code);
    let attributes = [("execID", command.id.clone()), ("exitCode", code.to_string())];
    engine.events.publish_container("exec_die", &command.container, &attributes);
}

async fn resize(engine: &Arc<Engine>, call: &Call, id: &str) -> Reply {
    let size = parse_size(call)?;
    let command = engine.execs.find(id)?;
    // Clients set the size as soon as they have the response to the start, which is sent before the command
    // runs.
    command.wait_until_running().await?;
    let resize = ResizeTerminal { size: Some(size), exec: command.id.clone() };
    engine.act(&command.container.task.id, What::Resize(resize)).await?;
    Ok(reply::empty(StatusCode::OK))
}
