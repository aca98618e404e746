//! Events and packets of simulated controllers: passes them to the real Raft core, or to the module that
//! handles them.

use super::ControllerEvent;
use crate::{
    checks::Check,
    net::{Machine, Packet},
    world::World,
};
use std::mem;
use wharf_controller::raft::{StepError, Store, message, storage::Batch};

impl World {
    /// Handles an event of a controller.
    pub fn handle_controller_event(&mut self, controller: usize, event: ControllerEvent) {
        if let ControllerEvent::Start = event {
            return self.start_controller(controller);
        }
        let disk = self.controllers[controller].disk.clone();
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        match event {
            ControllerEvent::Tick => {
                process.core.tick();
                let tick = self.controllers[controller].clock.real_duration(self.options.tick);
                self.schedule_controller_event(controller, tick, ControllerEvent::Tick);
            }
            ControllerEvent::BroadcastCommit(number) => {
                if process.commit_broadcast.take_if(|scheduled| *scheduled == number).is_some() {
                    process.core.broadcast_commit();
                }
            }
            ControllerEvent::WritesPersisted => {
                let Some(writes) = process.current_writes.take() else { return };
                let last = writes.last().map_or(0, |write| write.id);
                let batches: Vec<_> = writes.into_iter().map(|write| write.batch).collect();
                let term = |batch: &Batch| batch.hard_state.term;
                // A greater term than the stored one usually comes with a vote. Some simulated faults crash
                // the controller just after a vote.
                let has_new_vote = batches.last().map(term) > Some(disk.term());
                disk.persist(&batches).expect("a disk in memory does not fail");
                for slot in mem::take(&mut process.discarded_snapshots) {
                    disk.discard_snapshot(slot).expect("a disk in memory does not fail");
                }
                process.core.confirm_writes(last);
                if has_new_vote {
                    self.process_effects(controller);
                    return self.handle_durable_vote(controller);
                }
            }
            ControllerEvent::SnapshotEncoded => {
                let Some(job) = process.snapshot_job.take() else { return };
                let record = job.run(&*disk);
                self.stats.snapshots += 1;
                process.core.finish_snapshot(record);
            }
            ControllerEvent::SnapshotDecoded => {
                let Some(job) = process.restore_job.take() else { return };
                if let Err(error) = process.core.finish_restore(job.run(&*disk)) {
                    return self.record_violation(
                        Check::ReplicaStopped,
                        format!("controller {controller} cannot restore a snapshot: {error}"),
                    );
                }
            }
            ControllerEvent::ChunkTimeout { transfer, chunk } => {
                self.check_chunk_timeout(controller, transfer, chunk);
            }
            ControllerEvent::RetryCall(call) => self.retry_call(controller, call),
            ControllerEvent::PeerDisconnected(peer) => process.core.report_disconnected(peer),
            ControllerEvent::StreamEnded(stream) => self.close_agent_session(controller, stream),
            ControllerEvent::WaitingSessionTimeout(stream) => self.end_waiting_session(controller, stream),
            ControllerEvent::ExchangeStatus => self.exchange_status(controller),
            ControllerEvent::RunLeader(leadership) => self.wake_leader(controller, leadership),
            ControllerEvent::RestartLeader => self.start_leadership(controller),
            ControllerEvent::Propose(proposer, commands) => {
                self.propose_commands(controller, proposer, commands);
            }
            // It was handled above.
            ControllerEvent::Start => {}
        }
        self.process_effects(controller);
    }

    /// Handles a packet for a controller.
    pub fn handle_controller_packet(&mut self, controller: usize, from: Machine, packet: Packet) {
        let sender = match from {
            Machine::Controller(sender) => self.controllers[sender].id,
            // Only controllers have a Raft id.
            Machine::Node(_) | Machine::Client(_) => 0,
        };
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        match packet {
            Packet::Raft(bytes) => {
                let message = match message::decode(&bytes) {
                    Ok(message) => message,
                    Err(error) => {
                        return self.record_violation(
                            Check::ReplicaStopped,
                            format!("controller {controller} cannot decode a message: {error}"),
                        );
                    }
                };
                // Messages with other errors are ignored.
                if let Err(error @ StepError::LogLost { .. }) = process.core.step(message) {
                    self.record_violation(Check::LogLost, format!("controller {controller}: {error}"));
                }
            }
            Packet::Chunk { transfer, bytes } => {
                let result = process.snapshot_inbox.accept(sender, &bytes);
                let accepted = result.is_ok();
                if let Ok(Some(arrived)) = result {
                    self.stats.installs += 1;
                    // A rejected snapshot counts as lost.
                    let _ = process.core.step_snapshot(arrived);
                }
                self.send(
                    Machine::Controller(controller),
                    from,
                    Packet::ChunkResponse { transfer, accepted },
                );
            }
            Packet::ChunkResponse { transfer, accepted } => {
                self.handle_chunk_response(controller, from, transfer, accepted);
            }
            Packet::Call { number, forwarded, call } => {
                self.receive_call(controller, from, number, forwarded, call);
            }
            Packet::Response { number, response } => {
                self.handle_forwarded_response(controller, number, response);
            }
        }
        self.process_effects(controller);
    }
}
