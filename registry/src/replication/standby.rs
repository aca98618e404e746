//! The standby's side: asks the primary for its changes, and copies them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::Method;
use wharf_image::RegistryOptions;
use wharf_image::registry::RegistryClient;

use super::Replication;
use super::protocol::{Changes, Cursor, PAGE_OBJECTS, Query, REPLICATION_PATH, Request, decode_part};
use super::record::count_writes_before;
use crate::cluster::client_identity;
use crate::storage::{Original, Part};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);
/// Interval of comparisons of all objects. They find the changes of commands such as `wharf-registry gc`.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10 * 60);

impl Replication {
    pub(super) async fn follow_primaries(&self) {
        let mut followed = self.followed.subscribe();
        loop {
            let primary = followed.borrow_and_update().clone();
            let follow = async {
                let Some((address, epoch)) = primary else { return std::future::pending().await };
                tracing::info!(registry = self.host, primary = address, epoch, "this replica is a standby");
                let identity = Some(client_identity(&self.cluster.credentials.get()));
                let client = RegistryClient::new(RegistryOptions { identity, ..RegistryOptions::default() });
                let standby = Standby { own: self, client, address, epoch, copied: None, compared: None };
                // Heartbeats go on during a long copy.
                tokio::select! {
                    () = standby.clone().run() => {}
                    () = standby.send_heartbeats() => {}
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                // A replica that knows of a new epoch must not renew the lease of the former primary.
                biased;
                _ = followed.changed() => {}
                () = follow => {}
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the primary has an older copy of its disk; to let this standby take over, restart wharf-registry there"
)]
struct PrimaryIsOlder;

/// Progress in one epoch.
#[derive(Clone)]
struct Standby<'a> {
    own: &'a Replication,
    client: RegistryClient,
    /// Address of the primary.
    address: String,
    epoch: u64,
    copied: Option<Cursor>,
    /// Time of the last comparison, and the position of the own store before it.
    compared: Option<(Instant, u64)>,
}

impl Standby<'_> {
    /// Copies changes. Returns if that would delete newer images.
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

    async fn send_heartbeats(&self) {
        let mut received = None;
        loop {
            // The copying logs why the primary does not respond.
            let response = self.ask(Query::Heartbeat { received }).await;
            received = response.ok().and_then(|body| serde_json::from_slice(&body).ok());
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    async fn copy_changes(&mut self) -> Result<()> {
        let Replication { storage, cluster, record, .. } = self.own;
        storage.find_replica_file()?;
        // The certificate may have been renewed.
        self.client.replace_identity(&client_identity(&cluster.credentials.get()))?;
        let response = self.ask(Query::Changes { copied: self.copied.clone() }).await?;
        let Changes { cursor, paths } = serde_json::from_slice(&response)?;
        let writes = record.lock().await.writes;
        ensure!(writes <= cursor.writes.max(count_writes_before(self.epoch)), PrimaryIsOlder);
        // Requests from this replica's time as the primary can still have changed its store.
        let position = storage.position();
        let is_unchanged =
            self.compared.is_some_and(|(time, known)| known == position && time.elapsed() < COMPARE_INTERVAL);
        let must_compare = paths.is_none() || !is_unchanged;
        storage.copy_objects(self, paths.unwrap_or_default()).await?;
        if must_compare {
            let differences = self.list_differences().await?;
            storage.copy_objects(self, differences).await?;
            self.compared = Some((Instant::now(), position));
        }
        record.lock().await.set_writes(cursor.writes, storage).await;
        self.copied = Some(cursor);
        Ok(())
    }

    async fn list_differences(&self) -> Result<BTreeSet<String>> {
        let mut own = self.own.storage.list_versions().await?;
        let mut differences = BTreeSet::new();
        let mut next = Some(String::new());
        while let Some(after) = next {
            let page: BTreeMap<String, String> =
                serde_json::from_slice(&self.ask(Query::Versions { after }).await?)?;
            next = page.keys().nth(PAGE_OBJECTS - 1).cloned();
            for (path, version) in page {
                if own.remove(&path) != Some(version) {
                    differences.insert(path);
                }
            }
        }
        differences.extend(own.into_keys());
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
