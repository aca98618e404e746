//! Creates images from layers that are already on this machine, for one platform or several. The caller's
//! `Pins` protect the new content from garbage collection until the image is stored under a name.

use std::sync::Arc;

use super::LayerError;
use crate::create::{encode_json, store_image_documents};
use crate::formats::config::ConfigFile;
use crate::formats::digest::Digest;
use crate::formats::manifest::{Descriptor, Index, media_type};
use crate::formats::platform::Platform;
use crate::formats::reference::ImageName;
use crate::images::{Images, ImagesError};
use crate::storage::pins::Pins;
use crate::storage::store::ImageRecord;

impl Images {
    /// Creates an image from local layers and stores it as `name`. `config.rootfs` lists the layers.
    pub async fn create_image(
        &self,
        config: ConfigFile,
        layers: Vec<Descriptor>,
        name: &ImageName,
        pins: &Pins,
    ) -> Result<Arc<ImageRecord>, LayerError> {
        let image = self.create_platform_image(config, layers, name, pins).await?;
        let record = Arc::unwrap_or_clone(image);
        Ok(self.with_stores(move |inner| Ok(inner.records.insert(record)?)).await?)
    }

    /// Creates an image for an index from local layers. Unlike [`Images::create_image`], the image is not
    /// stored under its name, so only `pins` protects it from garbage collection.
    pub async fn create_platform_image(
        &self,
        config: ConfigFile,
        layers: Vec<Descriptor>,
        name: &ImageName,
        pins: &Pins,
    ) -> Result<Arc<ImageRecord>, LayerError> {
        let name = name.clone();
        let pins = pins.clone();
        let created = self
            .run_layer_work(move |inner| {
                store_image_documents(inner, config, layers, name, |digests| pins.add(digests))
            })
            .await?;
        // Otherwise the next boot would discard the new layers, and the image would need its registry.
        self.sync_in_background();
        Ok(Arc::new(created))
    }

    /// Creates an index of images for different platforms. The image that matches this machine best, or else
    /// the first one, is stored as `name`. Returns it and the descriptor of the index.
    pub async fn create_index(
        &self,
        images: &[Arc<ImageRecord>],
        name: &ImageName,
        pins: &Pins,
    ) -> Result<(Arc<ImageRecord>, Descriptor), LayerError> {
        let images = images.to_vec();
        let name = name.clone();
        let pins = pins.clone();
        self.run_layer_work(move |inner| {
            let entry = |image: &Arc<ImageRecord>| Descriptor {
                platform: Some(image.platform.clone()),
                ..image.manifest.clone()
            };
            let index = Index {
                schema_version: 2,
                media_type: Some(media_type::OCI_INDEX.to_owned()),
                manifests: images.iter().map(entry).collect(),
            };
            let bytes = encode_json(&index)?;
            let digest = Digest::of(&bytes);
            pins.add([digest]);
            inner.content.insert_as(&digest, &bytes)?;
            let host = Platform::host();
            // An image that does not run here has the score `None`, which is the lowest. `max_by_key` returns
            // the last of several equal images, so the order is reversed to get the first one.
            let best = images.iter().rev().max_by_key(|image| host.match_score(&image.platform));
            let best = best.ok_or_else(|| ImagesError::NotFound(name.familiar()))?;
            // `target` is the digest that the name resolves to. That is now the index, not the image's
            // manifest.
            let record = ImageRecord { target: digest, ..best.with_name(name) };
            let stored = inner.records.insert(record).map_err(ImagesError::from)?;
            Ok((stored, Descriptor::new(media_type::OCI_INDEX, digest, bytes.len() as u64)))
        })
        .await
    }
}
