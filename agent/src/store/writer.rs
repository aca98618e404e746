//! Writes changes of the agent's database to the disk, on a thread of its own.

use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use redb::{Database, ReadTransaction, ReadableDatabase};
use tokio::sync::watch;

use super::StoreError;
use super::database;
use super::pending::{Batch, Key, PendingWrites};

/// Delay before a failed write is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Progress of the thread that writes.
#[derive(Debug, Default)]
struct Progress {
    /// Number of calls of `Writer::enqueue` whose changes are on the disk.
    durable_additions: u64,
    /// Number of failed attempts to write.
    failures: u64,
    /// Reason of the last failure; empty after a success.
    reason: Arc<str>,
}

#[derive(Debug, Default)]
struct Queue {
    pending: PendingWrites,
    closed: bool,
}

/// Opens the database at the start, and again after a failed write.
type DatabaseOpener = Box<dyn Fn() -> Result<Database, StoreError> + Send>;

struct Shared {
    /// `None` after a failed write, until the database could be opened again: redb rejects further writes
    /// until then.
    db: Mutex<Option<Database>>,
    queue: Mutex<Queue>,
    wake: Condvar,
    progress: watch::Sender<Progress>,
}

/// Sends changes to the thread. Dropping it writes the waiting changes, unless the disk rejects them, and
/// ends the thread.
pub(super) struct Writer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl std::fmt::Debug for Writer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Writer").field("progress", &self.shared.progress).finish_non_exhaustive()
    }
}

impl Writer {
    /// Opens the database and starts the thread.
    pub(super) fn start(
        open: impl Fn() -> Result<Database, StoreError> + Send + 'static,
    ) -> Result<Self, StoreError> {
        let shared = Arc::new(Shared {
            db: Mutex::new(Some(open()?)),
            queue: Mutex::default(),
            wake: Condvar::new(),
            progress: watch::Sender::default(),
        });
        let shared_with_thread = shared.clone();
        let open: DatabaseOpener = Box::new(open);
        let thread = Builder::new().name("store".to_owned()).spawn(move || shared_with_thread.run(&open))?;
        Ok(Writer { shared, thread: Some(thread) })
    }

    /// Queues changes that are written in one transaction.
    pub(super) fn enqueue(&self, changes: impl IntoIterator<Item = (Key, Option<Vec<u8>>)>) {
        self.shared.queue.lock().pending.add(changes);
        self.shared.wake.notify_one();
    }

    /// Waits until all earlier changes are on the disk, or the next attempt to write them has failed.
    pub(super) async fn flush(&self) -> Result<(), StoreError> {
        let added = self.shared.queue.lock().pending.count();
        let mut progress = self.shared.progress.subscribe();
        let failures = progress.borrow().failures;
        let reached =
            progress.wait_for(|now| now.durable_additions >= added || now.failures > failures).await;
        // `wait_for` itself cannot fail, because the sender lives as long as `self`.
        match reached {
            Ok(now) if now.durable_additions < added => Err(StoreError::NotDurable(now.reason.clone())),
            _ => Ok(()),
        }
    }

    /// Returns why the last attempt to write failed, or `None` if it succeeded.
    pub(super) fn write_error(&self) -> Option<Arc<str>> {
        Some(self.shared.progress.borrow().reason.clone()).filter(|reason| !reason.is_empty())
    }

    /// Reads from the disk. Queued changes are not visible yet.
    pub(super) fn read<T>(
        &self,
        read: impl FnOnce(&ReadTransaction) -> Result<T, redb::Error>,
    ) -> Result<T, StoreError> {
        let db = self.shared.db.lock();
        let Some(db) = &*db else {
            return Err(StoreError::NotDurable(self.shared.progress.borrow().reason.clone()));
        };
        let txn = db.begin_read().map_err(|error| StoreError::Database(Box::new(error.into())))?;
        read(&txn).map_err(|error| StoreError::Database(Box::new(error)))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.queue.lock().closed = true;
        self.shared.wake.notify_one();
        if let Some(thread) = self.thread.take() {
            // A panic was reported when it happened.
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// Writes changes until the queue is closed. Changes that the disk rejects are retried after a delay.
    fn run(&self, open: &DatabaseOpener) {
        // `covered_additions` is the number of calls of `enqueue` whose changes are on the disk after this
        // batch.
        while let Some((batch, covered_additions)) = self.wait_for_batch() {
            match self.write(open, &batch) {
                Ok(()) => self.report_success(covered_additions),
                Err(error) => {
                    self.report_failure(&error);
                    let mut queue = self.queue.lock();
                    queue.pending.restore(batch);
                    // New changes also wake this thread, but do not shorten the delay.
                    let until = Instant::now() + RETRY_DELAY;
                    while !queue.closed && !self.wake.wait_until(&mut queue, until).timed_out() {}
                    if queue.closed {
                        return;
                    }
                }
            }
        }
    }

    /// Waits for changes, and takes all of them. Returns `None` once the queue is closed and empty.
    fn wait_for_batch(&self) -> Option<(Batch, u64)> {
        let mut queue = self.queue.lock();
        loop {
            match queue.pending.take() {
                Some(taken) => return Some(taken),
                None if queue.closed => return None,
                None => self.wake.wait(&mut queue),
            }
        }
    }

    fn report_success(&self, durable_additions: u64) {
        self.progress.send_modify(|progress| {
            if !progress.reason.is_empty() {
                tracing::info!("the agent's database can be written again");
                progress.reason = Arc::default();
            }
            progress.durable_additions = durable_additions;
        });
    }

    /// Counts a failed write. Logs its reason only if that is new.
    fn report_failure(&self, error: &StoreError) {
        let reason: Arc<str> = error.to_string().into();
        self.progress.send_modify(|progress| {
        if progress.reason != reason {
            tracing::error!(
                %reason,
                "cannot write the agent's database; check the node's disk. Containers keep running, and writing is retried"
            );
        }
        progress.failures += 1;
        progress.reason = reason;
    });
    }

    fn write(&self, open: &DatabaseOpener, batch: &Batch) -> Result<(), StoreError> {
        let mut db = self.db.lock();
        let opened = match db.take() {
            Some(opened) => opened,
            None => open()?,
        };
        // After a failure, the database is dropped, and the next attempt opens it again.
        database::write(&opened, batch).map_err(|error| StoreError::Database(Box::new(error)))?;
        *db = Some(opened);
        Ok(())
    }
}
