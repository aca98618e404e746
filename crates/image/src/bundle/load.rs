//! Loads images from an archive. All files are first stored as blobs; then the images are assembled from
//! them. Docker lists the images in `manifest.json`, and OCI tools in `index.json`. An archive can have both
//! lists.

use std::collections::{HashMap, HashSet};
use std::io::{Read, Write};

use serde::Deserialize;

use super::{BundleError, CONTAINERD_NAME, DOCKER_MANIFEST, INDEX, OCI_REF_NAME};
use crate::filesystem::fs_error::Context;
use crate::formats::archive::{ArchiveError, ArchiveReader, EntryKind};
use crate::formats::compression::{Format, create_gzip_encoder, decompress};
use crate::formats::config::ConfigFile;
use crate::formats::digest::{Digest, Hasher};
use crate::formats::manifest::{
    Descriptor, Document, MAX_DOCUMENT_SIZE, MAX_LAYERS, Manifest, media_type, null_as_default,
    search_content_store,
};
use crate::formats::platform::Platform;
use crate::formats::reference::ImageName;
use crate::storage::content::ContentStore;

/// Maximum number of files in an archive of images.
const MAX_FILES: usize = 20_000;
/// Maximum number of images in one archive.
const MAX_IMAGES: usize = 256;
/// Maximum number of links that are followed to find a file.
const MAX_LINKS: usize = 8;
const BUFFER_SIZE: usize = 128 * 1024;

/// Image loaded from an archive into the content store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedImage {
    /// Names of the image in the archive, possibly none.
    pub names: Vec<ImageName>,
    /// Manifest, or the index that refers to several manifests.
    pub top: Descriptor,
}

/// Content of the file `index.json`.
#[derive(Deserialize)]
struct Layout {
    #[serde(default, deserialize_with = "null_as_default")]
    manifests: Vec<Descriptor>,
}

/// Image in the file `manifest.json`. The config and the layers are names of files in the archive.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    repo_tags: Option<Vec<String>>,
    #[serde(default, deserialize_with = "null_as_default")]
    layers: Vec<String>,
}

/// Loads images from an archive, which can be compressed, into `content`. Blocks until the archive is read.
pub fn load(content: &ContentStore, source: impl Read + Send) -> Result<Vec<LoadedImage>, BundleError> {
    let files = ArchiveFiles::read(content, source)?;
    let docker: Vec<DockerImage> = files.parse_json(DOCKER_MANIFEST)?.unwrap_or_default();
    let layout: Option<Layout> = files.parse_json(INDEX)?;
    let count = docker.len().max(layout.as_ref().map_or(0, |layout| layout.manifests.len()));
    if count > MAX_IMAGES {
        return Err(BundleError::BadArchive(format!("it has {count} images, the maximum is {MAX_IMAGES}")));
    }
    let loaded = match layout {
        Some(layout) if !layout.manifests.is_empty() => load_oci_images(&files, &layout, &docker)?,
        _ => docker.iter().map(|image| load_docker_image(&files, image)).collect::<Result<_, _>>()?,
    };
    if loaded.is_empty() { Err(BundleError::NoImages) } else { Ok(loaded) }
}

fn load_oci_images(
    files: &ArchiveFiles<'_>,
    layout: &Layout,
    docker: &[DockerImage],
) -> Result<Vec<LoadedImage>, BundleError> {
    let mut loaded: Vec<LoadedImage> = Vec::new();
    for entry in &layout.manifests {
        let Some(top) = files.find_complete(entry) else {
            return Err(BundleError::Missing(format!("all parts of image {}", entry.digest)));
        };
        // Containerd's annotation has priority.
        let mut names: Vec<ImageName> = [CONTAINERD_NAME, OCI_REF_NAME]
            .iter()
            .filter_map(|key| entry.annotations.get(*key))
            // An annotation can contain only a tag, which is not a complete name.
            .filter(|name| name.contains([':', '/']))
            .filter_map(|name| name.parse().ok())
            .take(1)
            .collect();
        // The names of a single image may be only in Docker's list.
        if names.is_empty() && layout.manifests.len() == 1 && docker.len() == 1 {
            names = docker[0].parse_names();
        }
        match loaded.iter_mut().find(|existing| existing.top.digest == top.digest) {
            Some(existing) => existing.names.extend(names),
            None => loaded.push(LoadedImage { names, top }),
        }
    }
    Ok(loaded)
}

fn load_docker_image(files: &ArchiveFiles<'_>, image: &DockerImage) -> Result<LoadedImage, BundleError> {
    if image.layers.len() > MAX_LAYERS {
        return Err(BundleError::BadArchive(format!(
            "an image has {} layers, the maximum is {MAX_LAYERS}",
            image.layers.len()
        )));
    }
    let (config, size) = files.find(&image.config)?;
    let bytes = files.content.read(&config, MAX_DOCUMENT_SIZE)?;
    ConfigFile::parse_for_manifest(&bytes, image.layers.len())
        .map_err(|e| BundleError::BadArchive(e.to_string()))?;
    let layers = image.layers.iter().map(|layer| files.describe_layer(layer)).collect::<Result<_, _>>()?;
    let manifest = Manifest::new(Descriptor::new(media_type::OCI_CONFIG, config, size), layers);
    let bytes = serde_json::to_vec(&manifest).map_err(|e| BundleError::Write(e.to_string()))?;
    let digest = files.content.insert(&bytes)?;
    let top = Descriptor::new(media_type::OCI_MANIFEST, digest, bytes.len() as u64);
    Ok(LoadedImage { names: image.parse_names(), top })
}

impl DockerImage {
    fn parse_names(&self) -> Vec<ImageName> {
        self.repo_tags.iter().flatten().filter_map(|name| name.parse().ok()).collect()
    }
}

/// Files of an archive, stored as blobs, and links between them.
struct ArchiveFiles<'a> {
    content: &'a ContentStore,
    files: HashMap<String, (Digest, u64)>,
    links: HashMap<String, String>,
}

impl<'a> ArchiveFiles<'a> {
    fn read(content: &'a ContentStore, source: impl Read + Send) -> Result<Self, BundleError> {
        let archive_error = |e: ArchiveError| BundleError::BadArchive(e.to_string());
        let uncompressed = decompress(source).map_err(|e| archive_error(ArchiveError::Read(e)))?;
        let mut archive = ArchiveReader::new(uncompressed);
        let mut found = ArchiveFiles { content, files: HashMap::new(), links: HashMap::new() };
        let mut buffer = vec![0; BUFFER_SIZE];
        while let Some(entry) = archive.next_entry().map_err(archive_error)? {
            if found.files.len() + found.links.len() >= MAX_FILES {
                return Err(BundleError::BadArchive(format!("more than {MAX_FILES} files")));
            }
            let Some(path) = normalize_path("", &String::from_utf8_lossy(&entry.path)) else { continue };
            let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
            let link = String::from_utf8_lossy(&entry.link);
            // Targets of symbolic links are relative to their directory, and targets of hard links to the
            // archive.
            match entry.kind {
                EntryKind::File => {
                    let mut writer = content.writer(choose_hasher(&path))?;
                    let mut end = 0;
                    let copied = archive.copy_data(&entry.segments, &mut buffer, |offset, bytes| {
                        if offset != end {
                            return Err(std::io::Error::other(
                                "sparse files are not supported in archives of images",
                            ));
                        }
                        end += bytes.len() as u64;
                        writer.write_all(bytes)
                    });
                    copied.map_err(archive_error)?.context("write", content.root())?;
                    // `None`: the archive states neither the digest nor the size of the blob.
                    found.files.insert(path, writer.commit(None, None)?);
                }
                EntryKind::Symlink => {
                    found.links.extend(normalize_path(directory, &link).map(|to| (path, to)));
                }
                EntryKind::HardLink => found.links.extend(normalize_path("", &link).map(|to| (path, to))),
                _ => {}
            }
        }
        Ok(found)
    }

    /// Returns the blob of a file, following links.
    fn find(&self, name: &str) -> Result<(Digest, u64), BundleError> {
        let missing = || BundleError::Missing(format!("the file {name:.200}"));
        let mut path = normalize_path("", name).ok_or_else(missing)?;
        for _ in 0..MAX_LINKS {
            if let Some(found) = self.files.get(&path) {
                return Ok(*found);
            }
            path.clone_from(self.links.get(&path).ok_or_else(missing)?);
        }
        Err(missing())
    }

    fn parse_json<T: for<'de> Deserialize<'de>>(&self, name: &str) -> Result<Option<T>, BundleError> {
        let Ok((digest, _)) = self.find(name) else { return Ok(None) };
        let bytes = self.content.read(&digest, MAX_DOCUMENT_SIZE)?;
        let parsed = serde_json::from_slice(&bytes);
        parsed.map(Some).map_err(|e| BundleError::BadArchive(format!("{name}: {e}")))
    }

    /// Returns the entry if all its blobs are in the store. For an incomplete index, returns the image for
    /// this machine's platform if this image is complete.
    fn find_complete(&self, entry: &Descriptor) -> Option<Descriptor> {
        let find = |entry: &Descriptor, _: &Document| {
            // Platform and annotations describe the entry in this archive, not the image.
            self.is_complete(entry).then(|| Descriptor {
                platform: None,
                annotations: Default::default(),
                ..entry.clone()
            })
        };
        search_content_store(self.content, entry, &Platform::host(), find).ok()
    }

    /// Returns whether all blobs of a manifest, or of all manifests in an index, are present. A manifest may
    /// describe something other than an image, such as an attestation.
    fn is_complete(&self, entry: &Descriptor) -> bool {
        let mut remaining = vec![entry.digest];
        let mut seen = HashSet::new();
        while let Some(digest) = remaining.pop() {
            if !seen.insert(digest) {
                continue;
            }
            let Ok(bytes) = self.content.read(&digest, MAX_DOCUMENT_SIZE) else { return false };
            let Ok(document) = serde_json::from_slice::<serde_json::Value>(&bytes) else { return false };
            // The document is read as plain JSON, because it need not be a valid image manifest.
            let list = |key: &str| document[key].as_array().into_iter().flatten();
            let parse =
                |descriptor: &serde_json::Value| descriptor["digest"].as_str()?.parse::<Digest>().ok();
            let blobs = list("layers").chain([&document["config"]]).filter(|d| d["digest"].is_string());
            let Some(manifests) = list("manifests").map(parse).collect::<Option<Vec<_>>>() else {
                return false;
            };
            let is_stored =
                |digest: Option<Digest>| digest.is_some_and(|digest| self.content.contains(&digest));
            if !blobs.map(parse).all(is_stored) {
                return false;
            }
            remaining.extend(manifests);
        }
        true
    }

    /// Returns the descriptor of a layer's blob. Docker's archives contain uncompressed layers. They are
    /// compressed here, which reduces them to about a third. Layers in registries can only have the formats
    /// gzip and zstd.
    fn describe_layer(&self, name: &str) -> Result<Descriptor, BundleError> {
        let (digest, size) = self.find(name)?;
        let mut file = self.content.open_blob(&digest)?;
        let media_type = match Format::detect_file(&mut file).context("read", &self.content.path(&digest))? {
            Format::Gzip => media_type::OCI_LAYER_GZIP,
            Format::Zstd => media_type::OCI_LAYER_ZSTD,
            Format::Uncompressed | Format::Xz | Format::Bzip2 => {
                let path = self.content.path(&digest);
                let mut uncompressed = decompress(file).context("read", &path)?;
                let writer = self.content.writer(Hasher::sha256())?;
                let mut gzip = create_gzip_encoder(writer);
                let written = std::io::copy(&mut uncompressed, &mut gzip).and_then(|_| gzip.finish());
                let writer = written.context("write", self.content.root())?;
                let (digest, size) = writer.commit(None, None)?;
                return Ok(Descriptor::new(media_type::OCI_LAYER_GZIP, digest, size));
            }
        };
        Ok(Descriptor::new(media_type, digest, size))
    }
}

/// Returns a hasher for the algorithm in a blob's path, since the blob is looked up by that digest later.
fn choose_hasher(path: &str) -> Hasher {
    let digest = path.strip_prefix("blobs/").map(|rest| rest.replacen('/', ":", 1).parse::<Digest>());
    match digest {
        Some(Ok(digest)) => digest.hasher(),
        _ => Hasher::sha256(),
    }
}

/// Resolves a path in the archive relative to `directory`. Returns `None` if it is empty or outside the
/// archive.
fn normalize_path(directory: &str, path: &str) -> Option<String> {
    let mut parts: Vec<&str> = Vec::new();
    let start = if path.starts_with('/') { "" } else { directory };
    for part in start.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            part => parts.push(part),
        }
    }
    (!parts.is_empty()).then(|| parts.join("/"))
}
