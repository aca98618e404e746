//! Starts and stops simulated controllers.

use super::{ControllerEvent, Process, ResultQueue};
use crate::{
    calls::Calls,
    checks::Check,
    net::Machine,
    observed_replica::ObservedReplica,
    stream::StreamEnd,
    time::MILLI,
    world::{World, trace},
};
use std::collections::{BTreeMap, VecDeque};
use wharf_controller::{
    peers::status::PeerStatuses,
    raft::{RaftConfig, RaftCore, RaftStatus, SnapshotInbox, SnapshotPolicy, Store, leadership::Leadership},
};

impl World {
    /// Returns a controller's configuration with small limits, so that runs reach all of them.
    fn choose_raft_config(&mut self, controller: usize) -> RaftConfig {
        let id = self.controllers[controller].id;
        let options = &self.options;
        let jitter = usize::try_from(self.rng.range(0..=options.election_jitter)).unwrap_or(0);
        RaftConfig {
            // The range has only one value, because Raft's own randomness would not be reproducible.
            election_jitter: jitter..jitter + 1,
            max_message_bytes: options.message_bytes,
            max_inflight_messages: 16,
            cache_bytes: options.cache_bytes,
            max_unapplied_bytes: options.cache_bytes,
            snapshot: SnapshotPolicy {
                entries: options.snapshot_entries,
                tail_entries: options.snapshot_entries / 4,
                ..RaftConfig::new(id).snapshot
            },
            ..RaftConfig::new(id)
        }
    }

    /// Starts a controller from its disk.
    pub fn start_controller(&mut self, controller: usize) {
        if self.controllers[controller].process.is_some() || self.controllers[controller].removed {
            return;
        }
        let config = self.choose_raft_config(controller);
        let disk = self.controllers[controller].disk.clone();
        let (replica, published, replica_events) = ObservedReplica::new();
        let core = match RaftCore::new(config, disk.clone(), replica) {
            Ok(core) => core,
            Err(error) => {
                return self.record_violation(
                    Check::ReplicaStopped,
                    format!("controller {controller} cannot start: {error}"),
                );
            }
        };
        let process = Process {
            core,
            published,
            results: ResultQueue::default(),
            leadership: Leadership::default(),
            status: RaftStatus::default(),
            peer_statuses: PeerStatuses::default(),
            calls: Calls::default(),
            leader_state: None,
            waiting_sessions: BTreeMap::new(),
            last_session: 0,
            replica_events,
            snapshot_inbox: SnapshotInbox::new(disk),
            waiting_writes: VecDeque::new(),
            discarded_snapshots: Vec::new(),
            current_writes: None,
            snapshot_job: None,
            restore_job: None,
            snapshot_transfers: BTreeMap::new(),
            commit_broadcast: None,
            was_member: false,
            has_restored_snapshot: false,
        };
        let machine = &mut self.controllers[controller];
        machine.incarnation += 1;
        machine.process = Some(process);
        trace!(self, "controller {controller} starts");
        self.schedule_controller_event(controller, MILLI, ControllerEvent::Tick);
        self.schedule_controller_event(controller, MILLI, ControllerEvent::ExchangeStatus);
        self.process_effects(controller);
    }

    /// Lets the controllers that a controller reaches notice the end of its connections.
    pub fn close_peer_connections(&mut self, controller: usize) {
        let id = self.controllers[controller].id;
        for peer in (0..self.controllers.len()).filter(|peer| *peer != controller) {
            if !self.net.is_disconnected(Machine::Controller(controller), Machine::Controller(peer)) {
                let delay = self.net.draw_delay(&mut self.rng);
                self.schedule_controller_event(peer, delay, ControllerEvent::PeerDisconnected(id));
            }
        }
    }

    /// Stops a controller. A transaction in progress is either written completely or lost.
    pub fn stop_controller(&mut self, controller: usize) {
        let machine = &mut self.controllers[controller];
        let Some(process) = machine.process.take() else { return };
        // Scheduled events of the stopped process are ignored from now on.
        machine.incarnation += 1;
        machine.paused_events = None;
        let disk = machine.disk.clone();
        // This also drops the callbacks of pending requests, which never get a reply, as after the end of a
        // real process.
        drop(process.core);
        if let Some(writes) = process.current_writes {
            let is_written = self.rng.chance(0.5);
            self.stats.count_fault(if is_written { "write kept, unconfirmed" } else { "write lost or torn" });
            if is_written {
                let batches: Vec<_> = writes.into_iter().map(|write| write.batch).collect();
                disk.persist(&batches).expect("a disk in memory does not fail");
            }
        }
        disk.crash();
        trace!(self, "controller {controller} stops");
        // A machine that loses its power closes no connections.
        if self.rng.chance(0.5) {
            self.close_peer_connections(controller);
        }
        let streams: Vec<u64> = self
            .streams
            .iter()
            .filter(|(_, stream)| stream.controller == controller && stream.controller_open)
            .map(|(number, _)| *number)
            .collect();
        for stream in streams {
            self.close_stream(stream, Machine::Controller(controller), StreamEnd::Broken);
        }
    }
}
