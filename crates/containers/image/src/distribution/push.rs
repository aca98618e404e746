//! Pushes local images to a registry: first the blobs, then the manifest.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use thiserror::Error;

use crate::distribution::progress::{LayerPhase, Listeners, Progress, ProgressEvent};
use crate::formats::digest::Digest;
use crate::formats::manifest::{Descriptor, Document, MAX_DOCUMENT_SIZE, ManifestError};
use crate::formats::reference::ImageName;
use crate::images::{Images, ImagesError};
use crate::registry::{BlobSource, Credentials, EarlyUpload, RegistryError};
use crate::storage::content::ContentError;

/// Maximum number of parallel blob uploads.
const MAX_PARALLEL_UPLOADS: usize = 4;

/// Options for a push.
#[derive(Clone, Default)]
pub struct PushOptions {
    /// Credentials for the registry; the stored ones if absent.
    pub credentials: Option<Credentials>,
    /// Maximum size of an upload request in bytes. If absent, each blob is sent in one request.
    pub chunk_size: Option<u64>,
    /// Receiver of progress events.
    pub progress: Option<Arc<dyn Progress>>,
}

/// Errors while pushing an image.
#[derive(Debug, Clone, Error)]
pub enum PushError {
    /// The image does not exist locally, or a local operation failed.
    #[error(transparent)]
    Local(#[from] ImagesError),
    /// The registry returned an error or is unreachable.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// A blob of the image does not exist locally. A pull does not download the blob of a layer that is
    /// unpacked already.
    #[error("{0}; pull the image again before pushing it")]
    MissingBlob(ContentError),
    /// The local manifest is invalid.
    #[error("the image's manifest is corrupt: {0}")]
    BadManifest(ManifestError),
}

impl Images {
    /// Pushes an image to the registry in its name: first the missing blobs, then the manifest. Returns the
    /// manifest's digest.
    pub async fn push(&self, name: &ImageName, options: &PushOptions) -> Result<Digest, PushError> {
        self.continue_push(name, options, /* early */ None).await
    }

    /// Like [`Images::push`], with the upload that [`Images::import_for_push`] has begun for this name.
    pub async fn continue_push(
        &self,
        name: &ImageName,
        options: &PushOptions,
        early: Option<EarlyUpload>,
    ) -> Result<Digest, PushError> {
        self.push_as(name, name, options, early).await
    }

    /// Pushes the image that is stored as `local` under another name. `early` is an upload of its only
    /// layer.
    pub(super) async fn push_as(
        &self,
        local: &ImageName,
        name: &ImageName,
        options: &PushOptions,
        mut early: Option<EarlyUpload>,
    ) -> Result<Digest, PushError> {
        let credentials = self.push_client().credentials_or_stored(options.credentials.as_ref(), name).await;
        let options = &PushOptions { credentials, ..options.clone() };
        let local_name = local.clone();
        // The pins keep garbage collection from deleting the image's blobs during the push.
        let (record, pinned) = self
            .with_stores(move |inner| {
                let record = inner
                    .records
                    .get(&local_name)
                    .ok_or_else(|| ImagesError::NotFound(local_name.familiar()))?;
                let mut pinned = inner.pins.new_guard();
                pinned.add(record.blobs());
                Ok((record, pinned))
            })
            .await?;
        let manifest_digest = record.manifest.digest;
        let bytes = self
            .with_stores(move |inner| Ok(inner.content.read(&manifest_digest, MAX_DOCUMENT_SIZE)))
            .await?
            .map_err(PushError::MissingBlob)?;
        let document =
            Document::parse(&bytes, Some(&record.manifest.media_type)).map_err(PushError::BadManifest)?;
        let Document::Manifest(manifest) = document else {
            return Err(PushError::BadManifest(ManifestError::Malformed("it is an index".into())));
        };
        let listeners = Listeners::default();
        if let Some(listener) = &options.progress {
            listeners.add(listener.clone());
        }
        // An image can contain the same layer twice. Each blob is uploaded once.
        let mut blobs: Vec<&Descriptor> = manifest.layers.iter().chain([&manifest.config]).collect();
        blobs.sort_by_key(|b| b.digest);
        blobs.dedup_by_key(|b| b.digest);
        // The configuration is uploaded like a layer, so it has progress events as well.
        listeners.send(&ProgressEvent::Resolved {
            manifest: manifest_digest,
            layers: manifest.layers.len(),
            bytes: blobs.iter().map(|b| b.size).sum(),
        });
        let mut uploads = Vec::new();
        for blob in blobs {
            let begun = if blob.digest == manifest.config.digest { None } else { early.take() };
            uploads.push(self.push_blob(name, blob, options, &listeners, begun));
        }
        futures::stream::iter(uploads).buffer_unordered(MAX_PARALLEL_UPLOADS).try_collect::<()>().await?;
        let credentials = options.credentials.as_ref();
        self.push_client().push_manifest(name, &record.manifest, bytes.into(), credentials).await?;
        // Garbage collection may delete the blobs from here on.
        drop(pinned);
        Ok(manifest_digest)
    }

    /// Uploads a blob, unless the registry has it.
    async fn push_blob(
        &self,
        name: &ImageName,
        blob: &Descriptor,
        options: &PushOptions,
        listeners: &Listeners,
        early: Option<EarlyUpload>,
    ) -> Result<(), PushError> {
        let Descriptor { digest, size, .. } = *blob;
        let credentials = options.credentials.as_ref();
        if self.push_client().blob_exists(name, &digest, credentials).await? {
            if let Some(early) = early {
                early.cancel().await;
            }
            listeners.layer(digest, LayerPhase::AlreadyPresent, size, size);
            return Ok(());
        }
        let stored_size = self.with_stores(move |inner| Ok(inner.content.size(&digest)?)).await?;
        if stored_size != Some(size) {
            return Err(PushError::MissingBlob(ContentError::NotFound(digest)));
        }
        let source = BlobSource { path: self.content().path(&digest), size, digest };
        let progress = listeners.clone();
        let on_progress = Arc::new(move |done| progress.layer(digest, LayerPhase::Uploading, done, size));
        let client = self.push_client();
        match early {
            Some(early) => Box::pin(early.finish(&source, on_progress)).await?,
            None => client.upload_blob(name, &source, credentials, options.chunk_size, on_progress).await?,
        }
        listeners.layer(digest, LayerPhase::Done, size, size);
        Ok(())
    }
}
