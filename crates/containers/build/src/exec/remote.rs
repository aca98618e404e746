//! Build caches in registries (`--cache-from` and `--cache-to`). A record is the stored result of one build
//! step. A cache has the form of an image: the config of its manifest is a list of records, and its layers
//! are the layers of the records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use wharf_image::formats::manifest::{Descriptor, Document, MAX_DOCUMENT_SIZE, Manifest, media_type};
use wharf_image::registry::BlobSource;
use wharf_image::{Credentials, Digest, ImageName, Images, Pins};

use super::cache::Record;
use crate::settings::CacheMode;

/// Media type of the list of records.
const RECORDS_MEDIA_TYPE: &str = "application/vnd.wharf.buildcache.v1+json";
/// Media type of the list of records in caches of BuildKit. It is the config of a manifest, or in caches of
/// older versions an entry of an index, next to the layers.
const BUILDKIT_MEDIA_TYPE: &str = "application/vnd.buildkit.cacheconfig.v0";
/// Reason why a cache of BuildKit is not imported.
const BUILDKIT_CACHE_MESSAGE: &str = "it is a cache of BuildKit, which computes the keys of steps in another way; \
                                      create a cache of this build with --cache-to";

/// Export of a build's cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheExport {
    /// Name of the cache image.
    pub name: ImageName,
    /// Exported steps.
    pub mode: CacheMode,
}

impl CacheMode {
    /// Returns the records to export: with `Min` only the steps whose layer is among `layers`, the layers of
    /// the final image, and otherwise all steps.
    pub(super) fn select(
        self,
        mut records: BTreeMap<Digest, Record>,
        layers: &[Descriptor],
    ) -> BTreeMap<Digest, Record> {
        if self == CacheMode::Min {
            let exported: BTreeSet<Digest> = layers.iter().map(|layer| layer.digest).collect();
            // A step that changed no files has no layer. It is kept too, because it needs no space.
            records
                .retain(|_, record| record.layer().is_none_or(|layer| exported.contains(&layer.blob.digest)));
        }
        records
    }
}

/// Records of caches in registries by cache key, with the image that contains them.
pub(super) type RemoteRecords = BTreeMap<Digest, (Record, ImageName)>;

/// Credentials by registry.
pub(super) type CredentialsByRegistry = BTreeMap<String, Credentials>;

/// Reads the records of a cache by cache key. `pins` protects the downloaded list from garbage collection.
pub(super) async fn read_cache(
    images: &Images,
    name: &ImageName,
    credentials_by_registry: &CredentialsByRegistry,
    pins: &Pins,
) -> Result<BTreeMap<Digest, Record>> {
    let credentials =
        images.registry().credentials_or_stored(credentials_by_registry.get(name.registry()), name).await;
    let credentials = credentials.as_ref();
    let fetched = images.registry().fetch_manifest(name, credentials).await?;
    let manifest = match fetched.document {
        Document::Manifest(manifest) => manifest,
        Document::Index(index) => {
            let is_cache = index.manifests.iter().any(|entry| entry.media_type == BUILDKIT_MEDIA_TYPE);
            let message =
                if is_cache { BUILDKIT_CACHE_MESSAGE } else { "it is an image index, not a build cache" };
            bail!(message);
        }
    };
    match manifest.config.media_type.as_str() {
        RECORDS_MEDIA_TYPE => {}
        BUILDKIT_MEDIA_TYPE => bail!(BUILDKIT_CACHE_MESSAGE),
        _ => bail!("it is an image, not a build cache"),
    }
    pins.add([manifest.config.digest]);
    images.fetch_blob(name, &manifest.config, credentials).await?;
    let content = images.content().clone();
    let digest = manifest.config.digest;
    let bytes = tokio::task::spawn_blocking(move || content.read(&digest, MAX_DOCUMENT_SIZE)).await??;
    serde_json::from_slice(&bytes).context("cannot parse the list of records")
}

/// Uploads records and their layers as `name`. `pins` protects the list of records from garbage collection.
pub(super) async fn write_cache(
    images: &Images,
    name: &ImageName,
    records: &BTreeMap<Digest, Record>,
    credentials_by_registry: &CredentialsByRegistry,
    pins: &Pins,
) -> Result<()> {
    let credentials =
        images.push_client().credentials_or_stored(credentials_by_registry.get(name.registry()), name).await;
    let credentials = credentials.as_ref();
    let list = serde_json::to_vec(records)?;
    if list.len() as u64 > MAX_DOCUMENT_SIZE {
        bail!("the list of records has {} bytes, at most {MAX_DOCUMENT_SIZE} are allowed", list.len());
    }
    let digest = Digest::of(&list);
    // The list is pinned before it is stored, because garbage collection may run at any time.
    pins.add([digest]);
    let content = images.content().clone();
    let bytes = list.clone();
    tokio::task::spawn_blocking(move || content.insert_as(&digest, &bytes)).await??;
    let config = Descriptor::new(RECORDS_MEDIA_TYPE, digest, list.len() as u64);
    let mut layers: BTreeMap<Digest, Descriptor> = BTreeMap::new();
    for record in records.values() {
        if let Some(layer) = record.layer() {
            layers.insert(layer.blob.digest, layer.blob);
        }
    }
    for blob in layers.values().chain([&config]) {
        let exists = images.push_client().blob_exists(name, &blob.digest, credentials).await;
        if exists? {
            continue;
        }
        let path = images.content().path(&blob.digest);
        let source = BlobSource { path, size: blob.size, digest: blob.digest };
        // `None`: each blob is sent in one request instead of chunks. The closure ignores the progress.
        images
            .push_client()
            .upload_blob(name, &source, credentials, /* chunk_size */ None, Arc::new(|_| {}))
            .await?;
    }
    let manifest = Manifest {
        schema_version: 2,
        media_type: Some(media_type::OCI_MANIFEST.to_owned()),
        config,
        layers: layers.into_values().collect(),
        annotations: BTreeMap::new(),
    };
    let bytes = serde_json::to_vec(&manifest)?;
    let descriptor = Descriptor::new(media_type::OCI_MANIFEST, Digest::of(&bytes), bytes.len() as u64);
    let pushed = images.push_client().push_manifest(name, &descriptor, bytes.into(), credentials).await;
    Ok(pushed.map(drop)?)
}
