//! Bookkeeping of the pull-through cache. It is kept in *records*, which are small named objects in the store
//! that all replicas of this registry share. There are three kinds:
//!
//! * for each cached tag or digest: its manifest, and the times of the last check and the last use
//! * for each repository that contains copies: a marker
//! * for each such repository that needs no login: the time at which this was confirmed

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use wharf_image::formats::digest::Digest;

use crate::name::{Reference, RepoName};
use crate::storage::{ImageInUse, Storage, StorageError};

/// Kinds of the records: cached images, the repositories that contain them, and the repositories that are
/// public.
const IMAGES: &str = "cached-images";
const REPOSITORIES: &str = "cached-repositories";
const PUBLIC: &str = "public-repositories";
/// Maximum difference between the recorded and the actual time of the last use. It limits the number of
/// writes.
const USE_PRECISION: Duration = Duration::from_secs(60 * 60);

/// Cached manifest under one of its names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CachedImage {
    repository: String,
    /// Tag, or the digest itself.
    reference: String,
    /// Digest of the manifest.
    digest: String,
    /// Time of the last use, in seconds since 1970.
    used: u64,
    /// Time of the last request for the tag to the other registry, in seconds since 1970.
    checked: u64,
}

impl CachedImage {
    /// Creates a record that is not stored yet.
    pub(super) fn new(repository: &RepoName, reference: &Reference, digest: &Digest) -> Self {
        CachedImage {
            repository: repository.to_string(),
            reference: reference.to_string(),
            digest: digest.to_string(),
            used: 0,
            checked: 0,
        }
    }

    /// Returns the digest of the manifest. Returns `None` if the record is damaged.
    pub(super) fn digest(&self) -> Option<Digest> {
        self.digest.parse().ok()
    }

    /// Returns whether the record can be used without asking the other registry. A record for a digest always
    /// can; one for a tag only for the time `tag_lifetime` after the last request.
    pub(super) fn is_current(&self, tag_lifetime: Duration, now: SystemTime) -> bool {
        self.reference == self.digest || to_seconds(now).saturating_sub(self.checked) < tag_lifetime.as_secs()
    }

    /// Returns the record after a request for the tag to the other registry.
    pub(super) fn checked_at(self, now: SystemTime) -> Self {
        CachedImage { checked: to_seconds(now), ..self }
    }

    /// Records that the image is used now. Writes nothing if the result equals `stored_record`, the record
    /// that is in the store.
    pub(super) async fn save_use(
        mut self,
        stored_record: Option<&CachedImage>,
        storage: &Storage,
        now: SystemTime,
    ) -> Result<(), StorageError> {
        if to_seconds(now).saturating_sub(self.used) >= USE_PRECISION.as_secs() {
            self.used = to_seconds(now);
        }
        if stored_record == Some(&self) {
            return Ok(());
        }
        let name = record_name(&[&self.repository, &self.reference]);
        storage.put_record(IMAGES, &name, encode(&self)?).await
    }
}

/// Returns the record of an image.
pub(super) async fn find(
    storage: &Storage,
    repository: &RepoName,
    reference: &Reference,
) -> Result<Option<CachedImage>, StorageError> {
    let name = record_name(&[repository.as_str(), &reference.to_string()]);
    let record = storage.record(IMAGES, &name).await?;
    // A damaged record is replaced with the next use.
    Ok(record.and_then(|json| serde_json::from_slice(&json).ok()))
}

/// Records that a repository contains copies. This is necessary before the first one is stored: the image may
/// be private, and the registry denies anonymous clients access to the recorded repositories.
pub(super) async fn add_repository(storage: &Storage, repository: &RepoName) -> Result<(), StorageError> {
    if !has_repository(storage, repository).await? {
        let name = record_name(&[repository.as_str()]);
        storage.create_record(REPOSITORIES, &name, repository.to_string().into()).await?;
    }
    Ok(())
}

/// Returns the names of the repositories that contain, or have contained, cached images.
pub(super) async fn list_repositories(storage: &Storage) -> Result<HashSet<String>, StorageError> {
    let records = storage.records(REPOSITORIES).await?.into_iter();
    Ok(records.map(|(_, name)| String::from_utf8_lossy(&name).into_owned()).collect())
}

/// Returns whether a repository contains, or has contained, cached images.
pub(super) async fn has_repository(storage: &Storage, repository: &RepoName) -> Result<bool, StorageError> {
    Ok(storage.record(REPOSITORIES, &record_name(&[repository.as_str()])).await?.is_some())
}

/// Returns the last time at which a repository was found to need no login, or `None` if it may be private.
pub(super) async fn find_public(
    storage: &Storage,
    repository: &RepoName,
) -> Result<Option<SystemTime>, StorageError> {
    let record = storage.record(PUBLIC, &record_name(&[repository.as_str()])).await?;
    let seconds = record.and_then(|text| serde_json::from_slice(&text).ok());
    Ok(seconds.and_then(|seconds| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds))))
}

/// Records the time at which a repository was found to need no login. `None` records that it may be private.
pub(super) async fn set_public(
    storage: &Storage,
    repository: &RepoName,
    checked: Option<SystemTime>,
) -> Result<(), StorageError> {
    let name = record_name(&[repository.as_str()]);
    match checked {
        Some(checked) => storage.put_record(PUBLIC, &name, to_seconds(checked).to_string().into()).await,
        None => storage.remove_record(PUBLIC, &name).await.map(drop),
    }
}

/// Returns the cached images that were used within the time `unused_for`. Garbage collection keeps them.
pub async fn find_recently_used(
    storage: &Storage,
    unused_for: Duration,
    now: SystemTime,
) -> Result<Vec<ImageInUse>, StorageError> {
    let records = storage.records(IMAGES).await?.into_iter();
    let used = records.filter_map(|(_, json)| parse_used(&json, unused_for, now));
    Ok(used.map(|image| ImageInUse { repository: image.repository, reference: image.digest }).collect())
}

/// Deletes the records of images that were not used within the time `unused_for`. Garbage collection has to
/// delete these images first.
pub async fn forget_unused(
    storage: &Storage,
    unused_for: Duration,
    now: SystemTime,
) -> Result<(), StorageError> {
    for (name, json) in storage.records(IMAGES).await? {
        if parse_used(&json, unused_for, now).is_none() {
            storage.remove_record(IMAGES, &name).await?;
        }
    }
    Ok(())
}

/// Returns the image in a record if it was used within the time `unused_for`.
fn parse_used(json: &[u8], unused_for: Duration, now: SystemTime) -> Option<CachedImage> {
    let image: CachedImage = serde_json::from_slice(json).ok()?;
    (to_seconds(now).saturating_sub(image.used) <= unused_for.as_secs()).then_some(image)
}

/// Returns a hash of the parts as the name of a record, because repositories and tags can contain characters
/// that names of records cannot.
fn record_name(parts: &[&str]) -> String {
    Digest::of(parts.join(" ").as_bytes()).hex()
}

fn encode(image: &CachedImage) -> Result<bytes::Bytes, StorageError> {
    let json = serde_json::to_vec(image).map_err(|_| StorageError::Damaged(image.repository.clone()))?;
    Ok(json.into())
}

fn to_seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |time| time.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tags_are_checked_again() {
        let repository = "docker.io/library/app".parse().unwrap();
        let lifetime = Duration::from_secs(60);
        let digest = Digest::of(b"x");
        let checked = SystemTime::UNIX_EPOCH + Duration::from_secs(1000);
        let image = |reference: &str| {
            CachedImage::new(&repository, &reference.parse().unwrap(), &digest).checked_at(checked)
        };
        let later = checked + lifetime;
        assert!(
            image("latest").is_current(lifetime, checked) && !image("latest").is_current(lifetime, later)
        );
        assert!(image(&digest.to_string()).is_current(lifetime, later));
        assert!(!image("latest").is_current(Duration::ZERO, checked));
    }
}
