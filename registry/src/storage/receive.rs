//! Writes the body of an upload request to the store, and hashes it while it arrives. The data goes to an
//! object that is called *content*. It is a new object, or in a directory, the file with the upload's earlier
//! chunks.

use std::time::Instant;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path;
use wharf_image::formats::digest::{Algorithm, Digest, Hasher};

use super::file_writer::FileWriter;
use super::object_writer::ObjectWriter;
use super::{ByteStream, Storage, StorageError, UploadId, layout};

/// Content that was received and stored. No repository refers to it yet.
pub(super) struct Received {
    /// Path of the content.
    pub(super) content: Path,
    /// Number of bytes of earlier chunks at the start of the content.
    pub(super) preceding: u64,
    /// Number of received bytes.
    pub(super) size: u64,
    /// State of the hash after the entire content.
    pub(super) hasher: Hasher,
    /// Set if the request was interrupted after this content.
    pub(super) interruption: Option<StorageError>,
}

impl Received {
    /// Returns the digest of the entire content.
    pub(super) fn digest(&self) -> Digest {
        self.hasher.clone().finish()
    }
}

/// Expected length of a request's data.
#[derive(Clone, Copy)]
pub(super) struct ExpectedLength {
    /// Length according to the request's headers.
    pub(super) declared: Option<u64>,
    /// Length that the maximum size of a blob allows.
    pub(super) max: u64,
}

/// Data that a request has sent so far.
#[derive(Default)]
struct Progress {
    /// Number of received bytes.
    size: u64,
    /// The content is only opened when the first data arrives, so that a request without data does not change
    /// the upload.
    opened: Option<OpenContent>,
}

impl Storage {
    /// Stores the data of a request. Returns `None` if there is no data. If the stream is interrupted, the
    /// data received before is kept, so that the client can continue the upload.
    ///
    /// `previous_size` is the present size of the upload. If a file with exactly these bytes is available,
    /// the data is appended to it. Otherwise, and always with `None`, the data goes to new content.
    pub(super) async fn receive(
        &self,
        upload: UploadId,
        previous_size: Option<u64>,
        bytes: ByteStream<'_>,
        length: ExpectedLength,
        algorithm: Algorithm,
    ) -> Result<Option<Received>, StorageError> {
        let mut progress = Progress::default();
        let outcome = self.write_stream(upload, previous_size, bytes, length, algorithm, &mut progress).await;
        let Progress { size, opened } = progress;
        // The data is kept after a success or a broken connection (`Body`), and discarded after any other
        // error.
        let interruption = match outcome {
            Ok(()) => None,
            Err(error @ StorageError::Body(_)) if size > 0 => Some(error),
            Err(error) => {
                if let Some(opened) = opened {
                    opened.writer.abort().await;
                }
                return Err(error);
            }
        };
        let Some(OpenContent { content, preceding, writer }) = opened else { return Ok(None) };
        let hasher = writer.finish().await?;
        Ok(Some(Received { content, preceding, size, hasher, interruption }))
    }

    /// Writes a stream to the content until it ends, and checks its length. `progress` remains valid after an
    /// error, so that the caller can keep or discard the data.
    async fn write_stream(
        &self,
        upload: UploadId,
        previous_size: Option<u64>,
        mut bytes: ByteStream<'_>,
        length: ExpectedLength,
        algorithm: Algorithm,
        progress: &mut Progress,
    ) -> Result<(), StorageError> {
        let mut renewed_at = Instant::now();
        loop {
            // `purge_uploads` removes an upload in which nothing was written for `upload_ttl`. So a long
            // request rewrites a marker well before that.
            if renewed_at.elapsed() >= self.limits.upload_ttl / 4 {
                self.objects.put_unsynced(&layout::upload_use(upload), "").await?;
                renewed_at = Instant::now();
            }
            let Some(data) = bytes.try_next().await? else { break };
            if data.is_empty() {
                continue;
            }
            progress.size += data.len() as u64;
            // The check after the loop reports the difference from the declared length.
            if length.declared.is_some_and(|declared| progress.size > declared) {
                break;
            }
            if progress.size > length.max {
                return Err(StorageError::TooLarge(self.limits.max_blob));
            }
            let opened = progress
                .opened
                .get_or_insert_with(|| self.open_content_for_chunk(upload, previous_size, algorithm));
            opened.writer.write(data).await?;
        }
        match length.declared {
            Some(declared) if declared != progress.size => {
                Err(StorageError::ChunkSize { declared, actual: progress.size })
            }
            _ => Ok(()),
        }
    }

    /// Opens the file with the upload's earlier chunks for appending, if `partial_uploads` has one with
    /// `previous_size` bytes. Otherwise, opens new content.
    fn open_content_for_chunk(
        &self,
        upload: UploadId,
        previous_size: Option<u64>,
        algorithm: Algorithm,
    ) -> OpenContent {
        let partial = previous_size.and_then(|size| self.partial_uploads.take(upload, size, algorithm));
        if let Some(partial) = partial
            && let Some(path) = self.objects.file(&partial.content)
        {
            let content = partial.content.clone();
            let preceding = partial.size;
            return OpenContent {
                content,
                preceding,
                writer: Writer::File(FileWriter::append(path, partial)),
            };
        }
        let content = layout::new_content(upload);
        let writer = match self.objects.file(&content) {
            Some(path) => Writer::File(FileWriter::new(path, algorithm)),
            None => Writer::Object(self.new_object_writer(content.clone(), algorithm)),
        };
        OpenContent { content, preceding: 0, writer }
    }

    pub(super) fn new_object_writer(&self, content: Path, algorithm: Algorithm) -> ObjectWriter {
        ObjectWriter::new(self.objects.clone(), content, self.limits.max_blob, algorithm)
    }
}

/// Content that is being written.
struct OpenContent {
    content: Path,
    /// Number of bytes of earlier chunks at its start.
    preceding: u64,
    writer: Writer,
}

/// Writer for one kind of store.
enum Writer {
    File(FileWriter),
    Object(ObjectWriter),
}

impl Writer {
    async fn write(&mut self, data: Bytes) -> Result<(), StorageError> {
        match self {
            Writer::File(writer) => writer.write(data).await,
            Writer::Object(writer) => writer.write(data).await,
        }
    }

    /// Completes the content and returns the state of the hash. After an error, new content does not exist.
    async fn finish(self) -> Result<Hasher, StorageError> {
        match self {
            Writer::File(writer) => writer.finish().await,
            Writer::Object(writer) => writer.finish().await,
        }
    }

    /// Deletes the data written so far.
    async fn abort(self) {
        match self {
            Writer::File(writer) => writer.abort().await,
            Writer::Object(writer) => writer.abort().await,
        }
    }
}
