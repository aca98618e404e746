//! Starts, stops, pauses and renames containers.
//!
//! Standalone containers were created with Docker's API, and can be started again. All other containers
//! belong to services or to `wharf run`, and end with their program.
//!
//! The container's node carries out the actions. `Engine::act` sends it a request and waits for the reply
//! (`Ended`), which has a code, 0 for success, and a message.
//!
//! This module publishes only events that do not follow from a container's state. The module `events` derives
//! the others, such as `start` and `die`.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use wharf_proto::v1::{
    Ended, Kill, KnownNetworks, Pause, RenameContainerRequest, ResizeTerminal, StartContainer, StopContainer,
    WindowSize, interaction::What,
};

use super::{
    container::{Container, Status},
    create::{check_name, explain_conflict},
    lookup,
    remove::{AnonymousVolumes, remove_container},
    signal::{self, parse_signal},
    wait,
};
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    ids,
    reply::{self, Reply},
};

/// Exit codes of programs that cannot be executed, or do not exist.
const INVALID_PROGRAM: [i32; 2] = [126, 127];
/// Size in bytes up to which the body of a request to start a container is ignored, as in Docker. It is too
/// short for settings.
const MAX_IGNORED_BODY: usize = 7;
/// Number of attempts to remove a container that did not start, while no controller responds.
const REMOVAL_ATTEMPTS: u32 = 60;
/// Time between these attempts.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait until the cluster shows that a container was paused or resumed.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(2);

/// `docker start`. If the first start of a container with `--rm` fails, the container is removed.
pub(super) async fn start(engine: &Arc<Engine>, mut call: Call, name: &str) -> Reply {
    // Very old clients sent settings here.
    if call.read_body().await?.len() > MAX_IGNORED_BODY {
        return Err(ApiError::invalid("starting container with non-empty request body is not supported"));
    }
    let container = lookup::find(engine, name).await?;
    container.require_standalone("start")?;
    check_networks(&container)?;
    let request = match super::checkpoints::parse_start(&call)? {
        Some(start_from_checkpoint) => start_from_checkpoint,
        None => What::Start(StartContainer { networks: Some(list_networks(&container)) }),
    };
    let result = engine.act(&container.task.id, request).await;
    let error = match result {
        Ok(answer) if answer.code == 0 && answer.was_running => {
            return Ok(reply::empty(StatusCode::NOT_MODIFIED));
        }
        Ok(answer) if answer.code == 0 => return Ok(reply::empty(StatusCode::NO_CONTENT)),
        Ok(answer) => start_error(answer),
        Err(error) => error,
    };
    let has_auto_remove =
        || container.definition().is_some_and(|definition| definition.host_config.auto_remove);
    if container.status() == Status::Created && has_auto_remove() {
        let removal = tokio::spawn(remove_unstarted(engine.clone(), container));
        // Normally the client gets the error after the removal. If no controller responds, the removal can
        // take a minute, so it continues in the background.
        if error.status != StatusCode::SERVICE_UNAVAILABLE {
            // Fails only if the removal panics.
            let _ = removal.await;
        }
    }
    Err(error)
}

/// Returns a container's networks, to be sent with a start. If the client has just changed them, the node may
/// not have received the change from the controllers yet.
fn list_networks(container: &Container) -> KnownNetworks {
    let networks = container.task.networks.iter();
    KnownNetworks { addresses: networks.map(|(name, used)| (name.clone(), used.address.clone())).collect() }
}

/// Rejects the start of a container if one of its networks was removed while it was stopped.
fn check_networks(container: &Container) -> Result<(), ApiError> {
    match container.task.networks.iter().find(|(_, settings)| settings.removed) {
        None => Ok(()),
        Some((network, _)) => Err(ApiError::not_found(format!(
            "network {network} not found: it was removed while container {name} was stopped. To start the container without \
             it, run: docker network disconnect {network} {name}",
            network = container.shown_name(network),
            name = container.name()
        ))),
    }
}

/// Removes a container with `--rm` whose program did not start. No other component removes such a container,
/// and `docker run --rm` waits for the removal.
async fn remove_unstarted(engine: Arc<Engine>, container: Container) {
    for _ in 0..REMOVAL_ATTEMPTS {
        match remove_container(&engine, &container, AnonymousVolumes::Remove).await {
            Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => {
                tracing::debug!(container = container.name(), %error, "cannot remove a container yet that did not start");
                tokio::time::sleep(REMOVAL_INTERVAL).await;
            }
            Ok(()) | Err(_) => return,
        }
    }
}

/// Returns the error for a program that could not be started.
fn start_error(ended: Ended) -> ApiError {
    let status = if INVALID_PROGRAM.contains(&ended.code) {
        StatusCode::BAD_REQUEST
    } else {
        StatusCode::INTERNAL_SERVER_ERROR
    };
    ApiError::new(status, ended.message)
}

pub(super) async fn stop(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let container = lookup::find(engine, name).await?;
    let options = parse_stop_options(call)?;
    // Publishes the event `kill`. `finish_stop` returns when the event `stop` has followed.
    let events = engine.events.begin_stop(&container, find_stop_signal(&container, &options));
    if container.is_standalone() {
        let ended = engine.act(&container.task.id, What::Stop(options)).await?;
        if ended.has_exited {
            return Ok(reply::empty(StatusCode::NOT_MODIFIED));
        }
    } else {
        stop_task(engine, &container, &options).await?;
    }
    events.finish_stop().await;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

pub(super) async fn restart(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let container = lookup::find(engine, name).await?;
    container.require_standalone("restart")?;
    check_networks(&container)?;
    let networks = Some(list_networks(&container));
    let options = StopContainer { restart: true, networks, ..parse_stop_options(call)? };
    let events = engine.events.begin_stop(&container, find_stop_signal(&container, &options));
    let ended = engine.act(&container.task.id, What::Stop(options)).await?;
    if ended.code != 0 {
        return Err(start_error(ended));
    }
    events.finish_restart().await;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

/// Returns the options for stopping a container. The signal 0 stands for the container's stop signal. The
/// client's timeout `t` is in seconds and is converted to milliseconds; a negative value means no limit.
fn parse_stop_options(call: &Call) -> Result<StopContainer, ApiError> {
    let signal = call.param("signal").map(parse_signal).transpose()?.unwrap_or(0);
    let timeout = call.number::<i64>("t")?.map(|seconds| seconds.saturating_mul(1000));
    Ok(StopContainer { signal, timeout, ..StopContainer::default() })
}

/// Returns the signal that asks a container's program to stop.
fn find_stop_signal(container: &Container, options: &StopContainer) -> i32 {
    if options.signal != 0 {
        return options.signal;
    }
    let configured = container.spec().stop_signal.as_deref().and_then(|name| parse_signal(name).ok());
    configured.unwrap_or(signal::TERM)
}

/// Stops the program of a container that is not standalone. If it belongs to a service, the cluster replaces
/// it.
async fn stop_task(engine: &Engine, container: &Container, options: &StopContainer) -> Result<(), ApiError> {
    let signal = if options.signal == 0 { signal::TERM } else { options.signal };
    let request = Kill { signal, stop: Some(options.clone()) };
    engine.act(&container.task.id, What::Kill(request)).await?;
    // The node has completed the stop, so only the cluster's state has to catch up.
    wait::wait_for_state(engine, container.task_id(), |now| !now.is_running()).await
}

pub(super) async fn kill(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let signal = call.param("signal").map_or(Ok(signal::KILL), parse_signal)?;
    let container = lookup::find(engine, name).await?;
    if !container.is_running() {
        return Err(ApiError::conflict(format!(
            "cannot kill container: {name}: container {} is not running",
            container.id()
        )));
    }
    engine.events.publish_signal(&container, signal);
    if signal == signal::KILL && container.is_standalone() {
        // As in Docker, the container must have exited when the client gets the response. So this is sent as
        // a stop, to which the node replies only after the exit.
        let stop = StopContainer { signal, ..StopContainer::default() };
        engine.act(&container.task.id, What::Stop(stop)).await?;
    } else {
        engine.act(&container.task.id, What::Kill(Kill { signal, stop: None })).await?;
    }
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

/// Pauses a container, or resumes it. The response comes when inspect shows the new state, as in Docker.
pub(super) async fn set_paused(engine: &Arc<Engine>, name: &str, paused: bool) -> Reply {
    let container = lookup::find(engine, name).await?;
    if let Some(problem) = pause_problem(container.status(), paused) {
        return Err(ApiError::conflict(format!("Container {} {problem}", container.id())));
    }
    engine.act(&container.task.id, What::Pause(Pause { paused })).await?;
    let is_shown = |now: &Container| now.task.paused == paused || !now.is_running();
    let shown = wait::wait_for_state(engine, container.task_id(), is_shown);
    // The node has already paused or resumed the container, so the request succeeds even if the controllers
    // do not confirm it in time.
    let _ = tokio::time::timeout(PAUSE_TIMEOUT, shown).await;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

/// Returns why a container in this state cannot be paused (`paused` is true) or resumed (`paused` is false).
fn pause_problem(status: Status, paused: bool) -> Option<&'static str> {
    match (status, paused) {
        (Status::Running, true) | (Status::Paused, false) => None,
        (Status::Paused, true) => Some("is already paused"),
        (Status::Restarting, true) => Some("is restarting, wait until the container is running"),
        (_, true) => Some("is not running"),
        (_, false) => Some("is not paused"),
    }
}

pub(super) async fn resize(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let size = parse_size(call)?;
    let container = lookup::find(engine, name).await?;
    let attributes = [("height", size.rows.to_string()), ("width", size.columns.to_string())];
    let resize = ResizeTerminal { size: Some(size), exec: String::new() };
    engine.act(&container.task.id, What::Resize(resize)).await?;
    engine.events.publish_container("resize", &container, &attributes);
    Ok(reply::empty(StatusCode::OK))
}

/// Returns the size of a terminal in a request.
pub(crate) fn parse_size(call: &Call) -> Result<WindowSize, ApiError> {
    let number = |name: &str| {
        call.number::<u32>(name)?
            .ok_or_else(|| ApiError::invalid(format!("the size of the terminal needs {name}")))
    };
    Ok(WindowSize { rows: number("h")?, columns: number("w")? })
}

pub(super) async fn rename(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let new_name =
        call.param("name").ok_or_else(|| ApiError::invalid("Neither old nor new names may be empty"))?;
    let new_name = check_name(new_name)?;
    let container = lookup::find(engine, name).await?;
    container.require_standalone("rename")?;
    let request = RenameContainerRequest {
        request_id: ids::request_id(),
        service: container.task.service_id.clone(),
        name: new_name.to_owned(),
    };
    if let Err(status) = engine.api().rename_container(request).await {
        return Err(explain_conflict(engine, new_name, status.into()).await);
    }
    let attributes = [("oldName", format!("/{}", container.name())), ("name", new_name.to_owned())];
    engine.events.publish_container("rename", &container, &attributes);
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_running_containers_are_paused() {
        assert_eq!(pause_problem(Status::Running, true), None);
        assert_eq!(pause_problem(Status::Paused, false), None);
        assert_eq!(pause_problem(Status::Paused, true), Some("is already paused"));
        assert_eq!(pause_problem(Status::Exited, true), Some("is not running"));
        assert_eq!(pause_problem(Status::Running, false), Some("is not paused"));
    }

    #[test]
    fn missing_programs_are_errors_of_the_request() {
        let status = |code| start_error(Ended { code, message: "no".to_owned(), ..Ended::default() }).status;
        assert_eq!([126, 127, 128].map(status).map(|status| status.as_u16()), [400, 400, 500]);
    }
}
