//! Creates, receives and restores Raft snapshots. The slow work is described as *jobs*, which the driver (the
//! loop that runs this core) executes on other threads.
//!
//! A replica creates its own snapshots to shorten its log: `start_snapshot` captures the state when enough
//! has changed, a job writes it, and `finish_snapshot` removes old entries.
//!
//! A follower that is too far behind receives a snapshot from the leader, which passes three stages:
//!
//! 1. *Arrived*: its bytes are in the store, and `step_snapshot` offers it to raft-rs, which may reject it.
//! 2. *Installed*: raft-rs has accepted it, and the write that replaces the log with it is durable.
//! 3. *Restoring*: a job decodes it, after which `finish_restore` replaces the state of the state machine.

use ::raft::eraftpb::{Entry, Snapshot};
use protobuf_for_raft::Message as _;

use super::effects::{RestoreJob, RestoreResult, SnapshotJob};
use super::pending::PendingWrite;
use super::{CoreError, RaftCore, StepError};
use crate::raft::snapshot_chunks::ArrivedSnapshot;
use crate::raft::state_machine::StateMachine;
use crate::raft::storage::{LogPosition, SnapshotRecord, Store, StoreError};

/// Ticks to wait after a failed snapshot, by default five seconds.
const RETRY_TICKS: u64 = 100;

/// State of the snapshots of a replica.
#[derive(Default)]
pub(super) struct Snapshots {
    /// Size of the newest snapshot in bytes.
    bytes: u64,
    /// Number of entries applied since the newest snapshot.
    entries_since: u64,
    /// Size of these entries in bytes.
    bytes_since: u64,
    /// Average size, in bytes, of the entries between the last two snapshots.
    entry_bytes: u64,
    /// True while a snapshot of the current state is being created.
    building: bool,
    /// True if a snapshot is due regardless of the number of changes: raft-rs wants to send one that does not
    /// exist, the stored one is corrupt, the last attempt to create one failed, or the state machine asks.
    is_requested: bool,
    /// Index before which the state machine wants no entry kept.
    obsolete_before: u64,
    /// Tick before which no snapshot is created, after a failed attempt.
    retry_at: u64,
    /// Received snapshots that raft-rs has not accepted yet.
    arrived: Vec<SnapshotRecord>,
    /// Newest durable snapshot from the leader, until the state machine has restored it.
    installed: Option<SnapshotRecord>,
    /// True while the snapshot from the leader is being read.
    restoring: bool,
}

impl Snapshots {
    pub(super) fn new(bytes: u64) -> Self {
        Self { bytes, ..Self::default() }
    }

    /// Counts an applied entry towards the next snapshot.
    pub(super) fn count_entry(&mut self, entry: &Entry) {
        self.entries_since += 1;
        self.bytes_since += entry.encoded_len() as u64;
    }

    /// Resets the counters after a new snapshot of `bytes` bytes.
    pub(super) fn reset_counters(&mut self, bytes: u64) {
        self.bytes = bytes;
        self.entry_bytes = self.bytes_since.checked_div(self.entries_since).unwrap_or(0);
        self.entries_since = 0;
        self.bytes_since = 0;
        self.is_requested = false;
    }

    /// Removes and returns the record of a snapshot that raft-rs has accepted. The `data` of `snapshot` is
    /// its id in the store.
    pub(super) fn take_arrived(&mut self, snapshot: &Snapshot) -> SnapshotRecord {
        let has_id = |record: &SnapshotRecord| record.snapshot_id.to_le_bytes() == *snapshot.data;
        let position = self.arrived.iter().position(has_id);
        self.arrived.swap_remove(position.expect("raft only knows snapshots that `step_snapshot` gave it"))
    }

    /// Records that a snapshot from the leader is durable.
    pub(super) fn set_installed(&mut self, record: SnapshotRecord) {
        self.installed = Some(record);
    }

    /// Removes and returns the ids of received snapshots that raft-rs did not accept.
    pub(super) fn take_rejected(&mut self) -> impl Iterator<Item = u64> + '_ {
        self.arrived.drain(..).map(|record| record.snapshot_id)
    }
}

impl<S: StateMachine, D: Store> RaftCore<S, D> {
    /// Handles a snapshot from the leader whose bytes are already in the store.
    ///
    /// # Errors
    /// As for [`RaftCore::step`].
    pub fn step_snapshot(&mut self, snapshot: ArrivedSnapshot) -> Result<(), StepError> {
        let ArrivedSnapshot { mut announcement, record } = snapshot;
        // raft-rs gets the snapshot's id in the store in place of its bytes. `take_arrived` finds the record
        // by this id.
        announcement.mut_snapshot().data = record.snapshot_id.to_le_bytes().to_vec();
        self.snapshots.arrived.push(record);
        self.step(announcement)
    }

    /// Captures the state if a snapshot is due.
    pub(super) fn start_snapshot(&mut self) {
        if self.raw.store().take_snapshot_wanted() {
            self.snapshots.is_requested = true;
        }
        if self.machine.take_compaction_request() {
            self.snapshots.is_requested = true;
            self.snapshots.obsolete_before = self.applied + 1;
        }
        let is_due = self.snapshots.is_requested || self.has_enough_changes_for_snapshot();
        // The stored snapshot may already contain everything that was applied.
        let is_covered = !self.raw.store().needs_snapshot_at(self.applied);
        if !is_due || is_covered {
            return;
        }
        let must_wait =
            self.snapshots.building || self.now < self.snapshots.retry_at || self.is_installing_snapshot();
        if must_wait {
            return;
        }
        let Ok(term) = self.raw.raft.raft_log.term(self.applied) else { return };
        let at = LogPosition { index: self.applied, term };
        self.effects.snapshot_job =
            Some(SnapshotJob { at, members: self.members.clone(), encode: self.machine.snapshot() });
        // Later entries count towards the next snapshot. The size of the previous snapshot is kept until
        // `finish_snapshot` knows the new size.
        let previous_bytes = self.snapshots.bytes;
        self.snapshots.reset_counters(previous_bytes);
        self.snapshots.building = true;
    }

    /// Returns whether the entries since the last snapshot justify a new one.
    fn has_enough_changes_for_snapshot(&self) -> bool {
        let snapshots = &self.snapshots;
        let policy = &self.config.snapshot;
        let has_many_changes =
            snapshots.entries_since >= policy.entries || snapshots.bytes_since >= policy.bytes;
        // A large snapshot is expensive, so it is replaced only after changes of at least half its size. A
        // state of many similar objects compresses well, and costs more than its size suggests. So the
        // changes must also reach the state machine's own estimate of the cost.
        let is_worth_the_cost = snapshots.bytes_since.saturating_mul(2) >= snapshots.bytes
            && snapshots.bytes_since >= self.machine.estimate_snapshot_cost();
        has_many_changes && is_worth_the_cost
    }

    /// Reports that the stored snapshot with this id is corrupt. It will be replaced with a new one.
    pub fn replace_corrupt_snapshot(&mut self, snapshot_id: u64) {
        if self.raw.mut_store().mark_snapshot_damaged(snapshot_id) {
            tracing::error!("the stored snapshot is corrupt; creating a new one from the state in memory");
            self.snapshots.is_requested = true;
        }
    }

    /// Handles the result of creating a snapshot. After a success, requests a write that makes it the current
    /// snapshot and removes old entries from the log.
    pub fn finish_snapshot(&mut self, result: Result<SnapshotRecord, StoreError>) {
        self.snapshots.building = false;
        let record = match result {
            Ok(record) => record,
            Err(error) => {
                tracing::error!(%error, "cannot write a snapshot; the log grows until it succeeds");
                self.snapshots.is_requested = true;
                self.snapshots.retry_at = self.now + RETRY_TICKS;
                return;
            }
        };
        if !self.raw.store().needs_snapshot_at(record.index) {
            // A newer snapshot from the leader was installed while this one was created.
            self.effects.discard.push(record.snapshot_id);
            return;
        }
        self.snapshots.bytes = record.bytes;
        let policy = &self.config.snapshot;
        // Some entries before the snapshot are kept, so that a slightly slow follower needs no snapshot: at
        // most `tail_entries`, and at most as many entries of average size as fit into `tail_bytes`.
        let fitting_entries = policy.tail_bytes.checked_div(self.snapshots.entry_bytes).unwrap_or(u64::MAX);
        let keep_from = (record.index + 1).saturating_sub(fitting_entries.min(policy.tail_entries));
        let keep_from = keep_from.max(self.snapshots.obsolete_before.min(record.index + 1));
        let compact = self.raw.mut_store().compact(record.clone(), keep_from);
        let batch =
            crate::raft::storage::Batch { snapshot: Some(record), compact, ..self.raw.store().batch() };
        let commit = batch.hard_state.commit;
        self.push_write(PendingWrite { commit, ..PendingWrite::default() }, batch);
    }

    /// Returns whether the log starts with a snapshot from the leader that the state machine has not restored
    /// yet.
    pub(super) fn is_installing_snapshot(&self) -> bool {
        self.pending_writes.is_installing_snapshot() || self.snapshots.installed.is_some()
    }

    /// Requests that the snapshot from the leader is read, which takes long. Until then, the replica handles
    /// messages and accepts entries, but applies none.
    pub(super) fn start_restore(&mut self) {
        if self.snapshots.restoring {
            return;
        }
        let Some(record) = &self.snapshots.installed else { return };
        self.effects.restore_job =
            Some(RestoreJob { record: record.clone(), decode: self.machine.decoder() });
        self.snapshots.restoring = true;
    }

    /// Handles the result of reading a snapshot from the leader.
    ///
    /// # Errors
    /// When the snapshot could not be read.
    pub fn finish_restore(&mut self, restored: RestoreResult<S>) -> Result<(), CoreError> {
        self.snapshots.restoring = false;
        // A newer snapshot may have been installed while this one was read. The result is then ignored, and
        // `start_restore` reads the newer snapshot.
        let Some(record) = self.snapshots.installed.take_if(|record| record.index == restored.index) else {
            return Ok(());
        };
        self.machine.restore(record.index, restored.result?);
        self.applied = record.index;
        self.raw.advance_apply_to(record.index);
        // The results of proposals whose entries are only in the snapshot are unknown.
        self.proposals.fail_skipped(record.index);
        self.snapshots.reset_counters(record.bytes);
        self.members = record.conf_state;
        Ok(())
    }
}
