//! Second phase of garbage collection: deletes the *content* (the stored bytes) of blobs to which no
//! repository has a link. Clients may link the same content at any time, so this takes four steps (`links.rs`
//! has the clients' side):
//!
//! 1. List all content, and subtract the content that a link or an unfinished upload refers to.
//! 2. *Condemn* the rest: write a marker object for each, which forbids new links to it.
//! 3. Look for links again, because a request may have created one before the marker existed.
//! 4. Delete the content that still has no link, and then its markers.

use std::collections::{HashMap, HashSet};

use futures::{StreamExt, TryStreamExt};
use object_store::ObjectMeta;
use object_store::path::Path;

use super::GarbageStats;
use crate::storage::listing::RepoWalk;
use crate::storage::{PARALLEL_REQUESTS, Storage, StorageError, UploadId, layout};

/// Sizes of content by path.
pub(super) type Sizes = HashMap<Path, u64>;

impl Storage {
    /// Deletes content without a link, and adds it to `stats`. With `dry_run`, only counts it.
    ///
    /// `ignored` has the links and manifests that a dry run would have deleted in the first phase. They are
    /// treated as absent.
    pub(super) async fn delete_unlinked_content(
        &self,
        ignored: &HashSet<Path>,
        dry_run: bool,
        stats: &mut GarbageStats,
    ) -> Result<(), StorageError> {
        // Markers are listed before content. A marker is written after its content, so the content of each
        // listed marker is either listed below or already deleted.
        let marks = self.objects.list(&layout::condemned_marks()).map_ok(|mark| mark.location);
        let marks: Vec<_> = marks.try_collect().await?;
        // This starts as all content, and `exclude_referenced` reduces it to the content without a link.
        let mut unlinked = Sizes::new();
        for directory in layout::content_directories() {
            let objects = self.objects.list(&directory).map_ok(|object| (object.location, object.size));
            unlinked.extend(objects.try_collect::<Vec<_>>().await?);
        }
        if !dry_run {
            // Delete the markers without content, which an interrupted garbage collection has left.
            let needed: HashSet<_> = unlinked.keys().map(layout::condemned_mark).collect();
            self.objects
                .delete_all(marks.into_iter().filter(|mark| !needed.contains(mark)).collect())
                .await?;
        }
        self.exclude_referenced(&mut unlinked, ignored).await?;
        if !dry_run && !unlinked.is_empty() {
            self.condemn(&unlinked).await?;
            // Requests may have linked some of the content before it was marked.
            self.exclude_referenced(&mut unlinked, ignored).await?;
            let paths: Vec<_> = unlinked.keys().cloned().collect();
            self.objects.delete_all(paths.clone()).await?;
            self.objects.delete_all(paths.iter().map(layout::condemned_mark).collect()).await?;
            self.forget_content(&unlinked).await?;
        }
        stats.objects += unlinked.len() as u64;
        stats.bytes += unlinked.values().sum::<u64>();
        Ok(())
    }

    /// Removes from the map `content` what is still needed: content with a link that is not in `ignored`, and
    /// the content of unfinished uploads. Deletes nothing in the store.
    async fn exclude_referenced(
        &self,
        content: &mut Sizes,
        ignored: &HashSet<Path>,
    ) -> Result<(), StorageError> {
        // Uploads are listed before links. An upload is only deleted after its content was linked, so in this
        // order, an upload that finishes meanwhile appears in at least one of the lists.
        let uploads = self.list_uploads().await?;
        content.retain(|path, _| layout::content_upload(path).is_none_or(|id| !uploads.contains(&id)));
        let mut walk = RepoWalk::new(/* after */ None);
        while let Some(repo) = walk.next(self).await? {
            let links = self.objects.list(&layout::blob_links(&repo)).map_ok(|link| self.follow_link(link));
            let mut links = links.try_buffer_unordered(PARALLEL_REQUESTS);
            while let Some((link, target)) = links.try_next().await? {
                if !ignored.contains(&link) {
                    content.remove(&target);
                }
            }
            self.exclude_first_layout_manifests(&repo, content, ignored).await?;
        }
        Ok(())
    }

    /// Returns the path of a link, and the path of the content that it refers to.
    async fn follow_link(&self, link: ObjectMeta) -> Result<(Path, Path), StorageError> {
        let path = link.location;
        let digest = layout::find_digest(&path).ok_or_else(|| StorageError::Damaged(path.to_string()))?;
        // Links from version 1 of the store's layout are empty, because their digest determines the content.
        // They need not be read.
        let text = if link.size == 0 { None } else { self.objects.get_text(&path).await? };
        let target = layout::find_content(&digest, &text.unwrap_or_default());
        Ok((path, target))
    }

    /// Returns the IDs of the unfinished uploads: those that have the object `uploads/ID/repo`.
    async fn list_uploads(&self) -> Result<HashSet<UploadId>, StorageError> {
        let uploads = self.objects.list(&layout::uploads()).try_filter_map(|object| async move {
            let id = object.location.parts().nth(1).and_then(|id| UploadId::parse(id.as_ref()).ok());
            Ok(id.filter(|id| object.location == layout::upload_repo(*id)))
        });
        uploads.try_collect().await
    }

    /// Marks content, so that no request links it from now on.
    async fn condemn(&self, content: &Sizes) -> Result<(), StorageError> {
        let marks: Vec<_> = content.keys().map(layout::condemned_mark).collect();
        let marked = futures::stream::iter(marks)
            .map(|mark| async move { self.objects.put_unsynced(&mark, "").await })
            .buffer_unordered(PARALLEL_REQUESTS);
        marked.try_collect().await
    }

    /// Removes deleted content from the index `known/`, which maps digests to content so that further pushes
    /// of the same blob can share it.
    async fn forget_content(&self, deleted: &Sizes) -> Result<(), StorageError> {
        let known = self.objects.list(&layout::known_links()).map_ok(|link| self.follow_link(link));
        let known = known.try_buffer_unordered(PARALLEL_REQUESTS);
        let obsolete_links = known.try_filter_map(|(link, target)| {
            std::future::ready(Ok(deleted.contains_key(&target).then_some(link)))
        });
        self.objects.delete_all(obsolete_links.try_collect().await?).await
    }
}
