//! Deletes the directories of `RUN --mount=type=cache`, except the directories that a command has mounted.
//!
//! A step holds a lease on each cache that it mounts. A lease is an `Arc<()>`, and the table keeps only a
//! `Weak` to it, so the cache becomes deletable when the last step drops its lease.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use wharf_image::{TempDirectory, measure_files};

/// Guard that protects a cache from deletion until it is dropped.
pub(super) type CacheLease = Arc<()>;

/// Leases of the caches, by the names of their directories.
#[derive(Default)]
pub(super) struct CacheLeases(Mutex<BTreeMap<String, Weak<()>>>);

impl CacheLeases {
    /// Returns a lease on the cache with this name. Concurrent steps share one lease.
    pub(super) fn acquire(&self, name: &str) -> CacheLease {
        let mut leases = self.0.lock();
        leases.retain(|_, lease| lease.strong_count() > 0);
        let lease = leases.get(name).and_then(Weak::upgrade).unwrap_or_default();
        leases.insert(name.to_owned(), Arc::downgrade(&lease));
        lease
    }

    /// Deletes the caches in a directory that have no lease, and returns their size in bytes. This function
    /// blocks.
    pub(super) fn delete_unused(&self, directory: &Path) -> io::Result<u64> {
        let mut freed = 0;
        for entry in fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()? {
            let name = entry.file_name().to_string_lossy().into_owned();
            // A name that starts with `.` is not a cache, but a temporary directory that is in use.
            if name.starts_with('.') {
                continue;
            }
            // The cache is renamed away under the lock, and deleted afterwards. So a build that starts
            // meanwhile finds no cache instead of a partly deleted cache.
            let trash = TempDirectory::new_in(directory)?;
            let leases = self.0.lock();
            if leases.get(&name).is_some_and(|lease| lease.strong_count() > 0) {
                continue;
            }
            match fs::rename(entry.path(), trash.path()) {
                // Another call has deleted it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                renamed => renamed?,
            }
            drop(leases);
            // The size is only reported to the user, so a failure to measure it is ignored.
            freed += measure_files(trash.path()).unwrap_or_default();
            trash.close()?;
        }
        Ok(freed)
    }
}
