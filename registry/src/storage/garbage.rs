//! Garbage collection, which runs while the registry serves requests. It takes a lease, so that only one
//! process collects at a time, and then has three phases:
//!
//! 1. It *sweeps* each repository: deletes expired tags, untagged manifests, and the repository's links to
//!    blobs that no remaining manifest needs (`repository`, `selection`).
//! 2. It deletes the content of blobs to which no repository has a link any more (`unlinked`).
//! 3. In a directory, it deletes the incomplete files of interrupted writes.

mod attachments;
mod contents;
mod first_layout;
mod lease;
mod repository;
mod selection;
mod unlinked;

use std::collections::HashSet;
use std::fmt;
use std::time::{Duration, SystemTime};

use object_store::path::Path;

use super::links::USE_INTERVAL;
use super::listing::RepoWalk;
use super::{Keep, RetentionRule, Storage, StorageError, layout};
use crate::name::RepoName;

pub(super) use contents::Contents;
use selection::Policy;

/// Settings of a garbage collection.
#[derive(Clone, Debug, Default)]
pub struct GarbageOptions {
    /// Time after which blobs without a manifest and manifests without a tag are deleted. It starts again
    /// when a client asks for them, because the client may be about to push an image with them.
    pub grace: Duration,
    /// Only count what would be deleted.
    pub dry_run: bool,
    /// Rules for tags that can be deleted. Without a rule, all tags are kept.
    pub retention: Vec<RetentionRule>,
    /// Images that are kept in any case.
    pub in_use: HashSet<ImageInUse>,
    /// Tags of former previews. They are deleted regardless of the retention rules.
    pub expired: Vec<ExpiredTag>,
}

/// Tag that a former preview, a temporary stack for a Git branch, has left in the repositories of its main
/// stack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiredTag {
    /// Name of the main stack. Its repositories have this name, optionally followed by `/`, `-` or `_` and
    /// more: `shop`, `shop/web` or `shop-web`.
    pub owner: String,
    /// Name of the tag.
    pub tag: String,
}

/// Image that garbage collection keeps, because a service uses it or the cache has served it recently.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ImageInUse {
    /// Name of the repository, without the address of the registry.
    pub repository: String,
    /// Tag or digest.
    pub reference: String,
}

/// Number and size of deleted objects, or of the objects that would be deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GarbageStats {
    /// Number of expired tags.
    pub tags: u64,
    /// Number of blobs and manifests.
    pub objects: u64,
    /// Size of the blobs and manifests, in bytes.
    pub bytes: u64,
    /// Number of links from repositories to blobs. Other repositories may still contain the blob.
    pub links: u64,
    /// Number of incomplete files of interrupted writes.
    pub leftovers: u64,
}

impl fmt::Display for GarbageStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let GarbageStats { tags, objects, bytes, links, leftovers } = self;
        write!(
            f,
            "{objects} objects ({bytes} bytes), {links} links of repositories to blobs, {tags} tags, {leftovers} \
             half-written files"
        )
    }
}

impl GarbageOptions {
    fn find_rules(&self, repo: &RepoName) -> Vec<Keep> {
        let rules = self.retention.iter().filter(|rule| rule.applies_to(repo.as_str()));
        rules.map(|rule| rule.keep).collect()
    }

    fn find_expired_tags(&self, repo: &RepoName) -> HashSet<&str> {
        let is_owned = |expired: &&ExpiredTag| {
            let rest = repo.as_str().strip_prefix(expired.owner.as_str());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '-', '_']))
        };
        self.expired.iter().filter(is_owned).map(|expired| expired.tag.as_str()).collect()
    }

    fn find_references_in_use(&self, repo: &RepoName) -> HashSet<&str> {
        let images = self.in_use.iter().filter(|image| image.repository == repo.as_str());
        images.map(|image| image.reference.as_str()).collect()
    }
}

impl Storage {
    /// Deletes what is no longer needed, also while registries serve the store. Fails if another garbage
    /// collection is running.
    pub async fn collect_garbage(
        &self,
        options: &GarbageOptions,
        now: SystemTime,
    ) -> Result<GarbageStats, StorageError> {
        if options.dry_run {
            return self.find_and_delete_garbage(options, now).await;
        }
        let lease = self.acquire_lease().await?;
        let result = tokio::select! {
            result = self.find_and_delete_garbage(options, now) => result,
            // Ends only if the renewal fails, or another process has taken over.
            error = self.renew_lease(&lease) => Err(error),
        };
        self.release_lease(&lease).await?;
        result
    }

    async fn find_and_delete_garbage(
        &self,
        options: &GarbageOptions,
        now: SystemTime,
    ) -> Result<GarbageStats, StorageError> {
        let mut stats = GarbageStats::default();
        let ignored = self.sweep_repositories(options, now, &mut stats).await?;
        self.delete_unlinked_content(&ignored, options.dry_run, &mut stats).await?;
        if !options.dry_run
            && let Some(root) = self.objects.root()
        {
            let root = root.to_owned();
            let min_age = self.limits.upload_ttl;
            let search = move || layout::remove_incomplete_files(&root, min_age, now);
            let removed = tokio::task::spawn_blocking(search).await.unwrap_or_else(|error| Err(error.into()));
            stats.leftovers = removed
                .map_err(|cause| StorageError::Io { what: "cannot remove incomplete files".into(), cause })?;
        }
        Ok(stats)
    }

    /// Deletes what is no longer needed in all repositories.
    ///
    /// A dry run deletes nothing. It returns the paths of the links and manifests that it would delete, so
    /// that the search for unlinked content can ignore them. A real run returns an empty set.
    async fn sweep_repositories(
        &self,
        options: &GarbageOptions,
        now: SystemTime,
        stats: &mut GarbageStats,
    ) -> Result<HashSet<Path>, StorageError> {
        // Version 1 of the store's layout never deleted untagged images. So that they do not all vanish right
        // after an upgrade, grace periods start no earlier than the time of this mark.
        let upgraded = self.objects.head(&layout::upgrade_mark()).await?;
        let upgraded = upgraded.map(|mark| mark.last_modified.into());
        let immutable_tags = self.immutable_tags.read().clone();
        let mut ignored = HashSet::new();
        let mut walk = RepoWalk::new(/* after */ None);
        while let Some(repo) = walk.next(self).await? {
            let policy = Policy {
                now,
                // A use is recorded at most once per `USE_INTERVAL`, so the last use can be that much later
                // than its record. The grace period is extended to make up for this, but at most doubled, so
                // that a short one stays short.
                grace: options.grace.saturating_add(options.grace.min(USE_INTERVAL)),
                upgraded,
                keep: options.find_rules(&repo),
                immutable_tags: &immutable_tags,
                in_use: options.find_references_in_use(&repo),
                expired: options.find_expired_tags(&repo),
            };
            match self.sweep_repository(&repo, &policy, options.dry_run, stats).await {
                Ok(paths) => ignored.extend(paths),
                // What a damaged manifest refers to is unknown, so everything in this repository is kept.
                Err(StorageError::Damaged(path)) => {
                    tracing::warn!(%repo, path, "garbage collection skips a repository with a damaged object");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(ignored)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::StreamExt;

    use super::*;
    use crate::storage::{Chunk, Limits, Location};
    use wharf_image::formats::digest::Digest;

    const REPOSITORY: &str = "app";

    async fn push(storage: &Storage, content: &'static [u8]) -> Digest {
        let repo = REPOSITORY.parse().unwrap();
        let digest = Digest::of(content);
        let upload = storage.start_upload(&repo).await.unwrap();
        let bytes = futures::stream::iter([Ok(Bytes::from_static(content))]).boxed();
        storage.append_and_finish(&repo, upload, Chunk::default(), bytes, &digest).await.unwrap();
        digest
    }

    #[tokio::test]
    async fn a_blob_that_is_pushed_again_during_garbage_collection_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let location = Location::Directory(dir.path().to_owned());
        let storage = Storage::open(&location, Limits::default()).await.unwrap();
        // Without a grace period, the link to an unused blob is deleted at once.
        let options = GarbageOptions::default();
        let mut stats = GarbageStats::default();
        push(&storage, b"layer").await;
        let ignored = storage.sweep_repositories(&options, SystemTime::now(), &mut stats).await.unwrap();
        assert_eq!(stats.links, 1);
        // The repository gets the same link again, to the content that the first push has stored.
        let digest = push(&storage, b"layer").await;
        storage.delete_unlinked_content(&ignored, options.dry_run, &mut stats).await.unwrap();
        assert!(storage.blob(&REPOSITORY.parse().unwrap(), &digest, None).await.is_ok());
    }
}
