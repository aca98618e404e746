//! Carries a byte stream, such as an HTTP connection, through a bidirectional gRPC call.
//!
//! A call needs its stream of requests before it returns its responses, so a tunnel is set up in two steps:
//! `create_tunnel` returns the requests for the call, and `Tunnel::connect` takes the call's responses.

use futures::{Stream, StreamExt, future::ready};
use tokio::io::{AsyncWriteExt, DuplexStream, WriteHalf, duplex, split};
use tokio_util::io::ReaderStream;
use tonic::Streaming;
use wharf_proto::v1::EngineData;

/// Bytes that can wait in each direction of a connection.
const BUFFER_BYTES: usize = 64 << 10;

/// Connection whose call has no response yet.
pub struct Tunnel {
    /// End of an in-memory pipe that the caller gets. What it writes there becomes the call's requests.
    connection: DuplexStream,
    /// Writes the call's responses into the other end of the pipe.
    writer: WriteHalf<DuplexStream>,
}

/// Returns a tunnel, and the requests of its call.
pub fn create_tunnel() -> (Tunnel, impl Stream<Item = EngineData> + Send + 'static) {
    let (connection, other_end) = duplex(BUFFER_BYTES);
    let (reader, writer) = split(other_end);
    let requests = ReaderStream::with_capacity(reader, BUFFER_BYTES)
        .filter_map(|chunk| ready(chunk.ok().map(|data| EngineData { data })));
    (Tunnel { connection, writer }, requests)
}

impl Tunnel {
    /// Returns the connection, from which the responses of the call can be read.
    pub fn connect(self, mut responses: Streaming<EngineData>) -> DuplexStream {
        let Tunnel { connection, mut writer } = self;
        tokio::spawn(async move {
            while let Ok(Some(EngineData { data })) = responses.message().await {
                if writer.write_all(&data).await.is_err() {
                    return;
                }
            }
            // Fails if the connection has been dropped.
            let _ = writer.shutdown().await;
        });
        connection
    }
}
