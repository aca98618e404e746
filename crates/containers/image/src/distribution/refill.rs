//! Pushes images from a node to a new, empty registry that replaces a lost one. The nodes still have the
//! images that they pulled from the lost registry. The digests stay the same, so services that are pinned to
//! a digest keep working.
//!
//! An image's record has two digests. `manifest` is the manifest for this node's platform. `target` is the
//! top document, to which the image's name resolves: an index of several platforms, or that same manifest.

use bytes::Bytes;

use crate::distribution::push::{PushError, PushOptions};
use crate::formats::manifest::{Descriptor, Document, MAX_DOCUMENT_SIZE};
use crate::formats::reference::ImageName;
use crate::images::{Images, ImagesError};
use crate::registry::RegistryError;
use crate::storage::store::ImageRecord;

impl Images {
    /// Pushes the local image `name` to the repository of `destination`. If `destination` has a tag, the tag
    /// is created, but never overwritten, because an existing tag may be newer.
    ///
    /// A node has only its own platform, so a multi-platform image is complete only after a node of each
    /// platform has pushed it.
    pub async fn refill(&self, name: &ImageName, destination: &ImageName) -> Result<(), PushError> {
        // Only images that other nodes may download from this node ("offered" images) are pushed.
        let is_usable = |image: &ImageRecord| image.is_offered && image.name.is_same_repository(name);
        let image = match name.digest() {
            Some(digest) => {
                self.inner.records.find_by_digest(digest, |image| is_usable(image) && image.target == *digest)
            }
            None => self.inner.records.get(name).filter(|image| is_usable(image)),
        };
        let image = image.ok_or_else(|| ImagesError::NotFound(name.familiar()))?;
        let client = self.push_client();
        let top_digest = image.target;
        let credentials = client.stored_credentials(destination.registry()).await;
        let options = PushOptions { credentials: credentials.clone(), ..PushOptions::default() };

        // Push the blobs and the manifest of this node's platform, by digest.
        let manifest_name = destination.with_digest(image.manifest.digest).without_tag();
        self.push_as(&image.name, &manifest_name, &options, /* early */ None).await?;

        // Push the top document: under the tag if the registry does not have that tag yet, or else by digest.
        let mut top_name = destination.with_digest(top_digest).without_tag();
        // `with_tag` returns the name with the tag and without a digest.
        if let Some(tagged) = destination.tag().and_then(|tag| destination.with_tag(tag).ok()) {
            match client.resolve(&tagged, credentials.as_ref()).await {
                Ok(_existing) => {}
                Err(RegistryError::NotFound { .. }) => top_name = tagged,
                Err(error) => return Err(error.into()),
            }
        }
        let read =
            self.with_stores(move |inner| Ok(inner.content.read(&top_digest, MAX_DOCUMENT_SIZE))).await?;
        let bytes = Bytes::from(read.map_err(PushError::MissingBlob)?);
        let descriptor = if top_digest == image.manifest.digest {
            image.manifest.clone()
        } else {
            // The record has no descriptor of the index, so the media type is taken from the document.
            let index = Document::parse(&bytes, /* content_type */ None).map_err(PushError::BadManifest)?;
            Descriptor::new(index.media_type(), top_digest, bytes.len() as u64)
        };
        Ok(client.push_manifest(&top_name, &descriptor, bytes, credentials.as_ref()).await?)
    }
}
