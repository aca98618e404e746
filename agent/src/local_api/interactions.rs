//! Serves the streaming calls behind the node's Docker socket without a controller: `Interact` (such as
//! `exec` and `attach`) and `Logs`. The caller is the engine, which translates Docker's API into these calls.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, future, stream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};
use wharf_proto::interact::starts_container;
use wharf_proto::logs::TaskOrigins;
use wharf_proto::v1::client_frame::Frame as FromClient;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{ClientFrame, LogEntry, LogsRequest, ServerFrame, TaskInteraction};
use wharf_replicated::databases::runs_database_server;

use super::LocalApi;
use crate::worker::Worker;
use crate::{interact, logs};

/// Number of messages that can wait to be sent to the engine.
const MAX_QUEUED_MESSAGES: usize = 8;
/// Longest time until the first frame.
const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Starts the interaction that the first frame describes.
pub(super) async fn interact(
    api: Arc<LocalApi>,
    mut frames: Streaming<ClientFrame>,
) -> Result<Response<ResponseStream<ServerFrame>>, Status> {
    let first = timeout(FIRST_FRAME_TIMEOUT, frames.message()).await;
    let first = first.map_err(|_| Status::deadline_exceeded("the first frame did not arrive in time"))??;
    let Some(ClientFrame { frame: Some(FromClient::Begin(interaction)) }) = first else {
        return Err(Status::invalid_argument("the first frame must contain an interaction"));
    };
    if interaction.what.as_ref().is_some_and(starts_container)
        && let Some(task) = find_database(&api.worker, &interaction.target)
    {
        api.controllers.check_start(task).await?;
    }
    let request = TaskInteraction {
        task: interaction.target.clone(),
        interaction: Some(interaction),
        ..TaskInteraction::default()
    };
    let (sender, messages) = mpsc::channel(MAX_QUEUED_MESSAGES);
    // `serve_frames` treats the end of `frames` as a disconnection. But a client that has closed its sending
    // side still receives frames. So `frames` is kept pending after its real end, until the response stream
    // is dropped: then the client has received everything or has disconnected. Dropping `response_guard`
    // signals that moment.
    let (response_guard, response_dropped) = oneshot::channel::<()>();
    let frames = frames.filter_map(|frame| future::ready(frame.ok()));
    let frames = frames.chain(stream::pending()).take_until(response_dropped);
    tokio::spawn(interact::serve_frames(
        api.worker.clone(),
        Some(api.builder.clone()),
        request,
        frames,
        sender,
    ));
    let responses = ReceiverStream::new(messages).filter_map(move |message| {
        // This line moves the guard into the closure, so that it is dropped together with the response
        // stream.
        let _ = &response_guard;
        future::ready(match message.data {
            Some(Data::Server(ServerFrame { frame: Some(Frame::Refusal(refusal)) })) => {
                Some(Err(Status::from(refusal)))
            }
            Some(Data::Server(frame)) => Some(Ok(frame)),
            _ => None,
        })
    });
    Ok(Response::new(Box::pin(responses)))
}

/// Returns the id of a task if it runs the server of a known database. Other starts need no controller.
fn find_database(worker: &Worker, target: &str) -> Option<String> {
    let task = worker.assignment(worker.find_task(target)?.0)?;
    task.container.as_ref().is_ok_and(runs_database_server).then(|| task.id.to_string())
}

/// Sends the log of a task. The engine does not need the names of the task and the node in each line.
pub(super) fn send_logs(worker: Arc<Worker>, request: LogsRequest) -> Response<ResponseStream<LogEntry>> {
    let (sender, batches) = mpsc::channel(logs::QUEUED_BATCHES);
    let client = sender.clone();
    let accepts_batches = request.accepts_batches;
    let reading = tokio::spawn(async move {
        tokio::select! {
            result = logs::read_task_log(&worker, request, sender) => result,
            () = client.closed() => Ok(()),
        }
    });
    let origins = TaskOrigins::new(&LogEntry::default());
    let entries = ReceiverStream::new(batches)
        .flat_map(move |lines| stream::iter(logs::to_messages(lines, &origins, accepts_batches)))
        .map(Ok);
    // After the last batch, the result of the reading Tokio task is awaited. An error of it ends the
    // response.
    let failure = stream::once(reading).filter_map(|result| {
        let reason = match result {
            Ok(read) => read.err().map(|error| error.to_string()),
            Err(error) => Some(error.to_string()),
        };
        future::ready(reason.map(|reason| Err(Status::failed_precondition(reason))))
    });
    Response::new(Box::pin(entries.chain(failure)))
}
