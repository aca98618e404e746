//! Links from repositories to the *content* of blobs: the object with the bytes, which repositories share.
//! The store has no transactions, so requests and garbage collection avoid races by the order of their steps.
//!
//! **Deleting content.** Garbage collection first *condemns* the content by writing a marker, then looks for
//! links, and deletes the content only if there are none. A request first writes its link, and then looks for
//! the marker. So at least one of the two sees the other's write. The marker stays until the content is
//! deleted, so this holds however long either side is paused. Content has a unique name: if the same blob is
//! pushed again, it gets new content.
//!
//! **Deleting links.** Garbage collection deletes links only during a *sweep* of the repository, which it
//! announces (see `sweeps`). A request waits until no sweep is running, and starts again if a sweep ran while
//! it wrote.

use std::time::{Duration, SystemTime};

use object_store::path::Path;
use wharf_image::formats::digest::Digest;

use super::{Storage, StorageError, age, layout};
use crate::name::RepoName;

/// Minimum time between two records of the use of the same blob or manifest. Garbage collection adds it to
/// the grace period.
pub(super) const USE_INTERVAL: Duration = Duration::from_secs(60);

/// Reaction if the repository already has a link to content that is condemned or missing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DeadLink {
    /// Replace the link. Only for new content, which cannot be condemned.
    Replace,
    /// Keep the link.
    Keep,
}

impl Storage {
    /// Returns the content of a blob in a repository.
    pub(super) async fn find_blob(
        &self,
        repo: &RepoName,
        digest: &Digest,
    ) -> Result<Option<Path>, StorageError> {
        let link = self.objects.get_text(&layout::blob_link(repo, digest)).await?;
        Ok(link.map(|link| layout::find_content(digest, &link)))
    }

    /// Adds a blob to a repository by creating a link to `content`. Returns the content that the repository
    /// links to now, or `None` if that content is condemned or missing.
    ///
    /// If the repository has a link already, it is kept as long as its content is usable. Otherwise,
    /// `dead_link` decides whether it is replaced.
    ///
    /// The objects in `unsynced` are synced to the disk before the link, so that a power failure cannot leave
    /// the link without them.
    pub(super) async fn link_blob(
        &self,
        repo: &RepoName,
        digest: &Digest,
        content: &Path,
        unsynced: &[Path],
        dead_link: DeadLink,
    ) -> Result<Option<Path>, StorageError> {
        let link = layout::blob_link(repo, digest);
        loop {
            let sweep_before = self.wait_for_sweep(repo).await?;
            let is_created = self.objects.create_after(unsynced, &link, layout::format_link(content)).await?;
            let linked_content = if is_created {
                content.clone()
            } else {
                // If the existing link has just been deleted, the next round can create it.
                let Some(existing) = self.find_blob(repo, digest).await? else { continue };
                if existing == *content || self.is_usable(&existing).await? {
                    // The old link is not rewritten, so its grace period has to be restarted.
                    self.record_use(repo, digest).await;
                    existing
                } else if dead_link == DeadLink::Replace {
                    self.objects.put(&link, layout::format_link(content)).await?;
                    content.clone()
                } else {
                    return Ok(None);
                }
            };
            // The link exists now. Check for the two races with garbage collection that the module's comment
            // describes.
            let (is_usable, sweep_after) =
                tokio::try_join!(self.is_usable(&linked_content), self.wait_for_sweep(repo))?;
            if !is_usable {
                // If the condemned content belongs to an older link, the next round can replace it with
                // `content`.
                let can_replace = linked_content != *content && dead_link == DeadLink::Replace;
                if can_replace {
                    continue;
                }
                return Ok(None);
            }
            // A different value means that a sweep has run, which may have deleted the link. The next round
            // writes it again.
            if sweep_after == sweep_before {
                return Ok(Some(linked_content));
            }
        }
    }

    /// Returns whether content exists and is not condemned. The caller must have seen a link to it.
    pub(super) async fn is_usable(&self, content: &Path) -> Result<bool, StorageError> {
        let mark = layout::condemned_mark(content);
        // The mark is deleted after the content, so the content has to be checked last.
        Ok(self.objects.head(&mark).await?.is_none() && self.objects.head(content).await?.is_some())
    }

    /// Starts the grace period of a blob or manifest again, because a client relies on it. `link` is the path
    /// of the link or manifest, and `written` the time when it was written. Returns false if it was deleted
    /// in the meantime.
    pub(super) async fn keep_in_use(
        &self,
        repo: &RepoName,
        digest: &Digest,
        link: &Path,
        written: SystemTime,
    ) -> Result<bool, StorageError> {
        if self.was_used_recently(repo, digest, written).await? {
            return Ok(true);
        }
        // A sweep between the check and the record could delete the link unnoticed, so both are repeated
        // until no sweep has run.
        loop {
            let sweep = self.wait_for_sweep(repo).await?;
            if self.objects.head(link).await?.is_none() {
                return Ok(false);
            }
            self.record_use(repo, digest).await;
            if self.wait_for_sweep(repo).await? == sweep {
                return Ok(true);
            }
        }
    }

    /// Returns whether a blob or manifest was written or used so recently that its use need not be recorded
    /// again.
    pub(super) async fn was_used_recently(
        &self,
        repo: &RepoName,
        digest: &Digest,
        written: SystemTime,
    ) -> Result<bool, StorageError> {
        let is_recent = |time: SystemTime| age(time, SystemTime::now()) < USE_INTERVAL;
        if is_recent(written) {
            return Ok(true);
        }
        let last_use = self.objects.head(&layout::last_use(repo, digest)).await?;
        Ok(last_use.is_some_and(|object| is_recent(object.last_modified.into())))
    }

    /// Records that a client relies on a blob or manifest. A failure is only logged, so that a full disk does
    /// not prevent pulls and deletions. The only consequence is that garbage collection may delete the object
    /// before the end of its grace period.
    pub(super) async fn record_use(&self, repo: &RepoName, digest: &Digest) {
        if let Err(error) = self.objects.put_unsynced(&layout::last_use(repo, digest), "").await {
            tracing::warn!(%repo, %digest, %error, "cannot record the use of a blob or manifest");
        }
    }
}
