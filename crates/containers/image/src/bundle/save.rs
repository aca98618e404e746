//! Saves images to a tar archive that both Docker and OCI tools can load. The archive contains the blobs, and
//! two lists of the images: `index.json` for OCI tools and `manifest.json` for Docker.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};

use serde::Serialize;
use serde_json::json;

use super::{BundleError, CONTAINERD_NAME, DOCKER_MANIFEST, INDEX, LAYOUT, OCI_REF_NAME};
use crate::formats::digest::Digest;
use crate::formats::manifest::{Descriptor, Document, MAX_DOCUMENT_SIZE, Manifest, media_type};
use crate::formats::platform::Platform;
use crate::formats::reference::ImageName;
use crate::storage::content::ContentStore;

/// Image in the file `manifest.json`. The config and the layers are names of files in the archive.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    repo_tags: Vec<String>,
    layers: Vec<String>,
}

/// Writes images of `content` as an OCI layout that Docker can also load. Each image is given by its name and
/// its top document: a manifest, or an index of manifests. The same images give identical archives. Blocks
/// until the archive is written.
pub fn save(
    content: &ContentStore,
    images: &[(ImageName, Descriptor)],
    out: impl Write,
) -> Result<(), BundleError> {
    let mut archive = tar::Builder::new(out);
    let mut index = Vec::new();
    let mut docker_images = Vec::new();
    let mut blobs = BTreeSet::new();
    for (name, top) in images {
        let mut index_entry = top.clone();
        index_entry.annotations.insert(CONTAINERD_NAME.to_owned(), name.to_string());
        if let Some(tag) = name.tag() {
            index_entry.annotations.insert(OCI_REF_NAME.to_owned(), tag.to_owned());
        }
        index.push(index_entry);
        let manifests = collect_manifests(content, top, &mut blobs)?;
        // Docker's list has only one image per name.
        if let Some(manifest) = choose_manifest_for_host(&manifests) {
            let mut repo_tags = Vec::new();
            if name.tag().is_some() {
                repo_tags.push(name.without_digest().familiar());
            }
            docker_images.push(DockerImage {
                config: build_blob_path(&manifest.config.digest),
                repo_tags,
                layers: manifest.layers.iter().map(|layer| build_blob_path(&layer.digest)).collect(),
            });
        }
    }
    add_file(&mut archive, LAYOUT, br#"{"imageLayoutVersion":"1.0.0"}"#)?;
    let index = json!({"schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": index});
    add_file(&mut archive, INDEX, index.to_string().as_bytes())?;
    add_file(
        &mut archive,
        DOCKER_MANIFEST,
        &serde_json::to_vec(&docker_images).map_err(|e| BundleError::Write(e.to_string()))?,
    )?;
    for digest in &blobs {
        let file = content.open_blob(digest)?;
        let size = file.metadata().map_err(convert_write_error)?.len();
        add_stream(&mut archive, &build_blob_path(digest), size, file)?;
    }
    archive.finish().and_then(|()| archive.get_mut().flush()).map_err(convert_write_error)
}

/// Returns the manifest whose platform matches this machine best. A manifest without a platform gets the
/// lowest score.
fn choose_manifest_for_host(manifests: &[(Option<Platform>, Manifest)]) -> Option<&Manifest> {
    let host = Platform::host();
    let scored = manifests.iter().filter_map(|(platform, manifest)| match platform {
        Some(platform) => Some((host.match_score(platform)?, manifest)),
        None => Some((0, manifest)),
    });
    scored.max_by_key(|(score, _)| *score).map(|(_, manifest)| manifest)
}

/// Returns the image manifests in `top`, a manifest or an index, with their platforms. Adds the digests of
/// everything that the archive needs for `top` to `blobs`.
fn collect_manifests(
    content: &ContentStore,
    top: &Descriptor,
    blobs: &mut BTreeSet<Digest>,
) -> Result<Vec<(Option<Platform>, Manifest)>, BundleError> {
    blobs.insert(top.digest);
    let bytes = content.read(&top.digest, MAX_DOCUMENT_SIZE)?;
    let mut found = Vec::new();
    match Document::parse(&bytes, Some(&top.media_type)) {
        Ok(Document::Manifest(manifest)) => {
            blobs.insert(manifest.config.digest);
            blobs.extend(manifest.layers.iter().map(|layer| layer.digest));
            found.push((top.platform.clone(), *manifest));
        }
        // An index can list platforms whose images are not stored here.
        Ok(Document::Index(index)) => {
            for entry in index.manifests.iter().filter(|entry| content.contains(&entry.digest)) {
                found.extend(collect_manifests(content, entry, blobs)?);
            }
        }
        // The document is not an image, but for example an attestation. It is saved with each of its blobs
        // that is in the store.
        Err(_) => {
            let document: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
            let layers = document["layers"].as_array().into_iter().flatten().chain([&document["config"]]);
            let digests = layers.filter_map(|d| d["digest"].as_str()?.parse::<Digest>().ok());
            blobs.extend(digests.filter(|digest| content.contains(digest)));
        }
    }
    Ok(found)
}

fn build_blob_path(digest: &Digest) -> String {
    format!("blobs/{}/{}", digest.algorithm(), digest.hex())
}

fn add_file(archive: &mut tar::Builder<impl Write>, name: &str, bytes: &[u8]) -> Result<(), BundleError> {
    add_stream(archive, name, bytes.len() as u64, bytes)
}

fn add_stream(
    archive: &mut tar::Builder<impl Write>,
    name: &str,
    size: u64,
    source: impl Read,
) -> Result<(), BundleError> {
    // The fixed time and owner make the archive reproducible.
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o644);
    header.set_mtime(0);
    header.set_uid(0);
    header.set_gid(0);
    archive.append_data(&mut header, name, source).map_err(convert_write_error)
}

#[allow(clippy::needless_pass_by_value, reason = "used with map_err")]
fn convert_write_error(e: io::Error) -> BundleError {
    BundleError::Write(e.to_string())
}
