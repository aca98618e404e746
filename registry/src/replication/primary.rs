//! The primary's side of replication. Standbys poll the primary; it never connects to them.
//!
//! * `admit` runs before a client's request. The primary may only serve while it holds a lease, which
//!   guarantees that no other replica serves. The leader's responses and the standbys' heartbeats renew the
//!   lease.
//! * `commit` runs after a write, and waits until every standby that could take over has copied it.
//! * `answer_standby` serves the standbys' queries, from which the primary also learns how far they have
//!   copied.
//!
//! A *position* is the number of changes that this process has made to the store. An *epoch* is the period of
//! one primary: a request fails if the epoch changes while it runs. The decisions are made by [`Primary`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use wharf_model::{RegistryReplica, count_writes_before};
use wharf_standby::registry::Primary;

use super::protocol::{Changes, Cursor, PAGE_OBJECTS, Query, Request, encode_part};
use super::{Replication, Role};

/// Longest wait for a lease. It covers the election of a leader, and the delay of a new primary.
const LEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait until the standbys have copied a write. Together with `COMMIT_TIMEOUT`, it is below the 30
/// seconds for which clients wait for a response.
const COPY_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest wait, after `COPY_TIMEOUT`, until the leader has recorded that the slow standbys are no longer in
/// sync.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(8);
/// Longest time for which a standby's query for changes is held open while nothing changes (long polling).
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of checks for conditions that come true without a notification.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Time without transfers after which a push or pull is taken to be over.
const IDLE_AFTER: Duration = Duration::from_secs(5);

impl Replication {
    /// Waits until this replica may serve a client, and returns the epoch.
    pub(crate) async fn admit(&self) -> Result<u64> {
        // The wait continues (`None`) while the role is unknown, or the primary has no lease.
        let check = || match &*self.role.lock() {
            Role::Primary(primary) => primary.may_serve(self.now()).then(|| Ok(primary.roles().epoch)),
            Role::Other(address) => Some(Err(anyhow!(
                "this is a standby of registry {}: use its primary at {address}",
                self.host
            ))),
            Role::Unknown => None,
        };
        let admitted = self.wait_for(LEASE_TIMEOUT, check).await;
        admitted.unwrap_or_else(|| {
            bail!("no controller confirms that this replica has the current images: see wharf status")
        })
    }

    /// Returns whether [`Self::admit`] would succeed at once.
    pub(crate) fn may_serve(&self) -> bool {
        matches!(&*self.role.lock(), Role::Primary(primary) if primary.may_serve(self.now()))
    }

    /// Marks this replica as busy with the transfer of a blob, until `IDLE_AFTER` after the returned guard is
    /// dropped. The leader makes no planned change of the primary during that time.
    pub(crate) fn begin_transfer(&self) -> Arc<Mutex<Duration>> {
        *self.last_transfer.lock() = self.now();
        Arc::clone(&self.last_transfer)
    }

    /// Returns whether no client has transferred a blob for `IDLE_AFTER`.
    pub(super) fn is_idle(&self) -> bool {
        let mut last = self.last_transfer.lock();
        // Every further reference is the guard of a running transfer.
        if Arc::strong_count(&self.last_transfer) > 1 {
            *last = self.now();
        }
        self.now() > *last + IDLE_AFTER
    }

    /// Waits until all changes so far survive a failover. `epoch` is the result of [`Self::admit`].
    ///
    /// Fails if the epoch ends, or if standbys are too slow and the leader does not record that in time.
    pub(crate) async fn commit(&self, epoch: u64) -> Result<()> {
        let position = self.storage.position();
        // Count the write on the disk. Replicas compare these numbers to detect a disk that was restored from
        // an older copy.
        let has_had_standby = self.use_primary(epoch, |primary| primary.roles().is_replicated)?;
        if has_had_standby {
            let mut record = self.record.lock().await;
            // Each epoch has its own range of numbers, so its first write skips to the start of that range.
            let writes = record.writes.max(count_writes_before(epoch)).saturating_add(1);
            record.set_writes(writes, &self.storage).await;
            // This wakes the standbys' queries for changes.
            self.changed.notify_waiters();
        }
        // `acknowledge` is true once every standby that could take over has copied up to `position`.
        let check = || match self.use_primary(epoch, |primary| primary.acknowledge(position)) {
            Ok(true) => Some(Ok(())),
            Ok(false) => None,
            Err(error) => Some(Err(error)),
        };
        if let Some(committed) = self.wait_for(COPY_TIMEOUT, check).await {
            return committed;
        }
        // Give up on the slow standbys. The write is safe as soon as the leader has recorded that they are
        // out of sync, because they can then no longer take over.
        self.use_primary(epoch, |primary| primary.mark_overdue(position))?;
        let committed = self.wait_for(COMMIT_TIMEOUT, check).await;
        committed.unwrap_or_else(|| {
            bail!("neither the standbys nor the controllers confirm the change: see wharf status")
        })
    }

    /// Waits until the standbys have copied an uploaded blob, but never fails. This slows a push down to the
    /// pace of the standbys, so that the commit of its manifest does not have to wait for all blobs at once.
    pub(crate) async fn wait_for_standbys(&self, epoch: u64) {
        let position = self.storage.position();
        self.changed.notify_waiters();
        // The wait also ends if this replica is no longer the primary.
        let is_over = || self.use_primary(epoch, |primary| primary.acknowledge(position)).unwrap_or(true);
        self.wait_for(COPY_TIMEOUT, || is_over().then_some(())).await;
    }

    /// Returns the response to the request of a standby.
    pub(crate) async fn answer_standby(&self, request: &[u8]) -> Result<Vec<u8>> {
        let Request { standby, epoch, query } = serde_json::from_slice(request)?;
        // This fails if the store's directory has disappeared, which must not be copied as an empty store.
        self.storage.find_replica_file()?;
        let is_known = self.use_primary(epoch, |primary| primary.roles().standbys.contains(&standby))?;
        ensure!(is_known, "the leader has not announced this standby yet");
        match query {
            // The standby echoes the time in the previous response. This proves that it still followed this
            // primary at that time, which extends the lease.
            Query::Heartbeat { received } => {
                if let Some((process_id, sent)) = received
                    && process_id == self.process_id
                    && sent <= self.now()
                {
                    self.use_primary(epoch, |primary| primary.record_heartbeat(&standby, sent))?;
                }
                Ok(serde_json::to_vec(&(&self.process_id, self.now()))?)
            }
            Query::Changes { copied } => {
                let changes = self.wait_for_changes(&standby, epoch, copied).await?;
                Ok(serde_json::to_vec(&changes)?)
            }
            // One page of all objects, each with a version that changes with its content.
            Query::Versions { after } => {
                let versions = self.storage.list_versions().await?.into_iter();
                let page: BTreeMap<_, _> =
                    versions.filter(|(path, _)| *path > after).take(PAGE_OBJECTS).collect();
                Ok(serde_json::to_vec(&page)?)
            }
            Query::Part { path, offset } => Ok(encode_part(self.storage.read_part(&path, offset).await?)),
        }
    }

    /// Records how far a standby has `copied`, waits up to `POLL_TIMEOUT` for a change after that, and
    /// returns the changed paths. Without a valid cursor, returns at once and without paths, so that the
    /// standby compares all objects.
    async fn wait_for_changes(
        &self,
        standby: &RegistryReplica,
        epoch: u64,
        copied: Option<Cursor>,
    ) -> Result<Changes> {
        let copied_position = match copied {
            Some(cursor) if cursor.run == self.process_id => Some(cursor.position),
            // A position from an earlier process of the primary is meaningless.
            _ => None,
        };
        if let Some(position) = copied_position {
            self.use_primary(epoch, |primary| primary.record_copy(standby, position))?;
            // This wakes the commits that wait for this standby.
            self.changed.notify_waiters();
            self.wait_for(POLL_TIMEOUT, || (self.storage.position() != position).then_some(())).await;
        }
        // The paths are read after the cursor, so that they include every change up to the cursor's position.
        let writes = self.record.lock().await.writes;
        let cursor = Cursor { run: self.process_id.clone(), position: self.storage.position(), writes };
        let paths = copied_position.and_then(|position| self.storage.list_changes(position));
        Ok(Changes { cursor, paths })
    }

    /// Calls `action` with the primary's state. Fails if this replica is not the primary of `epoch`.
    fn use_primary<T>(&self, epoch: u64, action: impl FnOnce(&mut Primary) -> T) -> Result<T> {
        match &mut *self.role.lock() {
            Role::Primary(primary) if primary.roles().epoch == epoch => Ok(action(primary)),
            _ => bail!("the primary of registry {} is changing: try again", self.host),
        }
    }

    /// Calls `check` repeatedly until it returns a value. Returns `None` if it has none after the time
    /// `limit`.
    async fn wait_for<T>(&self, limit: Duration, check: impl Fn() -> Option<T>) -> Option<T> {
        let deadline = Instant::now() + limit;
        while Instant::now() < deadline {
            let changed = self.changed.notified();
            if let Some(found) = check() {
                return Some(found);
            }
            // Either outcome leads to another check.
            let _ = timeout(CHECK_INTERVAL, changed).await;
        }
        check()
    }
}
