//! Pulls an image:
//!
//! 1. Chooses the source: each mirror in turn, and then the registry itself. If the registry is unreachable,
//!    *neighbours* (other nodes that have the image) can supply everything.
//! 2. Resolves the name to its *target*, the digest of an index or a manifest, and selects the manifest for
//!    the platform (`documents`). If a local image has this manifest, the pull only adds the name.
//! 3. Downloads the missing layers (`download`), and unpacks them while they arrive (`layers`).
//! 4. Stores the image's record. Until then, *pins* protect the content from garbage collection.
//!
//! Concurrent requests for the same image share one pull (`active`). A *snapshot* here is an unpacked layer.
//! Only agents have a store of snapshots; clients keep just the compressed blobs.

mod active;
mod documents;
mod download;
mod layers;
mod platforms;

use std::sync::Arc;

use futures::FutureExt;
use parking_lot::Mutex;
use thiserror::Error;

use crate::distribution::neighbours::{Neighbours, SharingPull};
use crate::distribution::progress::{Listeners, Progress, ProgressEvent};
use crate::formats::config::{ConfigError, ConfigFile};
use crate::formats::digest::{Digest, Mismatch};
use crate::formats::manifest::{Descriptor, Document, ImageSearch, MAX_DOCUMENT_SIZE, Manifest};
use crate::formats::platform::Platform;
use crate::formats::reference::ImageName;
use crate::images::{Images, ImagesError, SharedStores};
use crate::registry::{Credentials, FetchedManifest, RegistryError};
use crate::rootfs::unpack::UnpackError;
use crate::storage::content::ContentError;
use crate::storage::pins::PinGuard;
use crate::storage::snapshot::SnapshotError;
use crate::storage::store::{ImageRecord, StoreError};

pub(crate) use active::ActivePulls;
use download::LayerSharing;

/// When to ask the registry for an image that exists locally.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum PullPolicy {
    /// Always check whether the tag refers to another image now.
    Always,
    /// Only pull images that do not exist locally.
    #[default]
    IfMissing,
    /// Never pull; fail if the image does not exist locally.
    Never,
}

/// Options for a pull.
#[derive(Clone, Default)]
pub struct PullOptions {
    /// When to ask the registry for an image that exists locally.
    pub policy: PullPolicy,
    /// Credentials for the registry; the stored ones if absent.
    pub credentials: Option<Credentials>,
    /// Receiver of progress events.
    pub progress: Option<Arc<dyn Progress>>,
    /// Other machines, which are asked for layers before the registry. They can get the pulled image in turn.
    pub neighbours: Option<Arc<dyn Neighbours>>,
}

/// Errors while pulling an image.
#[derive(Debug, Clone, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum PullError {
    /// The policy is [`PullPolicy::Never`] and the image does not exist locally.
    #[error("image {0} is not on this node, and the pull policy is \"never\"")]
    NotLocal(String),
    /// The registry returned an error or is unreachable.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// The registry has failed, and so have the neighbours that offer the image.
    #[error("{registry}; {}", failures.join("; "))]
    Undelivered { registry: Box<RegistryError>, failures: Vec<String> },
    /// The image does not support the platform.
    #[error("image {name} does not support {wanted}, only {}", format_platforms(available))]
    WrongPlatform { name: String, wanted: Platform, available: Vec<Platform> },
    /// The image configuration is invalid.
    #[error("image {name}: {cause}")]
    BadConfig { name: String, cause: ConfigError },
    /// A layer could not be stored, or its data is wrong.
    #[error("layer {layer}: {cause}")]
    Layer { layer: Digest, cause: Box<ContentError> },
    /// A layer could not be unpacked.
    #[error("layer {layer}: {cause}")]
    Unpack { layer: Digest, cause: Box<UnpackError> },
    /// The unpacked layer does not match the image configuration.
    #[error("the content of layer {layer} does not match the image config: {cause}")]
    DiffId {
        /// Digest of the layer's blob.
        layer: Digest,
        /// Expected and actual digest of the uncompressed archive.
        cause: Box<Mismatch>,
    },
    /// The content store failed, other than for a layer.
    #[error(transparent)]
    Content(#[from] ContentError),
    /// A snapshot operation failed.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The image records cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A worker thread exited early.
    #[error("the pull was interrupted")]
    Stopped,
}

impl PullError {
    /// Returns whether a later attempt may succeed without any changes on this node.
    pub fn is_retryable(&self) -> bool {
        match self {
            PullError::Registry(error) => error.is_transient(),
            other => matches!(other, PullError::Undelivered { .. } | PullError::Stopped),
        }
    }
}

fn format_platforms(platforms: &[Platform]) -> String {
    match platforms {
        [] => "unspecified platforms".to_owned(),
        all => all.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
    }
}

/// Image that was pulled or existed locally.
pub type PulledImage = Arc<ImageRecord>;

/// Result of a pull or of a step of it.
type PullResult<T = PulledImage> = Result<T, PullError>;

impl Images {
    /// Makes sure that an image is complete locally. Agents also unpack it, to run it; clients only store it.
    ///
    /// Parallel calls for the same image share one pull, and each layer is downloaded only once for all
    /// images.
    pub async fn pull(&self, name: &ImageName, platform: &Platform, options: &PullOptions) -> PullResult {
        if let Some(image) = self.inner.find_usable(name, platform, options.policy) {
            return Ok(image);
        }
        if options.policy == PullPolicy::Never {
            return Err(PullError::NotLocal(name.familiar()));
        }
        self.join_or_start_pull(name, platform, options).await
    }
}

impl SharedStores {
    /// Returns a local image if the policy allows using it without a request to the registry. A name with a
    /// digest always means the same image, so even `PullPolicy::Always` needs no request for it.
    fn find_usable(&self, name: &ImageName, platform: &Platform, policy: PullPolicy) -> Option<PulledImage> {
        if policy == PullPolicy::Always && name.digest().is_none() {
            return None;
        }
        self.records.get(name).filter(|r| self.is_usable(r, platform))
    }

    /// Returns whether an image matches the platform and all its content is present.
    fn is_usable(&self, record: &ImageRecord, platform: &Platform) -> bool {
        let is_complete = || match &self.snapshots {
            Some(snapshots) => record.unpacked && record.chain_ids.iter().all(|id| snapshots.has_layer(id)),
            // Clients only store images, and never unpack them.
            None => record.blobs().all(|digest| self.content.contains(&digest)),
        };
        platform.match_score(&record.platform).is_some() && is_complete()
    }
}

/// Running pull of an image.
struct Pull {
    images: Images,
    /// Requested name, under which the image is stored.
    name: ImageName,
    /// Name from which the image is downloaded: in a mirror, or the requested name.
    source: ImageName,
    platform: Platform,
    credentials: Option<Credentials>,
    listeners: Listeners,
    /// Present if this pull downloads from neighbours, and serves them in turn.
    sharing: Option<Arc<SharingPull>>,
    /// Digest that the name resolves to, once it is known.
    target: Mutex<Option<Digest>>,
    /// Set once the registry has turned out to be unreachable, or to lack an image that is requested by its
    /// digest. Everything has to come from neighbours then.
    registry_error: Option<RegistryError>,
}

impl Pull {
    /// Tries the sources in order: the mirrors, and last the registry itself. The outcomes for a source are:
    ///
    /// * A mirror fails with a `RegistryError`: the next source is tried.
    /// * The registry is unreachable, limits the rate, or lacks an image that is requested by its digest: the
    ///   neighbours are tried, unless a mirror has denied access to the image.
    /// * Anything else, including success, is the result of the pull.
    ///
    /// `check_tag` is set for `PullPolicy::Always`. A local image of this name may then exist, and is kept if
    /// the tag still refers to it.
    async fn run(mut self, check_tag: bool) -> PullResult {
        let images = self.images.clone();
        let _permit = images.inner.pull_permits.acquire().await.map_err(|_| PullError::Stopped)?;
        let mut sources = images.registry().list_sources(&self.name).into_iter().peekable();
        let callers_credentials = self.credentials.take();
        let mut has_mirror_denied_access = false;
        let mut mirror_error = None;
        while let Some(source) = sources.next() {
            let is_mirror = source.registry() != self.name.registry();
            // The caller's credentials are only for the registry itself, not for its mirrors.
            self.credentials = match &callers_credentials {
                Some(credentials) if !is_mirror => Some(credentials.clone()),
                _ => images.registry().stored_credentials(source.registry()).await,
            };
            self.source = source;
            let has_next_source = sources.peek().is_some();
            match self.pull_from_source(check_tag).await {
                Err(PullError::Registry(error)) if has_next_source => {
                    let mirror = self.source.registry();
                    tracing::info!(mirror, image = self.name.familiar(), %error, "mirror failed, trying the next source");
                    has_mirror_denied_access |= matches!(error, RegistryError::Unauthorized { .. });
                    mirror_error = Some(error);
                }
                // Neighbours must not supply an image to which a mirror has denied access.
                Err(PullError::Registry(error))
                    if !has_mirror_denied_access && self.can_neighbours_replace_registry(&error) =>
                {
                    return self
                        .pull_without_registry(error.or_limit_of(mirror_error), check_tag)
                        .boxed()
                        .await;
                }
                outcome => return outcome,
            }
        }
        // Cannot occur: the last source is always the registry itself, whose outcome was returned.
        Err(PullError::Stopped)
    }

    /// Returns whether the whole image may come from neighbours after this error of the registry.
    fn can_neighbours_replace_registry(&self, error: &RegistryError) -> bool {
        match error {
            // A registry that has lost its data is treated like an unreachable one. This is safe only for a
            // name with a digest, which means the same image everywhere.
            RegistryError::NotFound { .. } => self.name.digest().is_some(),
            other => other.is_transient(),
        }
    }

    /// Pulls from neighbours alone. Fails with the registry's `error` if they do not have the image.
    async fn pull_without_registry(mut self, error: RegistryError, check_tag: bool) -> PullResult {
        let Some(sharing) = self.sharing.clone() else { return Err(error.into()) };
        let mut target = *self.target.lock();
        // The cluster may know a digest for the tag. It cannot be used if the tag has to be checked, because
        // only the registry knows what the tag refers to now.
        if target.is_none() && !check_tag {
            target = sharing.neighbours.find_pinned_digest().await;
        }
        let Some(target) = target else { return Err(error.into()) };
        tracing::info!(image = self.name.familiar(), %error, "trying to get the whole image from neighbours");
        self.source = self.name.with_digest(target);
        // With this field set, all downloads go to neighbours. The source now has a digest, so there is no
        // tag to check.
        self.registry_error = Some(error);
        self.pull_from_source(/* check_tag */ false).await
    }

    /// Pulls from `self.source`. Before it downloads any manifest, it tries to reuse a local image.
    async fn pull_from_source(&self, check_tag: bool) -> PullResult {
        if let Some(digest) = self.source.digest() {
            // Reuse only a local image of the same repository. For an image of another repository, the
            // registry has to confirm that this repository contains it, too.
            let is_same_repository = |record: &ImageRecord| record.name.is_same_repository(&self.name);
            if let Some(image) = self.reuse_local_image_if(digest, digest, is_same_repository).await? {
                return Ok(image);
            }
        } else if check_tag && self.inner().records.get(&self.name).is_some() {
            // The local image may be current. Resolving the tag shows that. It is cheaper than downloading
            // the manifest, and does not count towards the rate limits of some registries.
            let resolved = self.images.registry().resolve(&self.source, self.credentials.as_ref()).await?;
            if let Some(digest) = resolved {
                if let Some(image) = self.reuse_local_image(&digest, &digest).await? {
                    return Ok(image);
                }
                return self.fetch_image(&self.source.with_digest(digest)).await;
            }
        }
        self.fetch_image(&self.source).await
    }

    /// Downloads the document that `name` refers to, follows indexes to the manifest for the platform, and
    /// then downloads that image. Ends early if a manifest on the way belongs to a complete local image.
    async fn fetch_image(&self, name: &ImageName) -> PullResult {
        let top = self.fetch_manifest(name, /* target */ None).await?;
        let mut pinned = self.inner().pins.new_guard();
        pinned.add([top.descriptor.digest]);
        self.store_manifest(&top).await?;
        let target = top.descriptor.digest;
        // If the registry fails from here on, `pull_without_registry` asks the neighbours for this digest.
        *self.target.lock() = Some(target);
        let mut search = ImageSearch::new(&self.platform);
        let mut fetched = top;
        // An index has an entry for each platform. The best entry can be another index.
        let (descriptor, manifest) = loop {
            match fetched.document {
                Document::Manifest(manifest) => break (fetched.descriptor, manifest),
                Document::Index(index) => search.add_index(&index),
            }
            let Some(entry) = self.choose_entry(&mut search) else {
                return Err(self.reject_index(search.available_platforms()));
            };
            if let Some(image) = self.reuse_local_image(&entry.digest, &target).await? {
                return Ok(image);
            }
            let entry_name = self.source.with_digest(entry.digest);
            fetched = self.fetch_manifest(&entry_name, Some(target)).await?;
            pinned.add([fetched.descriptor.digest]);
            self.store_manifest(&fetched).await?;
        };
        if let Some(image) = self.reuse_local_image(&descriptor.digest, &target).await? {
            return Ok(image);
        }
        self.fetch_content(target, descriptor, *manifest, search.listed_platform(), pinned).await
    }

    /// Downloads the configuration and the layers of a manifest, and stores the image record. `target` is the
    /// digest that the name resolves to: an index or the manifest itself. `descriptor` describes the
    /// manifest, and `listed` is the platform for which an index lists it.
    async fn fetch_content(
        &self,
        target: Digest,
        descriptor: Descriptor,
        manifest: Manifest,
        listed: Option<&Platform>,
        mut pinned: PinGuard,
    ) -> PullResult {
        pinned.add(manifest.layers.iter().map(|l| l.digest).chain([manifest.config.digest]));
        let config = self.fetch_config(target, descriptor.digest, &manifest).await?;
        // Some old tools name no architecture. Such an image is assumed to fit.
        let configured = config.platform().unwrap_or_else(|| self.platform.clone());
        let Some(platform) = self.accept_platform(&configured, listed) else {
            let (name, wanted) = (self.name.familiar(), self.platform.clone());
            return Err(PullError::WrongPlatform { name, wanted, available: vec![configured] });
        };
        // A chain ID identifies a layer together with all layers below it. Snapshots are stored under it.
        let chain_ids = config.chain_ids();
        pinned.add(chain_ids.iter().copied());
        let pinned = Arc::new(pinned);
        self.listeners.send(&ProgressEvent::Resolved {
            manifest: descriptor.digest,
            layers: manifest.layers.len(),
            bytes: manifest.layers.iter().map(|l| l.size).sum(),
        });
        let sharing = self.sharing.clone().map(|pull| LayerSharing {
            pull,
            target,
            manifest: descriptor.digest,
            registry_error: self.registry_error.clone(),
        });
        self.fetch_layers(sharing.as_ref(), &manifest.layers, &config.rootfs.diff_ids, &chain_ids, &pinned)
            .await?;
        let record = ImageRecord {
            target,
            platform,
            unpacked: self.inner().snapshots.is_some(),
            // An image that was pulled with neighbours can be downloaded by them in turn.
            is_offered: self.sharing.is_some(),
            ..ImageRecord::new(self.name.clone(), descriptor, manifest, config)
        };
        // The pins protect the content from garbage collection until the record does.
        let store_record = move |inner: &SharedStores| -> Result<PulledImage, ImagesError> {
            let inserted = inner.records.insert(record);
            drop(pinned);
            Ok(inserted?)
        };
        let stored = self.images.with_stores(store_record).await?;
        if let Some(sharing) = &self.sharing {
            sharing.neighbours.report_image(&stored);
        }
        // The new files are flushed to disk without delaying the caller.
        self.images.sync_in_background();
        Ok(stored)
    }

    /// Returns the image configuration, after checking it against the manifest.
    async fn fetch_config(
        &self,
        target: Digest,
        manifest_digest: Digest,
        manifest: &Manifest,
    ) -> Result<ConfigFile, PullError> {
        let digest = manifest.config.digest;
        let stored = self
            .images
            .with_stores(move |inner| Ok(inner.content.read(&digest, MAX_DOCUMENT_SIZE).ok()))
            .await?;
        let bytes = match stored {
            Some(bytes) => bytes.into(),
            None => {
                let bytes = self.download_config(target, manifest_digest, &manifest.config).await?;
                let content = bytes.clone();
                self.images.with_stores(move |inner| Ok(inner.content.insert_as(&digest, &content)?)).await?;
                bytes
            }
        };
        let config_error = |cause| PullError::BadConfig { name: self.name.familiar(), cause };
        ConfigFile::parse_for_manifest(&bytes, manifest.layers.len()).map_err(config_error)
    }

    /// Looks for a complete local image, under any name, whose manifest or index has the digest `manifest`.
    /// If there is one, records it under the requested name too, and returns that record. `target` is the
    /// digest that the requested name resolves to: an index or the manifest itself.
    async fn reuse_local_image(
        &self,
        manifest: &Digest,
        target: &Digest,
    ) -> Result<Option<PulledImage>, PullError> {
        self.reuse_local_image_if(manifest, target, |_| true).await
    }

    /// Like [`Pull::reuse_local_image`], but uses only the images for which `is_allowed` returns true.
    async fn reuse_local_image_if(
        &self,
        manifest: &Digest,
        target: &Digest,
        is_allowed: impl Fn(&ImageRecord) -> bool,
    ) -> Result<Option<PulledImage>, PullError> {
        let inner = self.inner();
        let Some(found) =
            inner.records.find_by_digest(manifest, |r| is_allowed(r) && inner.is_usable(r, &self.platform))
        else {
            return Ok(None);
        };
        if found.name == self.name && found.target == *target {
            return Ok(Some(found));
        }
        let record = ImageRecord { target: *target, ..found.with_name(self.name.clone()) };
        Ok(self.images.with_stores(move |inner| Ok(Some(inner.records.insert(record)?))).await?)
    }

    /// Writes a manifest or an index to the content store.
    async fn store_manifest(&self, fetched: &FetchedManifest) -> Result<(), PullError> {
        let digest = fetched.descriptor.digest;
        let bytes = fetched.bytes.clone();
        Ok(self.images.with_stores(move |inner| Ok(inner.content.insert_as(&digest, &bytes)?)).await?)
    }

    fn inner(&self) -> &SharedStores {
        &self.images.inner
    }
}

impl From<ImagesError> for PullError {
    fn from(e: ImagesError) -> Self {
        match e {
            ImagesError::Content(e) => PullError::Content(e),
            ImagesError::Store(e) => PullError::Store(e),
            ImagesError::Snapshot(e) => PullError::Snapshot(e),
            ImagesError::NotFound(name) => PullError::NotLocal(name),
            ImagesError::NotUnpacked | ImagesError::Stopped => PullError::Stopped,
        }
    }
}
