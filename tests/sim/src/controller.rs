//! Simulated controller: the real replica with a simulated disk and network. This module calls
//! the replica in the same way as the real Raft driver.

mod core_results;
mod effects;
mod events;
mod lifecycle;
mod snapshot_transfer;

pub use core_results::{CoreResult, Proposer, ResultQueue};

use super::{
    calls::Calls,
    leader::LeaderState,
    observed_replica::{ObservedReplica, ReplicaEvents},
    time::{Clock, Micros},
    world::{Event, World},
};
use snapshot_transfer::SnapshotTransfer;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};
use wharf_controller::{
    peers::status::PeerStatuses,
    raft::{RaftCore, RaftStatus, RestoreJob, SnapshotInbox, SnapshotJob, Write, leadership::Leadership},
    replica::PublishedState,
};
use wharf_replicated::command::Command;
use wharf_testkit::MemStore;

/// Timer or completed work of a controller.
#[derive(Debug)]
pub enum ControllerEvent {
    /// Raft tick.
    Tick,
    /// Send the commit index to the followers, for the delayed broadcast with this number.
    BroadcastCommit(u64),
    /// The current transaction is on the disk.
    WritesPersisted,
    /// A snapshot was encoded.
    SnapshotEncoded,
    /// A snapshot was decoded.
    SnapshotDecoded,
    /// The time limit for the response to a chunk of a snapshot has passed.
    ChunkTimeout {
        /// Number of the transfer.
        transfer: u64,
        /// Number of the chunk in the transfer.
        chunk: u64,
    },
    /// Retry this call, or fail it after its deadline.
    RetryCall(u64),
    /// The connection from the controller with this Raft id has ended.
    PeerDisconnected(u64),
    /// This stream of an agent has ended.
    StreamEnded(u64),
    /// A session on this stream has waited for a leader long enough.
    WaitingSessionTimeout(u64),
    /// Exchange status with the other controllers.
    ExchangeStatus,
    /// Run the leader's loops of the leadership with this number.
    RunLeader(u64),
    /// Start the leader's loops again after an error.
    RestartLeader,
    /// Propose commands of the leader's loops, after a delay or again.
    Propose(Proposer, Vec<Command>),
    /// Start the controller after a crash.
    Start,
}

/// Running controller process.
pub struct Process {
    /// Raft core with the replica.
    pub core: RaftCore<ObservedReplica, MemStore>,
    /// Published state of the replica.
    pub published: Arc<PublishedState>,
    /// Reported results of the core.
    pub results: ResultQueue,
    /// Leadership as this controller sees it.
    pub leadership: Leadership,
    /// Latest status of the Raft core.
    pub status: RaftStatus,
    /// Latest status of the other controllers.
    pub peer_statuses: PeerStatuses,
    /// API calls in progress.
    pub calls: Calls,
    /// State of the leader's loops if this controller is the leader.
    pub leader_state: Option<LeaderState>,
    /// First messages of the agents' streams that wait for a leader, by the number of the stream.
    pub waiting_sessions: BTreeMap<u64, Vec<u8>>,
    /// Number of the latest session that this process has opened.
    pub last_session: u64,
    /// Recorded actions of the replica, for the checks.
    replica_events: ReplicaEvents,
    /// Snapshots whose chunks arrive from other controllers.
    snapshot_inbox: SnapshotInbox<MemStore>,
    /// Writes that wait for the next transaction.
    waiting_writes: VecDeque<Write>,
    /// Storage slots of the snapshots to delete after the next transaction.
    discarded_snapshots: Vec<u64>,
    /// Writes of the current transaction.
    current_writes: Option<Vec<Write>>,
    /// Snapshot that is being encoded.
    snapshot_job: Option<SnapshotJob>,
    /// Snapshot that is being decoded.
    restore_job: Option<RestoreJob<ObservedReplica>>,
    /// Snapshots that are being sent, by the number of the transfer.
    snapshot_transfers: BTreeMap<u64, SnapshotTransfer>,
    /// Number of the scheduled broadcast of the commit index, if there is one.
    commit_broadcast: Option<u64>,
    /// True once the controller has been a member. Only then can it have been removed.
    was_member: bool,
    /// True if the next published state comes from a snapshot.
    has_restored_snapshot: bool,
}

/// Machine with a controller.
pub struct ControllerMachine {
    /// Raft id, or 0 before it has joined.
    pub id: u64,
    /// Address for other controllers, agents and clients.
    pub address: String,
    /// Disk of the controller.
    pub disk: Arc<MemStore>,
    /// Clocks of the machine.
    pub clock: Clock,
    /// Number of starts and stops. Events of an earlier incarnation are ignored.
    pub incarnation: u64,
    /// Process if it runs.
    pub process: Option<Process>,
    /// Events that wait while the machine is paused, or `None` if it is not paused.
    pub paused_events: Option<Vec<Event>>,
    /// Mean time for one transaction on the disk.
    pub disk_delay: Micros,
    /// True if the controller was removed from the cluster and must not start again.
    pub removed: bool,
    /// Command that initializes the cluster. Only the first controller has one.
    pub init_command: Option<Command>,
}

impl World {
    /// Returns the index of the machine whose controller has this Raft id.
    #[must_use]
    pub fn find_controller(&self, id: u64) -> Option<usize> {
        self.controllers.iter().position(|machine| machine.id == id)
    }

    /// Schedules an event of a controller. A restart of the controller cancels it.
    pub fn schedule_controller_event(&mut self, controller: usize, delay: Micros, event: ControllerEvent) {
        let incarnation = self.controllers[controller].incarnation;
        self.schedule(delay, Event::Controller { controller, incarnation, event });
    }
}
