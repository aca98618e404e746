//! Converts the output of raft-rs to effects for the driver, such as writes and messages, in a safe order.
//!
//! raft-rs reports its output in a `Ready`: state and entries to write, messages to send, and committed
//! entries to apply. Writes are asynchronous, so a `Ready` is handled in two steps:
//!
//! 1. `poll` updates the log in memory and requests the write. Messages that rely on the write, such as a
//!    vote or the acknowledgement of entries, are held back with it. The other messages are sent at once.
//! 2. The driver calls `confirm_writes` when the write is durable, which releases the held messages.

use ::raft::eraftpb::{Message, MessageType};
use ::raft::{Ready, StateRole};

use super::pending::PendingWrite;
use super::{CoreError, Effects, RaftCore, SendSnapshot, Write};
use crate::raft::state_machine::StateMachine;
use crate::raft::storage::{Batch, LogPosition, Store, encode_entry};
use wharf_model::planted_bugs::{self, Bug};

/// Number of ticks after which a write counts as slow.
const SLOW_WRITE_TICKS: u64 = 2;
/// Number of election timeouts after which a write counts as hung, so that its replica appears unreachable.
const HUNG_WRITE_TIMEOUTS: u64 = 10;

impl<S: StateMachine, D: Store> RaftCore<S, D> {
    /// Processes all inputs since the last call: applies committed entries, replies to their proposers, and
    /// returns the actions for the driver. The driver calls it again soon if [`RaftCore::has_backlog`]
    /// returns true.
    ///
    /// # Errors
    /// When the replica cannot continue.
    pub fn poll(&mut self) -> Result<Effects<S>, CoreError> {
        // Applying a membership change can produce a new `Ready`, so this repeats until raft-rs has no more
        // output.
        loop {
            self.reads.start(&mut self.raw);
            self.check_log_errors()?;
            while self.raw.has_ready() {
                let ready = self.raw.ready();
                self.check_log_errors()?;
                self.process_ready(ready);
            }
            self.apply_committed()?;
            // Reads that arrived during a round which has just ended would otherwise wait for a tick.
            self.reads.start(&mut self.raw);
            if !self.raw.has_ready() {
                break;
            }
        }
        // The driver deletes received snapshots that raft-rs did not accept.
        self.effects.discard.extend(self.snapshots.take_rejected());
        self.publish();
        self.start_snapshot();
        self.start_restore();
        Ok(std::mem::take(&mut self.effects))
    }

    /// Fails if reading from the log has failed since the last call. raft-rs cannot pass such an error on, so
    /// `LogView` records it. Call this before anything that was read from the log is used.
    pub(super) fn check_log_errors(&self) -> Result<(), CoreError> {
        self.raw.store().take_failure().map_or(Ok(()), |error| Err(error.into()))
    }

    /// Handles one `Ready`: notes changes of the role, requests its write, sends or holds back its messages,
    /// and queues its committed entries.
    fn process_ready(&mut self, mut ready: Ready) {
        // The soft state (`ss`) is present if the role or the leader has changed.
        if let Some(state) = ready.ss() {
            if state.raft_state != StateRole::Leader {
                // Pending proposals wait for their result until this deadline. Within four election timeouts,
                // a new leader has usually committed the entries.
                self.proposals.set_deadlines(self.now + 4 * self.config.election_ticks as u64);
            }
            self.transfer.handle_leader_change(state.leader_id);
        }
        for state in ready.take_read_states() {
            self.reads.confirm(&state.request_ctx, state.index);
        }
        let ready_number = ready.number();
        let committed = ready.take_committed_entries();
        // Messages that raft-rs allows to be sent before the write is durable, and those that must wait for
        // it.
        let mut immediate = ready.take_messages();
        let deferred = ready.take_persisted_messages();
        if let Some(sign_of_life) = self.create_sign_of_life(&deferred) {
            immediate.push(sign_of_life);
        }
        let staged = self.stage_changes(&mut ready);
        self.raw.advance_append_async(ready);
        match staged {
            Some((write, batch)) => {
                self.push_write(PendingWrite { ready: Some(ready_number), ..write }, batch);
            }
            None => match self.pending_writes.last() {
                // raft-rs expects a confirmation of each `Ready`, in order. This one needs no write, so it is
                // confirmed together with the previous write, or at once if no write is pending.
                Some(previous) => previous.ready = Some(ready_number),
                None => self.raw.on_persist_ready(ready_number),
            },
        }
        // raft-rs lets a leader send while it writes. That is safe only once its term is durable. A sole
        // voter elects itself without waiting for the disk; if it crashed then, it could reuse the term for
        // other entries.
        if self.pending_writes.has_new_term() {
            self.send_when_durable(immediate);
        } else {
            self.send(immediate);
        }
        self.send_when_durable(deferred);
        self.apply_queue.extend(committed);
    }

    /// Returns an extra message for the leader if the response to a heartbeat is held back by a slow write.
    /// Without this sign of life, a healthy leader could miss its quorum and step down. If the write counts
    /// as hung, no sign is sent.
    ///
    /// The sign is a copy of the response with `reject` set, by which `RaftCore::step` recognizes it on the
    /// leader. It confirms neither an entry nor a read.
    fn create_sign_of_life(&self, deferred: &[Message]) -> Option<Message> {
        let waited = self.now - self.pending_writes.find_oldest_tick()?;
        let hung_ticks = HUNG_WRITE_TIMEOUTS * self.config.election_ticks as u64;
        let is_slow = (SLOW_WRITE_TICKS..hung_ticks).contains(&waited);
        if !is_slow {
            return None;
        }
        let response =
            deferred.iter().rfind(|message| message.get_msg_type() == MessageType::MsgHeartbeatResponse)?;
        let mut sign = response.clone();
        sign.reject = true;
        // The context would name a read to confirm.
        sign.context.clear();
        Some(sign)
    }

    /// Updates the log in memory. If something has to be written, returns the bookkeeping for that write and
    /// its data.
    fn stage_changes(&mut self, ready: &mut Ready) -> Option<(PendingWrite, Batch)> {
        let must_write = ready.must_sync();
        let entries = ready.take_entries();
        let snapshot = ready.snapshot().clone();
        let mut write = PendingWrite::default();
        // The hard state (`hs`) is present if the term, the vote or the commit index has changed.
        if let Some(state) = ready.hs() {
            let view = self.raw.mut_store();
            let old = view.hard_state();
            write.new_term = old.term != state.term || old.vote != state.vote;
            view.set_hard_state(state.clone());
        }
        // Deliberate bug, which only tests activate: the replica can vote twice in a term.
        if planted_bugs::is_active(Bug::VoteForgotten) {
            self.raw.raft.vote = 0;
        }
        // A new commit index alone need not be written: after a restart, the replica learns it again.
        if !must_write {
            return None;
        }
        let mut batch = Batch::default();
        if !snapshot.is_empty() {
            // A snapshot from the leader replaces the whole log. Its data is already in the store, and
            // `step_snapshot` in `snapshots.rs` has kept the record that describes it.
            let record = self.snapshots.take_arrived(&snapshot);
            self.raw.mut_store().install(record.clone());
            self.apply_queue.clear();
            batch.compact = Some(LogPosition { index: record.index, term: record.term });
            batch.reset = true;
            batch.snapshot = Some(record.clone());
            write.install = Some(record);
        }
        batch.entries = entries.iter().map(encode_entry).collect();
        write.first_entry = entries.first().map(|entry| entry.index);
        let view = self.raw.mut_store();
        view.append(entries);
        batch.hard_state = view.hard_state().clone();
        write.commit = batch.hard_state.commit;
        Some((write, batch))
    }

    /// Asks the driver to write `batch`, and tracks `write` until the driver confirms it.
    pub(super) fn push_write(&mut self, write: PendingWrite, batch: Batch) {
        let id = self.pending_writes.push(PendingWrite { requested_at: self.now, ..write });
        self.effects.writes.push(Write { id, batch });
    }

    /// Holds messages back until all pending writes are durable. Sends them at once if no write is pending.
    fn send_when_durable(&mut self, messages: Vec<Message>) {
        match self.pending_writes.last() {
            // Only tests activate this deliberate bug.
            Some(write) if !planted_bugs::is_active(Bug::SentBeforeDurable) => {
                write.messages.extend(messages);
            }
            _ => self.send(messages),
        }
    }

    /// Passes messages to the driver. A message with a snapshot becomes a request to send the stored
    /// snapshot.
    fn send(&mut self, messages: Vec<Message>) {
        for mut message in messages {
            if message.get_msg_type() != MessageType::MsgSnapshot {
                self.effects.messages.push(message);
                continue;
            }
            // The snapshot's bytes stay on disk and are sent in chunks. So `LogView` has given raft-rs only
            // the snapshot's id in the store as its `data`. The id is removed from the message here.
            let snapshot_id = std::mem::take(&mut message.mut_snapshot().data);
            let to = message.to;
            let record = self.raw.store().snapshot_record();
            match record.filter(|record| record.snapshot_id.to_le_bytes() == *snapshot_id) {
                Some(record) => {
                    let record = record.clone();
                    self.effects.snapshots.push(SendSnapshot { announcement: message, record });
                }
                // A newer snapshot has replaced this one. After the failure, raft-rs sends the newer one.
                None => self.raw.report_snapshot(to, ::raft::SnapshotStatus::Failure),
            }
        }
    }

    /// Confirms that all writes up to and including `id` are durable.
    pub fn confirm_writes(&mut self, id: u64) {
        while let Some(write) = self.pending_writes.finish(id) {
            if let Some(number) = write.ready {
                self.raw.on_persist_ready(number);
            }
            self.send(write.messages);
            if let Some(record) = write.install {
                self.snapshots.set_installed(record);
            }
        }
        // Durable entries need not stay in memory, because they can be read from the log.
        let first_undurable_index = self.pending_writes.first_undurable_index();
        self.raw.mut_store().evict(first_undurable_index);
    }

    /// Publishes the new state, then replies to proposers and readers.
    fn publish(&mut self) {
        if self.published != self.applied {
            self.published = self.applied;
            self.machine.applied_batch(self.applied);
        }
        self.apply_queue.send_replies();
        self.reads.reply_to_applied(self.applied);
    }
}
