//! Refills a new, empty registry from the images that nodes have pulled from the registry that it replaces.
//! The digests stay the same, so services that are pinned to a digest keep working.

use bytes::Bytes;

use crate::distribution::push::{PushError, PushOptions};
use crate::formats::manifest::{Descriptor, Document, MAX_DOCUMENT_SIZE};
use crate::formats::reference::ImageName;
use crate::images::{Images, ImagesError};
use crate::registry::RegistryError;
use crate::storage::store::ImageRecord;

impl Images {
    /// Pushes the local image `name` to the repository of `target`. Only an image that this node offers to
    /// other nodes is used. If `target` has a tag, it is created, but never overwritten, because an existing
    /// tag may be newer.
    ///
    /// A node has only its own platform, so a multi-platform image is complete only after a node of each
    /// platform has pushed it.
    pub async fn refill(&self, name: &ImageName, target: &ImageName) -> Result<(), PushError> {
        let is_usable = |image: &ImageRecord| image.is_offered && image.name.is_same_repository(name);
        let image = match name.digest() {
            Some(digest) => {
                self.inner.records.find_by_digest(digest, |image| is_usable(image) && image.target == *digest)
            }
            None => self.inner.records.get(name).filter(|image| is_usable(image)),
        };
        let image = image.ok_or_else(|| ImagesError::NotFound(name.familiar()))?;
        let client = self.push_client();
        let digest = image.target;
        let credentials = client.stored_credentials(target.registry()).await;
        let options = PushOptions { credentials: credentials.clone(), ..PushOptions::default() };

        // Push the blobs and the manifest of this node's platform, by digest.
        self.push_as(&image.name, &target.with_digest(image.manifest.digest).without_tag(), &options).await?;

        // Push the top document (the index, or the same manifest again), under the tag if the tag is free.
        let mut destination = target.with_digest(digest).without_tag();
        if let Some(tagged) = target.tag().and_then(|tag| target.with_tag(tag).ok()) {
            match client.resolve(&tagged, credentials.as_ref()).await {
                Ok(_) => {}
                Err(RegistryError::NotFound { .. }) => destination = tagged,
                Err(error) => return Err(error.into()),
            }
        }
        let read = self.run_blocking(move |inner| Ok(inner.content.read(&digest, MAX_DOCUMENT_SIZE))).await?;
        let bytes = Bytes::from(read.map_err(PushError::MissingBlob)?);
        let descriptor = if digest == image.manifest.digest {
            image.manifest.clone()
        } else {
            let index = Document::parse(&bytes, None).map_err(PushError::BadManifest)?;
            Descriptor::new(index.media_type(), digest, bytes.len() as u64)
        };
        Ok(client.push_manifest(&destination, &descriptor, bytes, credentials.as_ref()).await?)
    }
}
