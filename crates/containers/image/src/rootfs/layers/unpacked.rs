//! Unpacks missing layers, and mounts root filesystems over unpacked ones. Image builds and `docker commit`
//! use this, because their layers are not part of a stored image yet.
//!
//! An unpacked layer is stored under its *chain ID*, a digest of the layer together with all layers below it.

use std::sync::Arc;

use super::{CreatedLayer, LayerError};
use crate::distribution::progress::Listeners;
use crate::formats::config::next_chain_id;
use crate::formats::digest::Digest;
use crate::formats::reference::ImageName;
use crate::images::{Images, ImagesError};
use crate::registry::Credentials;
use crate::storage::pins::Pins;
use crate::storage::snapshot::{Snapshot, SnapshotKey};

impl Images {
    /// Returns whether the layer with this chain ID is unpacked.
    pub fn has_layer(&self, chain_id: &Digest) -> bool {
        self.inner.snapshots.as_ref().is_some_and(|snapshots| snapshots.has_layer(chain_id))
    }

    /// Unpacks a layer over the layers `below` (chain IDs, lowest first), unless it is already unpacked.
    /// Returns the layer's chain ID. `pins` protects the blob and the unpacked layer from garbage collection.
    ///
    /// `from` says where to download the blob if it is missing: an image in the right repository, and
    /// credentials that replace the stored ones. Without `from`, the blob must be on this machine.
    pub async fn ensure_layer(
        &self,
        layer: &CreatedLayer,
        below: &[Digest],
        from: Option<(&ImageName, Option<&Credentials>)>,
        pins: &Pins,
    ) -> Result<Digest, LayerError> {
        let chain_id = next_chain_id(below, layer.diff_id);
        pins.add([chain_id, layer.blob.digest]);
        if let Some((name, credentials)) = from
            && !self.content().contains(&layer.blob.digest)
        {
            self.fetch_blob(name, &layer.blob, credentials).await?;
        }
        let mut chain_ids = below.to_vec();
        chain_ids.push(chain_id);
        // `unpack` requires a guard with pins. `pins` already protects the content, so it gets an empty one.
        let pinned = Arc::new(self.inner.pins.new_guard());
        self.unpack(&layer.blob, layer.diff_id, &chain_ids, pinned, &Listeners::default()).await?;
        Ok(chain_id)
    }

    /// Mounts a new root filesystem with the name `key` over unpacked layers. `chain_ids` identify the
    /// layers, lowest first. Its files are never synced, so it must not be used after a power failure. A
    /// layer that is made of it enters the journal of unsynced layers, like a pulled one.
    pub async fn prepare_layers(
        &self,
        key: &SnapshotKey,
        chain_ids: Vec<Digest>,
    ) -> Result<Snapshot, ImagesError> {
        let key = key.clone();
        self.with_stores(move |inner| Ok(inner.require_snapshots()?.prepare_volatile(&key, &chain_ids)?))
            .await
    }
}
