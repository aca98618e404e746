//! Sends Raft messages to one peer over a stream that opens when there is something to send, and reopens with
//! backoff.

use std::{sync::Arc, time::Duration};

use backon::{BackoffBuilder, ExponentialBuilder};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::{MAX_GRPC_MESSAGE_BYTES, Peers, error_message::describe_error};
use crate::raft::{
    Unreachable,
    byte_budget::{ByteBudget, Reservation},
};
use wharf_model::ids::ControllerId;
use wharf_proto::v1::{RaftMessages, raft_api_client::RaftApiClient};

/// Batches that may wait for a peer. Further ones are dropped, and Raft is notified.
const BATCH_QUEUE: usize = 512;
/// Bytes that may wait for a peer, so that a slow or unreachable peer does not fill the sender's memory.
const QUEUE_BYTES: usize = 16 << 20;
/// Capacity of the stream's own queue, in frames. A frame is a gRPC message with several Raft messages.
const FRAME_QUEUE: usize = 8;
/// Size at which a frame is complete, in bytes. A single larger message still fits.
const FRAME_BYTES: usize = 1 << 20;
/// Delay before the stream is first reopened.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Upper bound of the delay between attempts.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Messages for a peer, with their reservation in the queue's byte budget.
type Batch = (Vec<Bytes>, Reservation);

/// Sending end of the queue to a peer.
#[derive(Clone)]
pub(super) struct Link {
    queue: mpsc::Sender<Batch>,
    budget: ByteBudget,
}

impl Link {
    fn new() -> (Self, mpsc::Receiver<Batch>) {
        let (queue, receiver) = mpsc::channel(BATCH_QUEUE);
        (Link { queue, budget: ByteBudget::new(QUEUE_BYTES) }, receiver)
    }

    /// Queues messages, unless the queue is full.
    pub(super) fn send(&self, messages: Vec<Bytes>) -> Result<(), Unreachable> {
        let reservation = self.budget.reserve(messages.iter().map(Bytes::len).sum()).ok_or(Unreachable)?;
        self.queue.try_send((messages, reservation)).map_err(|_| Unreachable)
    }
}

/// Returns the link to a peer, creating it if needed.
pub(super) fn get_or_create(peers: &Arc<Peers>, to: u64) -> Link {
    let mut links = peers.links.lock();
    if let Some(link) = links.get(&to)
        && !link.queue.is_closed()
    {
        return link.clone();
    }
    let (link, receiver) = Link::new();
    // The thread that runs Raft calls this function, so the tokio task runs on that thread's own runtime.
    // Messages therefore leave without waking another thread, and do not queue behind client requests.
    tokio::spawn(send_queued_messages(peers.clone(), to, receiver));
    links.insert(to, link.clone());
    link
}

/// Sends the queued messages to the controller `to` until the queue is closed. After each failure of the
/// stream, it notifies Raft, waits with backoff, and opens a new stream for the next message.
async fn send_queued_messages(peers: Arc<Peers>, to: u64, mut queue: mpsc::Receiver<Batch>) {
    let controller = ControllerId(to);
    let backoff = ExponentialBuilder::new()
        .with_min_delay(MIN_RETRY_DELAY)
        .with_max_delay(MAX_RETRY_DELAY)
        .without_max_times();
    // The delay is `MIN_RETRY_DELAY` only after a stream that has worked for a while, and doubles with each
    // stream that fails quickly. No stream has worked yet, so this first series starts with the doubled
    // delay.
    let mut delays = backoff.with_min_delay(MIN_RETRY_DELAY * 2).build();
    // Whether the previous stream failed so quickly that it was probably never open.
    let mut failed_quickly = false;
    while let Some(first) = queue.recv().await {
        let started_at = tokio::time::Instant::now();
        let address = peers.address(to);
        let result = match &address {
            Some(address) => tokio::select! {
                result = exchange(&peers, address, first, &mut queue) => result,
                () = wait_for_other_address(&peers, to, address) => Err(Status::unavailable("its address has changed")),
            },
            None => Err(super::peers::unknown_address_error(controller)),
        };
        let Err(reason) = result else { return };
        // Warn once, not at each attempt while the peer is down.
        if failed_quickly {
            tracing::debug!(%controller, reason = reason.message(), "cannot open the stream to a controller");
        } else {
            tracing::warn!(%controller, reason = reason.message(), "lost the stream to a controller");
        }
        failed_quickly = started_at.elapsed() < MAX_RETRY_DELAY;
        if !failed_quickly {
            delays = backoff.build();
        }
        if let Some(address) = &address {
            // The peer may have moved, so another known address may be used from now on.
            peers.mark_address_stale(to, address);
        }
        peers.report_unreachable_to_raft(to).await;
        tokio::time::sleep(delays.next().unwrap_or(MAX_RETRY_DELAY)).await;
        // Drop the messages that were queued during the delay, because they are outdated. Raft repeats what
        // is needed when it is notified of the loss.
        while queue.try_recv().is_ok() {}
        peers.report_unreachable_to_raft(to).await;
    }
}

/// Waits until the peer's address differs from `address`. Waiting for the stream to fail is not enough:
/// another controller may have the old address now, and keep the stream open.
async fn wait_for_other_address(peers: &Peers, to: u64, address: &str) {
    while peers.address(to).is_none_or(|current| current == address) {
        tokio::time::sleep(MAX_RETRY_DELAY).await;
    }
}

/// Opens a stream to `address`, and sends `first` and then the queued batches. Returns `Ok` when the queue is
/// closed, and an error when the stream fails.
async fn exchange(
    peers: &Peers,
    address: &str,
    first: Batch,
    queue: &mut mpsc::Receiver<Batch>,
) -> Result<(), Status> {
    let channel = peers.create_channel(address).map_err(|error| Status::unavailable(error.to_string()))?;
    let mut client = RaftApiClient::new(channel).max_encoding_message_size(MAX_GRPC_MESSAGE_BYTES);
    let (frames, stream) = mpsc::channel(FRAME_QUEUE);
    let mut request = Request::new(ReceiverStream::new(stream));
    peers.add_metadata(request.metadata_mut());
    let response = client.exchange(request);
    tokio::pin!(response);
    // The peer responds only when it ends the stream, so every response is an error here.
    let to_error = |response: Result<_, Status>| match response {
        Ok(_) => Status::unavailable("the peer closed the stream"),
        Err(status) => {
            peers.check_removal(&status);
            Status::unavailable(describe_error(&status))
        }
    };
    let mut next_batch = Some(first);
    while let Some(messages) = next_batch {
        let frame = combine_batches(messages, queue);
        tokio::select! {
            sent = frames.send(frame) => if sent.is_err() {
                // The peer has ended the call. `response` has the reason.
                return Err(to_error(response.await));
            },
            result = &mut response => return Err(to_error(result)),
        }
        next_batch = tokio::select! {
            messages = queue.recv() => messages,
            result = &mut response => return Err(to_error(result)),
        };
    }
    Ok(())
}

/// Combines queued batches into one frame. Their bytes no longer count towards the queue's budget.
fn combine_batches((mut messages, _): Batch, queue: &mut mpsc::Receiver<Batch>) -> RaftMessages {
    let mut bytes: usize = messages.iter().map(Bytes::len).sum();
    while bytes < FRAME_BYTES
        && let Ok((more, _)) = queue.try_recv()
    {
        bytes += more.iter().map(Bytes::len).sum::<usize>();
        messages.extend(more);
    }
    RaftMessages { messages }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queue_to_a_blocked_peer_is_bounded_in_bytes() {
        let (link, mut queue) = Link::new();
        let message = || vec![Bytes::from(vec![0; 256 << 10])];
        let sent = (0..1000).take_while(|_| link.send(message()).is_ok()).count();
        assert_eq!(sent, QUEUE_BYTES / (256 << 10));
        // One frame takes four messages from the queue, so four more fit.
        let frame = combine_batches(queue.try_recv().unwrap(), &mut queue);
        assert_eq!(frame.messages.len(), 4);
        assert_eq!((0..1000).take_while(|_| link.send(message()).is_ok()).count(), 4);
        drop(queue);
        assert!(link.send(message()).is_err());
    }
}
