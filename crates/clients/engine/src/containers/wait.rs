//! Waits for the exit or the removal of containers: for `docker wait` and `docker run`, and for other
//! handlers that respond only when a change is visible.
//!
//! There are two sources of information:
//!
//! * An "exit wait" is a stream to the container's node, which reports the next exit with its code. Only
//!   standalone containers have it. It breaks when the agent restarts or the leader changes, and is then
//!   opened again.
//! * A `TaskWatch` follows the task's record in the cluster. It shows the removal, but may merge several
//!   changes.

use std::{sync::Arc, time::Duration};

use futures::stream;
use http::StatusCode;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use wharf_client::{
    ErrorKind,
    objects::list_request,
    watch::{Message, Subscription},
};
use wharf_model::ids::TaskId;
use wharf_proto::v1::{
    self, Ended, GetRequest, Kind, WaitContainer, interaction::What, object::Object, server_frame::Frame,
    watch_response::Change,
};

use super::{container::Container, lookup};
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    reply::{self, Reply},
    session::Session,
};

/// Delay before an interrupted watch or interaction is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between checks whether a service without tasks is deleted.
const DELETION_INTERVAL: Duration = Duration::from_millis(5);
/// Longest time without a controller before a wait fails.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after which a wait that was opened again counts as working.
const STABLE_TIME: Duration = Duration::from_secs(30);
/// Longest wait until a node has changed the networks of a container.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for the node's last exit code after the cluster has shown the removal.
const LAST_CODE_TIMEOUT: Duration = Duration::from_secs(5);

/// Event for which a client waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    /// The program does not run. The wait ends at once if that is already the case.
    NotRunning,
    /// The program exits, even if it has yet to be started.
    NextExit,
    /// The container does not exist any more.
    Removed,
}

impl Condition {
    fn parse(text: Option<&str>) -> Result<Self, ApiError> {
        match text {
            None | Some("not-running") => Ok(Condition::NotRunning),
            Some("next-exit") => Ok(Condition::NextExit),
            Some("removed") => Ok(Condition::Removed),
            Some(other) => Err(ApiError::invalid(format!("invalid condition: {other:?}"))),
        }
    }
}

/// `POST /containers/{id}/wait`. The headers are sent as soon as the wait has started, because clients start
/// the container only then. The body with the exit code follows when the condition is met.
pub(super) async fn wait(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let condition = Condition::parse(call.param("condition"))?;
    let container = lookup::find(engine, name).await?;
    if condition == Condition::NotRunning && !container.is_running() {
        let code = container.exit_code();
        return Ok(reply::json_stream(stream::once(async move { json!({ "StatusCode": code }) })));
    }
    // The container may have exited since its state was read. For `NotRunning`, the node must then answer at
    // once instead of waiting for another exit.
    let only_if_running = condition == Condition::NotRunning;
    let exit_wait = if container.is_standalone() {
        Some(open_exit_wait(engine, &container, only_if_running).await?)
    } else {
        None
    };
    let engine = engine.clone();
    let result = async move {
        let code = match (condition, exit_wait) {
            (Condition::Removed, exit_wait) => wait_until_removed(&engine, &container, exit_wait).await,
            (_, Some(exit_wait)) => wait_for_code(&engine, &container, exit_wait).await,
            (_, None) => wait_for_final_state(&engine, &container).await,
        };
        match code {
            Ok(code) => json!({ "StatusCode": code }),
            Err(error) => json!({ "StatusCode": -1, "Error": { "Message": error.message } }),
        }
    };
    Ok(reply::json_stream(stream::once(result)))
}

/// Opens an exit wait on the container's node. No later exit is missed once this function has returned. With
/// `only_if_running`, the wait ends at once if the container does not run.
async fn open_exit_wait(
    engine: &Engine,
    container: &Container,
    only_if_running: bool,
) -> Result<Session, ApiError> {
    let request = What::Wait(WaitContainer { only_if_running });
    let mut session = engine.interact(&container.task.id, request).await?;
    loop {
        match session.next_frame().await? {
            Frame::Begun(_) => return Ok(session),
            Frame::Ended(_) => return Err(ApiError::internal("the node does not wait for the container")),
            _ => {}
        }
    }
}

/// Returns the code of the exit that `exit_wait` waits for. If the wait breaks, it is opened again until
/// `RETRY_TIMEOUT` after the interruption began.
async fn wait_for_code(engine: &Engine, container: &Container, exit_wait: Session) -> Result<i32, ApiError> {
    let mut last_error = match exit_wait.finish().await {
        Ok(ended) => return Ok(ended.code),
        Err(error) => error,
    };
    // The agent has restarted, or another controller leads now. The program may have exited during the
    // interruption.
    let mut deadline = Instant::now() + RETRY_TIMEOUT;
    while Instant::now() < deadline {
        tracing::debug!(container = container.name(), error = %last_error, "waiting again for an exit");
        sleep(RETRY_INTERVAL).await;
        // The new wait starts before the state is read, so that no exit between the two is missed.
        let exit_wait = open_exit_wait(engine, container, /* only_if_running */ false).await;
        match lookup::find_task(engine, container.task_id()).await {
            // The time of the last exit has changed, so the exit happened during the interruption.
            Ok(Some(current)) if current.finished() != container.finished() => return Ok(current.exit_code()),
            Ok(None) => return Err(ApiError::not_found("the container was removed")),
            Ok(Some(_)) | Err(_) => {}
        }
        last_error = match exit_wait {
            Ok(exit_wait) => {
                let opened = Instant::now();
                let error = match exit_wait.finish().await {
                    Ok(ended) => return Ok(ended.code),
                    Err(error) => error,
                };
                // The wait has worked for a while, so this is a new interruption, and it gets the whole time
                // again.
                if opened.elapsed() > STABLE_TIME {
                    deadline = Instant::now() + RETRY_TIMEOUT;
                }
                error
            }
            Err(error) => error,
        };
    }
    Err(last_error)
}

/// Waits until a container is removed, and returns its last exit code.
///
/// A standalone container can run and exit several times before its removal. So the loop opens one exit wait
/// after the other, starting with `exit_wait`, and ends when the cluster shows the removal. The last code
/// from the node has precedence over the code that the cluster has recorded. Other containers have no exit
/// wait, so only the recorded code is available for them.
async fn wait_until_removed(
    engine: &Engine,
    container: &Container,
    exit_wait: Option<Session>,
) -> Result<i32, ApiError> {
    let mut removal = std::pin::pin!(wait_for_removal(engine, container));
    let Some(mut exit_wait) = exit_wait else { return Ok(removal.await?.unwrap_or(0)) };
    let mut code_from_node = None;
    let recorded_code = loop {
        // Wait for the next exit or the removal, whichever is reported first.
        let mut next_exit = std::pin::pin!(exit_wait.finish());
        let ended: Result<Ended, ApiError> = tokio::select! {
            ended = &mut next_exit => ended,
            recorded_code = &mut removal => {
                // The node sends the exit code before the removal, but on another connection. So the code
                // may still be on its way.
                if let Ok(Ok(ended)) = timeout(LAST_CODE_TIMEOUT, next_exit).await {
                    code_from_node = Some(ended.code);
                }
                break recorded_code?;
            }
        };
        if let Ok(ended) = ended {
            code_from_node = Some(ended.code);
        }
        // Open the next exit wait. A node that has already removed the container answers late, so the removal
        // also ends this step.
        exit_wait = tokio::select! {
            reopened = reopen_exit_wait(engine, container) => match reopened {
                Some(reopened) => reopened,
                None => break removal.await?,
            },
            recorded_code = &mut removal => break recorded_code?,
        };
    };
    // A node sends a code even for a container that was never started, so the code is only missing after an
    // interruption.
    code_from_node.or(recorded_code).ok_or_else(|| {
        ApiError::internal("the container was removed while the connection to its node was interrupted: its exit code is unknown")
    })
}

/// Opens another exit wait, and retries until that succeeds, for example during a change of the leader.
/// Returns `None` if the node has removed the container.
async fn reopen_exit_wait(engine: &Engine, container: &Container) -> Option<Session> {
    loop {
        match open_exit_wait(engine, container, /* only_if_running */ false).await {
            Ok(session) => return Some(session),
            Err(error) if error.status == StatusCode::NOT_FOUND => return None,
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Waits for the exit of a container that is not standalone and therefore runs only once. Returns its exit
/// code.
async fn wait_for_final_state(engine: &Engine, container: &Container) -> Result<i32, ApiError> {
    let mut watch = TaskWatch::new(engine, container.task_id());
    while let Some(task) = watch.next().await? {
        let current = Container { task, ..Container::default() };
        // A task that has not started yet does not run either, but it has no exit time.
        if !current.is_running() && current.finished() > 0 {
            return Ok(current.exit_code());
        }
    }
    Err(ApiError::not_found("the container was removed"))
}

/// Waits until the cluster shows a container in a certain state, or has removed it.
pub(super) async fn wait_for_state(
    engine: &Engine,
    task: TaskId,
    is_reached: impl Fn(&Container) -> bool,
) -> Result<(), ApiError> {
    let mut watch = TaskWatch::new(engine, task);
    while let Some(task) = watch.next().await? {
        if is_reached(&Container { task, ..Container::default() }) {
            break;
        }
    }
    Ok(())
}

/// Waits until the node of a running container has connected it to a network, or disconnected it. Clients
/// inspect the network right after.
pub(crate) async fn wait_for_connection(
    engine: &Engine,
    container: &Container,
    network: &str,
    is_connected: bool,
) {
    if !container.is_running() {
        return;
    }
    let is_shown = |current: &Container| {
        let has_address = current.task.addresses.iter().any(|address| address.network == network);
        has_address == is_connected || !current.is_running()
    };
    let shown = wait_for_state(engine, container.task_id(), is_shown);
    // The cluster has stored the change already, so a timeout is not an error: a node that is disconnected
    // applies the change later.
    let _ = timeout(CONNECTION_TIMEOUT, shown).await;
}

/// Waits until the cluster has no record of a container, so that its networks and volumes are free. Returns
/// the last exit code that the cluster has recorded.
pub(super) async fn wait_for_removal(
    engine: &Engine,
    container: &Container,
) -> Result<Option<i32>, ApiError> {
    let mut watch = TaskWatch::new(engine, container.task_id());
    let mut code = None;
    while let Some(task) = watch.next().await? {
        code = task.exit_code.or(code);
    }
    // The service is deleted right after its task.
    while lookup::has_service(engine, &container.task.service_id).await? {
        sleep(DELETION_INTERVAL).await;
    }
    Ok(code)
}

/// Watch of a single task, which is repeated when it is interrupted.
struct TaskWatch {
    subscription: Subscription,
    /// Time of the last message.
    last_message: Instant,
}

impl TaskWatch {
    fn new(engine: &Engine, task: TaskId) -> Self {
        let request = GetRequest { names: vec![task.to_string()], all: true, ..list_request(Kind::Task) };
        let subscription = Subscription::new(&engine.client(), request).with_interval(RETRY_INTERVAL);
        TaskWatch { subscription, last_message: Instant::now() }
    }

    /// Returns the current state first, and then each change. Returns `None` when the task does not exist.
    async fn next(&mut self) -> Result<Option<v1::Task>, ApiError> {
        loop {
            match self.subscription.next().await {
                Ok(Message::Received(response)) => {
                    self.last_message = Instant::now();
                    match (response.change(), response.object.and_then(|object| object.object)) {
                        (Change::Removed, _) => return Ok(None),
                        (Change::Added | Change::Modified, Some(Object::Task(task))) => {
                            return Ok(Some(task));
                        }
                        _ => {}
                    }
                }
                Err(error) | Ok(Message::Closed(Some(error))) => match error.kind {
                    ErrorKind::NotFound => return Ok(None),
                    _ if self.last_message.elapsed() > RETRY_TIMEOUT => return Err(error.into()),
                    // The controller has stopped, or has lost its leader. The subscription reconnects by
                    // itself.
                    _ => {}
                },
                Ok(Message::Opened | Message::Closed(None)) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        future::pending,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use tonic::{Request, Response, Status as GrpcStatus, Streaming, body::Body, server::Grpc};
    use tonic_prost::ProstCodec;
    use tower::service_fn;
    use wharf_proto::v1::{Begun, ClientFrame, ServerFrame, WatchResponse};

    use super::*;
    use crate::{channel::local_channel, containers::container::tests::container, engine::Scope};

    /// Answers calls about a container that exits with code 7, and is removed shortly afterwards. Its node
    /// does not answer later calls.
    async fn answer(request: http::Request<Body>, interactions: &AtomicUsize) -> http::Response<Body> {
        let method = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
        match method.as_str() {
            "Interact" => {
                let is_first = interactions.fetch_add(1, Ordering::Relaxed) == 0;
                let wait = service_fn(move |_: Request<Streaming<ClientFrame>>| async move {
                    if !is_first {
                        pending::<()>().await;
                    }
                    let ended = Ended { code: 7, ..Ended::default() };
                    let frames = [Frame::Begun(Begun::default()), Frame::Ended(ended)];
                    let frames = frames.map(|frame| Ok::<ServerFrame, GrpcStatus>(frame.into()));
                    Ok::<_, GrpcStatus>(Response::new(stream::iter(frames)))
                });
                let codec = ProstCodec::<ServerFrame, ClientFrame>::default();
                Grpc::new(codec).streaming(wait, request).await
            }
            "Watch" => {
                let watch = service_fn(|_: Request<GetRequest>| async {
                    sleep(Duration::from_millis(100)).await;
                    let removed =
                        WatchResponse { change: Change::Removed.into(), ..WatchResponse::default() };
                    Ok::<_, GrpcStatus>(Response::new(stream::iter([Ok::<_, GrpcStatus>(removed)])))
                });
                let codec = ProstCodec::<WatchResponse, GetRequest>::default();
                Grpc::new(codec).server_streaming(watch, request).await
            }
            _ => GrpcStatus::not_found("the container was removed").into_http(),
        }
    }

    #[tokio::test]
    async fn a_wait_ends_with_the_removal_of_the_container() {
        let interactions = Arc::new(AtomicUsize::new(0));
        let services = service_fn(move |request: http::Request<Body>| {
            let interactions = interactions.clone();
            async move { Ok::<_, Infallible>(answer(request, &interactions).await) }
        });
        let engine = Engine::new(local_channel(services), Scope::Cluster, "/run/docker.sock");
        let container = container("web", "created");
        let exit_wait = open_exit_wait(&engine, &container, false).await.unwrap();
        let code = timeout(LAST_CODE_TIMEOUT, wait_until_removed(&engine, &container, Some(exit_wait))).await;
        assert_eq!(code.unwrap().unwrap(), 7);
    }

    #[test]
    fn unknown_conditions_are_rejected() {
        assert_eq!(Condition::parse(None).unwrap(), Condition::NotRunning);
        assert_eq!(Condition::parse(Some("removed")).unwrap(), Condition::Removed);
        assert!(Condition::parse(Some("healthy")).is_err());
    }
}
