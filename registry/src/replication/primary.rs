//! The primary's side: admits clients, waits until standbys have a write, and answers standbys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use wharf_cluster::registry_roles::Primary;

use super::protocol::{Changes, Cursor, PAGE_OBJECTS, Query, Request, encode_part};
use super::record::count_writes_before;
use super::{Replication, Role};

/// Longest wait for a lease. It covers the election of a leader, and the delay of a new primary.
const LEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait until the standbys have a write, and then until the leader has recorded that they are behind.
/// Clients wait 30 seconds for a response.
const COPY_TIMEOUT: Duration = Duration::from_secs(20);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(8);
/// Longest wait for a change.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of checks for conditions that come true without a notification.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Time without transfers after which a push or pull is taken to be over.
const IDLE_AFTER: Duration = Duration::from_secs(5);

impl Replication {
    /// Waits until this replica may serve a client, and returns the epoch.
    pub(crate) async fn admit(&self) -> Result<u64> {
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

    /// Delays a planned change of the primary while the result exists, and for some seconds after this call.
    pub(crate) fn begin_transfer(&self) -> Arc<Mutex<Duration>> {
        *self.last_transfer.lock() = self.now();
        Arc::clone(&self.last_transfer)
    }

    pub(super) fn is_idle(&self) -> bool {
        let mut last = self.last_transfer.lock();
        if Arc::strong_count(&self.last_transfer) > 1 {
            *last = self.now();
        }
        self.now() > *last + IDLE_AFTER
    }

    /// Waits until all changes so far survive a failover. `epoch` is the result of [`Self::admit`].
    pub(crate) async fn commit(&self, epoch: u64) -> Result<()> {
        let position = self.storage.position();
        if self.use_primary(epoch, |primary| primary.roles().is_replicated)? {
            let mut record = self.record.lock().await;
            let writes = record.writes.max(count_writes_before(epoch)).saturating_add(1);
            record.set_writes(writes, &self.storage).await;
            self.changed.notify_waiters();
        }
        let check =
            || self.use_primary(epoch, |primary| primary.acknowledge(position).then_some(())).transpose();
        if let Some(committed) = self.wait_for(COPY_TIMEOUT, check).await {
            return committed;
        }
        self.use_primary(epoch, |primary| primary.mark_overdue(position))?;
        let committed = self.wait_for(COMMIT_TIMEOUT, check).await;
        committed.unwrap_or_else(|| {
            bail!("neither the standbys nor the controllers confirm the change: see wharf status")
        })
    }

    /// Slows an upload down to the pace of the standbys, so that its manifest does not wait for all blobs.
    pub(crate) async fn wait_for_standbys(&self, epoch: u64) {
        let position = self.storage.position();
        self.changed.notify_waiters();
        let is_over = || self.use_primary(epoch, |primary| primary.acknowledge(position)).unwrap_or(true);
        self.wait_for(COPY_TIMEOUT, || is_over().then_some(())).await;
    }

    /// Returns the response to the request of a standby.
    pub(crate) async fn answer_standby(&self, request: &[u8]) -> Result<Vec<u8>> {
        let Request { standby, epoch, query } = serde_json::from_slice(request)?;
        self.storage.find_replica_file()?;
        let is_known = self.use_primary(epoch, |primary| primary.roles().standbys.contains(&standby))?;
        ensure!(is_known, "the leader has not announced this standby yet");
        match query {
            Query::Heartbeat { received } => {
                if let Some((_, sent)) =
                    received.filter(|(run, sent)| *run == self.run && *sent <= self.now())
                {
                    self.use_primary(epoch, |primary| primary.record_heartbeat(&standby, sent))?;
                }
                Ok(serde_json::to_vec(&(&self.run, self.now()))?)
            }
            Query::Changes { copied } => {
                let copied = copied.filter(|cursor| cursor.run == self.run);
                if let Some(Cursor { position, .. }) = copied {
                    self.use_primary(epoch, |primary| primary.record_copy(&standby, position))?;
                    self.changed.notify_waiters();
                    self.wait_for(POLL_TIMEOUT, || (self.storage.position() != position).then_some(())).await;
                }
                // The paths are read last, so that they include everything that the cursor stands for.
                let writes = self.record.lock().await.writes;
                let cursor = Cursor { run: self.run.clone(), position: self.storage.position(), writes };
                let paths = copied.and_then(|copied| self.storage.list_changes(copied.position));
                Ok(serde_json::to_vec(&Changes { cursor, paths })?)
            }
            Query::Versions { after } => {
                let versions = self.storage.list_versions().await?.into_iter();
                let page: BTreeMap<_, _> =
                    versions.filter(|(path, _)| *path > after).take(PAGE_OBJECTS).collect();
                Ok(serde_json::to_vec(&page)?)
            }
            Query::Part { path, offset } => Ok(encode_part(self.storage.read_part(&path, offset).await?)),
        }
    }

    fn use_primary<T>(&self, epoch: u64, action: impl FnOnce(&mut Primary) -> T) -> Result<T> {
        match &mut *self.role.lock() {
            Role::Primary(primary) if primary.roles().epoch == epoch => Ok(action(primary)),
            _ => bail!("the primary of registry {} is changing: try again", self.host),
        }
    }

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
