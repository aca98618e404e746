//! Bounds the time for which a task holds a permit of a semaphore. The worker's semaphores limit how many
//! tasks are started or cleaned up at the same time, so a slow task would otherwise delay the others
//! indefinitely.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

/// Longest time for which a permit is held. Work that takes longer waits for something other than the node's
/// processors, such as a file server, a plugin or a process that hangs.
const MAX_HOLD_TIME: Duration = Duration::from_secs(20);

/// Runs `work` to its end. If it takes longer than `MAX_HOLD_TIME`, the permit is released meanwhile.
/// Otherwise, the caller keeps the permit.
pub(in crate::worker) async fn run_with_permit<P, T>(
    permit: &mut Option<P>,
    work: impl Future<Output = T>,
) -> T {
    run_with_permit_for(MAX_HOLD_TIME, permit, work).await
}

async fn run_with_permit_for<P, T>(
    max_hold_time: Duration,
    permit: &mut Option<P>,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    if let Ok(result) = timeout(max_hold_time, &mut work).await {
        return result;
    }
    *permit = None;
    work.await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::sync::Semaphore;

    #[tokio::test]
    async fn work_that_hangs_releases_its_permit() {
        let permits = Arc::new(Semaphore::new(1));
        let mut permit = permits.clone().acquire_owned().await.ok();
        let work = std::future::pending::<()>();
        let work = async move { run_with_permit_for(Duration::from_millis(1), &mut permit, work).await };
        let task = tokio::spawn(work);
        drop(permits.acquire().await.unwrap());
        assert!(!task.is_finished());
        task.abort();
    }
}
