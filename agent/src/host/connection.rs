//! Tunnels a connection that a client has made to a Unix socket of the agent through a streaming gRPC call to
//! a controller. The bytes are sent as `EngineData` messages in both directions.

use std::future::pending;

use futures::StreamExt;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_util::io::ReaderStream;
use tonic::Streaming;
use wharf_engine::Lingering;
use wharf_proto::v1::EngineData;

/// Largest number of bytes in a message.
const CHUNK_BYTES: usize = 32 << 10;
/// Largest number of messages that wait to be sent to the controller.
pub(crate) const MAX_WAITING: usize = 4;

/// Copies between a connection and the messages of a call, until the controller closes it.
pub(crate) async fn copy_connection(
    stream: UnixStream,
    sender: mpsc::Sender<EngineData>,
    mut responses: Streaming<EngineData>,
) {
    let (from_client, mut to_client) = tokio::io::split(Lingering::new(stream));
    let mut chunks = ReaderStream::with_capacity(from_client, CHUNK_BYTES);
    let sending = async move {
        // An error counts as the end of the client's data.
        while let Some(Ok(data)) = chunks.next().await {
            if sender.send(EngineData { data }).await.is_err() {
                break;
            }
        }
        // Dropping the sender tells the controller of the end. It may still send responses, so this future
        // never completes, and only `receiving` ends the copy.
        drop(sender);
        pending::<()>().await;
    };
    let receiving = async {
        while let Ok(Some(EngineData { data })) = responses.message().await {
            if to_client.write_all(&data).await.is_err() {
                return;
            }
        }
        // The client may have disconnected.
        let _ = to_client.shutdown().await;
    };
    tokio::select! {
        () = receiving => {}
        () = sending => {}
    }
}
