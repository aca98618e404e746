//! Reads request bodies with limits on size and time.

use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use http::header::EXPECT;
use http::request::Parts;
use http_body_util::BodyExt;

use crate::storage::{ByteStream, StorageError};

/// Maximum time between two chunks of a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of bytes that are read after an error, and the maximum time for that.
const MAX_DRAINED_BYTES: usize = 8 * 1024 * 1024;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the chunks of a body.
pub(super) fn stream(body: &mut Body) -> ByteStream<'_> {
    futures::stream::unfold(body, |body| async {
        loop {
            let frame = match tokio::time::timeout(BODY_TIMEOUT, body.frame()).await {
                Ok(None) => return None,
                Ok(Some(Ok(frame))) => frame,
                Ok(Some(Err(error))) => return Some((Err(StorageError::Body(error.into())), body)),
                Err(_) => {
                    let error = format!("no data received for {} s", BODY_TIMEOUT.as_secs());
                    return Some((Err(StorageError::Body(error.into())), body));
                }
            };
            // Trailers are not needed.
            if let Ok(data) = frame.into_data() {
                return Some((Ok(data), body));
            }
        }
    })
    .boxed()
}

/// Reads a body. Returns `None` if it has more than `limit` bytes.
pub(super) async fn read(body: &mut Body, limit: usize) -> Result<Option<Bytes>, StorageError> {
    let mut chunks = stream(body);
    let mut content = BytesMut::new();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk?;
        if content.len() + chunk.len() > limit {
            return Ok(None);
        }
        content.extend_from_slice(&chunk);
    }
    Ok(Some(content.freeze()))
}

/// Reads and discards the rest of a body after an error, up to a limit. If the connection were closed while
/// the client is still sending, the client would report a broken pipe instead of the response.
pub(super) async fn drain(parts: &Parts, body: &mut Body) {
    // With `Expect: 100-continue`, the client waits for a response before it sends the body.
    if parts.headers.contains_key(EXPECT) {
        return;
    }
    let discard_remaining = async {
        let mut remaining = MAX_DRAINED_BYTES;
        while let Some(Ok(frame)) = body.frame().await {
            let length = frame.data_ref().map_or(0, Bytes::len);
            match remaining.checked_sub(length) {
                Some(new_remaining) => remaining = new_remaining,
                None => break,
            }
        }
    };
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, discard_remaining).await;
}
