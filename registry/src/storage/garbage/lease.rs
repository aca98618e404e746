//! A lease in the store, which ensures that only one process at a time collects garbage.
//!
//! The lease is an empty object with a sequence number as its name. A collector acquires it by creating the
//! object with the next number, which only one process can do, and renews it by rewriting the object. If the
//! newest object is older than `LEASE_TIME`, its collector is considered dead, and another process may take
//! over.

use std::time::{Duration, SystemTime};

use object_store::path::Path;

use crate::storage::{Storage, StorageError, age, layout};

/// Time after its last renewal at which a lease expires.
const LEASE_TIME: Duration = Duration::from_secs(120);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);

/// Right to collect garbage.
pub(super) struct Lease {
    path: Path,
}

impl Storage {
    /// Acquires the lease, and deletes an expired one. Fails if another process collects garbage.
    pub(super) async fn acquire_lease(&self) -> Result<Lease, StorageError> {
        let directory = layout::collectors();
        let previous = self.find_last_collector().await?;
        let mut number = 0;
        if let Some(name) = &previous {
            let object = self.objects.head(&directory.clone().join(name.as_str())).await?;
            let is_running = |time: SystemTime| age(time, SystemTime::now()) < LEASE_TIME;
            if object.is_some_and(|object| is_running(object.last_modified.into())) {
                return Err(StorageError::CollectionRunning);
            }
            number = name.parse::<u64>().map_or(0, |number| number + 1);
        }
        // The number is padded, so that names sort in numerical order.
        let lease = Lease { path: directory.clone().join(format!("{number:020}")) };
        if !self.objects.create(&lease.path, "").await? {
            return Err(StorageError::CollectionRunning);
        }
        if let Some(name) = previous {
            self.objects.delete(&directory.join(name)).await?;
        }
        Ok(lease)
    }

    /// Renews a lease until this fails or another process has taken over.
    pub(super) async fn renew_lease(&self, lease: &Lease) -> StorageError {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            match self.find_last_collector().await {
                Ok(name) if name.as_deref() == lease.path.filename() => {}
                Ok(_) => return StorageError::CollectionRunning,
                Err(error) => return error,
            }
            if let Err(error) = self.objects.put_unsynced(&lease.path, "").await {
                return error;
            }
        }
    }

    /// Allows another process to collect garbage.
    pub(super) async fn release_lease(&self, lease: &Lease) -> Result<(), StorageError> {
        self.objects.delete(&lease.path).await
    }

    /// Returns the name of the lease with the highest number.
    async fn find_last_collector(&self) -> Result<Option<String>, StorageError> {
        let mut page = self.objects.list_names(&layout::collectors(), /* after */ None, usize::MAX).await?;
        Ok(page.names.pop())
    }
}
