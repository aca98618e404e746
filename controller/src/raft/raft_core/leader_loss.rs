//! Shortens the time without a leader, in two ways:
//!
//! * An election starts early when the connection from the leader has ended. The kernel closes the
//!   connections of a process that has ended, but not those of a slow process. So unlike a shorter timeout,
//!   this causes no needless elections on a busy machine.
//! * Of two simultaneous candidates, the one with the higher id withdraws, which avoids a split vote.

use ::raft::{INVALID_ID, StateRole, eraftpb::Message};

use super::RaftCore;
use crate::raft::state_machine::StateMachine;
use crate::raft::storage::Store;

/// Ticks between the early elections of two voters. Elections at the same time would split the votes.
const TICKS_PER_CANDIDATE: usize = 2;

impl<S: StateMachine, D: Store> RaftCore<S, D> {
    /// Reports that the connection on which a peer sent its messages has ended.
    ///
    /// A leader that still runs is not disturbed: its next message undoes this, and the voters that still
    /// hear it ignore the candidate.
    pub fn report_disconnected(&mut self, peer: u64) {
        let raft = &mut self.raw.raft;
        if raft.state != StateRole::Follower || raft.leader_id != peer {
            return;
        }
        // A follower votes for others only if it knows no leader.
        raft.leader_id = INVALID_ID;
        // The election timer is advanced so that the voters start one after the other, in the order of their
        // ids. The first voter may lack entries, or be down too.
        let turn = self.members.voters.iter().filter(|id| **id != peer && **id < self.config.id).count();
        let remaining = 1 + turn * TICKS_PER_CANDIDATE;
        let elapsed = raft.randomized_election_timeout().saturating_sub(remaining);
        raft.election_elapsed = raft.election_elapsed.max(elapsed);
    }

    /// Leaves an election to a replica with a lower id that asks for pre-votes at the same time. With long
    /// round trips, most elections would otherwise have two candidates that vote for themselves.
    pub(super) fn withdraw_for_rival(&mut self, request: &Message) {
        let raft = &mut self.raw.raft;
        let is_rival = raft.state == StateRole::PreCandidate && request.term == raft.term + 1;
        let has_precedence =
            request.from < raft.id && raft.raft_log.is_up_to_date(request.index, request.log_term);
        // Only once in a term, because the rival may be unable to receive votes.
        if is_rival && has_precedence && self.withdrawn_in_term != Some(raft.term) {
            let term = raft.term;
            self.withdrawn_in_term = Some(term);
            raft.become_follower(term, INVALID_ID);
        }
    }
}
