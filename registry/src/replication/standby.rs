//! The standby's side of replication: keeps the local store equal to the primary's.
//!
//! Two loops run in parallel. One asks the primary for the objects that have changed since the last query,
//! and copies them; each query also confirms to the primary how far the standby has copied. If the list of
//! changes may be incomplete, the standby compares all objects instead. The other loop sends heartbeats,
//! which renew the primary's lease while the cluster's leader is unreachable. Both loops restart when the
//! leader announces another primary.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::Method;
use wharf_image::RegistryOptions;
use wharf_image::registry::RegistryClient;
use wharf_model::count_writes_before;

use super::protocol::{Changes, Cursor, PAGE_OBJECTS, Query, REPLICATION_PATH, Request, decode_part};
use super::{FollowedPrimary, Replication};
use crate::cluster::client_identity;
use crate::storage::{Original, Part};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);
/// Interval between comparisons of all objects. They find changes that other processes, such as
/// `wharf-registry gc`, have made, which the primary's list of changes lacks.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10 * 60);

impl Replication {
    /// Copies the current primary whenever this replica is a standby. Never returns.
    pub(super) async fn follow_primaries(&self) {
        let mut followed = self.followed.subscribe();
        loop {
            let primary = followed.borrow_and_update().clone();
            let follow = async {
                if let Some(primary) = primary {
                    self.follow_primary(primary).await;
                }
                // This replica is not a standby, or has refused to copy an outdated primary. It waits for
                // another primary.
                std::future::pending::<()>().await;
            };
            tokio::select! {
                // A change is checked first, because a standby that knows of a new primary must not renew the
                // lease of the former one.
                biased;
                _ = followed.changed() => {}
                () = follow => {}
            }
        }
    }

    /// Copies one primary, and sends heartbeats to it. Returns only if the primary's store is older than this
    /// one.
    async fn follow_primary(&self, FollowedPrimary { address, epoch }: FollowedPrimary) {
        tracing::info!(registry = self.host, primary = address, epoch, "this replica is a standby");
        let identity = Some(client_identity(&self.cluster.credentials.get()));
        let client = RegistryClient::new(RegistryOptions { identity, ..RegistryOptions::default() });
        let standby = Standby { own: self, client, address, epoch, copied: None, compared: None };
        // Heartbeats go on during a long copy.
        tokio::select! {
            () = standby.clone().run() => {}
            () = standby.send_heartbeats() => {}
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the primary has an older copy of its disk; to let this standby take over, restart wharf-registry there"
)]
struct PrimaryIsOlder;

/// State of the copying from one primary.
#[derive(Clone)]
struct Standby<'a> {
    /// This replica.
    own: &'a Replication,
    client: RegistryClient,
    /// Address of the primary.
    address: String,
    /// Number of this primary's term. It increases with each failover.
    epoch: u64,
    /// State of the primary's store up to which everything is copied; `None` at first.
    copied: Option<Cursor>,
    /// Last comparison of all objects.
    compared: Option<Comparison>,
}

/// Comparison of all objects with the primary.
#[derive(Clone, Copy)]
struct Comparison {
    finished_at: Instant,
    /// Number of local changes before the comparison. Copies from the primary are not counted.
    local_position: u64,
}

impl Standby<'_> {
    /// Copies changes, and retries after errors. Returns only if the primary's store is older than this one,
    /// because copying would then delete newer images.
    async fn run(mut self) {
        let mut delay = MIN_RETRY_DELAY;
        loop {
            let Err(error) = self.copy_changes().await else {
                delay = MIN_RETRY_DELAY;
                continue;
            };
            tracing::warn!(primary = self.address, "cannot copy the primary: {error:#}");
            if error.is::<PrimaryIsOlder>() {
                return;
            }
            tokio::time::sleep(delay).await;
            delay = MAX_RETRY_DELAY.min(delay * 2);
        }
    }

    /// Sends heartbeats forever. Each one echoes the primary's previous response, which renews the primary's
    /// lease from the time of that response.
    async fn send_heartbeats(&self) {
        let mut received = None;
        loop {
            // Errors are ignored here, because `run` logs why the primary does not respond.
            let response = self.ask(Query::Heartbeat { received }).await;
            received = response.ok().and_then(|body| serde_json::from_slice(&body).ok());
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Waits for the next changes of the primary, and copies them.
    async fn copy_changes(&mut self) -> Result<()> {
        let Replication { storage, cluster, record, .. } = self.own;
        // This call fails if the directory of the local store has disappeared.
        storage.find_replica_file()?;
        // The certificate may have been renewed.
        self.client.replace_identity(&client_identity(&cluster.credentials.get()))?;
        let response = self.ask(Query::Changes { copied: self.copied.clone() }).await?;
        let Changes { cursor, paths } = serde_json::from_slice(&response)?;
        // Writes are numbered, and each epoch has its own range of numbers. If this store has a later write
        // of the present epoch than the primary, the primary has lost data. Additional writes of earlier
        // epochs do not count, because they were never acknowledged.
        let own_writes = record.lock().await.writes;
        let primary_writes = cursor.writes.max(count_writes_before(self.epoch));
        ensure!(own_writes <= primary_writes, PrimaryIsOlder);
        // If this replica was the primary before, requests from that time can still change the local store.
        // `position` counts such local changes, and only a comparison of all objects undoes them.
        let local_position = storage.position();
        let is_comparison_current = self.compared.is_some_and(|last| {
            last.local_position == local_position && last.finished_at.elapsed() < COMPARE_INTERVAL
        });
        // Without `paths`, the primary does not know what has changed.
        let must_compare = paths.is_none() || !is_comparison_current;
        storage.copy_objects(self, paths.unwrap_or_default()).await?;
        if must_compare {
            let differences = self.list_differences().await?;
            storage.copy_objects(self, differences).await?;
            self.compared = Some(Comparison { finished_at: Instant::now(), local_position });
        }
        record.lock().await.set_writes(cursor.writes, storage).await;
        self.copied = Some(cursor);
        Ok(())
    }

    /// Returns the paths of all objects that differ between the two stores, or exist in only one of them.
    async fn list_differences(&self) -> Result<BTreeSet<String>> {
        // Each path of the primary is removed from this map, so that the paths which only exist here remain.
        let mut local_versions = self.own.storage.list_versions().await?;
        let mut differences = BTreeSet::new();
        // Path after which the next page begins.
        let mut next = Some(String::new());
        while let Some(after) = next {
            let page: BTreeMap<String, String> =
                serde_json::from_slice(&self.ask(Query::Versions { after }).await?)?;
            // Only a full page can be followed by another page.
            next = page.keys().nth(PAGE_OBJECTS - 1).cloned();
            for (path, version) in page {
                if local_versions.remove(&path) != Some(version) {
                    differences.insert(path);
                }
            }
        }
        differences.extend(local_versions.into_keys());
        Ok(differences)
    }

    async fn ask(&self, query: Query) -> Result<Bytes> {
        let request =
            serde_json::to_value(Request { standby: self.own.replica.clone(), epoch: self.epoch, query })?;
        let (status, body) =
            self.client.send_json(&self.address, Method::POST, REPLICATION_PATH, Some(&request)).await?;
        ensure!(status.is_success(), "it responds with {status}: {:.300}", String::from_utf8_lossy(&body));
        Ok(body)
    }
}

impl Original for Standby<'_> {
    fn read_part<'a>(&'a self, path: &'a str, offset: u64) -> BoxFuture<'a, Result<Option<Part>>> {
        async move { decode_part(&self.ask(Query::Part { path: path.to_owned(), offset }).await?) }.boxed()
    }
}
