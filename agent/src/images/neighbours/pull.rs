//! Asks the leader which neighbour (another node) supplies each blob of a pull, and starts the download.
//!
//! A pull has one bidirectional gRPC call to the leader. On it, the node asks for one blob at a time, and
//! reports each layer that it has stored, so that the leader can direct other nodes to it. A question lists
//! the neighbours that have failed for the blob. If the leader names no neighbour, the pull falls back to the
//! registry.
//!
//! If a neighbour cannot be reached directly, the leader *relays* the blob. Each answer has a *ticket*, which
//! authorizes the download from that neighbour. The image store drives the pull through the trait
//! `Neighbours`, and calls `open` again after each neighbour that has failed.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use wharf_image::{BlobChunks, Digest, ImageName, ImageRecord, Neighbour, NeighbourRequest, Neighbours};
use wharf_proto::v1::neighbour_api_client::NeighbourApiClient;
use wharf_proto::v1::pull_news::News;
use wharf_proto::v1::{
    BlobRequest, FindNeighbour, FindPinnedDigestRequest, FoundNeighbour, ImageBlob, PullNews,
};

use super::timeouts::MinThroughput;
use super::{NodeNeighbours, build_key, transfer};

/// Number of direct downloads that may fail for one blob before only relayed ones are tried. The same number
/// of relayed downloads may fail before the pull stops asking for the blob.
const MAX_ATTEMPTS: usize = 4;
/// Longest time for an answer of the leader, including an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time for an answer of the leader if the registry cannot supply the blob. It is longer, because a
/// new leader waits for the nodes to connect before it answers that no node has a blob.
const LEADER_TIMEOUT_WITHOUT_REGISTRY: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// State of one pull's downloads from neighbours.
pub(super) struct PullNeighbours {
    node: Arc<NodeNeighbours>,
    /// Name of the image as it is written in the task. The leader compares it with the images of its tasks.
    name_in_task: String,
    name: ImageName,
    /// Sending half of the call to the leader. The call starts with the first question, so a pull without
    /// downloads makes no call.
    to_leader: Mutex<Option<mpsc::UnboundedSender<PullNews>>>,
    /// Receiving half of the call to the leader. The lock is held from a question until its answer.
    answers: tokio::sync::Mutex<Option<Streaming<FoundNeighbour>>>,
    /// Set if the leader has refused or has not answered, so that further layers do not wait for it.
    has_given_up: AtomicBool,
    /// Neighbour from which each blob was last requested. A complaint about the blob goes to this neighbour.
    sources: Mutex<HashMap<Digest, BlobNeighbour>>,
}

/// Neighbour that the leader has named for a blob.
struct BlobNeighbour {
    /// Answer of the leader. Its `address` is empty if the leader has to relay the blob.
    found: FoundNeighbour,
    leader: Channel,
    blob: Option<ImageBlob>,
}

impl PullNeighbours {
    pub(super) fn new(node: Arc<NodeNeighbours>, name_in_task: String, name: ImageName) -> Self {
        PullNeighbours {
            node,
            name_in_task,
            name,
            to_leader: Mutex::default(),
            answers: tokio::sync::Mutex::default(),
            has_given_up: AtomicBool::new(false),
            sources: Mutex::default(),
        }
    }

    /// Asks the leader for a neighbour, and requests the blob from it. Returns `None` if there is no
    /// neighbour.
    async fn find_and_open(&self, request: &NeighbourRequest) -> Option<(Neighbour, BlobChunks)> {
        // If the registry is unreachable, only neighbours are left, so the leader is asked even after a
        // failure.
        if !request.lacks_registry && self.has_given_up.load(Ordering::Relaxed) {
            return None;
        }
        let question = self.build_question(request)?;
        let limit = if request.lacks_registry { LEADER_TIMEOUT_WITHOUT_REGISTRY } else { LEADER_TIMEOUT };
        let Ok(Some((found, leader))) = timeout(limit, self.ask_until_answered(&question)).await else {
            self.has_given_up.store(true, Ordering::Relaxed);
            return None;
        };
        // The leader knows no further neighbour with this blob.
        if found.node.is_empty() {
            return None;
        }
        let min_throughput = if request.lacks_registry {
            MinThroughput::LAST_RESORT
        } else if found.is_complete {
            MinThroughput::COMPLETE_BLOB
        } else {
            MinThroughput::PARTIAL_BLOB
        };
        let neighbour = Neighbour {
            id: found.node.clone(),
            name: found.name.clone(),
            is_relayed: found.address.is_empty(),
        };
        let source = BlobNeighbour { found, leader, blob: question.blob };
        let chunks = self.request_blob(
            &source,
            &BlobRequest { offset: request.offset, ..BlobRequest::default() },
            min_throughput,
        );
        self.sources.lock().insert(request.digest, source);
        Some((neighbour, chunks))
    }

    /// Adds the blob and the ticket to a request, and sends it.
    fn request_blob(
        &self,
        source: &BlobNeighbour,
        request: &BlobRequest,
        min_throughput: MinThroughput,
    ) -> BlobChunks {
        let FoundNeighbour { node, address, ticket, .. } = source.found.clone();
        let request = BlobRequest { blob: source.blob.clone(), ticket, ..request.clone() };
        if address.is_empty() {
            transfer::read_through_leader(source.leader.clone(), node, request, min_throughput)
        } else {
            transfer::read_directly(self.node.clone(), node, address, request, min_throughput)
        }
    }

    /// Reports a blob with a wrong digest to the neighbour that sent it. The neighbour then verifies its
    /// copy, and deletes it if it is damaged. Waits for this check, so that a retry through the leader does
    /// not receive the same bytes.
    async fn complain(&self, digest: Digest) {
        let Some(source) = self.sources.lock().remove(&digest) else { return };
        let complaint = BlobRequest { is_complaint: true, ..BlobRequest::default() };
        // The pull continues whatever the answer is.
        let _ = self.request_blob(&source, &complaint, MinThroughput::COMPLETE_BLOB).next().await;
    }

    /// Builds the question to the leader. Returns `None` if too many relayed downloads have failed.
    fn build_question(&self, request: &NeighbourRequest) -> Option<FindNeighbour> {
        let mut failed_directly = Vec::new();
        let mut failed_relayed = Vec::new();
        for neighbour in &request.failed {
            let list = if neighbour.is_relayed { &mut failed_relayed } else { &mut failed_directly };
            list.push(neighbour.id.clone());
        }
        if failed_relayed.len() >= MAX_ATTEMPTS {
            return None;
        }
        // `None` means that a firewall seems to block the ports of all nodes.
        let unreachable_nodes = self.node.unreachable_nodes.lock().list(Instant::now());
        // An isolated node makes no direct connections to neighbours. It still asks, because other nodes may
        // be able to download the layer from it.
        let is_isolated = unreachable_nodes.is_none() || failed_directly.len() >= MAX_ATTEMPTS;
        // Nodes whose port has timed out recently count as failed, so that this node does not wait for them
        // again.
        failed_directly.extend(unreachable_nodes.unwrap_or_default());
        let blob = ImageBlob {
            image: self.name_in_task.clone(),
            target: request.target.to_string(),
            digest: request.digest.to_string(),
        };
        Some(FindNeighbour {
            blob: Some(blob),
            key: build_key(&self.name, &request.target, &request.manifest),
            is_layer: request.is_layer,
            lacks_registry: request.lacks_registry,
            is_isolated,
            failed: failed_directly,
            failed_relayed,
        })
    }

    /// Asks the current leader, and the next one if it is lost. Returns the answer and the connection on
    /// which it came. Returns `None` if no leader appears, or if the leader refuses the question.
    async fn ask_until_answered(&self, question: &FindNeighbour) -> Option<(FoundNeighbour, Channel)> {
        let mut answers = self.answers.lock().await;
        let mut leader = self.node.leader.subscribe();
        loop {
            let channel = NodeNeighbours::wait_for_leader(&mut leader).await?;
            // The call is taken out of `answers`, and put back only after its answer. So if the wait is
            // cancelled, the call is dropped, and no later question receives this answer.
            let answered = tokio::select! {
                answered = self.ask(channel.clone(), answers.take(), question.clone()) => answered,
                _ = leader.changed() => continue,
            };
            match answered {
                Ok((found, call)) => {
                    *answers = Some(call);
                    return Some((found, channel));
                }
                // No task of the cluster uses the image, or the leader is too old.
                Err(status)
                    if matches!(
                        status.code(),
                        Code::PermissionDenied | Code::InvalidArgument | Code::Unimplemented
                    ) =>
                {
                    tracing::debug!(
                        image = self.name_in_task,
                        reason = status.message(),
                        "the leader names no neighbours"
                    );
                    return None;
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Sends a question on `call`, or on a new call if there is none. Returns the answer and the call.
    async fn ask(
        &self,
        leader: Channel,
        call: Option<Streaming<FoundNeighbour>>,
        question: FindNeighbour,
    ) -> Result<(FoundNeighbour, Streaming<FoundNeighbour>), Status> {
        let mut call = if let Some(call) = call {
            self.send(News::Find(question));
            call
        } else {
            let (sender, queue) = mpsc::unbounded_channel();
            *self.to_leader.lock() = Some(sender);
            self.send(News::Find(question));
            let mut client = NeighbourApiClient::new(leader);
            client.follow_pull(UnboundedReceiverStream::new(queue)).await?.into_inner()
        };
        let found =
            call.message().await?.ok_or_else(|| Status::unavailable("the leader has ended the call"))?;
        Ok((found, call))
    }

    fn send(&self, news: News) {
        if let Some(sender) = &*self.to_leader.lock() {
            // If the call has ended, the next question notices that.
            let _ = sender.send(PullNews { news: Some(news) });
        }
    }

    /// Asks the leader which digest the cluster knows for the image's tag. Used if the registry does not
    /// answer.
    async fn ask_for_digest(&self) -> Option<Digest> {
        let leader = NodeNeighbours::wait_for_leader(&mut self.node.leader.subscribe()).await?;
        let mut client = NeighbourApiClient::new(leader);
        let call = client.find_pinned_digest(FindPinnedDigestRequest { image: self.name_in_task.clone() });
        // Without an answer, the pull fails with the error of the registry.
        let response = timeout(LEADER_TIMEOUT, call).await.ok()?.ok()?;
        response.into_inner().digest.parse().ok()
    }
}

impl Neighbours for PullNeighbours {
    fn find_pinned_digest(&self) -> BoxFuture<'_, Option<Digest>> {
        self.ask_for_digest().boxed()
    }

    fn open<'a>(&'a self, request: &'a NeighbourRequest) -> BoxFuture<'a, Option<(Neighbour, BlobChunks)>> {
        self.find_and_open(request).boxed()
    }

    fn report_damage(&self, digest: Digest) -> BoxFuture<'_, ()> {
        self.complain(digest).boxed()
    }

    fn report_layer(&self, digest: &Digest) {
        self.send(News::StoredLayer(digest.to_string()));
    }

    fn report_image(&self, image: &ImageRecord) {
        // The session also tells the leader of this node's new image, but that message may arrive after the
        // end of the call. So the call reports the image, too.
        self.send(News::StoredImage(build_key(&image.name, &image.target, &image.manifest.digest)));
        // Dropping the sender ends this node's half of the call.
        *self.to_leader.lock() = None;
        if let Some(mut call) = self.answers.try_lock().ok().and_then(|mut answers| answers.take()) {
            // Dropping the call would cancel it, possibly before the leader has read the message. So it is
            // kept open in the background until the leader ends it.
            tokio::spawn(async move { timeout(LEADER_TIMEOUT, call.message()).await.is_ok() });
        }
    }
}
