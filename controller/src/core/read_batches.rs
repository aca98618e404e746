//! Lets concurrent linearizable reads share one confirmation by a quorum.
//!
//! The replica also combines the reads that arrive during a round. But it has a thread of its own, so it
//! starts round after round for a few reads each, while hundreds of calls queue on the main runtime. The
//! batches here are formed on the main runtime: they grow with its queue. A single read asks the replica
//! itself, because the tasks and timers of a batch would wake other threads several times.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::raft::ReadError;

/// Largest number of reads that wait for their result.
const MAX_WAITING: usize = 1 << 16;
/// Longest time for which a batch holds back the next batch. So a read does not wait for two round trips
/// between distant controllers, or for two timeouts without a quorum.
const MAX_DELAY: Duration = Duration::from_millis(10);
/// Number of yields between two batches. Each lets about 60 other tasks run, and ends at once if there are
/// none.
const YIELDS: usize = 3;

type ReadResult = Result<u64, ReadError>;

/// Queue of the reads for the next batch.
pub(crate) struct ReadBatches {
    sender: mpsc::Sender<oneshot::Sender<ReadResult>>,
    /// The limit of the replica counts only whole batches.
    permits: Semaphore,
    /// Starts a confirmation by a quorum.
    confirm: Arc<dyn Fn() -> BoxFuture<'static, ReadResult> + Send + Sync>,
}

impl ReadBatches {
    /// Starts a tokio task that calls `read_index` once for each batch, until the queue is dropped. A batch
    /// fails after `timeout`, because the replica's own timeout does not run while its thread is blocked.
    pub(crate) fn start<F>(timeout: Duration, read_index: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ReadResult> + Send + 'static,
    {
        let confirm = Arc::new(move || {
            let confirmation = tokio::time::timeout(timeout, read_index());
            confirmation.map(|result| result.unwrap_or(Err(ReadError::Stalled))).boxed()
        });
        let (sender, mut queue) = mpsc::channel::<oneshot::Sender<ReadResult>>(MAX_WAITING);
        let confirm_batch = confirm.clone();
        tokio::spawn(async move {
            let mut waiting = Vec::new();
            while queue.recv_many(&mut waiting, MAX_WAITING).await > 0 {
                // The batch is closed before its confirmation starts. A later read must see later writes.
                let batch = std::mem::take(&mut waiting);
                let confirmation = confirm_batch();
                let replies = tokio::spawn(async move {
                    let result = confirmation.await;
                    for reply in batch {
                        let _ = reply.send(result.clone());
                    }
                });
                let _ = tokio::time::timeout(MAX_DELAY, replies).await;
                // The calls that are ready to run join the next batch.
                for _ in 0..YIELDS {
                    tokio::task::yield_now().await;
                }
            }
        });
        ReadBatches { sender, permits: Semaphore::new(MAX_WAITING), confirm }
    }

    /// Like [`crate::raft::RaftHandle::read_index`].
    pub(crate) async fn read_index(&self) -> ReadResult {
        let _permit = self.permits.try_acquire().map_err(|_| ReadError::Overloaded)?;
        let is_alone = self.permits.available_permits() == MAX_WAITING - 1;
        if is_alone {
            return (self.confirm)().await;
        }
        let (reply, response) = oneshot::channel();
        self.sender.send(reply).await.map_err(|_| ReadError::Stopped)?;
        response.await.unwrap_or(Err(ReadError::Stopped))
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn a_read_fails_if_the_replica_is_blocked() {
        let batches = ReadBatches::start(Duration::from_millis(1), std::future::pending);
        let result = tokio::time::timeout(Duration::from_secs(60), batches.read_index()).await;
        assert_eq!(result, Ok(Err(ReadError::Stalled)));
    }

    #[tokio::test]
    async fn reads_share_only_a_confirmation_that_starts_after_them() {
        let (started, mut rounds) = mpsc::unbounded_channel();
        let batches = ReadBatches::start(Duration::from_secs(60), move || {
            let (confirm, confirmed) = oneshot::channel();
            started.send(confirm).unwrap();
            async move { confirmed.await.unwrap() }
        });
        let early_reads = join_all((0..100).map(|_| batches.read_index()));
        let late_read = async {
            // The first read was alone, and the other 99 share a round.
            let hanging = [rounds.recv().await.unwrap(), rounds.recv().await.unwrap()];
            // The next round starts although these hang.
            let confirm = async { rounds.recv().await.unwrap().send(Ok(2)).unwrap() };
            let (result, ()) = tokio::join!(batches.read_index(), confirm);
            for round in hanging {
                round.send(Ok(1)).unwrap();
            }
            result
        };
        let all = async { tokio::join!(early_reads, late_read) };
        let results = tokio::time::timeout(Duration::from_secs(60), all).await;
        assert_eq!(results, Ok((vec![Ok(1); 100], Ok(2))));
    }
}
