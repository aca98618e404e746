//! Downloads blobs as streams, for servers that pass them on, such as a cache.

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use reqwest::{Method, StatusCode, header};

use crate::formats::digest::Digest;
use crate::formats::reference::ImageName;
use crate::registry::error::{Failure, PermanentFailure};
use crate::registry::{Credentials, RegistryClient, RegistryError, continues_at};

/// Blob that is being received. Its digest is not verified.
pub struct BlobStream {
    /// Size of the complete blob, in bytes.
    pub size: u64,
    /// Data from the requested offset on.
    pub bytes: BoxStream<'static, Result<Bytes, RegistryError>>,
}

impl RegistryClient {
    /// Opens a blob at `offset`. Neither this request nor the download is retried.
    pub async fn open_blob(
        &self,
        name: &ImageName,
        digest: &Digest,
        offset: u64,
        credentials: Option<&Credentials>,
    ) -> Result<BlobStream, RegistryError> {
        // There is only one attempt.
        let to_error = |failure: Failure| failure.into_error(name, 1);
        let protocol_error =
            |what: &str| to_error(Failure::Permanent(PermanentFailure::Protocol(what.into())));
        let mut spec = self.blob_request(Method::GET, name, digest).await;
        if offset > 0 {
            spec.headers.push((header::RANGE, format!("bytes={offset}-")));
        }
        let response = self.http.send_once(name, credentials, &spec).await.map_err(to_error)?;
        let length = response.headers().get(header::CONTENT_LENGTH);
        let body_length: u64 = length
            .and_then(|length| length.to_str().ok()?.parse().ok())
            .ok_or_else(|| protocol_error("it did not send the size of a blob"))?;
        let starts_at_offset = offset > 0 && continues_at(&response, offset);
        if response.status() == StatusCode::PARTIAL_CONTENT && !starts_at_offset {
            return Err(protocol_error("it sent a different range than requested"));
        }
        let name = name.clone();
        let bytes = response.bytes_stream().map_err(move |error| Failure::from(error).into_error(&name, 1));
        if starts_at_offset {
            return Ok(BlobStream { size: offset + body_length, bytes: bytes.boxed() });
        }
        // The registry has sent the whole blob. If `offset` is not 0, it does not support ranges, so the data
        // before the offset is skipped here.
        let mut skipped = 0;
        let bytes = bytes.map_ok(move |mut data| {
            let to_skip = usize::try_from(offset - skipped).unwrap_or(usize::MAX).min(data.len());
            skipped += to_skip as u64;
            // This returns the bytes after the skipped ones.
            data.split_off(to_skip)
        });
        Ok(BlobStream { size: body_length, bytes: bytes.boxed() })
    }
}
