//! Loads images from an archive, as for `docker load`, and unpacks them so that they can be run.

use std::fs;
use std::io::{self, Read};
use std::sync::Arc;

use crate::bundle::{self, BundleError, LoadedImage};
use crate::distribution::progress::Listeners;
use crate::filesystem::fs_error::Context;
use crate::formats::config::ConfigFile;
use crate::formats::digest::Digest;
use crate::formats::manifest::{Descriptor, Document, MAX_DOCUMENT_SIZE, Manifest, search_content_store};
use crate::formats::platform::Platform;
use crate::formats::reference::ImageName;
use crate::images::{Images, ImagesError, SharedStores};
use crate::rootfs::layers::LayerError;
use crate::storage::content::{ContentError, ContentStore};
use crate::storage::local::{build_placeholder_name, is_unnamed};
use crate::storage::pins::PinGuard;
use crate::storage::store::ImageRecord;

impl Images {
    /// Loads the images of an archive, as `docker save` and OCI tools write it. Of an image for several
    /// platforms, loads the one that suits this machine best. Each image is stored under a generated name,
    /// and is returned with the names that it has in the archive. The caller decides whether to assign these.
    ///
    /// # Errors
    /// If the archive is invalid, or an image cannot be unpacked.
    pub async fn load(
        &self,
        source: impl Read + Send + 'static,
    ) -> Result<Vec<(Arc<ImageRecord>, Vec<ImageName>)>, LayerError> {
        let images = self.clone();
        let extraction = tokio::task::spawn_blocking(move || {
            let directory = images.create_temporary_directory()?;
            // The files of the archive go into a temporary content store. In this machine's store, garbage
            // collection would delete them, because no image refers to them yet.
            let archive = ContentStore::open(directory.path())?;
            let loaded = bundle::load(&archive, source)?;
            let mut pinned = images.inner.pins.new_guard();
            let mut extracted = Vec::with_capacity(loaded.len());
            for image in loaded {
                extracted.push(extract_image(&images.inner, &archive, image, &mut pinned)?);
            }
            Ok::<_, LayerError>((extracted, Arc::new(pinned)))
        });
        let (extracted, pinned) = extraction.await.unwrap_or(Err(ImagesError::Stopped.into()))?;
        let mut stored = Vec::with_capacity(extracted.len());
        for ExtractedImage { record, diff_ids, names } in extracted {
            for (index, (layer, diff_id)) in record.layers.iter().zip(&diff_ids).enumerate() {
                // The chain IDs identify this layer and the layers below it, over which it is unpacked.
                let chain_ids = &record.chain_ids[..=index];
                self.unpack(layer, *diff_id, chain_ids, pinned.clone(), &Listeners::default())
                    .await
                    .map_err(LayerError::from)?;
            }
            let record = self.with_stores(move |inner| Ok(inner.records.insert(record)?)).await?;
            stored.push((record, names));
        }
        // The records protect the content from now on.
        drop(pinned);
        self.sync_in_background();
        Ok(stored)
    }
}

/// Image of an archive whose blobs are in the store of this machine. Its layers are not unpacked yet.
struct ExtractedImage {
    /// Record to store when the layers are unpacked.
    record: ImageRecord,
    /// Digests of the uncompressed layers.
    diff_ids: Vec<Digest>,
    /// Names in the archive.
    names: Vec<ImageName>,
}

/// Adds the blobs of an image to the store of this machine. `pinned` protects them from garbage collection.
fn extract_image(
    inner: &SharedStores,
    archive: &ContentStore,
    image: LoadedImage,
    pinned: &mut PinGuard,
) -> Result<ExtractedImage, LayerError> {
    let (descriptor, manifest) = find_manifest(archive, &image.top)?;
    let config = archive.read(&manifest.config.digest, MAX_DOCUMENT_SIZE)?;
    let config = ConfigFile::parse_for_manifest(&config, manifest.layers.len())
        .map_err(|error| BundleError::BadArchive(error.to_string()))?;
    let diff_ids = config.rootfs.diff_ids.clone();
    let name = build_placeholder_name(descriptor.digest);
    // `Images::load` stores this record only after it has unpacked the layers.
    let record = ImageRecord { unpacked: true, ..ImageRecord::new(name, descriptor, manifest, config) };
    pinned.add(record.blobs().chain(record.chain_ids.iter().copied()));
    for digest in record.blobs() {
        extract_blob(inner, archive, &digest)?;
    }
    // Drop the generated names under which untagged images are saved.
    let names = image.names.into_iter().filter(|name| !is_unnamed(name)).collect();
    Ok(ExtractedImage { record, diff_ids, names })
}

/// Returns the manifest for this machine's platform, or if there is none, for any other platform.
fn find_manifest(archive: &ContentStore, top: &Descriptor) -> Result<(Descriptor, Manifest), LayerError> {
    let other_platforms = match search_manifest(archive, top, &Platform::host()) {
        Ok(found) => return Ok(found),
        Err(other_platforms) => other_platforms,
    };
    let mut found =
        other_platforms.iter().filter_map(|platform| search_manifest(archive, top, platform).ok());
    let missing = || BundleError::Missing(format!("an image for any platform in {}", top.digest));
    Ok(found.next().ok_or_else(missing)?)
}

/// Returns the image for a platform if the archive has all its layers, or else the platforms in the archive's
/// indexes.
fn search_manifest(
    archive: &ContentStore,
    top: &Descriptor,
    platform: &Platform,
) -> Result<(Descriptor, Manifest), Vec<Platform>> {
    search_content_store(archive, top, platform, |entry, document| match document {
        Document::Manifest(manifest)
            if manifest.layers.iter().all(|layer| archive.contains(&layer.digest)) =>
        {
            Some((Descriptor::new(&entry.media_type, entry.digest, entry.size), Manifest::clone(manifest)))
        }
        _ => None,
    })
}

/// Adds a blob of the archive to the store of this machine, as a hard link instead of a copy.
fn extract_blob(inner: &SharedStores, archive: &ContentStore, digest: &Digest) -> Result<(), ContentError> {
    if inner.content.contains(digest) {
        return Ok(());
    }
    // The blob is not synced yet. With this mark, it is verified after a power failure.
    inner.content.mark_unsynced(digest)?;
    let path = inner.content.path(digest);
    match fs::hard_link(archive.path(digest), &path) {
        // The same blob was stored in the meantime.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        linked => Ok(linked.context("write", &path)?),
    }
}
