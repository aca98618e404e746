//! Configuration of a Raft replica. The defaults suit round trips of up to 400 ms.

use std::ops::Range;
use std::time::Duration;

/// Conditions for a snapshot, and the number of entries that are kept after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotPolicy {
    /// Number of applied entries after which a snapshot is created.
    pub entries: u64,
    /// Size of applied entries, in bytes, after which a snapshot is created.
    pub bytes: u64,
    /// Number of entries that are kept although the snapshot covers them, so that a slightly slow follower
    /// needs no snapshot.
    pub tail_entries: u64,
    /// Approximate largest size, in bytes, of the entries that are kept although the snapshot covers them.
    pub tail_bytes: u64,
}

/// Configuration of a Raft replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftConfig {
    /// Id of the replica. Never 0, and never reused after a removal.
    pub id: u64,
    /// Duration of a tick.
    pub tick: Duration,
    /// Ticks between two heartbeats of a leader.
    pub heartbeat_ticks: usize,
    /// Ticks without a leader after which an election may start.
    pub election_ticks: usize,
    /// Random number of ticks added to `election_ticks`. A range with one value makes elections
    /// deterministic.
    pub election_jitter: Range<usize>,
    /// Largest size of the entries in an append message, in bytes. A single larger entry is still sent.
    pub max_message_bytes: u64,
    /// Largest number of unacknowledged append messages to a follower.
    pub max_inflight_messages: usize,
    /// Largest size of proposed but uncommitted entries on a leader, in bytes. Further proposals are rejected
    /// as overload.
    pub max_uncommitted_bytes: u64,
    /// Largest size of commands that wait to be proposed, in bytes. Further ones are rejected as overload.
    pub max_queued_bytes: usize,
    /// Largest size of a command in bytes. A message to a follower contains whole commands, so this must be
    /// less than `MAX_MESSAGE_BYTES` in `message.rs`.
    pub max_command_bytes: usize,
    /// Largest size of the commands that the replica's thread proposes together, and so writes with one
    /// fsync, in bytes.
    pub max_batch_bytes: usize,
    /// Size of the entries that are cached in memory, in bytes. Older ones are read from the disk when a
    /// follower needs them.
    pub cache_bytes: usize,
    /// Size of committed entries that wait in memory to be applied, in bytes. Further ones are read from the
    /// log again.
    pub max_unapplied_bytes: usize,
    /// Conditions for snapshots and compaction.
    pub snapshot: SnapshotPolicy,
}

impl RaftConfig {
    /// Returns the defaults. An election starts 0.7 to 1.2 s after the last message from a leader, or at once
    /// when the leader's process has ended.
    #[must_use]
    pub fn new(id: u64) -> Self {
        Self {
            id,
            tick: Duration::from_millis(50),
            // Heartbeats cause most of the work of an idle controller, and 7 of them fit into the shortest
            // election timeout.
            heartbeat_ticks: 2,
            election_ticks: 14,
            election_jitter: 0..10,
            max_message_bytes: 256 << 10,
            max_inflight_messages: 64,
            max_uncommitted_bytes: 32 << 20,
            max_queued_bytes: 16 << 20,
            max_command_bytes: 3 << 20,
            max_batch_bytes: 1 << 20,
            cache_bytes: 4 << 20,
            max_unapplied_bytes: 4 << 20,
            snapshot: SnapshotPolicy {
                entries: 50_000,
                bytes: 16 << 20,
                tail_entries: 5_000,
                tail_bytes: 4 << 20,
            },
        }
    }

    /// Converts this to the configuration of raft-rs. `applied` is the index of the last applied entry.
    pub(super) fn to_raft_rs(&self, applied: u64) -> ::raft::Config {
        ::raft::Config {
            id: self.id,
            election_tick: self.election_ticks,
            heartbeat_tick: self.heartbeat_ticks,
            min_election_tick: self.election_ticks + self.election_jitter.start,
            max_election_tick: self.election_ticks + self.election_jitter.end,
            applied,
            max_size_per_msg: self.max_message_bytes,
            max_inflight_msgs: self.max_inflight_messages,
            check_quorum: true,
            pre_vote: true,
            read_only_option: ::raft::ReadOnlyOption::Safe,
            // Off, because `batch_append` would merge the whole backlog of a slow follower into one message,
            // regardless of `max_size_per_msg`.
            batch_append: false,
            // Sending each commit to all members would cost as much as the entry itself. Members learn the
            // commit index from the next entries, a heartbeat, or
            // [`RaftCore::broadcast_commit`](super::raft_core::RaftCore::broadcast_commit).
            skip_bcast_commit: true,
            max_uncommitted_size: self.max_uncommitted_bytes,
            // Limits the committed entries that raft-rs returns at once, in bytes.
            max_committed_size_per_ready: 16 << 20,
            ..::raft::Config::default()
        }
    }
}
