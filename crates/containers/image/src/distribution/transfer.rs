//! Copies complete images, with all platforms, attestations and signatures, between registries, and between
//! registries and a content store. All bytes are preserved, so digests and signatures remain valid.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use serde::Deserialize;
use thiserror::Error;
use wharf_files::run_blocking;

use crate::distribution::progress::{LayerPhase, Listeners, Progress, ProgressEvent};
use crate::formats::digest::Digest;
use crate::formats::manifest::{
    Descriptor, ImageSearch, MAX_DOCUMENT_SIZE, MAX_LAYERS, ManifestError, null_as_default,
};
use crate::formats::platform::Platform;
use crate::formats::reference::ImageName;
use crate::registry::{BlobSource, Credentials, FetchError, RegistryClient, RegistryError};
use crate::storage::content::{ContentError, ContentStore};

/// Maximum number of blobs that are transferred in parallel.
const MAX_PARALLEL_BLOBS: usize = 4;
/// Maximum number of manifests in an index and in its nested indexes.
const MAX_MANIFESTS: usize = 256;

/// Errors while transferring an image.
#[derive(Debug, Clone, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum TransferError {
    /// A registry returned an error or is unreachable.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// The local content store failed.
    #[error(transparent)]
    Content(#[from] ContentError),
    /// The manifest is invalid.
    #[error("image {name}: {cause}")]
    BadManifest { name: String, cause: ManifestError },
    /// The image does not support the platform.
    #[error("image {name} does not support {wanted}")]
    WrongPlatform { name: String, wanted: Platform },
    /// A worker thread exited early.
    #[error("the transfer was interrupted")]
    Stopped,
}

impl From<wharf_files::Interrupted> for TransferError {
    fn from(_: wharf_files::Interrupted) -> Self {
        TransferError::Stopped
    }
}

impl From<FetchError> for TransferError {
    fn from(e: FetchError) -> Self {
        match e {
            FetchError::Registry(e) => e.into(),
            FetchError::Content(e) => e.into(),
        }
    }
}

/// Source or destination of a transfer: an image in a registry, with credentials.
#[derive(Debug, Clone, Copy)]
pub struct RegistryImage<'a> {
    /// Name of the image.
    pub name: &'a ImageName,
    /// Credentials for the registry; anonymous access if absent.
    pub credentials: Option<&'a Credentials>,
}

/// Manifest or index with its original bytes.
#[derive(Debug, Clone)]
pub struct RawManifest {
    /// Media type, digest and size.
    pub descriptor: Descriptor,
    /// Received bytes.
    pub bytes: Bytes,
}

/// Descriptors that a manifest or index refers to. Media types are not checked, so that attestations and
/// signatures are copied like images.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct References {
    config: Option<Descriptor>,
    #[serde(deserialize_with = "null_as_default")]
    layers: Vec<Descriptor>,
    #[serde(deserialize_with = "null_as_default")]
    manifests: Vec<Descriptor>,
}

/// Item on the stack of the post-order traversal in `collect_manifests`.
enum Step {
    /// Read this manifest, unless it was seen before, and schedule its children.
    Read(Descriptor),
    /// Add this manifest to the result. Its children were above it on the stack, so they are done.
    Add(RawManifest),
}

/// Pushes the steps for a manifest that was read. The stack returns them in reverse order: first the children
/// (the entries of an index) in their own order, and then the manifest itself. `name` is only used in errors.
fn schedule_manifest(
    steps: &mut Vec<Step>,
    manifest: RawManifest,
    name: &ImageName,
) -> Result<(), TransferError> {
    let children = manifest.references(name)?.manifests;
    steps.push(Step::Add(manifest));
    steps.extend(children.into_iter().rev().map(Step::Read));
    Ok(())
}

impl RawManifest {
    fn references(&self, name: &ImageName) -> Result<References, TransferError> {
        let manifest_error = |cause| TransferError::BadManifest { name: name.familiar(), cause };
        let references: References = serde_json::from_slice(&self.bytes)
            .map_err(|e| manifest_error(ManifestError::Malformed(e.to_string())))?;
        if references.layers.len() > MAX_LAYERS {
            return Err(manifest_error(ManifestError::TooManyLayers(references.layers.len())));
        }
        if references.manifests.len() > MAX_MANIFESTS {
            return Err(manifest_error(ManifestError::TooManyEntries(references.manifests.len())));
        }
        Ok(references)
    }
}

/// Copies images between registries, using a content store for temporary data.
#[derive(Clone)]
pub struct Transfer {
    client: RegistryClient,
    content: ContentStore,
    listeners: Listeners,
}

impl Transfer {
    /// Creates a transfer. Uses `client` for all registries, and `content` for temporary copies of blobs and
    /// manifests.
    pub fn new(client: RegistryClient, content: ContentStore, progress: Option<Arc<dyn Progress>>) -> Self {
        let listeners = Listeners::default();
        if let Some(listener) = progress {
            listeners.add(listener);
        }
        Transfer { client, content, listeners }
    }

    /// Copies an image with everything that belongs to it. Content that already exists at the destination is
    /// not sent again.
    pub async fn copy(
        &self,
        from: RegistryImage<'_>,
        to: RegistryImage<'_>,
    ) -> Result<Digest, TransferError> {
        let (top, manifests) = self.fetch_manifests(from, /* platform */ None).await?;
        let blobs = collect_blobs(from.name, &manifests)?;
        self.report_start(&top, &blobs);
        let transfers: Vec<_> = blobs.iter().map(|blob| self.copy_blob(from, to, blob)).collect();
        futures::stream::iter(transfers).buffer_unordered(MAX_PARALLEL_BLOBS).try_collect::<()>().await?;
        self.push_manifests(&top, manifests, to).await?;
        Ok(top.digest)
    }

    /// Downloads an image with everything that belongs to it, or only the image for one platform, to the
    /// content store.
    pub async fn fetch(
        &self,
        from: RegistryImage<'_>,
        platform: Option<&Platform>,
    ) -> Result<Descriptor, TransferError> {
        let (top, manifests) = self.fetch_manifests(from, platform).await?;
        let blobs = collect_blobs(from.name, &manifests)?;
        self.report_start(&top, &blobs);
        let transfers: Vec<_> = blobs.iter().map(|blob| self.fetch_blob(from, blob)).collect();
        futures::stream::iter(transfers).buffer_unordered(MAX_PARALLEL_BLOBS).try_collect::<()>().await?;
        for manifest in manifests {
            let content = self.content.clone();
            run_blocking(move || {
                content.insert_as(&manifest.descriptor.digest, &manifest.bytes).map_err(TransferError::from)
            })
            .await?;
        }
        Ok(top)
    }

    /// Uploads an image from the content store, with everything that belongs to it.
    pub async fn upload(&self, top: &Descriptor, to: RegistryImage<'_>) -> Result<Digest, TransferError> {
        let manifests =
            self.collect_manifests(self.read_manifest(top).await?, to.name, /* from */ None).await?;
        let blobs = collect_blobs(to.name, &manifests)?;
        self.report_start(top, &blobs);
        let transfers: Vec<_> = blobs.iter().map(|blob| self.upload_blob(to, blob)).collect();
        futures::stream::iter(transfers).buffer_unordered(MAX_PARALLEL_BLOBS).try_collect::<()>().await?;
        self.push_manifests(top, manifests, to).await?;
        Ok(top.digest)
    }

    /// Returns whether each blob of an image is in the content store or at the destination.
    pub async fn can_upload(&self, top: &Descriptor, to: RegistryImage<'_>) -> Result<bool, TransferError> {
        let manifests =
            self.collect_manifests(self.read_manifest(top).await?, to.name, /* from */ None).await?;
        let blobs = collect_blobs(to.name, &manifests)?;
        let absent = blobs.iter().filter(|blob| !self.content.contains(&blob.digest));
        let checks: Vec<_> =
            absent.map(|blob| self.client.blob_exists(to.name, &blob.digest, to.credentials)).collect();
        let found: Vec<bool> =
            futures::stream::iter(checks).buffer_unordered(MAX_PARALLEL_BLOBS).try_collect().await?;
        Ok(!found.contains(&false))
    }

    fn report_start(&self, top: &Descriptor, blobs: &[Descriptor]) {
        self.listeners.send(&ProgressEvent::Resolved {
            manifest: top.digest,
            layers: blobs.len(),
            bytes: blobs.iter().map(|b| b.size).sum(),
        });
    }

    /// Downloads the top document of an image, and all manifests that it refers to. The top document is the
    /// one that the name refers to, or with a `platform` the manifest for that platform. Returns its
    /// descriptor, and the result of [`Transfer::collect_manifests`].
    async fn fetch_manifests(
        &self,
        from: RegistryImage<'_>,
        platform: Option<&Platform>,
    ) -> Result<(Descriptor, Vec<RawManifest>), TransferError> {
        let top = match platform {
            None => self.client.fetch_raw_manifest(from.name, from.credentials).await?,
            Some(platform) => {
                let top = self.client.fetch_manifest(from.name, from.credentials).await?;
                let mut search = ImageSearch::new(platform);
                let found = self.client.find_image(from.name, top, &mut search, from.credentials).await?;
                let (image, _) = found.ok_or_else(|| TransferError::WrongPlatform {
                    name: from.name.familiar(),
                    wanted: platform.clone(),
                })?;
                image
            }
        };
        let descriptor = top.descriptor.clone();
        Ok((descriptor, self.collect_manifests(top, from.name, Some(from)).await?))
    }

    /// Returns `top` and all manifests that it refers to, directly or through other indexes. They are read
    /// from the registry image `from`, or without one from the content store. `name` is only used in errors.
    /// Each manifest comes after the manifests that it refers to, which is the order that registries require
    /// for uploads.
    async fn collect_manifests(
        &self,
        top: RawManifest,
        name: &ImageName,
        from: Option<RegistryImage<'_>>,
    ) -> Result<Vec<RawManifest>, TransferError> {
        let mut collected = Vec::new();
        let mut seen = HashSet::new();
        let mut steps = Vec::new();
        schedule_manifest(&mut steps, top, name)?;
        while let Some(step) = steps.pop() {
            match step {
                Step::Add(manifest) => collected.push(manifest),
                Step::Read(entry) => {
                    if !seen.insert(entry.digest) {
                        continue;
                    }
                    if seen.len() > MAX_MANIFESTS {
                        let cause = ManifestError::TooManyEntries(seen.len());
                        return Err(TransferError::BadManifest { name: name.familiar(), cause });
                    }
                    let manifest = match from {
                        Some(from) => {
                            let entry_name = from.name.with_digest(entry.digest);
                            self.client.fetch_raw_manifest(&entry_name, from.credentials).await?
                        }
                        None => self.read_manifest(&entry).await?,
                    };
                    schedule_manifest(&mut steps, manifest, name)?;
                }
            }
        }
        Ok(collected)
    }

    async fn read_manifest(&self, descriptor: &Descriptor) -> Result<RawManifest, TransferError> {
        let content = self.content.clone();
        let descriptor = descriptor.clone();
        run_blocking(move || -> Result<_, TransferError> {
            let bytes = content.read(&descriptor.digest, MAX_DOCUMENT_SIZE)?.into();
            Ok(RawManifest { descriptor, bytes })
        })
        .await
    }

    /// Uploads manifests in the given order. `top` gets the destination's name, including its tag. The others
    /// are uploaded by digest only.
    async fn push_manifests(
        &self,
        top: &Descriptor,
        manifests: Vec<RawManifest>,
        to: RegistryImage<'_>,
    ) -> Result<(), TransferError> {
        for manifest in manifests {
            let name = if manifest.descriptor.digest == top.digest {
                to.name.clone()
            } else {
                to.name.with_digest(manifest.descriptor.digest).without_tag()
            };
            self.client.push_manifest(&name, &manifest.descriptor, manifest.bytes, to.credentials).await?;
        }
        Ok(())
    }

    /// Copies a blob through the local content store, unless the destination has it or can mount it.
    async fn copy_blob(
        &self,
        from: RegistryImage<'_>,
        to: RegistryImage<'_>,
        blob: &Descriptor,
    ) -> Result<(), TransferError> {
        let digest = blob.digest;
        let size = blob.size;
        // Within one registry, a "mount" links the blob into the other repository without any transfer.
        let exists = self.client.blob_exists(to.name, &digest, to.credentials).await?
            || (from.name.registry() == to.name.registry()
                && self.client.mount_blob(to.name, &digest, from.name.repository(), to.credentials).await?);
        if exists {
            self.listeners.layer(digest, LayerPhase::AlreadyPresent, size, size);
            return Ok(());
        }
        self.fetch_blob(from, blob).await?;
        self.upload_blob(to, blob).await?;
        // The blob was only stored temporarily.
        let content = self.content.clone();
        run_blocking(move || content.remove(&digest).map_err(TransferError::from)).await.map(drop)
    }

    async fn fetch_blob(&self, from: RegistryImage<'_>, blob: &Descriptor) -> Result<(), TransferError> {
        let digest = blob.digest;
        let size = blob.size;
        let content = self.content.clone();
        if run_blocking(move || content.size(&digest).map_err(TransferError::from)).await? == Some(size) {
            self.listeners.layer(digest, LayerPhase::AlreadyPresent, size, size);
            return Ok(());
        }
        let ingest = self.content.ingest(digest, size).await;
        let on_progress = |done| self.listeners.layer(digest, LayerPhase::Downloading, done, size);
        Ok(self.client.download_blob(from.name, blob, from.credentials, ingest, on_progress).await?)
    }

    async fn upload_blob(&self, to: RegistryImage<'_>, blob: &Descriptor) -> Result<(), TransferError> {
        let Descriptor { digest, size, .. } = *blob;
        if self.client.blob_exists(to.name, &digest, to.credentials).await? {
            self.listeners.layer(digest, LayerPhase::AlreadyPresent, size, size);
            return Ok(());
        }
        let content = self.content.clone();
        if run_blocking(move || content.size(&digest).map_err(TransferError::from)).await? != Some(size) {
            return Err(ContentError::NotFound(digest).into());
        }
        let source = BlobSource { path: self.content.path(&digest), size, digest };
        let listeners = self.listeners.clone();
        let on_progress = Arc::new(move |done| listeners.layer(digest, LayerPhase::Uploading, done, size));
        // `None`: the blob is sent in one request, not in chunks.
        self.client.upload_blob(to.name, &source, to.credentials, /* chunk_size */ None, on_progress).await?;
        self.listeners.layer(digest, LayerPhase::Done, size, size);
        Ok(())
    }
}

/// Returns the blobs of all manifests, without duplicates.
fn collect_blobs(name: &ImageName, manifests: &[RawManifest]) -> Result<Vec<Descriptor>, TransferError> {
    let mut seen = HashSet::new();
    let mut blobs = Vec::new();
    for manifest in manifests {
        let references = manifest.references(name)?;
        blobs
            .extend(references.layers.into_iter().chain(references.config).filter(|b| seen.insert(b.digest)));
    }
    Ok(blobs)
}
