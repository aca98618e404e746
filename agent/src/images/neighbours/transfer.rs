//! Reads a blob of an image from another node (a neighbour), directly or through the leader. The returned
//! streams connect when they are first polled, and fail if the neighbour is too slow.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{SinkExt, StreamExt, TryStreamExt, stream};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use tonic::Status;
use tonic::codegen::Bytes;
use tonic::transport::Channel;
use wharf_identity::secure_node_connection;
use wharf_image::{BlobChunks, MAX_CHUNK_SIZE};
use wharf_proto::v1::neighbour_api_client::NeighbourApiClient;
use wharf_proto::v1::{BlobRequest, RelayBlobRequest};

use super::NodeNeighbours;
use super::timeouts::MinThroughput;

/// Timeout for establishing a TCP connection. It allows for one lost packet, but is short, because each pull
/// behind a firewall may wait this long.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Longest time without any message. A neighbour that is itself waiting for the blob sends a keepalive every
/// second.
const MAX_SILENCE: Duration = Duration::from_secs(10);

/// Splits a connection between nodes into messages.
pub(super) fn split_into_frames<T: AsyncRead + AsyncWrite>(connection: T) -> Framed<T, LengthDelimitedCodec> {
    LengthDelimitedCodec::builder().max_frame_length(MAX_CHUNK_SIZE).new_framed(connection)
}

/// Reads from the port of the node with this id.
pub(super) fn read_directly(
    this_node: Arc<NodeNeighbours>,
    node: String,
    address: String,
    request: BlobRequest,
    min_throughput: MinThroughput,
) -> BlobChunks {
    let open = async move {
        let Ok(tcp) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address.as_str())).await else {
            this_node.unreachable_nodes.lock().add(node, Instant::now());
            return Err(io::Error::other(format!(
                "{address} does not answer: open this TCP port between the nodes"
            )));
        };
        let tcp = tcp.map_err(|error| io::Error::other(format!("cannot connect to {address}: {error}")))?;
        // A successful connection shows that no firewall blocks all nodes, so the skipped nodes are tried
        // again.
        this_node.unreachable_nodes.lock().clear();
        let mut frames =
            split_into_frames(secure_node_connection(tcp, node, this_node.credentials.clone()).await?);
        frames.send(Bytes::from(request.encode_to_vec())).await?;
        let chunks: BlobChunks = frames.map_ok(Bytes::from).boxed();
        Ok(chunks)
    };
    require_throughput(stream::once(open).try_flatten().boxed(), min_throughput, MAX_SILENCE)
}

/// Reads from the node with this id through the leader, which relays the blob.
pub(super) fn read_through_leader(
    leader: Channel,
    node: String,
    request: BlobRequest,
    min_throughput: MinThroughput,
) -> BlobChunks {
    let open = async move {
        let mut client = NeighbourApiClient::new(leader);
        let response = client.relay_blob(RelayBlobRequest { node, request: Some(request) }).await?;
        Ok::<_, Status>(response.into_inner().map_ok(|chunk| chunk.data))
    };
    let chunks =
        stream::once(open).try_flatten().map_err(|status| io::Error::other(status.message().to_owned()));
    // `MAX_SILENCE` does not apply, because the leader sends nothing while this transfer is queued behind
    // others. `min_throughput` still limits the wait, including the time in that queue.
    require_throughput(chunks.boxed(), min_throughput, Duration::MAX)
}

/// Returns a stream that fails if `chunks` falls below `min_throughput`, or yields nothing for `max_silence`.
fn require_throughput(
    chunks: BlobChunks,
    min_throughput: MinThroughput,
    max_silence: Duration,
) -> BlobChunks {
    let next = move |(mut chunks, mut min_throughput): (BlobChunks, MinThroughput)| async move {
        let start = Instant::now();
        let too_slow = || io::Error::other("it is too slow");
        let time_limit = min_throughput.get_remaining_time().min(max_silence);
        let chunk = match timeout(time_limit, chunks.next()).await {
            Ok(Some(chunk)) => chunk?,
            Ok(None) => return Ok(None),
            Err(_) => return Err(too_slow()),
        };
        let is_fast_enough = min_throughput.count(chunk.len(), start.elapsed());
        if is_fast_enough { Ok(Some((chunk, (chunks, min_throughput)))) } else { Err(too_slow()) }
    };
    stream::try_unfold((chunks, min_throughput), next).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_neighbour_is_given_up() {
        let first = stream::iter([Ok(Bytes::from_static(b"first"))]);
        let mut chunks = require_throughput(
            first.chain(stream::pending()).boxed(),
            MinThroughput::COMPLETE_BLOB,
            Duration::from_millis(10),
        );
        assert_eq!(chunks.next().await.unwrap().unwrap(), "first");
        assert_eq!(chunks.next().await.unwrap().unwrap_err().to_string(), "it is too slow");
    }
}
