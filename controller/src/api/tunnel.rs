//! Carries a connection through a gRPC call.

use futures::{Stream, StreamExt};
use tokio::io::{AsyncWriteExt, DuplexStream, WriteHalf};
use tokio_util::io::ReaderStream;
use tonic::{Status, Streaming};

use wharf_proto::v1::EngineData;

/// Bytes that can wait in each direction of a connection.
const BUFFER_BYTES: usize = 64 << 10;
/// Largest number of bytes in a message.
const CHUNK_BYTES: usize = 32 << 10;

/// Returns the server's end of the connection, and the responses of the call.
pub(crate) fn open_tunnel(
    requests: Streaming<EngineData>,
) -> (DuplexStream, impl Stream<Item = Result<EngineData, Status>>) {
    let (client, server) = tokio::io::duplex(BUFFER_BYTES);
    let (from_server, to_server) = tokio::io::split(client);
    tokio::spawn(copy_requests(requests, to_server));
    (
        server,
        ReaderStream::with_capacity(from_server, CHUNK_BYTES).map(|chunk| Ok(EngineData { data: chunk? })),
    )
}

/// Copies what the client sends until it closes its direction of the connection.
async fn copy_requests(mut from_client: Streaming<EngineData>, mut to_server: WriteHalf<DuplexStream>) {
    while let Ok(Some(EngineData { data })) = from_client.message().await {
        if to_server.write_all(&data).await.is_err() {
            return;
        }
    }
    // Fails if the server has closed the connection.
    let _ = to_server.shutdown().await;
}
