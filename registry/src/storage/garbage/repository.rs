//! Deletes expired tags, untagged manifests and links to unused blobs from a repository. This is called a
//! *sweep*.
//!
//! Pushes to the repository have to wait during a sweep (see `sweeps`). So the garbage is first determined
//! without blocking anyone. Only if there is any, the sweep is announced, and the garbage is determined again
//! and deleted.

use object_store::path::Path;

use super::GarbageStats;
use super::contents::Contents;
use super::selection::{Garbage, Policy};
use crate::name::RepoName;
use crate::storage::sweeps::Sweep;
use crate::storage::{Storage, StorageError, layout};

/// Number of objects that are deleted between two checks whether the sweep has exceeded its time limit.
const DELETED_BETWEEN_CHECKS: usize = 1000;

impl Storage {
    /// Deletes what is no longer needed in a repository.
    ///
    /// With `dry_run`, deletes nothing, and returns the paths of the links and manifests that would be
    /// deleted, so that the caller can treat them as absent. A real run returns no paths: the deleted objects
    /// are absent anyway, unless a client has pushed them again.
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
        let result = self.delete_garbage(repo, policy, &sweep, &before, stats).await;
        // The sweep is ended even if the deletion has failed, because pushes wait while it lasts.
        self.end_sweep(&sweep).await?;
        result?;
        Ok(Vec::new())
    }

    /// Deletes the garbage of a repository during `sweep`. The repository is read again, because requests may
    /// have changed it between the reading of `before` and the start of the sweep.
    async fn delete_garbage(
        &self,
        repo: &RepoName,
        policy: &Policy<'_>,
        sweep: &Sweep,
        before: &Contents,
        stats: &mut GarbageStats,
    ) -> Result<(), StorageError> {
        let contents = self.read_contents(repo, before).await?;
        let garbage = contents.find_garbage(policy);
        for paths in paths_in_order(repo, &garbage) {
            for batch in paths.chunks(DELETED_BETWEEN_CHECKS) {
                if !self.may_delete(sweep).await? {
                    // A sweep has a time limit, because pushes stop waiting for it after a while (see
                    // `sweeps`).
                    tracing::info!(%repo, "garbage collection continues in its next run");
                    return Ok(());
                }
                self.objects.delete_all(batch.to_vec()).await?;
            }
        }
        add_to_stats(&garbage, &contents, stats);
        Ok(())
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

/// Returns the paths to delete in five groups: tags, entries of referrers lists, manifests, links to blobs,
/// and records of the last use. An object comes before those that it refers to, so that no dangling reference
/// remains if the process is killed.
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
