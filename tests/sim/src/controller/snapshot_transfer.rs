//! Sends snapshots to other controllers. The next chunk is sent after the receiver has accepted the previous
//! one.

use super::{ControllerEvent, CoreResult};
use crate::{
    checks::Check,
    net::{Machine, Packet},
    time::{Micros, SECOND},
    world::World,
};
use wharf_controller::raft::{OutgoingSnapshot, SendSnapshot, Store};

/// Longest time for the response to one chunk.
const CHUNK_TIMEOUT: Micros = 5 * SECOND;

/// Snapshot that is being sent.
pub(super) struct SnapshotTransfer {
    /// Source of the chunks. If it is dropped before the end, Raft learns that the transfer has failed.
    snapshot: OutgoingSnapshot,
    /// Number of chunks so far. Only the last one can still lack a response.
    sent_chunks: u64,
}

impl World {
    /// Starts to send a snapshot.
    pub(super) fn send_snapshot(&mut self, controller: usize, snapshot: SendSnapshot) {
        let transfer = self.next_number();
        let disk = self.controllers[controller].disk.clone();
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let SendSnapshot { announcement, record } = snapshot;
        let to = announcement.to;
        let Ok(source) = disk.open_snapshot(record.snapshot_id) else {
            process.core.report_snapshot(to, false);
            return;
        };
        let results = process.results.clone();
        let report = Box::new(move |arrived| results.push(CoreResult::SnapshotSent(to, arrived)));
        let snapshot = OutgoingSnapshot::new(announcement, record, source, transfer, report);
        process.snapshot_transfers.insert(transfer, SnapshotTransfer { snapshot, sent_chunks: 0 });
        // The peer exists: Raft sends snapshots only to members that have responded to this leader.
        if let Some(peer) = self.find_controller(to) {
            self.send_next_chunk(controller, Machine::Controller(peer), transfer);
        }
    }

    /// Sends the next chunk after the peer has accepted the previous one. Otherwise ends the transfer.
    pub(super) fn handle_chunk_response(
        &mut self,
        controller: usize,
        peer: Machine,
        transfer: u64,
        accepted: bool,
    ) {
        if accepted {
            self.send_next_chunk(controller, peer, transfer);
        } else if let Some(process) = self.controllers[controller].process.as_mut() {
            process.snapshot_transfers.remove(&transfer);
        }
    }

    /// Sends the next chunk, or completes the transfer if there is none.
    fn send_next_chunk(&mut self, controller: usize, peer: Machine, transfer: u64) {
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let Some(current) = process.snapshot_transfers.get_mut(&transfer) else { return };
        match current.snapshot.next_chunk() {
            Ok(Some(bytes)) => {
                current.sent_chunks += 1;
                let timeout = ControllerEvent::ChunkTimeout { transfer, chunk: current.sent_chunks };
                self.send(Machine::Controller(controller), peer, Packet::Chunk { transfer, bytes });
                self.schedule_controller_event(controller, CHUNK_TIMEOUT, timeout);
            }
            Ok(None) => {
                if let Some(complete) = process.snapshot_transfers.remove(&transfer) {
                    complete.snapshot.mark_delivered();
                }
            }
            Err(error) => {
                self.record_violation(
                    Check::ReplicaStopped,
                    format!("controller {controller} cannot read a snapshot: {error}"),
                );
            }
        }
    }

    /// Ends a transfer if this chunk has no response yet.
    pub(super) fn check_chunk_timeout(&mut self, controller: usize, transfer: u64, chunk: u64) {
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        if process.snapshot_transfers.get(&transfer).is_some_and(|current| current.sent_chunks == chunk) {
            process.snapshot_transfers.remove(&transfer);
        }
    }
}
