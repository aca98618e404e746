//! Parses pushed manifests: type, references and annotations.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, bail, ensure};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use wharf_image::formats::digest::Digest;

/// Maximum size of a manifest in bytes. The specification requires registries to accept at least this size.
pub const MAX_MANIFEST_BYTES: usize = 4 * 1024 * 1024;

const IMAGE_TYPES: [&str; 2] =
    ["application/vnd.oci.image.manifest.v1+json", "application/vnd.docker.distribution.manifest.v2+json"];
/// Media type of an OCI image index, which is also the format of a referrers list.
pub const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
const INDEX_TYPES: [&str; 2] = [OCI_INDEX, "application/vnd.docker.distribution.manifest.list.v2+json"];

/// Blob or manifest that must exist in the repository of the manifest that refers to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dependency {
    /// Digest of the content.
    pub digest: Digest,
    /// Size according to the manifest.
    pub size: u64,
    /// Set if the content is a manifest in an index; otherwise it is a blob.
    pub is_manifest: bool,
}

/// Fields of a manifest that the registry needs.
#[derive(Debug)]
pub struct Manifest {
    /// Media type of the manifest.
    pub media_type: String,
    /// Configuration and layers, or the manifests of an index, sorted and without duplicates.
    pub dependencies: Vec<Dependency>,
    /// Manifest that this one refers to, for example as a signature. It need not exist, so it is not a
    /// dependency.
    pub subject: Option<Digest>,
    /// Artifact type, as reported by the referrers API.
    pub artifact_type: Option<String>,
    /// Annotations of the manifest.
    pub annotations: BTreeMap<String, String>,
}

/// Entry of a referrers list.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Referrer {
    /// Media type of the referring manifest.
    pub media_type: String,
    /// Digest of the referring manifest.
    pub digest: String,
    /// Size in bytes.
    pub size: u64,
    /// Artifact type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub artifact_type: Option<String>,
    /// Annotations of the referring manifest.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    schema_version: Option<u64>,
    media_type: Option<String>,
    artifact_type: Option<String>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<Descriptor>>,
    subject: Option<Descriptor>,
    annotations: Option<BTreeMap<String, String>>,
    /// Field of manifests with schema version 1, which are rejected.
    fs_layers: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    media_type: String,
    digest: String,
    size: u64,
    urls: Option<Vec<String>>,
}

impl Manifest {
    /// Parses `content`, which was sent with the Content-Type `content_type`.
    pub fn parse(content: &[u8], content_type: Option<&str>) -> Result<Self> {
        let document: Document =
            serde_json::from_slice(content).map_err(|error| anyhow!("the manifest is not valid: {error}"))?;
        let media_type = select_media_type(content_type, document.media_type.as_deref())?;
        ensure!(
            document.schema_version == Some(2) && document.fs_layers.is_none(),
            "schemaVersion must be 2"
        );
        let mut dependencies = if INDEX_TYPES.contains(&media_type.as_str()) {
            list_index_dependencies(&document, &media_type)?
        } else {
            list_image_dependencies(&document, &media_type)?
        };
        dependencies.sort();
        dependencies.dedup();
        let artifact_type = match document.artifact_type {
            Some(kind) if !kind.is_empty() => Some(kind),
            // The specification then uses the type of an image's configuration. An index has none.
            _ => document.config.map(|config| config.media_type),
        };
        let subject = match document.subject {
            Some(descriptor) => {
                let is_manifest = true;
                Some(parse_dependency(&descriptor, is_manifest, || "the subject".into())?.digest)
            }
            None => None,
        };
        let annotations = document.annotations.unwrap_or_default();
        Ok(Manifest { media_type, dependencies, subject, artifact_type, annotations })
    }
}

/// Returns the content that an index refers to.
///
/// The fields of an image are rejected, because clients could otherwise disagree whether the same document is
/// an image or an index (CVE-2021-41190).
fn list_index_dependencies(document: &Document, media_type: &str) -> Result<Vec<Dependency>> {
    if document.config.is_some() || document.layers.is_some() {
        return Err(describe_violation(media_type, "cannot have config or layers"));
    }
    let manifests =
        document.manifests.as_ref().ok_or_else(|| describe_violation(media_type, "needs manifests"))?;
    let mut dependencies = Vec::new();
    for (i, descriptor) in manifests.iter().enumerate() {
        // In the caches of older versions of BuildKit, an index refers to blobs.
        let is_manifest = !is_blob(&descriptor.media_type);
        dependencies.push(parse_dependency(descriptor, is_manifest, || format!("manifest {i}"))?);
    }
    Ok(dependencies)
}

/// Returns the configuration and the layers of an image, except for layers that are stored elsewhere. The
/// field of an index is rejected, for the same reason as in `list_index_dependencies`.
fn list_image_dependencies(document: &Document, media_type: &str) -> Result<Vec<Dependency>> {
    if document.manifests.is_some() {
        return Err(describe_violation(media_type, "cannot have manifests"));
    }
    let config = document.config.as_ref().ok_or_else(|| describe_violation(media_type, "needs config"))?;
    let layers = document.layers.as_ref().ok_or_else(|| describe_violation(media_type, "needs layers"))?;
    let is_manifest = false;
    let mut dependencies = vec![parse_dependency(config, is_manifest, || "the configuration".into())?];
    for (i, descriptor) in layers.iter().enumerate() {
        let layer = parse_dependency(descriptor, is_manifest, || format!("layer {i}"))?;
        if !is_foreign(descriptor) {
            dependencies.push(layer);
        }
    }
    Ok(dependencies)
}

fn describe_violation(media_type: &str, violation: &str) -> anyhow::Error {
    anyhow!("a manifest of type {media_type} {violation}")
}

/// Returns the media type from the header `Content-Type` or from the document. If both have one, they must
/// agree.
fn select_media_type(header: Option<&str>, document: Option<&str>) -> Result<String> {
    let header = header.map(|text| text.split(';').next().unwrap_or_default().trim());
    let media_type = match (header, document) {
        (Some(header), Some(document)) if header != document => {
            bail!("Content-Type is {header:?} but the manifest's mediaType is {document:?}")
        }
        (Some(media_type), _) | (None, Some(media_type)) => media_type,
        (None, None) => bail!("the manifest has no media type: set the Content-Type header"),
    };
    ensure!(
        IMAGE_TYPES.contains(&media_type) || INDEX_TYPES.contains(&media_type),
        "manifest media type {:?} is not supported: push an OCI image manifest or index, or a Docker schema 2 manifest or list",
        media_type.chars().take(100).collect::<String>()
    );
    Ok(media_type.to_owned())
}

fn parse_dependency(
    descriptor: &Descriptor,
    is_manifest: bool,
    what: impl FnOnce() -> String,
) -> Result<Dependency> {
    let digest =
        descriptor.digest.parse::<Digest>().map_err(|error| anyhow!("descriptor of {}: {error}", what()))?;
    Ok(Dependency { digest, size: descriptor.size, is_manifest })
}

/// Returns whether an entry of an index is a layer or the configuration of a build cache, and not a manifest.
fn is_blob(media_type: &str) -> bool {
    media_type == "application/vnd.buildkit.cacheconfig.v0"
        || media_type.starts_with("application/vnd.oci.image.layer.v1.")
        || media_type.starts_with("application/vnd.docker.image.rootfs.diff.")
}

/// Returns whether a layer is stored elsewhere. Layers that must not be distributed remain with their owner
/// and are downloaded from their URLs.
fn is_foreign(layer: &Descriptor) -> bool {
    layer.urls.as_ref().is_some_and(|urls| !urls.is_empty())
        && (layer.media_type.contains(".foreign.") || layer.media_type.contains(".nondistributable."))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const OCI: &str = IMAGE_TYPES[0];

    fn descriptor(digit: char) -> Value {
        json!({"mediaType": "application/x", "digest": format!("sha256:{}", digit.to_string().repeat(64)), "size": 3})
    }

    fn image() -> Value {
        json!({"schemaVersion": 2, "mediaType": OCI, "config": descriptor('1'), "layers": [descriptor('2')]})
    }

    fn parse(document: &Value, content_type: Option<&str>) -> Result<Manifest, String> {
        Manifest::parse(document.to_string().as_bytes(), content_type).map_err(|e| e.to_string())
    }

    #[test]
    fn an_image_depends_on_its_configuration_and_its_own_layers() {
        let mut document = image();
        let mut foreign = descriptor('3');
        foreign["urls"] = json!(["https://example.com/x"]);
        foreign["mediaType"] = json!("application/vnd.docker.image.rootfs.foreign.diff.tar.gzip");
        document["layers"] = json!([descriptor('2'), descriptor('2'), foreign]);
        document["subject"] = descriptor('4');
        let manifest = parse(&document, Some(OCI)).unwrap();
        let digits: Vec<_> = manifest.dependencies.iter().map(|d| d.digest.hex()[..1].to_owned()).collect();
        assert_eq!(digits, ["1", "2"]);
        assert!(manifest.subject.unwrap().hex().starts_with('4'));
        assert_eq!(manifest.artifact_type.as_deref(), Some("application/x"));
    }

    #[test]
    fn an_index_of_a_build_cache_depends_on_blobs() {
        let mut layer = descriptor('5');
        layer["mediaType"] = json!("application/vnd.oci.image.layer.v1.tar+gzip");
        let mut config = descriptor('6');
        config["mediaType"] = json!("application/vnd.buildkit.cacheconfig.v0");
        let document = json!({"schemaVersion": 2, "manifests": [layer, config, descriptor('7')]});
        let manifest = parse(&document, Some("application/vnd.oci.image.index.v1+json")).unwrap();
        let kinds: Vec<bool> =
            manifest.dependencies.iter().map(|dependency| dependency.is_manifest).collect();
        assert_eq!(kinds, [false, false, true]);
    }

    #[test]
    fn an_index_depends_on_manifests() {
        let document = json!({"schemaVersion": 2, "manifests": [descriptor('5')], "annotations": {"a": "b"}});
        let manifest =
            parse(&document, Some("application/vnd.oci.image.index.v1+json; charset=utf-8")).unwrap();
        assert!(manifest.dependencies[0].is_manifest);
        assert_eq!(manifest.artifact_type, None);
        assert_eq!(manifest.annotations["a"], "b");
    }

    #[test]
    fn refuses_ambiguous_and_malformed_documents() {
        let mut both = image();
        both["manifests"] = json!([]);
        assert!(parse(&both, Some(OCI)).unwrap_err().contains("cannot have manifests"));
        assert!(parse(&both, Some(INDEX_TYPES[1])).unwrap_err().contains("mediaType"));
        let mut old = image();
        old["schemaVersion"] = json!(1);
        assert!(parse(&old, None).unwrap_err().contains("schemaVersion"));
        let mut bad = image();
        bad["layers"][0]["digest"] = json!("sha256:../../etc");
        assert!(parse(&bad, None).unwrap_err().contains("layer 0"));
        bad["layers"][0]["digest"] = json!(7);
        assert!(parse(&bad, None).unwrap_err().contains("not valid"));
        bad = image();
        bad["layers"][0]["size"] = json!(-1);
        assert!(parse(&bad, None).is_err());
        assert!(parse(&json!({"schemaVersion": 2}), None).unwrap_err().contains("Content-Type"));
        assert!(parse(&json!([]), None).is_err());
        assert!(parse(&image(), Some("text/html")).is_err());
        let deep = "[".repeat(100_000);
        assert!(Manifest::parse(deep.as_bytes(), Some(OCI)).is_err());
    }
}
