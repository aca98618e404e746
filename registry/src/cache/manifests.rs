//! Copies manifests from other registries, for the pull-through cache.
//!
//! Each copy has a *record* (`CachedImage`) with the digest that its tag refers to, the time at which the
//! other registry was last asked about the tag, and the time of its last use.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::{HeaderMap, header};
use wharf_image::formats::digest::Digest;
use wharf_image::registry::{RegistryClient, RegistryError};
use wharf_image::{ImageName, KeyedLocks};

use super::records::{self, CachedImage};
use crate::error::{ApiError, Code};
use crate::manifest::Manifest;
use crate::name::{Reference, RepoName};
use crate::storage::{Storage, StorageError};

/// Maximum time for asking another registry about a tag if a copy of the image can be used instead. With
/// tokens and a redirect, a moved tag takes about ten answers.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);
/// The same if the client demands a confirmation. The name server may be slow, too.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(20);

/// Reason why there is no copy of a manifest.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error("registry {registry} did not respond in time")]
    TimedOut { registry: String },
    #[error("cannot store image {image}: {cause}")]
    Manifest { image: String, cause: anyhow::Error },
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl CopyError {
    /// Returns whether the other registry has answered that the image does not exist or may not be pulled. An
    /// existing copy must then not be served.
    fn denies_image(&self) -> bool {
        matches!(self, CopyError::Registry(error) if error.denies_image())
    }
}

impl From<CopyError> for ApiError {
    fn from(error: CopyError) -> Self {
        match error {
            CopyError::Registry(error) => super::convert_registry_error(&error),
            CopyError::Storage(error) => error.into(),
            CopyError::Manifest { .. } => ApiError::new(Code::ManifestUnknown, error.to_string()),
            CopyError::TimedOut { .. } => super::bad_gateway(error.to_string()),
        }
    }
}

/// How current the answer about a tag must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// Any copy suffices.
    Stale,
    /// A recent check suffices, and so does an older one while the other registry is unavailable.
    Remembered,
    /// The other registry must confirm the tag now.
    Confirmed,
}

impl Freshness {
    /// Returns what a request asks for. As in all of HTTP, `Cache-Control: no-cache` demands a confirmation,
    /// and `max-stale` accepts any copy.
    pub fn from_headers(headers: &HeaderMap) -> Self {
        let has_directive = |wanted: &str| {
            let values =
                headers.get_all(header::CACHE_CONTROL).iter().filter_map(|value| value.to_str().ok());
            values
                .flat_map(|value| value.split(','))
                .any(|directive| directive.trim().eq_ignore_ascii_case(wanted))
        };
        if has_directive("no-cache") {
            Freshness::Confirmed
        } else if has_directive("max-stale") {
            Freshness::Stale
        } else {
            Freshness::Remembered
        }
    }
}

/// Manifest of another registry.
pub(super) struct RemoteManifest<'a> {
    /// Name with the tag or digest.
    pub(super) image: &'a ImageName,
    /// Repository for the copy.
    pub(super) repository: &'a RepoName,
    pub(super) reference: &'a Reference,
    pub(super) freshness: Freshness,
}

/// Copy of a manifest in the store.
struct StoredCopy {
    digest: Digest,
    record: CachedImage,
}

impl StoredCopy {
    /// Describes a manifest that was just downloaded. Its record is not saved yet.
    fn new(manifest: &RemoteManifest<'_>, digest: Digest) -> Self {
        StoredCopy { digest, record: CachedImage::new(manifest.repository, manifest.reference, &digest) }
    }

    /// Notes in the record that the other registry was asked at the time `now`.
    fn checked_at(self, now: SystemTime) -> Self {
        StoredCopy { digest: self.digest, record: self.record.checked_at(now) }
    }
}

/// Copies manifests.
pub(super) struct ManifestCopies {
    storage: Arc<Storage>,
    client: RegistryClient,
    /// Time after which another registry is asked again for the manifest of a tag.
    tag_lifetime: Duration,
    /// Locks by repository and reference, so that simultaneous requests for the same manifest cause only one
    /// request to the other registry, which may have a rate limit.
    locks: KeyedLocks<(RepoName, String)>,
}

impl ManifestCopies {
    pub(super) fn new(storage: Arc<Storage>, client: RegistryClient, tag_lifetime: Duration) -> Self {
        ManifestCopies { storage, client, tag_lifetime, locks: KeyedLocks::default() }
    }

    /// Makes sure that a manifest is stored, and returns its digest.
    ///
    /// * A copy is used as it is if it was requested by digest, or if its tag was checked recently.
    /// * For an older copy, the other registry is asked about the tag. If it is unavailable, the copy is
    ///   used.
    /// * Without a copy, the manifest is downloaded.
    /// * With [`Freshness::Confirmed`], the other registry is always asked about a tag, and must answer.
    pub(super) async fn copy(&self, manifest: &RemoteManifest<'_>) -> Result<Digest, CopyError> {
        // This takes no lock, because its holder may be waiting for the other registry.
        if manifest.freshness == Freshness::Stale {
            let record = records::find(&self.storage, manifest.repository, manifest.reference).await?;
            if let Some(copy) = self.find_copy(manifest, record).await? {
                return Ok(copy.digest);
            }
        }
        let key = (manifest.repository.clone(), manifest.reference.to_string());
        let _lock = self.locks.lock(key).await;
        let now = SystemTime::now();
        let stored_record = records::find(&self.storage, manifest.repository, manifest.reference).await?;
        let must_ask =
            manifest.freshness == Freshness::Confirmed && matches!(manifest.reference, Reference::Tag(_));
        let copy = match self.find_copy(manifest, stored_record.clone()).await? {
            Some(copy) if !must_ask && copy.record.is_current(self.tag_lifetime, now) => copy,
            Some(copy) => self.check_tag(manifest, copy, now).await?,
            None => StoredCopy::new(manifest, self.download(manifest).await?).checked_at(now),
        };
        let StoredCopy { digest, record } = copy;
        if let Err(error) = record.save_use(stored_record.as_ref(), &self.storage, now).await {
            tracing::warn!(image = %manifest.image, %error, "cannot record the use of a cached image");
        }
        Ok(digest)
    }

    /// Returns the stored manifest with its record. `stored_record` is the record in the store, if there is
    /// one.
    async fn find_copy(
        &self,
        manifest: &RemoteManifest<'_>,
        stored_record: Option<CachedImage>,
    ) -> Result<Option<StoredCopy>, StorageError> {
        let record = match (stored_record, manifest.reference) {
            (Some(record), _) => record,
            // The manifest may have been stored for a client that requested a tag. Its digest then has no
            // record yet.
            (None, Reference::Digest(digest)) => {
                CachedImage::new(manifest.repository, manifest.reference, digest)
            }
            (None, Reference::Tag(_)) => return Ok(None),
        };
        let Some(digest) = record.digest() else { return Ok(None) };
        match self.storage.manifest(manifest.repository, &Reference::Digest(digest)).await {
            Ok(_) => Ok(Some(StoredCopy { digest, record })),
            Err(StorageError::ManifestUnknown(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Asks the other registry which manifest a tag refers to now, and returns the copy of that manifest.
    /// Returns the `existing` copy if the other registry is unavailable.
    async fn check_tag(
        &self,
        manifest: &RemoteManifest<'_>,
        existing: StoredCopy,
        now: SystemTime,
    ) -> Result<StoredCopy, CopyError> {
        let registry = manifest.image.registry();
        let limit =
            if manifest.freshness == Freshness::Confirmed { CONFIRMATION_TIMEOUT } else { CHECK_TIMEOUT };
        let checked = tokio::time::timeout(limit, self.update(manifest, &existing.digest)).await;
        let checked = checked.unwrap_or_else(|_| Err(CopyError::TimedOut { registry: registry.to_owned() }));
        match checked {
            Ok(latest) if latest == existing.digest => Ok(existing.checked_at(now)),
            Ok(latest) => Ok(StoredCopy::new(manifest, latest).checked_at(now)),
            Err(error) if error.denies_image() => Err(error),
            Err(error) if manifest.freshness == Freshness::Confirmed => {
                // The client asks for the remembered digest next, and must not wait for the registry again.
                let record = existing.record.clone().checked_at(now);
                record.save_use(Some(&existing.record), &self.storage, now).await?;
                Err(error)
            }
            Err(error) => {
                tracing::warn!(image = %manifest.image, %error, "using an older copy of an image");
                // The failed check is recorded too, so that the next clients do not wait for the unavailable
                // registry until `tag_lifetime` has passed again.
                Ok(existing.checked_at(now))
            }
        }
    }

    /// Returns the digest that a tag refers to now, and downloads the manifest if it differs from `stored`.
    async fn update(&self, manifest: &RemoteManifest<'_>, stored: &Digest) -> Result<Digest, CopyError> {
        let credentials = self.client.stored_credentials(manifest.image.registry()).await;
        // Asking only for the digest does not count towards rate limits, unlike a download.
        let latest = self.client.resolve(manifest.image, credentials.as_ref()).await?;
        if latest == Some(*stored) {
            return Ok(*stored);
        }
        self.download(manifest).await
    }

    /// Downloads and stores a manifest, and returns its digest.
    async fn download(&self, manifest: &RemoteManifest<'_>) -> Result<Digest, CopyError> {
        let credentials = self.client.stored_credentials(manifest.image.registry()).await;
        let received = self.client.fetch_raw_manifest(manifest.image, credentials.as_ref()).await?;
        let invalid = |cause| CopyError::Manifest { image: manifest.image.to_string(), cause };
        let parsed =
            Manifest::parse(&received.bytes, Some(&received.descriptor.media_type)).map_err(invalid)?;
        let digest = match manifest.reference {
            // `RegistryClient` has compared the content with this digest.
            Reference::Digest(digest) => *digest,
            Reference::Tag(_) => Digest::of(&received.bytes),
        };
        // The image may be private, so its repository is marked as cached first, which hides it from
        // anonymous clients.
        records::add_repository(&self.storage, manifest.repository).await?;
        self.storage.put_cached_manifest(manifest.repository, &parsed, received.bytes, &digest).await?;
        tracing::info!(image = %manifest.image, %digest, "stored a copy of an image's manifest");
        Ok(digest)
    }
}
