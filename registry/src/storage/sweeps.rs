//! Coordination between clients that push and a garbage collection that deletes links and tags of a
//! repository.
//!
//! A store has no conditional deletion, so a garbage collection could delete a tag that a client has just
//! pushed again. It therefore announces a sweep of the repository, lists the repository again, and only then
//! deletes. A request that writes to the repository compares the announcement before and after. If it is the
//! same, and no sweep is running, then each sweep either ended before the request, or begins later and finds
//! what the request wrote. Otherwise the request waits for the end of the sweep and writes again.
//!
//! Both sides limit their time, so that a killed garbage collection does not block pushes: a sweep stops
//! deleting long before a request stops waiting.

use std::time::{Duration, Instant};

use bytes::Bytes;
use object_store::path::Path;
use uuid::Uuid;

use super::{Storage, StorageError, layout};
use crate::name::RepoName;

/// Maximum time in which a sweep deletes.
const MAX_SWEEP_TIME: Duration = Duration::from_secs(10);
/// Time after which a request considers a sweep to be abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Prefixes of the announcement, which is `running ID` during a sweep, and `ended ID` after it.
const RUNNING: &[u8] = b"running ";
const ENDED: &[u8] = b"ended ";

/// Announcement of the last sweep of a repository, if there was one. Each sweep has a random ID, so two
/// different values show that a sweep ran between them.
#[derive(PartialEq, Eq)]
pub(super) struct LastSweep(Option<Bytes>);

/// Running sweep of a repository.
pub(super) struct Sweep {
    path: Path,
    id: Uuid,
    started: Instant,
}

impl Storage {
    /// Waits until no sweep of the repository is running, and returns the last announcement. If the same
    /// sweep is seen running for `ABANDONED_AFTER`, its process is taken to be dead, and this function ends
    /// the sweep.
    pub(super) async fn wait_for_sweep(&self, repo: &RepoName) -> Result<LastSweep, StorageError> {
        let path = layout::sweep(repo);
        let mut running_id = Bytes::new();
        let mut since = Instant::now();
        loop {
            let found = self.objects.get(&path).await?;
            let Some(id) = found.as_ref().and_then(|text| text.strip_prefix(RUNNING)) else {
                return Ok(LastSweep(found));
            };
            // Each sweep gets its own timeout.
            if running_id != id {
                running_id = Bytes::copy_from_slice(id);
                since = Instant::now();
            } else if since.elapsed() >= ABANDONED_AFTER {
                tracing::warn!(%repo, "a garbage collection was interrupted");
                self.objects.put(&path, [ENDED, id].concat()).await?;
                continue;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Announces a sweep of the repository. Afterwards, the caller has to list the repository again.
    pub(super) async fn start_sweep(&self, repo: &RepoName) -> Result<Sweep, StorageError> {
        let sweep = Sweep { path: layout::sweep(repo), id: Uuid::new_v4(), started: Instant::now() };
        self.objects.put(&sweep.path, sweep.text(RUNNING)).await?;
        Ok(sweep)
    }

    /// Returns whether a sweep may still delete.
    pub(super) async fn may_delete(&self, sweep: &Sweep) -> Result<bool, StorageError> {
        let is_current = self.objects.get(&sweep.path).await?.is_some_and(|text| text == sweep.text(RUNNING));
        Ok(is_current && sweep.started.elapsed() < MAX_SWEEP_TIME)
    }

    /// Ends a sweep, so that requests continue.
    pub(super) async fn end_sweep(&self, sweep: &Sweep) -> Result<(), StorageError> {
        self.objects.put(&sweep.path, sweep.text(ENDED)).await
    }
}

impl Sweep {
    fn text(&self, state: &[u8]) -> Vec<u8> {
        [state, self.id.simple().to_string().as_bytes()].concat()
    }
}
