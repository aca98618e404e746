//! Serves the controller's requests that need a stream of their own, such as logs, `exec` or the transfer of
//! a volume.
//!
//! Controllers never connect to agents. So the controller sends `OpenStream` through the session, and the
//! agent opens a gRPC stream whose first message is the id from that request. After its answer, the agent
//! closes its side and waits until the controller has closed the other side, so that no data is lost.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;
use wharf_build::exec::Builder;
use wharf_identity::MAX_TRANSFERS;
use wharf_proto::interact::{MAX_NODE_STREAMS, is_lightweight, is_transfer};
use wharf_proto::v1::agent_api_client::AgentApiClient;
use wharf_proto::v1::open_stream::What;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{NodeUsage, OpenStream, RemovedLogs, StreamData, UsageHistory};

use crate::adoption::Adoptions;
use crate::error::format_error;
use crate::history::{History, HistoryUpdates};
use crate::proxy::Proxy;
use crate::worker::{Worker, stream_data};
use crate::{images, interact, logs, usage};

/// Longest wait of a log for the end of another stream. The wait must end, because a client that merges long
/// logs reads none of them to its end before all have begun.
const MAX_LOG_WAIT: Duration = Duration::from_secs(5);
/// Number of messages that can wait to be sent in a stream.
const MAX_QUEUED_MESSAGES: usize = 8;
/// Number of time series in one message of a usage history. Each series can have 20 kB.
const SERIES_PER_MESSAGE: usize = 50;

/// Connections to the leader on which streams are opened.
#[derive(Clone)]
pub(super) struct StreamClients {
    /// Connection of the session.
    pub(super) shared: AgentApiClient<Channel>,
    /// Connection with large windows, for a few streams with bulk data. Heartbeats never wait behind them.
    pub(super) transfers: AgentApiClient<Channel>,
}

/// Open stream to the leader.
struct Answer {
    sender: mpsc::Sender<StreamData>,
    stream: Streaming<StreamData>,
    /// Place on the connection for transfers, if the stream uses it.
    place: Option<OwnedSemaphorePermit>,
}

/// Opens the stream that the controller has requested under this id.
async fn open_answer(mut client: AgentApiClient<Channel>, id: String) -> Option<Answer> {
    let (sender, queue) = mpsc::channel(MAX_QUEUED_MESSAGES);
    // Cannot fail: the receiver still exists.
    let _ = sender.send(StreamData { data: Some(Data::StreamId(id)) }).await;
    match client.answer(ReceiverStream::new(queue)).await {
        Ok(response) => Some(Answer { sender, stream: response.into_inner(), place: None }),
        Err(status) => {
            tracing::debug!(reason = status.message(), "the controller does not accept a stream");
            None
        }
    }
}

/// Opens streams. Cheap to clone.
#[derive(Clone)]
pub struct Streams {
    worker: Arc<Worker>,
    /// Builder for images; `None` if this node cannot build images.
    builder: Option<Builder>,
    /// Supervisor of the proxy; `None` if the node has no networks.
    proxy: Option<Arc<Proxy>>,
    /// Measurements of the node; `None` if it takes none.
    history: Option<Arc<History>>,
    /// Projects that the node takes over from Docker; `None` if it takes none.
    adoptions: Option<Arc<Adoptions>>,
    open_streams: Arc<Semaphore>,
    /// Places on the connection for transfers.
    transfers: Arc<Semaphore>,
}

impl Streams {
    /// Serves streams for the tasks of a worker, and for image builds.
    pub fn new(worker: Arc<Worker>, builder: Option<Builder>, proxy: Option<Arc<Proxy>>) -> Self {
        Streams {
            worker,
            builder,
            proxy,
            history: None,
            adoptions: None,
            open_streams: Arc::new(Semaphore::new(MAX_NODE_STREAMS)),
            transfers: Arc::new(Semaphore::new(MAX_TRANSFERS as usize)),
        }
    }

    /// Also serves these measurements.
    pub(crate) fn with_history(self, history: Arc<History>) -> Self {
        Streams { history: Some(history), ..self }
    }

    /// Also serves the steps of these adoptions.
    pub(crate) fn with_adoptions(self, adoptions: Arc<Adoptions>) -> Self {
        Streams { adoptions: Some(adoptions), ..self }
    }

    /// Subscribes to the updates of the usage history, which a session forwards to the leader.
    pub(super) fn watch_history(&self) -> HistoryUpdates {
        self.history.as_deref().map(History::subscribe).unwrap_or_default()
    }

    /// Opens a stream that a controller has requested, and serves it until one side closes it. `node` is the
    /// name of this node.
    pub(super) fn open(&self, clients: StreamClients, node: String, request: OpenStream) {
        let streams = self.clone();
        tokio::spawn(async move {
            // A request can carry logins to registries. The guard removes them when the stream ends.
            let _logins = streams.worker.registries().add_temporary_logins(request.logins);
            let Some(Answer { sender, stream, place }) =
                streams.connect(clients, request.stream_id, request.what.as_ref()).await
            else {
                return;
            };
            streams.serve(request.what, &node, sender, stream).await;
            drop(place);
        });
    }

    /// Opens the stream with this id. A transfer uses the session's connection only if the other one is full
    /// or fails.
    async fn connect(&self, clients: StreamClients, id: String, request: Option<&What>) -> Option<Answer> {
        if request.is_some_and(is_transfer)
            && let Ok(place) = Arc::clone(&self.transfers).try_acquire_owned()
            && let Some(answer) = open_answer(clients.transfers, id.clone()).await
        {
            return Some(Answer { place: Some(place), ..answer });
        }
        open_answer(clients.shared, id).await
    }

    /// Handles the request for which the controller wanted the stream. `sender` carries the answer, and
    /// `stream` the controller's messages.
    ///
    /// A branch returns early if the stream needs no further closing: either the controller has closed it,
    /// which cancels the work, or the called function owns the stream. All other branches reach the end of
    /// this function, which closes the stream.
    async fn serve(
        &self,
        request: Option<What>,
        node: &str,
        sender: mpsc::Sender<StreamData>,
        mut stream: Streaming<StreamData>,
    ) {
        // Requests without bulk data do not count towards the limit: many clients may wait for the exit
        // of a container, and users must be able to stop a container while many others read logs.
        let permit = if request.as_ref().is_some_and(is_lightweight) {
            None
        } else {
            let Some(permit) = self.acquire_permit(request.as_ref()).await else {
                let message =
                    format!("the agent already has {MAX_NODE_STREAMS} open streams; try again later");
                return send_error(message, sender, stream).await;
            };
            Some(permit)
        };
        match request {
            Some(What::Logs(request)) => {
                tokio::select! {
                    () = logs::send_task_log(&self.worker, node, request, &sender) => {}
                    () = wait_until_closed(&mut stream) => return,
                }
            }
            Some(What::Images(request)) => {
                tokio::select! {
                    () = images::serve(self.worker.images(), self.builder.as_ref(), request, &sender) => {}
                    () = wait_until_closed(&mut stream) => return,
                }
            }
            Some(What::Interaction(request) | What::LimitedInteraction(request)) => {
                return interact::serve(self.worker.clone(), self.builder.clone(), request, stream, sender)
                    .await;
            }
            Some(What::Volume(request)) => {
                if let Err(error) = Box::pin(self.worker.run_volume_job(request, &sender, &mut stream)).await
                {
                    return send_error(format_error(&error), sender, stream).await;
                }
            }
            Some(What::TaskMove(request)) => {
                if let Err(error) = Box::pin(self.worker.run_move_job(request, &sender, &mut stream)).await {
                    return send_error(format_error(&error), sender, stream).await;
                }
            }
            Some(What::Csi(call)) => {
                match Box::pin(self.worker.call_csi_plugin(call, wait_until_closed(&mut stream))).await {
                    // If the leader has disconnected, it repeats the call.
                    Ok(reply) => drop(sender.send(stream_data(Data::CsiReply(reply))).await),
                    Err(error) => return send_error(format_error(&error), sender, stream).await,
                }
            }
            Some(What::Usage(request)) => {
                let usage = self.read_usage(request.only_proxy).await;
                // This fails if the leader no longer waits.
                let _ = sender.send(stream_data(Data::Usage(usage))).await;
            }
            Some(What::UsageHistory(query)) => {
                // A node that takes no measurements answers with an empty history.
                let answer = OptionFuture::from(self.history.as_deref().map(|history| history.answer(query)));
                let answer = tokio::select! {
                    answer = Box::pin(answer) => answer.unwrap_or_default(),
                    () = wait_until_closed(&mut stream) => return,
                };
                send_history(answer, &sender).await;
            }
            // Lists the logs that the node keeps of removed tasks. An empty name selects all of them.
            Some(What::RemovedLogs(request)) => {
                let mut answer = RemovedLogs::default();
                self.worker.visit_removed_logs(|log| {
                    if request.name.is_empty() || log.list_names().contains(&request.name.as_str()) {
                        answer.logs.push(log.clone());
                    }
                });
                // This fails if the leader no longer waits.
                let _ = sender.send(stream_data(Data::RemovedLogs(answer))).await;
            }
            Some(What::ProxyLog(request)) => {
                let parts = OptionFuture::from(self.proxy.as_ref().map(|proxy| proxy.read_log(request)));
                let parts = tokio::select! {
                    parts = Box::pin(parts) => parts,
                    () = wait_until_closed(&mut stream) => return,
                };
                // A node without a proxy answers with an empty log.
                for part in parts.unwrap_or_else(|| vec![Vec::new()]) {
                    // This fails if the leader no longer waits.
                    let _ = sender.send(stream_data(Data::Bytes(part.into()))).await;
                }
            }
            // Sends a blob of an image to the leader, which passes it on to another node.
            Some(What::Blob(request)) => {
                let Some(neighbours) = self.worker.images().neighbours() else {
                    return send_error("this node passes no images on".to_owned(), sender, stream).await;
                };
                let result = tokio::select! {
                    result = neighbours.send_to_leader(&request, &sender) => result,
                    () = wait_until_closed(&mut stream) => return,
                };
                if let Err(error) = result {
                    return send_error(format_error(&error), sender, stream).await;
                }
            }
            // The end of the stream does not cancel the step, which may have stopped containers.
            Some(What::Adoption(request)) => {
                let Some(adoptions) = &self.adoptions else {
                    return send_error("this node adopts no projects".to_owned(), sender, stream).await;
                };
                if let Err(error) = adoptions.serve(request, &sender).await {
                    return send_error(format_error(&error), sender, stream).await;
                }
            }
            // Concerns a volume with a standby, that is a copy on a second node.
            Some(What::Standby(request)) => {
                return Box::pin(self.worker.standbys().answer_leader(request, sender, stream)).await;
            }
            // Only controllers of feature level 9 request these two ends of a volume's move.
            Some(What::VolumeOut(request)) => {
                let result = tokio::select! {
                    result = self.worker.send_volume(request, &sender) => result,
                    () = wait_until_closed(&mut stream) => return,
                };
                if let Err(error) = result {
                    return send_error(format_error(&error), sender, stream).await;
                }
            }
            Some(What::VolumeIn(request)) => match self.worker.receive_volume(request, &mut stream).await {
                // This fails if the controller has disconnected. Without the confirmation, the move ends as
                // incomplete, and the volume stays on its old node.
                Ok(content) => drop(sender.send(stream_data(Data::Volume(content))).await),
                Err(error) => return send_error(format_error(&error), sender, stream).await,
            },
            None => {
                let message = "this version of the agent does not support the request: upgrade the node";
                return send_error(message.to_owned(), sender, stream).await;
            }
        }
        drop((sender, permit));
        wait_until_closed(&mut stream).await;
    }

    /// Returns a permit for a stream with bulk data. Logs that are not followed wait for it, because one
    /// command requests the logs of all tasks at once, and most of them end in a moment.
    async fn acquire_permit(&self, request: Option<&What>) -> Option<SemaphorePermit<'_>> {
        match request {
            Some(What::Logs(logs)) if logs.options.as_ref().is_none_or(|options| !options.follow) => {
                tokio::time::timeout(MAX_LOG_WAIT, self.open_streams.acquire()).await.ok()?.ok()
            }
            _ => self.open_streams.try_acquire().ok(),
        }
    }

    /// Returns the node's resource usage, with the proxy's counters as JSON. With `only_proxy`, the other
    /// fields stay empty.
    async fn read_usage(&self, only_proxy: bool) -> Box<NodeUsage> {
        let counters = match &self.proxy {
            Some(proxy) => proxy.read_counters().await,
            None => None,
        };
        let mut usage: Box<NodeUsage> = if only_proxy {
            Box::default()
        } else {
            Box::new(Box::pin(usage::read_usage(&self.worker)).await)
        };
        let json = counters.and_then(|counters| serde_json::to_vec(&counters).ok());
        usage.proxy = json.unwrap_or_default().into();
        usage
    }
}

/// Sends a history in parts that are not too large for one message.
async fn send_history(mut rest: UsageHistory, sender: &mpsc::Sender<StreamData>) {
    // Sending fails if the leader no longer waits.
    while rest.series.len() > SERIES_PER_MESSAGE {
        let series = rest.series.split_off(rest.series.len() - SERIES_PER_MESSAGE);
        let _ = sender
            .send(stream_data(Data::UsageHistory(UsageHistory { series, ..UsageHistory::default() })))
            .await;
    }
    let _ = sender.send(stream_data(Data::UsageHistory(rest))).await;
}

async fn send_error(message: String, sender: mpsc::Sender<StreamData>, mut stream: Streaming<StreamData>) {
    // The controller may have closed the stream.
    let _ = sender.send(stream_data(Data::Error(message))).await;
    drop(sender);
    wait_until_closed(&mut stream).await;
}

/// Waits until the controller has received everything, or has disconnected.
async fn wait_until_closed(stream: &mut Streaming<StreamData>) {
    while let Ok(Some(_)) = stream.message().await {}
}
