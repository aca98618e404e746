//! Other registries, as the cache sees them, and their images.

use serde_json::json;
use wharf_image::Digest;

pub(super) use crate::mock::Registry as Upstream;
use crate::mock::faults::Fault;
use crate::support::{OCI_IMAGE, OCI_INDEX, descriptor, random_bytes, sha256};

/// Size of the layer of each image.
pub(super) const LAYER_BYTES: usize = 300_000;

/// Digests of a published image, which is an index with one manifest, and the content of its layer.
pub(super) struct Image {
    pub(super) index: String,
    pub(super) manifest: String,
    pub(super) config: String,
    pub(super) layer: String,
    pub(super) layer_content: Vec<u8>,
}

impl Upstream {
    /// Publishes an image. Images with the same `seed` have the same content.
    pub(super) fn publish(&self, repository: &str, tag: &str, seed: u8) -> Image {
        let config = json!({"architecture": "amd64", "os": "linux", "seed": seed}).to_string();
        let layer_content = random_bytes(LAYER_BYTES, seed);
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": OCI_IMAGE,
            "config": descriptor("application/vnd.oci.image.config.v1+json", config.as_bytes()),
            "layers": [descriptor("application/vnd.oci.image.layer.v1.tar", &layer_content)],
        })
        .to_string();
        let mut other = descriptor(OCI_IMAGE, b"a manifest for another platform, which nobody pulls");
        other["platform"] = json!({"architecture": "s390x", "os": "linux"});
        let index = json!({
            "schemaVersion": 2,
            "mediaType": OCI_INDEX,
            "manifests": [descriptor(OCI_IMAGE, manifest.as_bytes()), other],
        })
        .to_string();
        let image = Image {
            index: sha256(index.as_bytes()),
            manifest: sha256(manifest.as_bytes()),
            config: sha256(config.as_bytes()),
            layer: sha256(&layer_content),
            layer_content,
        };
        self.insert_manifest(repository, tag, OCI_INDEX, &index);
        self.insert_manifest(repository, &format!("{tag}-amd64"), OCI_IMAGE, &manifest);
        let mut blobs = self.state.blobs.lock();
        blobs.insert(Digest::of(config.as_bytes()), config.into());
        blobs.insert(Digest::of(&image.layer_content), image.layer_content.clone().into());
        image
    }

    /// Simulates a fault for the layer of an image.
    pub(super) fn disturb_layer(&self, image: &Image, fault: Fault) {
        self.fault(Digest::of(&image.layer_content), fault);
    }
}
