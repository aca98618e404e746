//! Downloads blobs that are missing on this machine, so that an image can be pushed, saved or extended.

use crate::formats::manifest::Descriptor;
use crate::formats::reference::ImageName;
use crate::images::Images;
use crate::registry::Credentials;
use crate::rootfs::layers::LayerError;
use crate::storage::content::ContentError;
use crate::storage::pins::Pins;
use crate::storage::store::ImageRecord;

impl Images {
    /// Downloads the compressed layers of an image that are missing, because a pull does not download a layer
    /// that is unpacked already. `pins` protects all blobs of the image from garbage collection.
    ///
    /// # Errors
    /// If a layer is missing and no registry has it.
    pub async fn download_missing_blobs(&self, image: &ImageRecord, pins: &Pins) -> Result<(), LayerError> {
        pins.add(image.blobs());
        // A layer is requested under the name of each local image that contains it, the oldest first. The
        // oldest name is the one under which the layer was pulled. Later names may not exist in their
        // registries.
        let mut known_images = self.list();
        known_images.sort_by_key(|known| known.stored_at);
        for layer in &image.layers {
            if self.content().contains(&layer.digest) {
                continue;
            }
            let mut result = Err(ContentError::NotFound(layer.digest).into());
            for source in known_images.iter().filter(|known| known.layers.contains(layer)) {
                // `None` selects the stored credentials for the registry.
                result = self.fetch_blob(&source.name, layer, /* credentials */ None).await;
                if result.is_ok() {
                    break;
                }
            }
            // A failure counts only after all names were tried, because another registry may have the layer.
            result?;
        }
        Ok(())
    }

    /// Downloads a blob from an image's repository, with the given credentials or the stored ones.
    pub async fn fetch_blob(
        &self,
        name: &ImageName,
        blob: &Descriptor,
        credentials: Option<&Credentials>,
    ) -> Result<(), LayerError> {
        let credentials = self.registry().credentials_or_stored(credentials, name).await;
        // An ingest is the exclusive handle for writing this blob into the content store.
        let ingest = self.content().ingest(blob.digest, blob.size).await;
        // The progress is not reported.
        Ok(self.registry().download_blob(name, blob, credentials.as_ref(), ingest, |_| {}).await?)
    }
}
