//! The persistent state of a registry's replica: the ID of its store, its last role, and the number of its
//! last write.
//!
//! The file is inside the store's directory, so it always describes the images next to it: an empty disk gets
//! a new ID, and a disk that was restored from a backup reports an old write number. The cluster's leader
//! uses both to choose a primary that has all images.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wharf_files::{Durability, if_exists, write_atomically};
use wharf_model::RegistryRoles;

use crate::{Cluster, Storage};

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// ID of the cluster that the replica is a member of.
    pub(super) cluster: String,
    /// Random ID of the store.
    pub(super) store: String,
    /// Name of the registry to which the roles belong. Empty until a leader has accepted this store.
    pub(super) host: String,
    /// Last assignment of roles in which this store was the primary or a standby.
    pub(super) roles: Option<RegistryRoles>,
    /// Number of the last write in the store. A lower number than on another replica shows that this store is
    /// outdated.
    pub(super) writes: u64,
}

impl Record {
    /// Returns the stored record, or a new record if the store has none from this cluster.
    pub(super) fn load(storage: &Storage, cluster: &Cluster) -> Result<Self> {
        let path = storage.find_replica_file()?;
        let cluster = cluster.credentials.get().identity().cluster.clone();
        let describe = || format!("cannot read {}", path.display());
        let bytes = if_exists(std::fs::read(&path)).with_context(describe)?;
        let stored =
            bytes.map(|bytes| serde_json::from_slice::<Record>(&bytes)).transpose().with_context(describe)?;
        match stored {
            Some(record) if record.cluster == cluster => Ok(record),
            _ => Ok(Record { cluster, store: Uuid::new_v4().to_string(), ..Record::default() }),
        }
    }

    pub(super) async fn save(&self, storage: &Storage) -> Result<()> {
        let path = storage.find_replica_file()?;
        let bytes = serde_json::to_vec(self)?;
        let write = move || {
            write_atomically(&path, &bytes, 0o600, Durability::Full)
                .with_context(|| format!("cannot write {}", path.display()))
        };
        tokio::task::spawn_blocking(write).await?
    }

    /// Sets and saves the number of the last write. A failure is only logged: a full disk must not prevent
    /// deletions, and a number that is too low causes at most an unnecessary failover.
    pub(super) async fn set_writes(&mut self, writes: u64, storage: &Storage) {
        if self.writes == writes {
            return;
        }
        self.writes = writes;
        if let Err(error) = self.save(storage).await {
            tracing::warn!("{error:#}");
        }
    }
}

/// Returns whether a store is the copy of another store, so that only its primary may change it.
pub(crate) fn is_standby(storage: &Storage, cluster: &Cluster) -> bool {
    // Loading fails for a store in a bucket, which has no such file and is never a standby.
    Record::load(storage, cluster)
        .is_ok_and(|record| record.roles.is_some_and(|roles| roles.primary.store != record.store))
}
