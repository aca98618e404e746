//! Garbage collection of images: deletes the blobs and unpacked layers that nothing needs. These keep them:
//!
//! * a *record*: an image that is stored under a name
//! * a *snapshot*: the root filesystem of a container
//! * a *pin*: the mark of a running operation, such as a pull
//!
//! Blobs are identified by their digests, and unpacked layers by their chain IDs, which are digests too.

use std::collections::HashSet;

use crate::formats::config::ConfigFile;
use crate::formats::digest::Digest;
use crate::formats::manifest::{Document, MAX_DOCUMENT_SIZE};
use crate::images::{GarbageStats, ImagesError, SharedStores};
use crate::storage::content::ContentError;

impl SharedStores {
    /// Deletes all blobs and unpacked layers that no image record, snapshot or running operation needs.
    /// `manifests_in_use` holds manifests that the caller needs although no record refers to them.
    pub(crate) fn collect_garbage(&self, manifests_in_use: &[Digest]) -> Result<GarbageStats, ImagesError> {
        let mut collected = GarbageStats::default();
        let mut removed_layers = Vec::new();
        {
            // This blocks new pins until the end of the block. Every operation pins content before it checks
            // that the content exists, so nothing that is unpinned now can come into use meanwhile.
            let pinned = self.pins.freeze();
            let mut needed: HashSet<Digest> = pinned.keys().copied().collect();
            for record in self.records.list() {
                needed.extend(record.blobs());
                needed.extend(&record.chain_ids);
            }
            for manifest in manifests_in_use {
                needed.extend(self.find_referenced(manifest));
            }
            if let Some(snapshots) = &self.snapshots {
                needed.extend(snapshots.list()?.into_iter().flat_map(|s| s.layers));
                for chain_id in snapshots.layers().iter().filter(|id| !needed.contains(id)) {
                    // This only removes the layer's link. Its files are deleted below.
                    if let Some(removed) = snapshots.remove_layer(chain_id)? {
                        removed_layers.push(removed);
                    }
                }
            }
            for (digest, size) in self.content.list()? {
                if !needed.contains(&digest) && self.content.remove(&digest)? {
                    collected.blobs += 1;
                    collected.bytes += size;
                }
            }
        }
        // Files that are being written have locks of their own, so this does not need the pins.
        self.content.remove_incomplete_files().map_err(ContentError::from)?;
        collected.layers = removed_layers.len();
        // Deleting the files takes time, so it happens after the pins are unblocked.
        for layer in removed_layers {
            collected.bytes += layer.measure();
            // Dropping a removed layer deletes its files.
            drop(layer);
        }
        Ok(collected)
    }

    /// Returns the digests that a manifest needs: its own digest, the digests of its configuration and its
    /// layers, and the chain IDs of the layers. If a document cannot be read, the digests that it would name
    /// are left out.
    fn find_referenced(&self, manifest: &Digest) -> Vec<Digest> {
        let mut found = vec![*manifest];
        let Ok(bytes) = self.content.read(manifest, MAX_DOCUMENT_SIZE) else { return found };
        if let Ok(Document::Manifest(document)) = Document::parse(&bytes, /* content_type */ None) {
            found.push(document.config.digest);
            found.extend(document.layers.iter().map(|l| l.digest));
            let config = self.content.read(&document.config.digest, MAX_DOCUMENT_SIZE);
            if let Some(config) = config.ok().and_then(|bytes| ConfigFile::parse(&bytes).ok()) {
                found.extend(config.chain_ids());
            }
        }
        found
    }
}
