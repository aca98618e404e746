//! Replication of a store in a directory: one replica, the primary, serves clients, and the other replicas,
//! the standbys, copy its objects. The leader of the cluster's controllers assigns these roles. The *epoch*
//! counts the changes of the primary. `wharf_leader::registry_roles` has the rules, and the reasons why they
//! are safe.
//!
//! * `reports`: reports to the leader every second, and applies the role in its response.
//! * `record`: keeps the last role on the disk.
//! * `primary`: admits clients, delays writes until the standbys have them, and answers standbys.
//! * `standby`: copies the primary's changes.
//! * `protocol`: the messages between a standby and the primary.

mod primary;
mod protocol;
mod record;
mod reports;
mod standby;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use uuid::Uuid;
use wharf_files::clock::read_clock;
use wharf_model::{RegistryReplica, RegistryRoles};
use wharf_standby::registry::Primary;

use crate::access::ACCOUNT_RECORDS;
use crate::options::StoreOptions;
use crate::{Cluster, Storage};
pub(crate) use protocol::REPLICATION_PATH;
use record::Record;
pub(crate) use record::is_standby;

/// This process as a replica of a registry.
pub(crate) struct Replication {
    storage: Arc<Storage>,
    cluster: Cluster,
    /// Name of the registry in image names (`HOST:PORT`). It is the same for all replicas.
    host: String,
    /// Address and store ID of this replica.
    replica: RegistryReplica,
    /// Random ID of this process. Positions (the counts of changes to the store) and times start at zero in
    /// each process, so those that a standby sends back are only valid together with this ID.
    process_id: String,
    /// Time of `read_clock` at the start of this process.
    started: Duration,
    /// State of this replica that is kept on the disk.
    record: tokio::sync::Mutex<Record>,
    role: Mutex<Role>,
    /// Options of this process.
    own_options: StoreOptions,
    /// Options in force, with the epoch in which this replica has last become the primary.
    options: Mutex<Option<(u64, StoreOptions)>>,
    /// Primary that this replica copies; `None` unless it is a standby.
    followed: watch::Sender<Option<FollowedPrimary>>,
    /// Notified after writes, progress of standbys, and responses of the leader.
    changed: Notify,
    /// Time when a client last transferred a blob. Each running transfer holds a clone of the `Arc`, so the
    /// reference count shows whether any is running.
    last_transfer: Arc<Mutex<Duration>>,
}

/// Primary that a standby copies.
#[derive(Clone, PartialEq, Eq)]
struct FollowedPrimary {
    address: String,
    epoch: u64,
}

/// Present role of this replica.
enum Role {
    /// The leader has not responded yet.
    Unknown,
    /// This replica serves the clients while it holds a lease.
    Primary(Box<Primary>),
    /// The replica at this address serves the clients.
    Other(String),
}

impl Replication {
    /// Prepares the replica at `address`. `standby_for` is the name of the registry if this replica was
    /// started as a standby of another address.
    pub(crate) async fn open(
        storage: Arc<Storage>,
        cluster: Cluster,
        address: String,
        standby_for: Option<String>,
        own_options: StoreOptions,
    ) -> Result<Self> {
        let record = Record::load(&storage, &cluster)?;
        let is_replicated = record.roles.as_ref().is_some_and(|roles| roles.is_replicated);
        let host = match standby_for {
            Some(host) => host,
            // After a failover, the registry's name may be the address of another replica.
            None if is_replicated => record.host.clone(),
            None => address.clone(),
        };
        // A registry that has never had a standby serves at once, so that it works without controllers. A
        // new, empty store waits for the leader instead: it may replace a lost disk, and would tell clients
        // that their images do not exist. `record.host` is empty until a leader has accepted the store.
        let is_new = record.host.is_empty() && is_empty(&storage).await?;
        let serves_at_once = host == address && !is_replicated && !is_new;
        let role = if serves_at_once {
            Role::Primary(Box::new(Primary::new(RegistryRoles::default(), Duration::ZERO)))
        } else {
            Role::Unknown
        };
        Ok(Replication {
            storage,
            cluster,
            host,
            replica: RegistryReplica { address, store: record.store.clone() },
            process_id: Uuid::new_v4().to_string(),
            started: read_clock(),
            record: record.into(),
            role: Mutex::new(role),
            own_options,
            options: Mutex::default(),
            followed: watch::Sender::new(None),
            changed: Notify::new(),
            last_transfer: Arc::default(),
        })
    }

    /// Reports to the leader, and copies the primary whenever this replica is a standby. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(self.report_at_intervals(), self.follow_primaries());
    }

    /// Returns the options in force, which include those of former primaries.
    pub(crate) fn options(&self) -> StoreOptions {
        self.options.lock().as_ref().map_or(&self.own_options, |(_, options)| options).clone()
    }

    /// Takes over the options in the store. This happens once, before this replica serves in an epoch.
    async fn inherit_options(&self, epoch: u64) -> Result<()> {
        let is_current = self.options.lock().as_ref().is_some_and(|(known, _)| *known == epoch);
        if !is_current {
            let options = self.own_options.inherit(&self.storage, &self.replica.address).await?;
            *self.options.lock() = Some((epoch, options));
        }
        Ok(())
    }

    /// Returns the time since the start of this process. All times of replication are measured in this way.
    fn now(&self) -> Duration {
        read_clock().saturating_sub(self.started)
    }
}

/// Returns whether the store has neither images nor accounts.
async fn is_empty(storage: &Storage) -> Result<bool> {
    Ok(!storage.has_images().await? && storage.records(ACCOUNT_RECORDS).await?.is_empty())
}
