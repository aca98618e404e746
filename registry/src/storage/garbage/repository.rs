//! Deletes expired tags, untagged manifests and links to unused blobs from a repository.

use object_store::path::Path;

use super::GarbageStats;
use super::contents::Contents;
use super::selection::{Garbage, Policy};
use crate::name::RepoName;
use crate::storage::{Storage, StorageError, layout};

/// Number of objects that are deleted before the sweep is checked again.
const DELETED_BETWEEN_CHECKS: usize = 1000;

impl Storage {
    /// Deletes what is no longer needed in a repository. With `dry_run`, deletes nothing, and returns the
    /// paths of the links and manifests that would be deleted. Without `dry_run`, returns no paths, because a
    /// client may have pushed the same links and manifests again.
    pub(super) async fn sweep_repository(
        &self,
        repo: &RepoName,
        policy: &Policy<'_>,
        dry_run: bool,
        stats: &mut GarbageStats,
    ) -> Result<Vec<Path>, StorageError> {
        let before = self.read_contents(repo, &Contents::default()).await?;
        let garbage = before.find_garbage(policy);
        if garbage.is_empty() {
            return Ok(Vec::new());
        }
        if dry_run {
            add_to_stats(&garbage, &before, stats);
            return Ok(list_links_and_manifests(repo, &garbage).collect());
        }
        let sweep = self.start_sweep(repo).await?;
        // Until the sweep ends, requests that write to the repository wait. Earlier requests may have changed
        // it. Manifests that are still the same are taken from `before`.
        let result = async {
            let contents = self.read_contents(repo, &before).await?;
            let garbage = contents.find_garbage(policy);
            for paths in paths_in_order(repo, &garbage) {
                for paths in paths.chunks(DELETED_BETWEEN_CHECKS) {
                    if !self.may_delete(&sweep).await? {
                        // The time for this sweep is over, see `sweeps`.
                        tracing::info!(%repo, "garbage collection continues in its next run");
                        return Ok(());
                    }
                    self.objects.delete_all(paths.to_vec()).await?;
                }
            }
            add_to_stats(&garbage, &contents, stats);
            Ok::<_, StorageError>(())
        };
        let result = result.await;
        self.end_sweep(&sweep).await?;
        result.map(|()| Vec::new())
    }
}

fn add_to_stats(garbage: &Garbage, contents: &Contents, stats: &mut GarbageStats) {
    stats.tags += garbage.tags.len() as u64;
    stats.objects += garbage.manifests.len() as u64;
    stats.links += garbage.blobs.len() as u64;
    let manifests = garbage.manifests.iter().filter_map(|(digest, _)| contents.manifests.get(digest));
    stats.bytes += manifests.map(|manifest| manifest.size).sum::<u64>();
}

/// Returns the paths of the links and manifests to delete.
fn list_links_and_manifests(repo: &RepoName, garbage: &Garbage) -> impl Iterator<Item = Path> {
    let blobs = garbage.blobs.iter().map(|digest| layout::blob_link(repo, digest));
    blobs.chain(garbage.manifests.iter().map(|(digest, _)| layout::manifest(repo, digest)))
}

/// Returns the paths in an order that leaves no dangling references if the process is killed.
fn paths_in_order(repo: &RepoName, garbage: &Garbage) -> [Vec<Path>; 5] {
    let tags = garbage.tags.iter().map(|tag| layout::tags(repo).join(tag.as_str()));
    let referrers = garbage.manifests.iter().filter_map(|(digest, subject)| {
        subject.as_ref().map(|subject| layout::referrer(repo, subject, digest))
    });
    let manifests = garbage.manifests.iter().map(|(digest, _)| layout::manifest(repo, digest));
    let blobs = garbage.blobs.iter().map(|digest| layout::blob_link(repo, digest));
    let uses = garbage.uses.iter().map(|digest| layout::last_use(repo, digest));
    [tags.collect(), referrers.collect(), manifests.collect(), blobs.collect(), uses.collect()]
}
