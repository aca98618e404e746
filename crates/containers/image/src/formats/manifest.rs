//! Image manifests and indexes in OCI's and Docker's formats, parsed with size limits.

mod search;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

pub(crate) use search::{ImageSearch, search_content_store};

use crate::formats::digest::Digest;
use crate::formats::platform::Platform;

/// Maximum size of a manifest, an index or a configuration, in bytes.
pub const MAX_DOCUMENT_SIZE: u64 = 4 * 1024 * 1024;
/// Maximum number of layers in an image. Overlayfs supports 500.
pub const MAX_LAYERS: usize = 128;
/// Maximum number of entries in an index.
const MAX_INDEX_ENTRIES: usize = 1024;

/// Media types used by registries.
pub mod media_type {
    /// OCI image manifest.
    pub const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
    /// OCI image index.
    pub const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
    /// OCI image config.
    pub const OCI_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
    /// OCI layer, compressed with gzip.
    pub const OCI_LAYER_GZIP: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
    /// OCI layer, compressed with zstd.
    pub const OCI_LAYER_ZSTD: &str = "application/vnd.oci.image.layer.v1.tar+zstd";
    /// Docker schema 2 manifest.
    pub const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
    /// Docker manifest list.
    pub const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
    /// Docker's old signed manifest, which is not supported.
    pub const DOCKER_SCHEMA1: &str = "application/vnd.docker.distribution.manifest.v1+prettyjws";
    /// Media types for the `Accept` header of manifest requests.
    pub const ACCEPTED: [&str; 4] = [OCI_INDEX, OCI_MANIFEST, DOCKER_LIST, DOCKER_MANIFEST];
}

/// Reference to a blob or manifest by digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    /// Media type of the content.
    pub media_type: String,
    /// Digest of the content.
    pub digest: Digest,
    /// Size in bytes.
    pub size: u64,
    /// Platform of the image, in an index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<Platform>,
    /// Annotations by key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "null_as_default")]
    pub annotations: BTreeMap<String, String>,
}

impl Descriptor {
    /// Creates a descriptor without platform and annotations.
    pub fn new(media_type: &str, digest: Digest, size: u64) -> Self {
        Descriptor {
            media_type: media_type.to_owned(),
            digest,
            size,
            platform: None,
            annotations: BTreeMap::new(),
        }
    }
}

/// Manifest of an image for one platform.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// Version of the format, which is always 2.
    pub schema_version: u32,
    /// Media type of the manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub media_type: Option<String>,
    /// Descriptor of the configuration.
    pub config: Descriptor,
    /// Layers, lowest first.
    #[serde(deserialize_with = "null_as_default")]
    pub layers: Vec<Descriptor>,
    /// Annotations by key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "null_as_default")]
    pub annotations: BTreeMap<String, String>,
}

impl Manifest {
    /// Creates an OCI manifest without annotations.
    pub(crate) fn new(config: Descriptor, layers: Vec<Descriptor>) -> Self {
        Manifest {
            schema_version: 2,
            media_type: Some(media_type::OCI_MANIFEST.to_owned()),
            config,
            layers,
            annotations: BTreeMap::new(),
        }
    }
}

/// Index of an image's manifests for several platforms.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Index {
    /// Version of the format, which is always 2.
    pub schema_version: u32,
    /// Media type of the index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub media_type: Option<String>,
    /// Manifests of images, and sometimes attestations.
    #[serde(deserialize_with = "null_as_default")]
    pub manifests: Vec<Descriptor>,
}

/// Document that a registry returns for a manifest request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Document {
    /// Image for one platform.
    Manifest(Box<Manifest>),
    /// Images for several platforms.
    Index(Index),
}

/// Errors in a manifest or index.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum ManifestError {
    /// The document is not valid JSON or lacks required fields.
    #[error("not a valid image manifest: {0}")]
    Malformed(String),
    /// The media type is schema 1 or not an image.
    #[error("the image format {0} is not supported: push the image again with a current tool")]
    Unsupported(String),
    /// The document is larger than [`MAX_DOCUMENT_SIZE`].
    #[error("the manifest has {0} bytes, the maximum is {MAX_DOCUMENT_SIZE}")]
    TooLarge(u64),
    /// The image has more layers than [`MAX_LAYERS`].
    #[error("the image has {0} layers, the maximum is {MAX_LAYERS}")]
    TooManyLayers(usize),
    /// The index has too many entries.
    #[error("the image index has {0} entries, the maximum is {MAX_INDEX_ENTRIES}")]
    TooManyEntries(usize),
    /// A layer has a format that cannot be unpacked.
    #[error("layer {digest} has the type {media_type}, which cannot be unpacked on Linux")]
    UnsupportedLayer { digest: Digest, media_type: String },
}

/// Fields that show which kind of document this is.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DocumentFields {
    #[serde(default)]
    schema_version: u32,
    media_type: Option<String>,
    manifests: Option<serde::de::IgnoredAny>,
    layers: Option<serde::de::IgnoredAny>,
    config: Option<serde::de::IgnoredAny>,
}

impl Document {
    /// Parses a manifest or index. `content_type` is the media type from the registry; the media type in the
    /// document takes precedence.
    pub fn parse(bytes: &[u8], content_type: Option<&str>) -> Result<Self, ManifestError> {
        if bytes.len() as u64 > MAX_DOCUMENT_SIZE {
            return Err(ManifestError::TooLarge(bytes.len() as u64));
        }
        let document: DocumentFields = serde_json::from_slice(bytes).map_err(|e| malformed(&e))?;
        if document.schema_version == 1 {
            return Err(ManifestError::Unsupported("Docker's schema 1".into()));
        }
        if document.schema_version != 2 {
            return Err(ManifestError::Malformed(format!(
                "schemaVersion is {}, but must be 2",
                document.schema_version
            )));
        }
        // A document with both fields would be interpreted differently by different tools (CVE-2021-41190).
        if document.manifests.is_some() && document.layers.is_some() {
            return Err(ManifestError::Malformed("it has both manifests and layers".into()));
        }
        // Parameters are cut off: `application/json; charset=utf-8` gives `application/json`.
        let reported_type = content_type.map(|t| t.split(';').next().unwrap_or(t).trim());
        let kind = document.media_type.as_deref().or(reported_type).unwrap_or_default();
        match kind {
            media_type::OCI_INDEX | media_type::DOCKER_LIST => parse_index(bytes),
            media_type::OCI_MANIFEST | media_type::DOCKER_MANIFEST => parse_manifest(bytes),
            media_type::DOCKER_SCHEMA1 => Err(ManifestError::Unsupported("Docker's schema 1".into())),
            // Some registries send application/json or octet-stream, so the fields decide.
            _ if document.manifests.is_some() => parse_index(bytes),
            _ if document.layers.is_some() || document.config.is_some() => parse_manifest(bytes),
            other => Err(ManifestError::Unsupported(format!("{other:.100}"))),
        }
    }

    /// Returns the media type for storing and pushing this document.
    pub fn media_type(&self) -> &str {
        match self {
            Document::Manifest(m) => m.media_type.as_deref().unwrap_or(media_type::OCI_MANIFEST),
            Document::Index(i) => i.media_type.as_deref().unwrap_or(media_type::OCI_INDEX),
        }
    }
}

fn malformed(e: &serde_json::Error) -> ManifestError {
    ManifestError::Malformed(e.to_string())
}

fn parse_manifest(bytes: &[u8]) -> Result<Document, ManifestError> {
    let manifest: Manifest = serde_json::from_slice(bytes).map_err(|e| malformed(&e))?;
    if manifest.layers.len() > MAX_LAYERS {
        return Err(ManifestError::TooManyLayers(manifest.layers.len()));
    }
    if manifest.config.size > MAX_DOCUMENT_SIZE {
        return Err(ManifestError::Malformed(format!(
            "its config has {} bytes, the maximum is {MAX_DOCUMENT_SIZE}",
            manifest.config.size
        )));
    }
    if let Some(layer) = manifest.layers.iter().find(|l| !is_layer_type(&l.media_type)) {
        return Err(ManifestError::UnsupportedLayer {
            digest: layer.digest,
            media_type: layer.media_type.chars().take(100).collect(),
        });
    }
    Ok(Document::Manifest(Box::new(manifest)))
}

fn parse_index(bytes: &[u8]) -> Result<Document, ManifestError> {
    let index: Index = serde_json::from_slice(bytes).map_err(|e| malformed(&e))?;
    if index.manifests.len() > MAX_INDEX_ENTRIES {
        return Err(ManifestError::TooManyEntries(index.manifests.len()));
    }
    Ok(Document::Index(index))
}

/// Returns whether this is the media type of a tar layer, with any compression. Docker's foreign layers (of
/// Windows images) are not supported, because registries do not serve them.
fn is_layer_type(media_type: &str) -> bool {
    let base = media_type.split_once('+').map_or(media_type, |(base, _compression)| base);
    matches!(
        base,
        "application/vnd.oci.image.layer.v1.tar"
            | "application/vnd.oci.image.layer.nondistributable.v1.tar"
            | "application/vnd.docker.image.rootfs.diff.tar"
            | "application/vnd.docker.image.rootfs.diff.tar.gzip"
            | "application/vnd.docker.image.rootfs.diff.tar.zstd"
    )
}

impl Index {
    /// Returns the entry that matches `platform` best. It can be another index.
    pub fn choose(&self, platform: &Platform) -> Option<&Descriptor> {
        self.matching_entries(platform).first().copied()
    }

    /// Returns the entries that may contain an image for `platform`, best first. Attestations and signatures
    /// are skipped.
    fn matching_entries(&self, platform: &Platform) -> Vec<&Descriptor> {
        let score = |entry: &Descriptor| match &entry.platform {
            Some(p) => platform.match_score(p),
            // An entry without a platform may fit, so it is kept with the lowest score. A pull checks the
            // platform in the image's configuration later.
            None => Some(0),
        };
        let mut matching: Vec<_> =
            self.images().filter_map(|entry| score(entry).map(|score| (score, entry))).collect();
        matching.sort_by_key(|(score, _)| std::cmp::Reverse(*score));
        matching.into_iter().map(|(_, entry)| entry).collect()
    }

    /// Lists the available platforms, sorted.
    pub fn platforms(&self) -> Vec<Platform> {
        let mut all: Vec<Platform> =
            self.images().filter_map(|e| e.platform.clone()).map(Platform::normalized).collect();
        all.sort();
        all.dedup();
        all
    }

    /// Returns the entries that are manifests or indexes of images, without attestations.
    fn images(&self) -> impl Iterator<Item = &Descriptor> {
        self.manifests.iter().filter(|entry| {
            let has_image_type = media_type::ACCEPTED.contains(&entry.media_type.as_str());
            // BuildKit marks attestations with this annotation, and with the platform `unknown/unknown`.
            let is_attestation = entry.annotations.contains_key("vnd.docker.reference.type")
                || entry.platform.as_ref().is_some_and(|p| p.os == "unknown");
            has_image_type && !is_attestation
        })
    }
}

/// Accepts `null` for an empty map or list, because Go programs write it.
pub(crate) fn null_as_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::<T>::deserialize(deserializer)?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    fn entry(os: &str, arch: &str, variant: Option<&str>, n: u8) -> serde_json::Value {
        json!({"mediaType": media_type::OCI_MANIFEST, "size": 5, "digest": Digest::of(&[n]),
               "platform": {"os": os, "architecture": arch, "variant": variant}})
    }

    fn index(entries: &serde_json::Value) -> Index {
        let bytes =
            json!({"schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": entries}).to_string();
        match Document::parse(bytes.as_bytes(), None).unwrap() {
            Document::Index(index) => index,
            Document::Manifest(_) => panic!("an index was read as a manifest"),
        }
    }

    #[test]
    fn chooses_by_platform_and_skips_attestations() {
        let mut attestation = entry("unknown", "unknown", None, 0);
        attestation["annotations"] = json!({"vnd.docker.reference.type": "attestation-manifest"});
        let index = index(&json!([
            attestation,
            entry("linux", "arm", Some("v6"), 1),
            entry("linux", "arm", Some("v7"), 2),
            entry("linux", "amd64", None, 3)
        ]));
        let chosen = |p: &str| index.choose(&p.parse().unwrap()).map(|d| d.digest);
        assert_eq!(chosen("linux/amd64"), Some(Digest::of(&[3])));
        assert_eq!(chosen("linux/arm/v7"), Some(Digest::of(&[2])));
        assert_eq!(chosen("linux/arm/v6"), Some(Digest::of(&[1])));
        assert_eq!(chosen("linux/riscv64"), None);
        let names: Vec<String> = index.platforms().iter().map(ToString::to_string).collect();
        assert_eq!(names, ["linux/amd64", "linux/arm/v6", "linux/arm/v7"]);
    }

    #[test]
    fn rejects_invalid_documents() {
        let parse = |v: serde_json::Value| Document::parse(v.to_string().as_bytes(), None).unwrap_err();
        assert!(matches!(parse(json!({"schemaVersion": 1})), ManifestError::Unsupported(_)));
        assert!(matches!(parse(json!({"schemaVersion": 2})), ManifestError::Unsupported(_)));
        assert!(matches!(
            parse(json!({"schemaVersion": 2, "layers": [], "manifests": []})),
            ManifestError::Malformed(_)
        ));
        let layer = json!({"mediaType": media_type::OCI_LAYER_GZIP, "size": 1, "digest": Digest::of(b"x")});
        let manifest = |layers: Vec<serde_json::Value>| {
            json!({"schemaVersion": 2, "mediaType": media_type::OCI_MANIFEST, "layers": layers,
                   "config": {"mediaType": media_type::OCI_CONFIG, "size": 2, "digest": Digest::of(b"{}")}})
        };
        assert_eq!(parse(manifest(vec![layer.clone(); 129])), ManifestError::TooManyLayers(129));
        let mut foreign = layer;
        foreign["mediaType"] = json!("application/vnd.docker.image.rootfs.foreign.diff.tar.gzip");
        assert!(matches!(parse(manifest(vec![foreign])), ManifestError::UnsupportedLayer { .. }));
        assert!(matches!(
            Document::parse(&vec![b' '; MAX_DOCUMENT_SIZE as usize + 1], None),
            Err(ManifestError::TooLarge(_))
        ));
    }

    #[test]
    fn null_stands_for_an_empty_list() {
        let config = json!({"mediaType": media_type::OCI_CONFIG, "size": 2, "digest": Digest::of(b"{}")});
        let manifest = json!({"schemaVersion": 2, "layers": null, "annotations": null, "config": config});
        let parsed = Document::parse(manifest.to_string().as_bytes(), None).unwrap();
        assert!(matches!(parsed, Document::Manifest(manifest) if manifest.layers.is_empty()));
        assert!(index(&json!(null)).manifests.is_empty());
    }

    proptest! {
        #[test]
        fn any_json_like_bytes_are_parsed_or_rejected(text in r#"\{("(schemaVersion|mediaType|manifests|layers|config|digest)":(2|\[\]|\{\}|null|"x"),?){0,6}\}"#) {
            let _ = Document::parse(text.as_bytes(), Some(media_type::OCI_MANIFEST));
        }
    }
}
