//! Async locks by key, so that two callers do not do the same work at the same time.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// Locks by key. A second caller with the same key waits, and then finds the result of the first.
pub struct KeyedLocks<K>(Mutex<HashMap<K, Arc<tokio::sync::Mutex<()>>>>);

impl<K> Default for KeyedLocks<K> {
    fn default() -> Self {
        KeyedLocks(Mutex::default())
    }
}

impl<K: Eq + Hash> KeyedLocks<K> {
    /// Waits until no other caller holds the lock of `key`, and locks it until the returned guard is dropped.
    pub async fn lock(&self, key: K) -> OwnedMutexGuard<()> {
        self.get(key).lock_owned().await
    }

    /// Locks `key` if no other caller holds its lock.
    pub fn try_lock(&self, key: K) -> Option<OwnedMutexGuard<()>> {
        self.get(key).try_lock_owned().ok()
    }

    fn get(&self, key: K) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        // Guards and waiting callers hold references to their lock. A lock that only this map refers to is
        // unused, and is removed.
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        locks.entry(key).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_key_is_locked_by_one_caller_at_a_time() {
        let locks = KeyedLocks::default();
        let first = locks.lock("a").await;
        let _other = locks.lock("b").await;
        assert!(futures::poll!(std::pin::pin!(locks.lock("a"))).is_pending());
        drop(first);
        let _second = locks.lock("a").await;
    }
}
