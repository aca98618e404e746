//! Downloads the blob of one layer, unless it exists. A lock per digest lets concurrent pulls download it
//! only once.
//!
//! The bytes go into an `Ingest`, a resumable partial blob of the content store. The download tries
//! neighbours (other nodes that have the layer) first, and then the registry. Each source continues at the
//! offset where the previous source has stopped. Committing the ingest verifies the digest. After a mismatch,
//! the bytes are discarded, and the download starts again.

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
use crate::images::{Images, SharedStores};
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
    /// Present if the pull uses neighbours.
    pub sharing: Option<LayerSharing>,
}

/// Context for getting the layers of an image from neighbours, and for passing them on.
#[derive(Clone)]
pub(super) struct LayerSharing {
    pub pull: Arc<SharingPull>,
    /// Digest that the image's name refers to.
    pub target: Digest,
    /// Digest of the manifest that lists the layers.
    pub manifest: Digest,
    /// Set if the registry has failed already. It is not asked again, so only neighbours can supply the
    /// layers.
    pub registry_error: Option<RegistryError>,
}

/// Result of a transfer from one neighbour.
enum Received {
    /// The blob has its full size. Its digest is not verified yet.
    Everything,
    /// The transfer has ended early, for this reason.
    Interrupted(io::Error),
}

impl Download {
    /// Makes sure that the blob exists locally. Sends `None` to `started` if it already exists, or else a
    /// reader of the running download, with which the caller can unpack the layer while it arrives.
    pub(super) async fn run(&self, started: oneshot::Sender<Option<PartialBlobReader>>) -> PullResult<()> {
        let inner: &SharedStores = &self.images.inner;
        let Descriptor { digest, size, .. } = self.layer;
        let _lock = inner.blob_locks.lock(digest).await;
        if self.is_present().await? {
            self.listeners.layer(digest, LayerPhase::AlreadyPresent, size, size);
            // The receiver is closed if the pull was cancelled.
            let _ = started.send(None);
            return Ok(());
        }
        let _permit = inner.download_permits.acquire().await.map_err(|_| PullError::Stopped)?;
        // `start_ingest` lets neighbours read this download. It comes after taking the permit, so that no
        // node waits for a download that is still queued.
        let ingest = self.start_ingest().await;
        self.listeners.layer(digest, LayerPhase::Downloading, ingest.received(), size);
        let _ = started.send(ingest.reader());
        let Some(sharing) = &self.sharing else { return self.fetch_from_registry(ingest).await };
        let mut failures = NeighbourFailures::default();
        let unfinished = self.fetch_from_neighbours(sharing, ingest, &mut failures).await?;
        if let Some(ingest) = unfinished {
            // No neighbour has delivered the whole blob. The rest comes from the registry, unless that has
            // failed already.
            if let Some(error) = &sharing.registry_error {
                ingest.stop().await;
                return Err(failures.into_error(error.clone()));
            }
            self.fetch_from_registry(ingest).await?;
        }
        sharing.pull.neighbours.report_layer(&digest);
        Ok(())
    }

    /// Opens the partial blob of the layer, which can contain the bytes of an earlier attempt. If the pull
    /// uses neighbours, they can read it from now on.
    async fn start_ingest(&self) -> Ingest {
        let ingest = self.images.inner.content.ingest(self.layer.digest, self.layer.size).await;
        if let (Some(sharing), Some(reader)) = (&self.sharing, ingest.reader()) {
            sharing.pull.add_layer(sharing.target, self.layer.digest, reader);
        }
        ingest
    }

    /// Tries one neighbour after the other, each from the offset where the previous one has stopped. Adds
    /// their errors to `failures`. Returns:
    ///
    /// * `Ok(None)` if the blob is complete and committed
    /// * `Ok(Some(ingest))` with the unfinished blob if no neighbour is left
    /// * an error if the local content store fails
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
            let received =
                self.receive(chunks, &mut ingest).await.map_err(|cause| self.convert_error(cause))?;
            // Every branch that does not leave this iteration yields the reason why the neighbour has failed.
            let error = match received {
                Received::Interrupted(error) => error.to_string(),
                Received::Everything => match ingest.commit().await {
                    Ok(()) => {
                        tracing::info!(node = neighbour.name, relayed = neighbour.is_relayed, %layer, "got a layer from a neighbour");
                        return Ok(None);
                    }
                    Err(ContentError::DigestMismatch(mismatch)) => {
                        // The failed commit has discarded the bytes, so the download needs a new ingest.
                        ingest = self.start_ingest().await;
                        let had_earlier_source = request.offset > 0;
                        if had_earlier_source && ingest.received() == 0 {
                            // The wrong bytes may have come from the earlier source, so this neighbour is not
                            // blamed. The retry starts at offset 0, so a further mismatch has only one
                            // source.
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

    /// Writes the bytes that a neighbour sends to the ingest. Fails only if they cannot be written. In the
    /// messages, "it" is the neighbour.
    async fn receive(&self, mut chunks: BlobChunks, ingest: &mut Ingest) -> Result<Received, ContentError> {
        let Descriptor { digest, size, .. } = self.layer;
        while ingest.received() < size {
            match chunks.next().await {
                Some(Ok(chunk)) if ingest.received() + chunk.len() as u64 <= size => {
                    ingest.write(chunk).await?;
                }
                Some(Ok(_)) => return Ok(Received::Interrupted(io::Error::other("it has sent too much"))),
                Some(Err(error)) => return Ok(Received::Interrupted(error)),
                None => return Ok(Received::Interrupted(io::Error::other("it has ended the transfer"))),
            }
            self.listeners.layer(digest, LayerPhase::Downloading, ingest.received(), size);
        }
        Ok(Received::Everything)
    }

    /// Downloads the rest of the blob from the registry. If a resumed download ends with a wrong digest, it
    /// is repeated once from the start.
    async fn fetch_from_registry(&self, ingest: Ingest) -> PullResult<()> {
        let is_resumed = ingest.received() > 0;
        match self.fetch_from_registry_once(ingest).await {
            // The earlier bytes may be wrong: a neighbour has sent them, or a previous process has not synced
            // them to disk. The reader that `run` has sent to its caller fails too, so `layers.rs` unpacks
            // the layer again when the download is complete.
            Err(PullError::Layer { cause, .. })
                if is_resumed && matches!(*cause, ContentError::DigestMismatch(_)) =>
            {
                tracing::info!(layer = %self.layer.digest, "the partial download is corrupt; restarting the download");
                self.fetch_from_registry_once(self.start_ingest().await).await
            }
            outcome => outcome,
        }
    }

    fn convert_error(&self, cause: ContentError) -> PullError {
        PullError::Layer { layer: self.layer.digest, cause: Box::new(cause) }
    }

    /// Returns whether the blob is in the content store. If the stored size differs from the size in the
    /// manifest, there are two cases:
    ///
    /// * The file does not match its digest. It is removed, and the result is false.
    /// * The file matches its digest, so the manifest is wrong. That is an error.
    async fn is_present(&self) -> PullResult<bool> {
        let Descriptor { digest, size, .. } = self.layer;
        let stored_size = self.images.with_stores(move |inner| match inner.content.size(&digest)? {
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

    async fn fetch_from_registry_once(&self, ingest: Ingest) -> PullResult<()> {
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
