//! Downloads the manifests and the configuration of an image.
//!
//! As long as the registry answers, these documents come from it, so that it decides who may pull the image.
//! Neighbours (other nodes) supply them only after `Pull::registry_error` was set: the registry is
//! unreachable, or lacks an image that is requested by its digest.

use std::io;

use bytes::Bytes;
use futures::TryStreamExt;

use crate::distribution::neighbours::{BlobChunks, NeighbourFailures, NeighbourRequest};
use crate::distribution::pull::{Pull, PullResult};
use crate::formats::digest::Digest;
use crate::formats::manifest::{Descriptor, Document, MAX_DOCUMENT_SIZE};
use crate::formats::reference::ImageName;
use crate::registry::{FetchedManifest, RegistryError};

impl Pull {
    /// Downloads the manifest or index that `name` refers to. If that document is an entry of an index,
    /// `target` is the digest that the pulled image's name resolves to. `None` means that the document is
    /// itself that target.
    pub(super) async fn fetch_manifest(
        &self,
        name: &ImageName,
        target: Option<Digest>,
    ) -> PullResult<FetchedManifest> {
        // Neighbours are asked only if the registry has failed, and they can only be asked for a digest.
        let (Some(error), Some(&digest)) = (&self.registry_error, name.digest()) else {
            return Ok(self.images.registry().fetch_manifest(name, self.credentials.as_ref()).await?);
        };
        // A manifest belongs to itself, so its digest is passed twice.
        let bytes = self.ask_neighbours(target.unwrap_or(digest), digest, digest).await;
        let bytes = bytes.map_err(|failures| failures.into_error(error.clone()))?;
        // Neighbours send no media type, so it is taken from the document.
        let document = Document::parse(&bytes, /* content_type */ None)
            .map_err(|cause| RegistryError::BadManifest { name: self.name.familiar(), cause })?;
        let descriptor = Descriptor::new(document.media_type(), digest, bytes.len() as u64);
        Ok(FetchedManifest { descriptor, bytes, document })
    }

    /// Downloads the configuration that a manifest names.
    pub(super) async fn download_config(
        &self,
        target: Digest,
        manifest: Digest,
        config: &Descriptor,
    ) -> PullResult<Bytes> {
        let Some(error) = &self.registry_error else {
            let credentials = self.credentials.as_ref();
            return Ok(self.images.registry().fetch_small_blob(&self.source, config, credentials).await?);
        };
        self.ask_neighbours(target, manifest, config.digest)
            .await
            .map_err(|failures| failures.into_error(error.clone()))
    }

    /// Downloads the document `digest` from one neighbour after the other. `target` is the digest that the
    /// image's name refers to, and `manifest` the manifest that the document belongs to.
    async fn ask_neighbours(
        &self,
        target: Digest,
        manifest: Digest,
        digest: Digest,
    ) -> Result<Bytes, NeighbourFailures> {
        let mut failures = NeighbourFailures::default();
        let Some(sharing) = &self.sharing else { return Err(failures) };
        let neighbours = &sharing.neighbours;
        let mut request = NeighbourRequest {
            target,
            manifest,
            digest,
            offset: 0,
            is_layer: false,
            lacks_registry: true,
            failed: Vec::new(),
        };
        loop {
            let Some((neighbour, chunks)) = neighbours.open(&request).await else { return Err(failures) };
            match receive_document(chunks, digest).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => {
                    tracing::warn!(node = neighbour.name, %digest, %error, "a neighbour has not delivered a document");
                    // `receive_document` uses this kind for a digest mismatch. The neighbour then checks its
                    // copy.
                    if error.kind() == io::ErrorKind::InvalidData {
                        neighbours.report_damage(digest).await;
                    }
                    failures.add(&neighbour, error.to_string());
                    request.failed.push(neighbour);
                }
            }
        }
    }
}

/// Collects the bytes that a neighbour sends, and verifies their digest. A mismatch is an error of the kind
/// `InvalidData`. In the messages, "it" is the neighbour.
async fn receive_document(mut chunks: BlobChunks, digest: Digest) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.try_next().await? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() as u64 > MAX_DOCUMENT_SIZE {
            return Err(io::Error::other("it has sent too much"));
        }
    }
    if bytes.is_empty() {
        return Err(io::Error::other("it has sent nothing"));
    }
    digest
        .check(&bytes)
        .map_err(|mismatch| io::Error::new(io::ErrorKind::InvalidData, mismatch.to_string()))?;
    Ok(bytes.into())
}
