//! The thread that writes the Raft log. It combines all queued writes into one transaction, and so into one
//! fsync.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Instant;

use tokio::sync::mpsc::UnboundedSender;

use super::driver::Event;
use super::helper_threads;
use super::raft_core::Write;
use super::state_machine::StateMachine;
use super::storage::{Store, StoreError};

/// Request to the writer thread.
#[allow(clippy::large_enum_variant)] // nearly all requests are writes
pub(super) enum WriterRequest {
    /// Write a batch to the log.
    Write(Write),
    /// Delete the snapshot with this id. No write refers to it, so the order does not matter.
    Discard(u64),
}

/// Largest number of batches in a transaction, which limits its memory.
const MAX_BATCHES: usize = 256;

/// Starts the writer thread. It exits after the sender is dropped and all batches are written, or when a
/// write fails.
pub(super) fn spawn<D: Store, S: StateMachine>(
    store: Arc<D>,
    events: UnboundedSender<Event<S>>,
) -> std::io::Result<(Sender<WriterRequest>, JoinHandle<()>)> {
    let (sender, receiver) = channel();
    let thread = helper_threads::spawn("raft-writer", events, move |events| {
        // Only a failure produces a final event.
        run(&*store, &receiver, events).err().map(Event::WriteFailed)
    })?;
    Ok((sender, thread))
}

fn run<S: StateMachine>(
    store: &impl Store,
    requests: &Receiver<WriterRequest>,
    events: &UnboundedSender<Event<S>>,
) -> Result<(), StoreError> {
    while let Ok(first) = requests.recv() {
        let mut batches = Vec::new();
        let mut snapshots_to_discard = Vec::new();
        let mut last_write_id = None;
        for item in std::iter::once(first).chain(requests.try_iter()) {
            match item {
                WriterRequest::Write(write) => {
                    last_write_id = Some(write.id);
                    batches.push(write.batch);
                }
                WriterRequest::Discard(snapshot_id) => snapshots_to_discard.push(snapshot_id),
            }
            if batches.len() >= MAX_BATCHES {
                break;
            }
        }
        if let Some(id) = last_write_id {
            let started = Instant::now();
            store.persist(&batches)?;
            let duration = started.elapsed();
            crate::base::instruments::record_disk_write(duration);
            // This confirms all writes up to `id`. Sending fails only while the driver is being dropped.
            let _ = events.send(Event::Persisted { id, duration });
        }
        for snapshot_id in snapshots_to_discard {
            store.discard_snapshot(snapshot_id)?;
        }
    }
    Ok(())
}
