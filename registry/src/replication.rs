//! Replication of a store in a directory: one primary serves clients, and standbys copy its objects.
//! `wharf_cluster::registry_roles` has the rules, and the reasons why they are safe.
//!
//! * `reports`: gets the role from the leader; `record`: keeps it on the disk
//! * `primary`: admits clients, and answers standbys; `standby`: copies; `protocol`: their messages

mod primary;
mod protocol;
mod record;
mod reports;
mod standby;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use uuid::Uuid;
use wharf_cluster::model::{RegistryReplica, RegistryRoles};
use wharf_cluster::registry_roles::Primary;

use crate::access::ACCOUNT_RECORDS;
use crate::{Cluster, Storage};
pub(crate) use protocol::REPLICATION_PATH;
use record::Record;
pub(crate) use record::is_standby;

/// This process as a replica of a registry.
pub(crate) struct Replication {
    storage: Arc<Storage>,
    cluster: Cluster,
    /// The registry as in image names.
    host: String,
    replica: RegistryReplica,
    /// Identifies this process. Positions and times of another process mean nothing here.
    run: String,
    started: Instant,
    record: tokio::sync::Mutex<Record>,
    role: Mutex<Role>,
    /// Address and epoch of the primary that this replica copies.
    followed: watch::Sender<Option<(String, u64)>>,
    /// Notified after writes, progress of standbys, and responses of the leader.
    changed: Notify,
    /// Time of the last transfer of a client. Each running transfer holds a reference.
    last_transfer: Arc<Mutex<Duration>>,
}

enum Role {
    /// The leader has not responded yet.
    Unknown,
    Primary(Box<Primary>),
    /// The replica at this address serves the clients.
    Other(String),
}

impl Replication {
    /// Prepares the replica at `address`. `standby_for` is the name of the registry, if that differs.
    pub(crate) async fn open(
        storage: Arc<Storage>,
        cluster: Cluster,
        address: String,
        standby_for: Option<String>,
    ) -> Result<Self> {
        let record = Record::load(&storage, &cluster)?;
        let is_replicated = record.roles.as_ref().is_some_and(|roles| roles.is_replicated);
        let host = standby_for
            .or_else(|| is_replicated.then(|| record.host.clone()))
            .unwrap_or_else(|| address.clone());
        // A single registry works without controllers. But a new store may replace a lost disk, and would
        // tell clients that their images do not exist.
        let is_new = record.host.is_empty() && is_empty(&storage).await?;
        let is_single = host == address && !is_replicated && !is_new;
        let role = if is_single {
            Role::Primary(Box::new(Primary::new(RegistryRoles::default(), Duration::ZERO)))
        } else {
            Role::Unknown
        };
        Ok(Replication {
            storage,
            cluster,
            host,
            replica: RegistryReplica { address, store: record.store.clone() },
            run: Uuid::new_v4().to_string(),
            started: Instant::now(),
            record: record.into(),
            role: Mutex::new(role),
            followed: watch::Sender::new(None),
            changed: Notify::new(),
            last_transfer: Arc::default(),
        })
    }

    /// Follows the decisions of the leader. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(self.report_at_intervals(), self.follow_primaries());
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }
}

async fn is_empty(storage: &Storage) -> Result<bool> {
    Ok(!storage.has_images().await? && storage.records(ACCOUNT_RECORDS).await?.is_empty())
}
