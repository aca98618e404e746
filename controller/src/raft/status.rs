//! Status of a replica, as shown to other parts of the controller.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Raft role of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    /// Follows a leader or waits for one.
    #[default]
    Follower,
    /// Asks the other voters whether it could win an election.
    PreCandidate,
    /// Runs for leader.
    Candidate,
    /// Leads the Raft group.
    Leader,
}

impl From<::raft::StateRole> for Role {
    fn from(role: ::raft::StateRole) -> Self {
        match role {
            ::raft::StateRole::Follower => Self::Follower,
            ::raft::StateRole::PreCandidate => Self::PreCandidate,
            ::raft::StateRole::Candidate => Self::Candidate,
            ::raft::StateRole::Leader => Self::Leader,
        }
    }
}

/// Replication mode of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerState {
    /// Searches for the last entry that both logs have in common.
    Probe,
    /// Streams entries.
    Replicate,
    /// Sends a snapshot, because the log no longer has the entries that the member needs.
    Snapshot,
}

/// Replication progress of a member, as seen by the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerProgress {
    /// Last log index that is durable at the member.
    pub matched: u64,
    /// Replication mode.
    pub state: PeerState,
    /// True if the member has sent a message within the last election timeout.
    pub active: bool,
}

/// Status of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RaftStatus {
    /// Id of this replica.
    pub id: u64,
    /// Current term.
    pub term: u64,
    /// Current leader, if known.
    pub leader: Option<u64>,
    /// Raft role of this replica.
    pub role: Role,
    /// True if the replica is the leader and has applied everything that earlier leaders committed. Leader
    /// loops may run then.
    pub leading: bool,
    /// Last log index that is known to be committed.
    pub commit: u64,
    /// Last log index that was applied to the state machine.
    pub applied: u64,
    /// First log index that was not compacted.
    pub first_index: u64,
    /// Last log index. It may not be durable yet.
    pub last_index: u64,
    /// Log index of the newest snapshot, or 0 without one.
    pub snapshot_index: u64,
    /// Voters, sorted.
    pub voters: Vec<u64>,
    /// Voters of the previous configuration during a joint membership change, sorted.
    pub voters_outgoing: Vec<u64>,
    /// Learners, sorted.
    pub learners: Vec<u64>,
    /// Progress of the other members. Empty unless this replica is the leader.
    pub peers: BTreeMap<u64, PeerProgress>,
    /// Free disk space in bytes, if it is too low for new changes.
    pub low_disk_free_bytes: Option<u64>,
    /// Error that stopped the replica.
    pub failed: Option<Arc<str>>,
}

impl RaftStatus {
    /// Returns whether `later` differs at most in the values that change all the time: this replica's log
    /// indexes, its free disk space, and the `matched` indexes of the other members.
    pub(super) fn has_only_progressed(&self, later: &Self) -> bool {
        let have_same_peers = self.peers.len() == later.peers.len()
            && self.peers.iter().zip(&later.peers).all(|((id, before), (later_id, now))| {
                id == later_id && before.state == now.state && before.active == now.active
            });
        let raft_state = |status: &Self| (status.id, status.term, status.leader, status.role, status.leading);
        let have_same_members = self.voters == later.voters
            && self.voters_outgoing == later.voters_outgoing
            && self.learners == later.learners;
        let have_same_state = raft_state(self) == raft_state(later) && self.failed == later.failed;
        have_same_peers && have_same_members && have_same_state
    }

    /// Returns whether the replica knows the members and is not one of them, so that it was removed.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        !self.voters.is_empty() && !self.has_member(self.id)
    }

    /// Returns whether a replica is a member, as far as this replica knows.
    #[must_use]
    pub fn has_member(&self, id: u64) -> bool {
        [&self.voters, &self.voters_outgoing, &self.learners].iter().any(|set| set.contains(&id))
    }
}
