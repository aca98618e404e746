//! Writes an object in a bucket while its data arrives, and computes its digest. The data is collected in
//! parts; while one part is hashed and sent, the next one is received.

use bytes::Bytes;
use object_store::path::Path;
use object_store::{MultipartUpload, PutPayload};
use tokio::task::JoinHandle;
use wharf_image::formats::digest::{Algorithm, Hasher};

use super::StorageError;
use super::objects::Objects;

/// Minimum size of a part. S3 servers require 5 MiB.
const MIN_PART_BYTES: u64 = 8 * 1024 * 1024;
/// Maximum number of parts of an object in S3.
const MAX_PARTS: u64 = 10_000;

/// Writer of one object.
pub(super) struct ObjectWriter {
    objects: Objects,
    path: Path,
    /// Size of a part.
    part_bytes: usize,
    /// Data that is collected for the next part.
    part: Vec<Bytes>,
    /// Number of bytes in `part`.
    buffered: usize,
    /// State of the hash. While a part is written, the tokio task in `running` owns it, and returns it when
    /// it ends. After a failure, both fields are `None`.
    hasher: Option<Hasher>,
    /// Tokio task that hashes and writes the previous part.
    running: Option<JoinHandle<Result<Hasher, StorageError>>>,
    /// Set once a part is full. A smaller object is written with a single request.
    upload: Option<Box<dyn MultipartUpload>>,
}

impl ObjectWriter {
    /// Creates a writer for an object of at most `max_size` bytes.
    pub(super) fn new(objects: Objects, path: Path, max_size: u64, algorithm: Algorithm) -> Self {
        // The parts must be large enough for the largest object to fit into `MAX_PARTS`.
        let part_bytes = max_size.div_ceil(MAX_PARTS).max(MIN_PART_BYTES);
        ObjectWriter {
            objects,
            path,
            part_bytes: usize::try_from(part_bytes).unwrap_or(usize::MAX),
            part: Vec::new(),
            buffered: 0,
            hasher: Some(Hasher::new(algorithm)),
            running: None,
            upload: None,
        }
    }

    /// Appends data.
    pub(super) async fn write(&mut self, mut data: Bytes) -> Result<(), StorageError> {
        // Some S3 servers require that all parts except the last one have the same size.
        while self.buffered + data.len() >= self.part_bytes {
            self.part.push(data.split_to(self.part_bytes - self.buffered));
            self.start_part().await?;
        }
        if !data.is_empty() {
            self.buffered += data.len();
            self.part.push(data);
        }
        Ok(())
    }

    /// Hashes and writes the buffered part in the background.
    async fn start_part(&mut self) -> Result<(), StorageError> {
        let hasher = self.wait_for_previous_part().await?;
        let payload = self.take_part();
        let upload = match &mut self.upload {
            Some(upload) => upload,
            None => self.upload.insert(self.objects.put_parts(&self.path).await?),
        };
        let written = upload.put_part(payload.clone());
        self.running = Some(tokio::spawn(async move {
            // Hashing and writing run concurrently, so their errors are checked when both have ended.
            let (hasher, written) = tokio::join!(hash(hasher, payload), written);
            written?;
            hasher
        }));
        Ok(())
    }

    /// Waits until the previous part is written, and returns the state of the hash.
    async fn wait_for_previous_part(&mut self) -> Result<Hasher, StorageError> {
        if let Some(task) = self.running.take() {
            return task.await.unwrap_or_else(|error| Err(hash_error(error)));
        }
        self.hasher.take().ok_or_else(|| hash_error("an earlier part failed"))
    }

    fn take_part(&mut self) -> PutPayload {
        self.buffered = 0;
        std::mem::take(&mut self.part).into_iter().collect()
    }

    /// Completes the object and returns the state of the hash. After an error, the object does not exist.
    pub(super) async fn finish(mut self) -> Result<Hasher, StorageError> {
        let result = self.complete().await;
        if result.is_err() {
            self.abort().await;
        }
        result
    }

    /// Sends the remaining data: as the last part of a multipart upload, or as the whole object if no part
    /// was full.
    async fn complete(&mut self) -> Result<Hasher, StorageError> {
        if self.upload.is_some() && self.buffered > 0 {
            self.start_part().await?;
        }
        let mut hasher = self.wait_for_previous_part().await?;
        if let Some(upload) = &mut self.upload {
            upload.complete().await?;
        } else {
            let payload = self.take_part();
            // Hashing and writing run concurrently, so their errors are checked when both have ended.
            let (hashed, written) =
                tokio::join!(hash(hasher, payload.clone()), self.objects.put_payload(&self.path, payload));
            written?;
            hasher = hashed?;
        }
        Ok(hasher)
    }

    /// Deletes the data written so far.
    pub(super) async fn abort(mut self) {
        // Wait for the part that is being written, because it could otherwise create data again after the
        // abort.
        let _ = self.wait_for_previous_part().await;
        if let Some(upload) = &mut self.upload
            && let Err(error) = upload.abort().await
        {
            tracing::warn!(path = %self.path, %error, "cannot remove the data of a failed upload");
        }
    }
}

/// Adds a payload to a hash, on a thread for blocking work.
async fn hash(mut hasher: Hasher, payload: PutPayload) -> Result<Hasher, StorageError> {
    let work = move || {
        for bytes in &payload {
            hasher.update(bytes);
        }
        hasher
    };
    tokio::task::spawn_blocking(work).await.map_err(hash_error)
}

fn hash_error(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> StorageError {
    StorageError::Io { what: "cannot hash an upload".into(), cause: std::io::Error::other(cause) }
}
