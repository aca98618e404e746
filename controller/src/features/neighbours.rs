//! Peer-to-peer distribution of images: the leader's gRPC service through which a node finds other nodes
//! (*neighbours*) from which it can download layers.
//!
//! * Each agent sends an *offer* in its session: the images that it has.
//! * During a pull, a node keeps a `FollowPull` stream open. It asks for a source of each blob and reports
//!   what it has stored. [`ImageSpread`] chooses the sources.
//! * If two nodes cannot reach each other, the leader relays the blob (`RelayBlob`).
//!
//! The calls for standby volumes belong to the same gRPC service, and are handled by `standbys`.

mod image_spread;

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, service::Routes};

use crate::{
    access::gate::find_node_id,
    core::{Core, Extension},
    features::neighbours::image_spread::{ImageSpread, LayerKey},
    leader::{
        Feature,
        decide::dispatcher::SessionKey,
        dispatcher::{Dispatcher, Sessions},
    },
};
use wharf_model::ids::NodeId;
use wharf_proto::v1::{
    BlobChunk, BlobRequest, FindNeighbour, FindPinnedDigestRequest, FindPinnedDigestResponse, FoundNeighbour,
    ImageBlob, PullNews, RelayBlobRequest, SyncStandbysRequest, SyncStandbysResponse,
    agent_message::Message,
    neighbour_api_server::{NeighbourApi, NeighbourApiServer},
    open_stream,
    pull_news::News,
    stream_data::Data,
};
use wharf_replicated::{
    access::{find_pinned_digest, may_get_image},
    state::State,
};

/// Largest number of blobs that pass the leader at once.
const MAX_RELAYS: usize = 16;
/// Longest time for which a relay waits for one of its two nodes.
const RELAY_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of messages that wait to be sent to a node.
const QUEUE_LENGTH: usize = 2;
/// Longest time after an election for which the leader waits for offers before it answers that no node has a
/// blob. In the largest clusters, the agents need this long to connect.
const MAX_OFFER_DELAY: Duration = Duration::from_secs(25);
/// Largest number of layers in one pull. A tag may move between the attempts at several mirrors.
const MAX_LAYERS: usize = 512;
/// Length of the longest digest (SHA-512).
const MAX_DIGEST_LENGTH: usize = 135;

pub(super) struct Hooks;

impl Feature for Hooks {
    fn add_agent_service(&self, routes: Routes, core: &Arc<Core>) -> Routes {
        routes.add_service(NeighbourApiServer::new(NeighbourService { core: core.clone() }))
    }

    fn intercept_message(&self, sessions: &Sessions, key: SessionKey, message: Message) -> Option<Message> {
        let Message::OfferedImages(offer) = message else { return Some(message) };
        sessions.extension::<NodeImages>().spread.lock().set_offer(key, &offer);
        None
    }

    fn on_session_closed(&self, sessions: &Sessions, key: SessionKey) {
        sessions.extension::<NodeImages>().spread.lock().remove_offer(key);
    }
}

/// Images of the nodes and their transfers, as the leader of one term knows them.
struct NodeImages {
    spread: Mutex<ImageSpread>,
    relays: Semaphore,
    started: Instant,
}

impl Extension<Sessions> for NodeImages {
    fn create(sessions: &Sessions) -> Self {
        NodeImages {
            spread: Mutex::default(),
            relays: Semaphore::new(MAX_RELAYS),
            started: sessions.started.into_std(),
        }
    }
}

/// Handles the calls of nodes.
struct NeighbourService {
    core: Arc<Core>,
}

fn find_sessions(core: &Core) -> Result<Arc<Sessions>, Status> {
    core.extension::<Dispatcher>().current_sessions().ok_or_else(create_leader_error)
}

fn create_leader_error() -> Status {
    Status::unavailable("this controller is not the leader")
}

/// Returns the blob of a request if the node may have it. `blob.target` is the digest of its image, and
/// `blob.digest` is the digest of the blob itself.
fn check_blob<'a>(state: &State, node: NodeId, blob: Option<&'a ImageBlob>) -> Result<&'a ImageBlob, Status> {
    let blob = blob.filter(|blob| blob.target.len().max(blob.digest.len()) <= MAX_DIGEST_LENGTH);
    let blob = blob.ok_or_else(|| Status::invalid_argument("the request names no blob"))?;
    if !may_get_image(state, node, &blob.image, &blob.target) {
        return Err(Status::permission_denied("no task of the cluster on this node has the image"));
    }
    Ok(blob)
}

/// Runs `work` in the background, and sends its error. It is cancelled if the node disconnects or the
/// controller stops.
fn spawn_answer<T: Send + 'static>(
    core: Arc<Core>,
    sender: mpsc::Sender<Result<T, Status>>,
    work: impl Future<Output = Result<(), Status>> + Send + 'static,
) {
    tokio::spawn(async move {
        let result = tokio::select! {
            // `work` is polled first, so that a node's last messages are read even if it has disconnected.
            biased;
            result = work => result,
            () = sender.closed() => Ok(()),
            () = core.stopping.cancelled() => Err(create_leader_error()),
        };
        if let Err(status) = result {
            // A node that has disconnected needs no reason.
            let _ = sender.send(Err(status)).await;
        }
    });
}

#[tonic::async_trait]
impl NeighbourApi for NeighbourService {
    type FollowPullStream = ReceiverStream<Result<FoundNeighbour, Status>>;
    type RelayBlobStream = ReceiverStream<Result<BlobChunk, Status>>;
    type RelayStandbyStream = ReceiverStream<Result<BlobChunk, Status>>;

    async fn follow_pull(
        &self,
        request: Request<Streaming<PullNews>>,
    ) -> Result<Response<Self::FollowPullStream>, Status> {
        let node = find_node_id(&request)?;
        let sessions = find_sessions(&self.core)?;
        let pull = FollowedPull { core: self.core.clone(), sessions, node, layers: HashMap::new() };
        let (sender, answers) = mpsc::channel(QUEUE_LENGTH);
        spawn_answer(self.core.clone(), sender.clone(), pull.follow(request.into_inner(), sender));
        Ok(Response::new(ReceiverStream::new(answers)))
    }

    async fn relay_blob(
        &self,
        request: Request<RelayBlobRequest>,
    ) -> Result<Response<Self::RelayBlobStream>, Status> {
        let reader = find_node_id(&request)?;
        let sessions = find_sessions(&self.core)?;
        let RelayBlobRequest { node, request } = request.into_inner();
        let BlobRequest { blob, offset, is_complaint, .. } = request.unwrap_or_default();
        check_blob(&self.core.published.state(), reader, blob.as_ref())?;
        let source: NodeId =
            node.parse().map_err(|_| Status::invalid_argument("the request names no node"))?;
        // Only these fields are passed on, so the reader cannot set the others.
        let request = BlobRequest { blob, offset, is_complaint, ..BlobRequest::default() };
        let (sender, chunks) = mpsc::channel(QUEUE_LENGTH);
        spawn_answer(self.core.clone(), sender.clone(), relay(sessions, source, request, sender));
        Ok(Response::new(ReceiverStream::new(chunks)))
    }

    async fn sync_standbys(
        &self,
        request: Request<SyncStandbysRequest>,
    ) -> Result<Response<SyncStandbysResponse>, Status> {
        let node = find_node_id(&request)?;
        let sessions = find_sessions(&self.core)?;
        crate::features::standbys::sync(&self.core, &sessions, node, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn relay_standby(
        &self,
        request: Request<Streaming<BlobChunk>>,
    ) -> Result<Response<Self::RelayStandbyStream>, Status> {
        let node = find_node_id(&request)?;
        let sessions = find_sessions(&self.core)?;
        let (sender, chunks) = mpsc::channel(QUEUE_LENGTH);
        let relay = crate::features::standbys::relay(
            self.core.clone(),
            sessions,
            node,
            request.into_inner(),
            sender.clone(),
        );
        spawn_answer(self.core.clone(), sender, relay);
        Ok(Response::new(ReceiverStream::new(chunks)))
    }

    async fn find_pinned_digest(
        &self,
        request: Request<FindPinnedDigestRequest>,
    ) -> Result<Response<FindPinnedDigestResponse>, Status> {
        let node = find_node_id(&request)?;
        let state = self.core.published.state();
        let digest =
            find_pinned_digest(&state, node, &request.get_ref().image).unwrap_or_default().to_owned();
        Ok(Response::new(FindPinnedDigestResponse { digest }))
    }
}

/// Running pull of a node. While it runs, other nodes can be told to read its layers from this node. Dropping
/// it ends that.
struct FollowedPull {
    core: Arc<Core>,
    sessions: Arc<Sessions>,
    node: NodeId,
    /// Layers that the node has asked for, by digest.
    layers: HashMap<String, LayerKey>,
}

impl FollowedPull {
    async fn follow(
        mut self,
        mut inbound: Streaming<PullNews>,
        answers: mpsc::Sender<Result<FoundNeighbour, Status>>,
    ) -> Result<(), Status> {
        while let Some(PullNews { news }) = inbound.message().await? {
            match news {
                Some(News::Find(question)) => {
                    let found = self.answer(&question)?;
                    // If the node has disconnected, the next read notices that.
                    let _ = answers.send(Ok(found)).await;
                }
                Some(News::StoredLayer(digest)) => {
                    if let Some(layer) = self.layers.get(&digest) {
                        self.sessions
                            .extension::<NodeImages>()
                            .spread
                            .lock()
                            .complete_layer(self.node, layer);
                    }
                }
                Some(News::StoredImage(key)) => {
                    self.sessions.extension::<NodeImages>().spread.lock().add_image(self.node, key);
                }
                // A newer agent may send a kind of message that this version does not know.
                None => {}
            }
        }
        Ok(())
    }

    /// Chooses the source of a blob. An answer without a node means the registry. After an error with the
    /// code `Unavailable`, the node repeats its question.
    fn answer(&mut self, question: &FindNeighbour) -> Result<FoundNeighbour, Status> {
        // Each term has its own `Sessions`. If they differ, this pull began in an earlier term, whose offers
        // are outdated.
        if !Arc::ptr_eq(&find_sessions(&self.core)?, &self.sessions) {
            return Err(create_leader_error());
        }
        let state = self.core.published.state();
        let blob = check_blob(&state, self.node, question.blob.as_ref())?;
        if self.layers.len() >= MAX_LAYERS {
            return Err(Status::invalid_argument("the pull has too many layers"));
        }
        let images = self.sessions.extension::<NodeImages>();
        let mut spread = images.spread.lock();
        if !spread.has_offer(self.node) {
            return Err(Status::unavailable("the offer of this node has not arrived yet"));
        }
        if question.is_layer {
            // `question.key` identifies the image. If the node has asked for the same layer as part of
            // another image before, it stops being a source for the layer of that image.
            let image_key = question.key;
            let previous_layer = self.layers.insert(blob.digest.clone(), (image_key, blob.digest.clone()));
            if let Some(previous_layer @ (previous_image_key, _)) = &previous_layer
                && *previous_image_key != image_key
            {
                spread.leave_layer(self.node, previous_layer);
            }
        }
        let term_age = images.started.elapsed();
        let found = spread.choose_source(&state, self.node, blob, question, term_age);
        drop(spread);
        // A node without a source and without the registry would fail its pull. Early in a term, the nodes
        // with the blob may not have connected yet, so the node is told to ask again.
        let awaits_offers =
            || term_age < MAX_OFFER_DELAY && term_age < self.core.timings.node_timeout(state.nodes().count());
        if found.node.is_empty() && question.lacks_registry && awaits_offers() {
            return Err(Status::unavailable("the offers of other nodes may not have arrived yet"));
        }
        Ok(found)
    }
}

impl Drop for FollowedPull {
    fn drop(&mut self) {
        let mut spread = self.sessions.extension::<NodeImages>().spread.lock();
        for layer in self.layers.values() {
            spread.leave_layer(self.node, layer);
        }
    }
}

/// Passes a blob from the agent of `source` to `reader`.
async fn relay(
    sessions: Arc<Sessions>,
    source: NodeId,
    request: BlobRequest,
    reader: mpsc::Sender<Result<BlobChunk, Status>>,
) -> Result<(), Status> {
    let _permit = sessions.extension::<NodeImages>().relays.acquire().await;
    let opened = sessions.open_stream(source, open_stream::What::Blob(request)).await;
    let mut stream = opened.map_err(|error| Status::unavailable(error.to_string()))?;
    let timed_out = || Status::deadline_exceeded("the transfer through the leader has stalled");
    while let Some(message) =
        timeout(RELAY_TIMEOUT, stream.inbound.message()).await.map_err(|_| timed_out())??
    {
        let data = match message.data {
            Some(Data::Bytes(data)) => data,
            Some(Data::Error(error)) => return Err(Status::not_found(error)),
            _ => return Err(Status::internal("the node has sent something else than the blob")),
        };
        reader.send_timeout(Ok(BlobChunk { data }), RELAY_TIMEOUT).await.map_err(|_| timed_out())?;
    }
    Ok(())
}
