//! Starts the background work for Raft snapshots: sending, creating and reading them. Each piece of work
//! reports its result to the driver, the thread that runs Raft, as an `Event`.

use tokio::sync::mpsc::UnboundedSender;

use super::{Driver, Event, RaftFailure};
use crate::raft::helper_threads;
use crate::raft::raft_core::{RestoreJob, SendSnapshot, SnapshotJob};
use crate::raft::snapshot_chunks::OutgoingSnapshot;
use crate::raft::state_machine::StateMachine;
use crate::raft::storage::{SnapshotSource, Store, StoreError};

impl<S: StateMachine, D: Store> Driver<S, D> {
    /// Starts sending a snapshot to a member.
    pub(super) fn send_snapshot(&mut self, snapshot: SendSnapshot) {
        let peer = snapshot.announcement.to;
        let source = match self.store.open_snapshot(snapshot.record.snapshot_id) {
            Ok(source) => source,
            Err(error) => {
                tracing::error!(%error, peer, "cannot read the snapshot to send");
                // `false` reports that the snapshot has not arrived, so that raft-rs sends one again later.
                self.core.report_snapshot(peer, /* arrived */ false);
                return;
            }
        };
        self.last_transfer += 1;
        let events = self.events.clone();
        let report = Box::new(move |arrived| {
            // This fails only if the replica has stopped.
            let _ = events.send(Event::SnapshotSent { peer, arrived });
        });
        let SendSnapshot { announcement, record } = snapshot;
        let source =
            Box::new(CheckedSource { source, snapshot_id: record.snapshot_id, events: self.events.clone() });
        self.transport.send_snapshot(OutgoingSnapshot::new(
            announcement,
            record,
            source,
            self.last_transfer,
            report,
        ));
    }

    /// Starts a thread that creates a snapshot.
    pub(super) fn build_snapshot(&mut self, job: SnapshotJob) -> Result<(), RaftFailure> {
        let store = self.store.clone();
        let thread = helper_threads::spawn("raft-snapshot", self.events.clone(), move |_| {
            Some(Event::SnapshotBuilt(job.run(&*store)))
        })?;
        self.snapshot_thread = Some(thread);
        Ok(())
    }

    /// Starts a thread that reads a snapshot.
    pub(super) fn read_snapshot(&mut self, job: RestoreJob<S>) -> Result<(), RaftFailure> {
        let store = self.store.clone();
        let thread = helper_threads::spawn("raft-restore", self.events.clone(), move |_| {
            Some(Event::Restored(job.run(&*store)))
        })?;
        self.restore_thread = Some(thread);
        Ok(())
    }
}

/// Source of a snapshot that is being sent. Reports corrupt chunks to the replica, which then creates a new
/// snapshot.
struct CheckedSource<S: StateMachine> {
    source: Box<dyn SnapshotSource>,
    snapshot_id: u64,
    events: UnboundedSender<Event<S>>,
}

impl<S: StateMachine> SnapshotSource for CheckedSource<S> {
    fn chunk(&self, sequence: u32) -> Result<Vec<u8>, StoreError> {
        self.source.chunk(sequence).inspect_err(|error| {
            if error.is_data_loss() {
                // This fails only if the replica has stopped.
                let _ = self.events.send(Event::SnapshotDamaged(self.snapshot_id));
            }
        })
    }
}
