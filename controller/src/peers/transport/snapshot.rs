//! Sends Raft snapshots to other controllers, in chunks over one gRPC stream for each snapshot.

use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::{MAX_GRPC_MESSAGE_BYTES, Peers, error_message::describe_error};
use crate::raft::OutgoingSnapshot;
use wharf_model::ids::ControllerId;
use wharf_proto::v1::{SnapshotChunk, raft_api_client::RaftApiClient};

/// Capacity of the stream's queue, in chunks.
const CHUNK_QUEUE: usize = 2;

/// Sends a snapshot in the background. On failure it is dropped, which reports the failure to Raft.
pub(super) fn spawn_transfer(peers: Arc<Peers>, snapshot: OutgoingSnapshot) {
    peers.runtime().clone().spawn(async move {
        let controller = ControllerId(snapshot.to());
        let bytes = snapshot.total_bytes();
        match transfer(&peers, snapshot).await {
            Ok(()) => tracing::info!(%controller, bytes, "sent a snapshot"),
            Err(error) => tracing::warn!(%controller, %error, "cannot send a snapshot"),
        }
    });
}

async fn transfer(peers: &Peers, mut snapshot: OutgoingSnapshot) -> Result<()> {
    let peer_error = |status: Status| anyhow!(describe_error(&status));
    let channel = peers.channel(snapshot.to()).map_err(peer_error)?;
    let mut client = RaftApiClient::new(channel).max_encoding_message_size(MAX_GRPC_MESSAGE_BYTES);
    let (chunks, stream) = mpsc::channel(CHUNK_QUEUE);
    let mut request = Request::new(ReceiverStream::new(stream));
    peers.add_metadata(request.metadata_mut());
    let response = client.snapshot(request);
    tokio::pin!(response);
    loop {
        // Reading blocks, so it runs on another thread. That thread needs ownership of the snapshot, and
        // returns it.
        let read = tokio::task::spawn_blocking(move || (snapshot.next_chunk(), snapshot));
        let (next, returned_snapshot) = read.await.context("reading the snapshot was interrupted")?;
        snapshot = returned_snapshot;
        let Some(data) = next? else { break };
        let chunk = SnapshotChunk { data };
        tokio::select! {
            sent = chunks.send(chunk) => if sent.is_err() {
                // The peer has ended the call. `response` has the reason.
                break;
            },
            result = &mut response => {
                result.map_err(peer_error)?;
                bail!("the peer ended the transfer before the last chunk");
            }
        }
    }
    // Ends the stream, after which the peer responds.
    drop(chunks);
    response.await.map_err(peer_error)?;
    snapshot.mark_delivered();
    Ok(())
}
