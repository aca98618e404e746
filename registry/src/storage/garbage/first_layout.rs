//! Protects manifests from garbage collection if they were written with version 1 of the store's layout. That
//! version kept the bytes of a manifest as *content*, like those of a blob, but wrote no link to them.

use std::collections::HashSet;

use futures::TryStreamExt;
use object_store::path::Path;

use super::unlinked::Sizes;
use crate::name::RepoName;
use crate::storage::{Storage, StorageError, layout};

impl Storage {
    /// Removes from the map `content`, which has the candidates for deletion, the content of each manifest of
    /// `repo` that is not in `ignored`. Deletes nothing in the store.
    pub(super) async fn exclude_first_layout_manifests(
        &self,
        repo: &RepoName,
        content: &mut Sizes,
        ignored: &HashSet<Path>,
    ) -> Result<(), StorageError> {
        let mut manifests = self.objects.list(&layout::manifests(repo));
        while let Some(manifest) = manifests.try_next().await? {
            if let Some(digest) = layout::find_digest(&manifest.location)
                && !ignored.contains(&manifest.location)
            {
                content.remove(&layout::digest_content(&digest));
            }
        }
        Ok(())
    }
}
