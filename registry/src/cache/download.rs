//! Downloads of blobs from other registries. A download is written to a spool: a temporary file that can be
//! read while it grows. All clients that request the blob read it there, and the storage does so at the same
//! time. A download continues if its clients disconnect.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use futures::{StreamExt, TryStreamExt};
use http::StatusCode;
use tokio::sync::Mutex;
use wharf_image::ImageName;
use wharf_image::formats::digest::Digest;
use wharf_image::registry::{RegistryClient, RegistryError};

use super::records;
use super::spool::{self, Spool, SpoolWriter};
use crate::error::{ApiError, Code};
use crate::name::RepoName;
use crate::storage::{Chunk, Storage, StorageError};

/// Delays between consecutive attempts without new data.
const RETRY_DELAYS: ExponentialBuilder =
    ExponentialBuilder::new().with_min_delay(Duration::from_millis(250)).with_max_times(2);

/// Reason why a blob was not received completely.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum DownloadError {
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error("the blob is larger than {0} bytes, the maximum of this registry")]
    TooLarge(u64),
    #[error("cannot use a temporary file: {0}")]
    File(Arc<io::Error>),
    #[error("the download was interrupted")]
    Interrupted,
}

impl From<io::Error> for DownloadError {
    fn from(error: io::Error) -> Self {
        DownloadError::File(Arc::new(error))
    }
}

impl From<DownloadError> for ApiError {
    fn from(error: DownloadError) -> Self {
        match &error {
            DownloadError::Registry(cause) => super::convert_registry_error(cause),
            DownloadError::TooLarge(_) => ApiError::new(Code::SizeInvalid, error.to_string()),
            DownloadError::File(_) | DownloadError::Interrupted => {
                tracing::error!(%error, "cannot download a blob from another registry");
                ApiError::new(Code::Unknown, "this registry cannot store downloads: see its log")
                    .with_status(StatusCode::BAD_GATEWAY)
            }
        }
    }
}

/// Blob of another registry.
pub(super) struct RemoteBlob {
    pub(super) image: ImageName,
    /// Repository for the copy.
    pub(super) repository: RepoName,
    pub(super) digest: Digest,
}

/// Result of a request for a blob.
pub(super) enum BlobCopy {
    Stored,
    Downloading(Spool),
}

/// Running downloads.
pub(super) struct Downloads {
    storage: Arc<Storage>,
    client: RegistryClient,
    /// Directory for temporary files.
    directory: PathBuf,
    /// Maximum size of a blob, in bytes.
    max_blob: u64,
    running: Mutex<HashMap<(RepoName, Digest), Spool>>,
}

impl Downloads {
    pub(super) fn new(
        storage: Arc<Storage>,
        client: RegistryClient,
        directory: PathBuf,
        max_blob: u64,
    ) -> Self {
        Downloads { storage, client, directory, max_blob, running: Mutex::default() }
    }

    /// Returns the running download of a blob, or starts one if the blob is not stored.
    pub(super) async fn join_or_start(self: &Arc<Self>, blob: RemoteBlob) -> Result<BlobCopy, ApiError> {
        if self.is_stored(&blob).await? {
            return Ok(BlobCopy::Stored);
        }
        let key = (blob.repository.clone(), blob.digest);
        let mut running = self.running.lock().await;
        if let Some(spool) = running.get(&key) {
            return Ok(BlobCopy::Downloading(spool.clone()));
        }
        // A download may have ended since the first check.
        if self.is_stored(&blob).await? {
            return Ok(BlobCopy::Stored);
        }
        let (writer, spool) = spool::create(&self.directory).map_err(DownloadError::from)?;
        running.insert(key.clone(), spool.clone());
        let downloads = Arc::clone(self);
        let storage_reader = spool.clone();
        tokio::spawn(async move {
            futures::join!(downloads.receive(&blob, &writer), downloads.store(&blob, storage_reader));
            downloads.running.lock().await.remove(&key);
        });
        Ok(BlobCopy::Downloading(spool))
    }

    async fn is_stored(&self, blob: &RemoteBlob) -> Result<bool, StorageError> {
        match self.storage.blob_size(&blob.repository, &blob.digest).await {
            Ok(_) => Ok(true),
            Err(StorageError::BlobUnknown(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Receives a blob from its registry into the spool. After an interruption, continues at the same offset.
    /// Gives up after a permanent error, or after too many attempts without new data, and passes the error to
    /// the readers.
    async fn receive(&self, blob: &RemoteBlob, writer: &SpoolWriter) {
        let mut delays = RETRY_DELAYS.build();
        loop {
            let received_before = writer.received();
            let Err(error) = self.receive_part(blob, writer).await else { return };
            // The connection may fail after the last byte.
            if writer.is_complete() {
                return;
            }
            if writer.received() > received_before {
                delays = RETRY_DELAYS.build();
            }
            // Only errors of the other registry can be temporary, unless it says that the blob is missing or
            // not accessible (`denies_image`).
            let is_permanent = match &error {
                DownloadError::Registry(error) => error.denies_image(),
                _ => true,
            };
            let retry_delay = if is_permanent { None } else { delays.next() };
            let Some(delay) = retry_delay else {
                tracing::warn!(repository = %blob.repository, digest = %blob.digest, %error, "cannot download a blob");
                writer.fail(error);
                return;
            };
            tokio::time::sleep(delay).await;
        }
    }

    /// Makes one attempt to receive the rest of a blob.
    async fn receive_part(&self, blob: &RemoteBlob, writer: &SpoolWriter) -> Result<(), DownloadError> {
        let registry = blob.image.registry();
        let protocol_error = |what: &str| {
            DownloadError::Registry(RegistryError::Protocol {
                registry: registry.to_owned(),
                what: what.to_owned(),
            })
        };
        let credentials = self.client.stored_credentials(registry).await;
        let offset = writer.received();
        let mut response =
            self.client.open_blob(&blob.image, &blob.digest, offset, credentials.as_ref()).await?;
        // This is the size of the whole blob, not of the rest.
        let size = response.size;
        if size > self.max_blob {
            return Err(DownloadError::TooLarge(self.max_blob));
        }
        if !writer.set_size(size) {
            return Err(protocol_error("the size of a blob has changed"));
        }
        while let Some(data) = response.bytes.try_next().await? {
            if writer.received() + data.len() as u64 > size {
                return Err(protocol_error("it sent more data than announced"));
            }
            writer.write(data).await?;
        }
        if writer.received() < size {
            return Err(protocol_error("it sent less data than announced"));
        }
        Ok(())
    }

    /// Stores a blob while it is received. After an error, the next client starts another download.
    async fn store(&self, blob: &RemoteBlob, spool: Spool) {
        // The download reports its own errors.
        let Ok(size) = spool.size().await else { return };
        match self.upload(blob, spool, size).await {
            // `Body` means that the download has failed, which `receive` has logged.
            Ok(()) | Err(StorageError::Body(_)) => {}
            Err(error) => {
                tracing::warn!(repository = %blob.repository, digest = %blob.digest, %error, "cannot store a downloaded blob");
            }
        }
    }

    async fn upload(&self, blob: &RemoteBlob, spool: Spool, size: u64) -> Result<(), StorageError> {
        // The image may be private, so the repository must be recorded as cached before the blob is stored.
        // Anonymous clients have no access to such repositories.
        records::add_repository(&self.storage, &blob.repository).await?;
        let upload = self.storage.start_upload(&blob.repository).await?;
        let chunk = Chunk { offset: None, length: Some(size) };
        let content = spool.read(size).map_err(|error| StorageError::Body(error.into())).boxed();
        let stored =
            self.storage.append_and_finish(&blob.repository, upload, chunk, content, &blob.digest).await;
        // A failed upload is removed. After a wrong digest, the storage has done that itself.
        if !matches!(stored, Ok(()) | Err(StorageError::DigestMismatch { .. })) {
            self.storage.cancel_upload(&blob.repository, upload).await?;
        }
        stored
    }
}
