//! Downloads the blob of one layer, unless it exists. A lock per digest lets concurrent pulls download it
//! only once.
//!
//! The bytes go into an `Ingest`, a resumable partial blob of the content store. The download tries
//! neighbours (other nodes that have the layer) first, and then the registry. Each source continues at the
//! offset where the previous source has stopped. The digest is verified at the end; after a mismatch, the
//! download starts again.

use std::io;
use std::sync::Arc;

use futures::StreamExt;
use tokio::sync::oneshot;

use crate::distribution::neighbours::{BlobChunks, NeighbourFailures, NeighbourRequest, SharingPull};
use crate::distribution::progress::{LayerPhase, Listeners};
use crate::distribution::pull::{PullError, PullResult};
use crate::formats::digest::Digest;
use crate::formats::manifest::Descriptor;
use crate::formats::reference::ImageName;
use crate::images::{Images, Inner};
use crate::registry::{Credentials, FetchError, RegistryError};
use crate::storage::content::{ContentError, Ingest, PartialBlobReader};

/// Download of one layer's blob.
pub(super) struct Download {
    pub images: Images,
    /// Name of an image in the repository that contains the blob.
    pub name: ImageName,
    pub layer: Descriptor,
    pub credentials: Option<Credentials>,
    pub listeners: Listeners,
    pub sharing: Option<LayerSharing>,
}

/// Context for getting the layers of an image from neighbours, and for passing them on.
#[derive(Clone)]
pub(super) struct LayerSharing {
    pub pull: Arc<SharingPull>,
    /// Digest that the image's name refers to.
    pub target: Digest,
    pub manifest: Digest,
    /// Set if the registry is not to be asked again.
    pub registry_error: Option<RegistryError>,
}

impl Download {
    /// Makes sure that the blob exists locally. Sends `None` to `started` if it already exists, or else a
    /// reader of the running download, with which the caller can unpack the layer while it arrives.
    pub(super) async fn run(&self, started: oneshot::Sender<Option<PartialBlobReader>>) -> PullResult<()> {
        let inner: &Inner = &self.images.inner;
        let Descriptor { digest, size, .. } = self.layer;
        let _lock = inner.blob_locks.lock(digest).await;
        if self.is_present().await? {
            self.listeners.layer(digest, LayerPhase::AlreadyPresent, size, size);
            // The receiver is closed if the pull was cancelled.
            let _ = started.send(None);
            return Ok(());
        }
        let _permit = inner.download_permits.acquire().await.map_err(|_| PullError::Stopped)?;
        // Announce the download to neighbours only after taking the permit, so that no node waits for a
        // download that is still queued.
        let ingest = self.start_ingest().await;
        self.listeners.layer(digest, LayerPhase::Downloading, ingest.received(), size);
        let _ = started.send(ingest.reader());
        let Some(sharing) = &self.sharing else { return self.fetch_from_registry(ingest).await };
        let mut failures = NeighbourFailures::default();
        if let Some(ingest) = self.fetch_from_neighbours(sharing, ingest, &mut failures).await? {
            if let Some(error) = &sharing.registry_error {
                ingest.stop().await;
                return Err(failures.into_error(error.clone()));
            }
            self.fetch_from_registry(ingest).await?;
        }
        sharing.pull.neighbours.report_layer(&digest);
        Ok(())
    }

    async fn start_ingest(&self) -> Ingest {
        let ingest = self.images.inner.content.ingest(self.layer.digest, self.layer.size).await;
        if let (Some(sharing), Some(reader)) = (&self.sharing, ingest.reader()) {
            sharing.pull.add_layer(sharing.target, self.layer.digest, reader);
        }
        ingest
    }

    /// Tries one neighbour after the other, each where the previous one has stopped. Returns the unfinished
    /// blob if none is left.
    async fn fetch_from_neighbours(
        &self,
        sharing: &LayerSharing,
        mut ingest: Ingest,
        failures: &mut NeighbourFailures,
    ) -> PullResult<Option<Ingest>> {
        let layer = self.layer.digest;
        let mut request = NeighbourRequest {
            target: sharing.target,
            manifest: sharing.manifest,
            digest: layer,
            offset: 0,
            is_layer: true,
            lacks_registry: sharing.registry_error.is_some(),
            failed: Vec::new(),
        };
        loop {
            request.offset = ingest.received();
            let Some((neighbour, chunks)) = sharing.pull.neighbours.open(&request).await else {
                return Ok(Some(ingest));
            };
            let interruption = self.receive(chunks, &mut ingest).await;
            let error = match interruption.map_err(|cause| self.convert_error(cause))? {
                Some(error) => error.to_string(),
                None => match ingest.commit().await {
                    Ok(()) => {
                        tracing::info!(node = neighbour.name, relayed = neighbour.is_relayed, %layer, "got a layer from a neighbour");
                        return Ok(None);
                    }
                    Err(ContentError::DigestMismatch(mismatch)) => {
                        ingest = self.start_ingest().await;
                        if request.offset > 0 && ingest.received() == 0 {
                            // The wrong bytes may have come from an earlier source, so retry from the start
                            // without blaming this neighbour.
                            continue;
                        }
                        sharing.pull.neighbours.report_damage(layer).await;
                        mismatch.to_string()
                    }
                    Err(cause) => return Err(self.convert_error(cause)),
                },
            };
            tracing::warn!(node = neighbour.name, %layer, error, "a neighbour has not delivered a layer");
            failures.add(&neighbour, error);
            request.failed.push(neighbour);
        }
    }

    /// Writes what a neighbour sends. Returns the reason if the blob is still incomplete.
    async fn receive(
        &self,
        mut chunks: BlobChunks,
        ingest: &mut Ingest,
    ) -> Result<Option<io::Error>, ContentError> {
        let Descriptor { digest, size, .. } = self.layer;
        while ingest.received() < size {
            match chunks.next().await {
                Some(Ok(chunk)) if ingest.received() + chunk.len() as u64 <= size => {
                    ingest.write(chunk).await?;
                }
                Some(Ok(_)) => return Ok(Some(io::Error::other("it has sent too much"))),
                Some(Err(error)) => return Ok(Some(error)),
                None => return Ok(Some(io::Error::other("it has ended the transfer"))),
            }
            self.listeners.layer(digest, LayerPhase::Downloading, ingest.received(), size);
        }
        Ok(None)
    }

    async fn fetch_from_registry(&self, ingest: Ingest) -> PullResult<()> {
        let resumed = ingest.received();
        match self.fetch(ingest).await {
            // A neighbour has sent wrong bytes, or the partial download of a previous process was not
            // completely synced to disk. The reader that the caller got fails too, and the caller unpacks the
            // layer again when the download is complete.
            Err(PullError::Layer { cause, .. })
                if resumed > 0 && matches!(*cause, ContentError::DigestMismatch(_)) =>
            {
                tracing::info!(layer = %self.layer.digest, "the partial download is corrupt; restarting the download");
                self.fetch(self.start_ingest().await).await
            }
            outcome => outcome,
        }
    }

    fn convert_error(&self, cause: ContentError) -> PullError {
        PullError::Layer { layer: self.layer.digest, cause: Box::new(cause) }
    }

    /// Returns whether the blob exists. If its size differs, either the file is corrupt and is removed, or
    /// the manifest is wrong.
    async fn is_present(&self) -> PullResult<bool> {
        let Descriptor { digest, size, .. } = self.layer;
        let stored_size = self.images.run_blocking(move |inner| match inner.content.size(&digest)? {
            // Verify before deleting: a malicious manifest could state a wrong size for another image's
            // layer.
            Some(stored) if stored != size && inner.content.remove_if_corrupt(&digest)? => Ok(None),
            stored => Ok(stored),
        });
        match stored_size.await? {
            Some(actual) if actual != size => Err(self.convert_error(ContentError::SizeMismatch {
                digest,
                expected: size,
                actual,
                at_least: false,
            })),
            stored => Ok(stored.is_some()),
        }
    }

    async fn fetch(&self, ingest: Ingest) -> PullResult<()> {
        let Descriptor { digest, size, .. } = self.layer;
        let on_progress = |done| self.listeners.layer(digest, LayerPhase::Downloading, done, size);
        let registry = self.images.registry();
        let credentials = self.credentials.as_ref();
        let downloaded =
            registry.download_blob(&self.name, &self.layer, credentials, ingest, on_progress).await;
        downloaded.map_err(|e| match e {
            FetchError::Registry(e) => PullError::Registry(e),
            FetchError::Content(cause) => self.convert_error(cause),
        })
    }
}
