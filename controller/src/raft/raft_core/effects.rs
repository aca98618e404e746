//! Actions that a replica's core requests from its driver. The core makes Raft's decisions without I/O. The
//! driver is the thread that does the I/O, or the simulation in tests.

use ::raft::eraftpb::{ConfState, Message};

use super::CoreError;
use crate::raft::state_machine::{SnapshotDecoder, SnapshotEncoder, StateMachine};
use crate::raft::storage::{
    Batch, LogPosition, SnapshotRecord, Store, StoreError, read_snapshot, write_snapshot,
};

/// Batch to write durably. The driver confirms it with
/// [`RaftCore::confirm_writes`](super::RaftCore::confirm_writes), in order.
#[derive(Debug, Clone, PartialEq)]
pub struct Write {
    /// Consecutive number of the write.
    pub id: u64,
    /// Changes of the log.
    pub batch: Batch,
}

/// Snapshot to send to a member. The driver reports the outcome with
/// [`RaftCore::report_snapshot`](super::RaftCore::report_snapshot).
#[derive(Debug, Clone, PartialEq)]
pub struct SendSnapshot {
    /// Raft message that announces the snapshot.
    pub announcement: Message,
    /// Description of the stored snapshot.
    pub record: SnapshotRecord,
}

/// Snapshot to create from a captured state, on another thread than the replica's. The driver passes the
/// result to [`RaftCore::finish_snapshot`](super::RaftCore::finish_snapshot).
pub struct SnapshotJob {
    /// Last log entry that the state includes.
    pub(super) at: LogPosition,
    pub(super) members: ConfState,
    pub(super) encode: SnapshotEncoder,
}

impl SnapshotJob {
    /// Encodes the state and writes it to the store.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub fn run(self, store: &dyn Store) -> Result<SnapshotRecord, StoreError> {
        write_snapshot(store, self.at, self.members, self.encode)
    }
}

/// Snapshot from the leader to read, on another thread than the replica's. The driver passes the result to
/// [`RaftCore::finish_restore`](super::RaftCore::finish_restore).
pub struct RestoreJob<S: StateMachine> {
    pub(super) record: SnapshotRecord,
    pub(super) decode: SnapshotDecoder<S::Restored>,
}

impl<S: StateMachine> RestoreJob<S> {
    /// Reads the snapshot from the store.
    pub fn run(self, store: &dyn Store) -> RestoreResult<S> {
        let index = self.record.index;
        let result = match read_snapshot(store, &self.record, self.decode) {
            // The outer result comes from the store, and the inner result from the state machine's decoder.
            Ok(Ok(state)) => Ok(state),
            Ok(Err(source)) => Err(CoreError::Restore { index, source }),
            Err(error) => Err(error.into()),
        };
        RestoreResult { index, result }
    }
}

/// Result of reading a snapshot.
pub struct RestoreResult<S: StateMachine> {
    /// Log index of the snapshot.
    pub(super) index: u64,
    pub(super) result: Result<S::Restored, CoreError>,
}

/// Actions that a replica requests from its driver. Only the writes have to be executed in order.
pub struct Effects<S: StateMachine> {
    /// Messages to send now.
    pub messages: Vec<Message>,
    /// Snapshots to send.
    pub snapshots: Vec<SendSnapshot>,
    /// Batches to write durably, in this order.
    pub writes: Vec<Write>,
    /// Snapshot to create.
    pub snapshot_job: Option<SnapshotJob>,
    /// Snapshot to read.
    pub restore_job: Option<RestoreJob<S>>,
    /// Ids of stored snapshots to delete.
    pub discard: Vec<u64>,
}

impl<S: StateMachine> Default for Effects<S> {
    fn default() -> Self {
        Self {
            messages: Vec::new(),
            snapshots: Vec::new(),
            writes: Vec::new(),
            snapshot_job: None,
            restore_job: None,
            discard: Vec::new(),
        }
    }
}
