//! Defines the interface between the replicated log and the state machine.

use std::io::{self, Read, Write};

use ::raft::eraftpb::{ConfChangeType, ConfChangeV2, ConfState};

/// Encodes a captured state. Runs on another thread while the state machine applies further commands.
pub type SnapshotEncoder = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// Decodes a state. Runs on another thread while the replica handles messages.
pub type SnapshotDecoder<T> = Box<dyn FnOnce(&mut dyn Read) -> Result<T, RestoreError> + Send>;

/// New role of a member after a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberChangeKind {
    /// The member votes (added, or promoted from learner).
    Voter,
    /// The member receives the log but does not vote (added, or demoted from voter).
    Learner,
    /// The member was removed from the cluster.
    Removed,
}

/// Change of one member in an applied membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberChange {
    /// Id of the member.
    pub id: u64,
    /// New role.
    pub kind: MemberChangeKind,
    /// Data from the proposer, such as the member's address. Empty if there is none, as in a promotion.
    pub context: Vec<u8>,
}

impl MemberChange {
    /// Lists the changes in a log entry.
    pub(super) fn list(change: &ConfChangeV2) -> Vec<Self> {
        let changes = change.changes.iter().map(|single| {
            let kind = match single.get_change_type() {
                ConfChangeType::AddNode => MemberChangeKind::Voter,
                ConfChangeType::AddLearnerNode => MemberChangeKind::Learner,
                ConfChangeType::RemoveNode => MemberChangeKind::Removed,
            };
            Self { id: single.node_id, kind, context: change.context.clone() }
        });
        changes.collect()
    }
}

/// Deterministic state machine that applies the committed log.
///
/// The state is kept in memory. At start it is rebuilt from the newest snapshot and the entries after it, so
/// every method except [`StateMachine::applied_batch`] must depend on its arguments only.
pub trait StateMachine: Send + 'static {
    /// Result of a command, sent to its proposer.
    type Output: Send + 'static;

    /// State that was read from a snapshot.
    type Restored: Send + 'static;

    /// Applies one committed command. Indexes increase, but some indexes have no command.
    ///
    /// # Errors
    /// When this version does not understand the command. The replica then stops, because it would differ
    /// from the others without the command.
    fn apply(&mut self, index: u64, term: u64, command: &[u8]) -> Result<Self::Output, ApplyError>;

    /// Returns whether the commands since the last call of [`StateMachine::applied_batch`] have taken much
    /// work. The replica then ends the batch, and answers its peers before it applies further commands.
    fn is_batch_full(&self) -> bool {
        false
    }

    /// Publishes the new state to readers. Called after each batch of commands with the last applied index,
    /// and before proposers and readers get their replies.
    fn applied_batch(&mut self, applied: u64) {
        let _ = applied;
    }

    /// Handles a change of the members. `members` is the complete new set, `changed` lists the differences.
    /// The snapshot has to contain the members and their contexts.
    fn membership_changed(&mut self, index: u64, members: &ConfState, changed: &[MemberChange]);

    /// Estimates the cost of writing and reading a snapshot of this state. The unit is the number of bytes of
    /// log entries that take about as long to apply. Regular snapshots wait until the log has grown by this
    /// much.
    fn estimate_snapshot_cost(&self) -> u64 {
        0
    }

    /// Returns true once after commands that must not be applied again. The replica then creates a snapshot,
    /// and removes all entries up to these commands from its log.
    fn take_compaction_request(&mut self) -> bool {
        false
    }

    /// Captures the state in constant time. The returned closure encodes it.
    fn snapshot(&self) -> SnapshotEncoder;

    /// Returns a function that reads a snapshot. It fails if this version does not understand the snapshot.
    /// The replica then stops, because it has no state to continue from.
    fn decoder(&self) -> SnapshotDecoder<Self::Restored>;

    /// Replaces the state, in constant time, with one from a snapshot that covers the log up to `index`.
    fn restore(&mut self, index: u64, state: Self::Restored);
}

/// The state machine does not understand a snapshot.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RestoreError(pub String);

/// The state machine does not understand a committed command.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ApplyError(pub String);
