//! Publishes images in the test registry.

use serde_json::{Value, json};
use wharf_image::formats::manifest::media_type;
use wharf_image::{Digest, Platform};

use super::{Archive, Registry, archive::gzip};

pub(crate) const DOCKER_LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";
const OCI_LAYER: &str = "application/vnd.oci.image.layer.v1.tar";

/// Image that tests publish in the registry.
pub(crate) struct TestImage {
    platform: Platform,
    config: Value,
    /// Compressed bytes, media type, and digest of the uncompressed archive.
    layers: Vec<(Vec<u8>, String, Digest)>,
    docker: bool,
}

/// Published image.
pub(crate) struct PublishedImage {
    pub manifest: Digest,
    /// Size of the manifest in bytes.
    pub size: usize,
    pub layers: Vec<Digest>,
    pub platform: Platform,
}

impl TestImage {
    pub(crate) fn new() -> Self {
        TestImage {
            platform: Platform::linux("amd64"),
            config: json!({"Cmd": ["sh"]}),
            layers: Vec::new(),
            docker: false,
        }
    }

    pub(crate) fn architecture(self, architecture: &str) -> Self {
        self.platform(Platform { architecture: architecture.to_owned(), ..Platform::linux("amd64") })
    }

    pub(crate) fn platform(self, platform: Platform) -> Self {
        TestImage { platform, ..self }
    }

    /// Uses Docker's media types instead of OCI's, also for layers that are added afterwards.
    pub(crate) fn docker(self) -> Self {
        TestImage { docker: true, ..self }
    }

    pub(crate) fn config(self, config: Value) -> Self {
        TestImage { config, ..self }
    }

    pub(crate) fn layer(self, archive: Archive) -> Self {
        let tar = archive.tar();
        let compressed = gzip(&tar);
        let diff_id = Digest::of(&tar);
        let media_type = if self.docker { DOCKER_LAYER.to_owned() } else { format!("{OCI_LAYER}+gzip") };
        self.raw_layer(compressed, &media_type, diff_id)
    }

    pub(crate) fn zstd_layer(self, archive: Archive) -> Self {
        let tar = archive.tar();
        self.raw_layer(zstd::encode_all(&tar[..], 3).unwrap(), &format!("{OCI_LAYER}+zstd"), Digest::of(&tar))
    }

    pub(crate) fn plain_layer(self, archive: Archive) -> Self {
        let tar = archive.tar();
        let diff_id = Digest::of(&tar);
        self.raw_layer(tar, OCI_LAYER, diff_id)
    }

    pub(crate) fn raw_layer(mut self, bytes: Vec<u8>, media_type: &str, diff_id: Digest) -> Self {
        self.layers.push((bytes, media_type.to_owned(), diff_id));
        self
    }

    /// Stores the image under `repository:tag`.
    pub(crate) fn publish(self, registry: &Registry, repository: &str, tag: &str) -> PublishedImage {
        let diff_ids: Vec<String> = self.layers.iter().map(|(_, _, diff_id)| diff_id.to_string()).collect();
        let mut config = json!(self.platform);
        config["config"] = self.config;
        config["rootfs"] = json!({"type": "layers", "diff_ids": diff_ids});
        let config = config.to_string();
        let (manifest_type, config_type) = if self.docker {
            (media_type::DOCKER_MANIFEST, "application/vnd.docker.container.image.v1+json")
        } else {
            (media_type::OCI_MANIFEST, media_type::OCI_CONFIG)
        };
        let mut blobs = registry.state.blobs.lock();
        let mut store_blob = |bytes: Vec<u8>, media_type: &str| {
            let digest = Digest::of(&bytes);
            let descriptor = json!({"mediaType": media_type, "digest": digest, "size": bytes.len()});
            blobs.insert(digest, bytes.into());
            (digest, descriptor)
        };
        let (_, config) = store_blob(config.into_bytes(), config_type);
        let (layers, descriptors): (Vec<Digest>, Vec<Value>) =
            self.layers.into_iter().map(|(bytes, media_type, _)| store_blob(bytes, &media_type)).unzip();
        drop(blobs);
        let manifest = json!({"schemaVersion": 2, "mediaType": manifest_type, "config": config,
                              "layers": descriptors});
        let (digest, size) = put_manifest(registry, repository, tag, manifest_type, &manifest);
        PublishedImage { manifest: digest, size, layers, platform: self.platform }
    }
}

/// Stores an index of images under `repository:tag`.
pub(crate) fn publish_index(
    registry: &Registry,
    repository: &str,
    tag: &str,
    images: &[&PublishedImage],
) -> Digest {
    let entries: Vec<Value> = images
        .iter()
        .map(|image| {
            json!({"mediaType": media_type::OCI_MANIFEST, "digest": image.manifest, "size": image.size,
                   "platform": image.platform})
        })
        .collect();
    let index = json!({"schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": entries});
    put_manifest(registry, repository, tag, media_type::OCI_INDEX, &index).0
}

/// Stores any document under a manifest's URL.
pub(crate) fn put_manifest(
    registry: &Registry,
    repository: &str,
    tag: &str,
    media_type: &str,
    document: &Value,
) -> (Digest, usize) {
    let text = document.to_string();
    (registry.insert_manifest(repository, tag, media_type, &text), text.len())
}
