//! Loads images from a tar archive. Every file of the archive is first stored as a blob in the content store,
//! which keeps blobs by their digests. Then the images are assembled from these blobs.
//!
//! Docker lists the images in `manifest.json`, and OCI tools in `index.json`. If an archive has both lists,
//! the OCI list is used.

use std::collections::{HashMap, HashSet};
use std::io::{Read, Seek, Write};

use serde::Deserialize;

use super::{BundleError, CONTAINERD_NAME, DOCKER_MANIFEST, INDEX, OCI_REF_NAME};
use crate::filesystem::fs_error::Context;
use crate::formats::archive::{ArchiveError, ArchiveReader, EntryKind};
use crate::formats::compression::{Format, decompress};
use crate::formats::config::ConfigFile;
use crate::formats::digest::{Digest, Hasher};
use crate::formats::gzip::GzipWriter;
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
/// Annotation of an entry that is about an image, such as a signature, and is no image itself.
const SUBJECT: &str = "io.containerd.manifest.subject";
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
    let uncompressed = decompress(source).map_err(|e| BundleError::BadArchive(e.to_string()))?;
    let files = ArchiveFiles::read(content, ArchiveReader::new(uncompressed), |_, _, _| Ok(None))?;
    assemble_images(&files)
}

/// Loads images like [`load`], but does not read the large blobs, which a registry may have already. This
/// fails unless the archive is uncompressed, and names these blobs by their digests, as the OCI layout does.
pub fn load_without_large_blobs(
    content: &ContentStore,
    source: impl Read + Seek,
) -> Result<Vec<LoadedImage>, BundleError> {
    let files = ArchiveFiles::read(content, ArchiveReader::new(source), |archive, path, size| {
        if size <= MAX_DOCUMENT_SIZE {
            return Ok(None);
        }
        let digest = parse_blob_path(path)
            .ok_or_else(|| BundleError::Missing(format!("the digest of {path:.200}")))?;
        archive.seek_past_data().map_err(|e| BundleError::BadArchive(e.to_string()))?;
        Ok(Some(digest))
    })?;
    assemble_images(&files)
}

/// Returns the images that the lists of an archive describe.
fn assemble_images(files: &ArchiveFiles<'_>) -> Result<Vec<LoadedImage>, BundleError> {
    let docker: Vec<DockerImage> = files.parse_json(DOCKER_MANIFEST)?.unwrap_or_default();
    let layout: Option<Layout> = files.parse_json(INDEX)?;
    let count = docker.len().max(layout.as_ref().map_or(0, |layout| layout.manifests.len()));
    if count > MAX_IMAGES {
        return Err(BundleError::BadArchive(format!("it has {count} images, the maximum is {MAX_IMAGES}")));
    }
    let loaded = match layout {
        Some(layout) if !layout.manifests.is_empty() => load_oci_images(files, &layout, &docker)?,
        _ => docker.iter().map(|image| load_docker_image(files, image)).collect::<Result<_, _>>()?,
    };
    if loaded.is_empty() { Err(BundleError::NoImages) } else { Ok(loaded) }
}

/// Returns the images that `index.json` lists. `docker` is the list in `manifest.json`, which only supplies
/// missing names.
fn load_oci_images(
    files: &ArchiveFiles<'_>,
    layout: &Layout,
    docker: &[DockerImage],
) -> Result<Vec<LoadedImage>, BundleError> {
    let mut loaded: Vec<LoadedImage> = Vec::new();
    let images =
        Vec::from_iter(layout.manifests.iter().filter(|entry| !entry.annotations.contains_key(SUBJECT)));
    for &entry in &images {
        let Some(top) = files.find_complete(entry) else {
            return Err(BundleError::Missing(format!("all parts of image {}", entry.digest)));
        };
        let mut names: Vec<ImageName> = find_annotated_name(entry).into_iter().collect();
        // The names of a single image may be only in Docker's list.
        if names.is_empty() && images.len() == 1 && docker.len() == 1 {
            names = docker[0].parse_names();
        }
        // An image with several names has one entry for each name.
        match loaded.iter_mut().find(|existing| existing.top.digest == top.digest) {
            Some(existing) => existing.names.extend(names),
            None => loaded.push(LoadedImage { names, top }),
        }
    }
    Ok(loaded)
}

/// Returns the image name in the annotations of an entry of `index.json`. Containerd's annotation has
/// priority.
fn find_annotated_name(entry: &Descriptor) -> Option<ImageName> {
    [CONTAINERD_NAME, OCI_REF_NAME]
        .iter()
        .filter_map(|key| entry.annotations.get(*key))
        // An annotation can contain a bare tag, such as `latest`, which is not a complete name.
        .filter(|name| name.contains([':', '/']))
        .find_map(|name| name.parse().ok())
}

/// Returns an image that `manifest.json` lists. Docker's format has no OCI manifest for it, so one is created
/// and stored.
fn load_docker_image(files: &ArchiveFiles<'_>, image: &DockerImage) -> Result<LoadedImage, BundleError> {
    if image.layers.len() > MAX_LAYERS {
        return Err(BundleError::BadArchive(format!(
            "an image has {} layers, the maximum is {MAX_LAYERS}",
            image.layers.len()
        )));
    }
    let config = files.find(&image.config)?;
    let config_bytes = files.content.read(&config.digest, MAX_DOCUMENT_SIZE)?;
    // The configuration is parsed only to validate it.
    ConfigFile::parse_for_manifest(&config_bytes, image.layers.len())
        .map_err(|e| BundleError::BadArchive(e.to_string()))?;
    let layers = image.layers.iter().map(|layer| files.prepare_layer(layer)).collect::<Result<_, _>>()?;
    let manifest = Manifest::new(Descriptor::new(media_type::OCI_CONFIG, config.digest, config.size), layers);
    let manifest_bytes = serde_json::to_vec(&manifest).map_err(|e| BundleError::Write(e.to_string()))?;
    let digest = files.content.insert(&manifest_bytes)?;
    let top = Descriptor::new(media_type::OCI_MANIFEST, digest, manifest_bytes.len() as u64);
    Ok(LoadedImage { names: image.parse_names(), top })
}

impl DockerImage {
    fn parse_names(&self) -> Vec<ImageName> {
        self.repo_tags.iter().flatten().filter_map(|name| name.parse().ok()).collect()
    }
}

/// Blob with the content of one file of the archive.
#[derive(Clone, Copy)]
struct StoredFile {
    digest: Digest,
    size: u64,
}

/// Files of an archive, stored as blobs, and links between them.
struct ArchiveFiles<'a> {
    content: &'a ContentStore,
    /// Regular files, by their normalized paths.
    files: HashMap<String, StoredFile>,
    /// Target paths of symbolic and hard links, by the paths of the links.
    links: HashMap<String, String>,
    /// Blobs that the archive contains, but that were not read.
    skipped: HashSet<Digest>,
}

impl<'a> ArchiveFiles<'a> {
    /// Reads the archive, stores each regular file as a blob, and records the links. `skip` gets the path and
    /// the size of each regular file. If it returns a digest, the file is not stored.
    fn read<R: Read>(
        content: &'a ContentStore,
        mut archive: ArchiveReader<R>,
        mut skip: impl FnMut(&mut ArchiveReader<R>, &str, u64) -> Result<Option<Digest>, BundleError>,
    ) -> Result<Self, BundleError> {
        let archive_error = |e: ArchiveError| BundleError::BadArchive(e.to_string());
        let mut found =
            ArchiveFiles { content, files: HashMap::new(), links: HashMap::new(), skipped: HashSet::new() };
        let mut buffer = vec![0; BUFFER_SIZE];
        while let Some(entry) = archive.next_entry().map_err(archive_error)? {
            if found.files.len() + found.links.len() + found.skipped.len() >= MAX_FILES {
                return Err(BundleError::BadArchive(format!("more than {MAX_FILES} files")));
            }
            let Some(path) = normalize_path("", &String::from_utf8_lossy(&entry.path)) else { continue };
            let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
            let link = String::from_utf8_lossy(&entry.link);
            match entry.kind {
                EntryKind::File => {
                    if let Some(digest) = skip(&mut archive, &path, entry.size)? {
                        found.skipped.insert(digest);
                        continue;
                    }
                    let mut writer = content.writer(choose_hasher(&path))?;
                    let mut written = 0;
                    let copied = archive.copy_data(&entry.segments, &mut buffer, |offset, bytes| {
                        // A gap between two pieces is a hole in a sparse file.
                        if offset != written {
                            return Err(std::io::Error::other(
                                "sparse files are not supported in archives of images",
                            ));
                        }
                        written += bytes.len() as u64;
                        writer.write_all(bytes)
                    });
                    // The outer error comes from reading the archive, and the inner one from the closure.
                    copied.map_err(archive_error)?.context("write", content.root())?;
                    // There is no expected digest or size to verify.
                    let (digest, size) = writer.commit(/* expected */ None, /* size */ None)?;
                    found.files.insert(path, StoredFile { digest, size });
                }
                EntryKind::Symlink | EntryKind::HardLink => {
                    // The target of a symbolic link is relative to the link's directory, and the target of a
                    // hard link to the root of the archive.
                    let base = if matches!(entry.kind, EntryKind::Symlink) { directory } else { "" };
                    if let Some(target) = normalize_path(base, &link) {
                        found.links.insert(path, target);
                    }
                }
                _ => {}
            }
        }
        Ok(found)
    }

    /// Returns the blob of a file, following links.
    fn find(&self, name: &str) -> Result<StoredFile, BundleError> {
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

    /// Parses a JSON file of the archive. Returns `None` if there is no such file.
    fn parse_json<T: for<'de> Deserialize<'de>>(&self, name: &str) -> Result<Option<T>, BundleError> {
        let Ok(file) = self.find(name) else { return Ok(None) };
        let bytes = self.content.read(&file.digest, MAX_DOCUMENT_SIZE)?;
        let parsed = serde_json::from_slice(&bytes);
        parsed.map(Some).map_err(|e| BundleError::BadArchive(format!("{name}: {e}")))
    }

    /// Returns `entry` if all its blobs are in the store. An archive can contain an index without the images
    /// of all its platforms. In that case, returns the entry for this machine's platform, if that image is
    /// complete.
    fn find_complete(&self, entry: &Descriptor) -> Option<Descriptor> {
        let accept_if_complete = |candidate: &Descriptor, _: &Document| {
            // Platform and annotations describe the entry in this archive, not the image, so they are
            // dropped.
            self.is_complete(candidate).then(|| Descriptor {
                platform: None,
                annotations: Default::default(),
                ..candidate.clone()
            })
        };
        // The search offers `entry` itself first, and then the entries in it that match the platform.
        search_content_store(self.content, entry, &Platform::host(), accept_if_complete).ok()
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
            let parse_digest =
                |descriptor: &serde_json::Value| descriptor["digest"].as_str()?.parse::<Digest>().ok();
            // An index refers to further documents.
            for manifest in list("manifests") {
                let Some(manifest_digest) = parse_digest(manifest) else { return false };
                remaining.push(manifest_digest);
            }
            // A manifest refers to layers and a configuration. The filter skips the `config` that an index
            // lacks.
            let blobs = list("layers").chain([&document["config"]]).filter(|blob| blob["digest"].is_string());
            for blob in blobs {
                let Some(blob_digest) = parse_digest(blob) else { return false };
                if !self.content.contains(&blob_digest) && !self.skipped.contains(&blob_digest) {
                    return false;
                }
            }
        }
        true
    }

    /// Returns the descriptor for the layer in the file `name`. Registries accept only gzip and zstd, so a
    /// layer in another format is compressed with gzip into a new blob. That is the usual case for Docker's
    /// archives, whose layers are uncompressed, and it reduces them to about a third.
    fn prepare_layer(&self, name: &str) -> Result<Descriptor, BundleError> {
        let StoredFile { digest, size } = self.find(name)?;
        let mut file = self.content.open_blob(&digest)?;
        let media_type = match Format::detect_file(&mut file).context("read", &self.content.path(&digest))? {
            Format::Gzip => media_type::OCI_LAYER_GZIP,
            Format::Zstd => media_type::OCI_LAYER_ZSTD,
            Format::Uncompressed | Format::Xz | Format::Bzip2 => {
                let path = self.content.path(&digest);
                let mut uncompressed = decompress(file).context("read", &path)?;
                let writer = self.content.writer(Hasher::sha256())?;
                let mut gzip = GzipWriter::start(writer).context("write", self.content.root())?;
                let written = std::io::copy(&mut uncompressed, &mut gzip).and_then(|_| gzip.finish());
                let writer = written.context("write", self.content.root())?;
                let (digest, size) = writer.commit(/* expected */ None, /* size */ None)?;
                return Ok(Descriptor::new(media_type::OCI_LAYER_GZIP, digest, size));
            }
        };
        Ok(Descriptor::new(media_type, digest, size))
    }
}

/// Returns a hasher for the algorithm in a blob's path, such as SHA-512 for `blobs/sha512/HEX`, because the
/// manifests refer to the blob by that digest. Other files get SHA-256.
fn choose_hasher(path: &str) -> Hasher {
    parse_blob_path(path).map_or_else(Hasher::sha256, |digest| digest.hasher())
}

/// Returns the digest in a path such as `blobs/sha256/HEX`.
fn parse_blob_path(path: &str) -> Option<Digest> {
    path.strip_prefix("blobs/")?.replacen('/', ":", 1).parse().ok()
}

/// Resolves a path in the archive relative to `directory`: `a/b` and `../c` give `a/c`. Returns `None` if the
/// result is empty or outside the archive.
fn normalize_path(directory: &str, path: &str) -> Option<String> {
    let mut parts: Vec<&str> = Vec::new();
    let start = if path.starts_with('/') { "" } else { directory };
    for part in start.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            part => parts.push(part),
        }
    }
    (!parts.is_empty()).then(|| parts.join("/"))
}

#[cfg(test)]
mod tests {
    use std::io::{self, Cursor, SeekFrom};

    use super::*;

    /// File that counts the bytes that are read.
    struct CountingFile {
        data: Cursor<Vec<u8>>,
        read: usize,
    }

    impl Read for CountingFile {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.data.read(buffer).inspect(|count| self.read += count)
        }
    }

    impl Seek for CountingFile {
        fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
            self.data.seek(position)
        }
    }

    #[test]
    fn images_are_listed_without_reading_large_blobs() {
        let describe = |kind: &str, blob: &[u8]| Descriptor::new(kind, Digest::of(blob), blob.len() as u64);
        let layer = vec![7; MAX_DOCUMENT_SIZE as usize + 1];
        let config = serde_json::json!({
            "architecture": "amd64",
            "os": "linux",
            "rootfs": {"type": "layers", "diff_ids": [Digest::of(&layer)]},
        });
        let config = serde_json::to_vec(&config).unwrap();
        let layers = vec![describe(media_type::OCI_LAYER_GZIP, &layer)];
        let manifest =
            serde_json::to_vec(&Manifest::new(describe(media_type::OCI_CONFIG, &config), layers)).unwrap();
        let top = describe(media_type::OCI_MANIFEST, &manifest);
        let index = serde_json::to_vec(&serde_json::json!({"manifests": [&top]})).unwrap();
        let blobs = [&layer, &config, &manifest]
            .map(|blob| (format!("blobs/sha256/{}", Digest::of(blob).hex()), blob));
        let mut builder = tar::Builder::new(Vec::new());
        for (path, data) in blobs.into_iter().chain([(INDEX.to_owned(), &index)]) {
            let mut header = tar::Header::new_gnu();
            header.set_size(data.len() as u64);
            builder.append_data(&mut header, path, data.as_slice()).unwrap();
        }
        let mut file = CountingFile { data: Cursor::new(builder.into_inner().unwrap()), read: 0 };

        let directory = tempfile::tempdir().unwrap();
        let content = ContentStore::open(directory.path()).unwrap();
        let listed = load_without_large_blobs(&content, &mut file).unwrap();
        assert_eq!(listed, [LoadedImage { names: Vec::new(), top }]);
        assert!(
            file.read < 10_000 && !content.contains(&Digest::of(&layer)),
            "{} bytes were read",
            file.read
        );
        file.rewind().unwrap();
        assert_eq!(load(&content, &mut file).unwrap(), listed);
        assert!(content.contains(&Digest::of(&layer)));
    }
}
