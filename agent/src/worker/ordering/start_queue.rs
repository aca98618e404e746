//! Limits how many tasks are prepared and started at the same time. Services take turns, so that a woken
//! service or a replacement does not wait for all replicas of a large deployment.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wharf_image::KeyedLocks;

pub(in crate::worker) struct StartQueue {
    permits: Arc<Semaphore>,
    /// Locks by service. Only the task that holds its service's lock waits for a permit.
    turns: KeyedLocks<String>,
}

impl StartQueue {
    pub(in crate::worker) fn new(limit: usize) -> Self {
        StartQueue { permits: Arc::new(Semaphore::new(limit)), turns: KeyedLocks::default() }
    }

    /// Waits for a permit. The result is never `None`, because the semaphore is never closed.
    pub(in crate::worker) async fn acquire(&self, service: &str) -> Option<OwnedSemaphorePermit> {
        let _turn = self.turns.lock(service.to_owned()).await;
        self.permits.clone().acquire_owned().await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_waits_for_only_one_task_of_each_other_service() {
        let queue = StartQueue::new(1);
        let order = parking_lot::Mutex::new(Vec::new());
        let start = async |service| {
            let _permit = queue.acquire(service).await;
            order.lock().push(service);
            tokio::task::yield_now().await;
        };
        futures::future::join_all(["web", "web", "web", "web", "db"].map(&start)).await;
        assert_eq!(*order.lock(), ["web", "web", "db", "web", "web"]);
    }
}
