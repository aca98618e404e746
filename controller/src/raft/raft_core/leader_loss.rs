//! Shortens the time without a leader, in two ways:
//!
//! * An election starts early when the connection from the leader has ended. The kernel closes the
//!   connections of a process that has ended, but not the connections of a slow process. So unlike a shorter
//!   timeout, this causes no needless elections on a busy machine.
//! * Of two simultaneous candidates, the one with the higher id withdraws, which avoids a split vote.

use ::raft::{INVALID_ID, StateRole, eraftpb::Message};

use super::RaftCore;
use crate::raft::state_machine::StateMachine;
use crate::raft::storage::Store;

/// Ticks between the early elections of two voters. Elections at the same time would split the votes.
const TICKS_PER_CANDIDATE: usize = 2;

impl<S: StateMachine, D: Store> RaftCore<S, D> {
    /// Reports that the connection on which a peer sent its messages has ended. If that peer is the leader,
    /// this follower forgets it and shortens its own election timer.
    ///
    /// This is harmless if the leader still runs: its next message resets the timer, and the voters that
    /// still hear it ignore a candidate.
    pub fn report_disconnected(&mut self, peer: u64) {
        let raft = &mut self.raw.raft;
        if raft.state != StateRole::Follower || raft.leader_id != peer {
            return;
        }
        // A follower votes for others only if it knows no leader, so the leader is forgotten.
        raft.leader_id = INVALID_ID;
        // The voters start their elections one after the other, in the order of their ids: after 1, 3, 5 …
        // ticks. All of them need a timer, because the first voter may lack entries, or be down too.
        let earlier_voters =
            self.members.voters.iter().filter(|id| **id != peer && **id < self.config.id).count();
        let ticks_until_election = 1 + earlier_voters * TICKS_PER_CANDIDATE;
        // raft-rs starts an election when `election_elapsed` reaches the timeout. The timer is only moved
        // forward.
        let elapsed = raft.randomized_election_timeout().saturating_sub(ticks_until_election);
        raft.election_elapsed = raft.election_elapsed.max(elapsed);
    }

    /// Handles another replica's `request` for a pre-vote. If this replica is asking for pre-votes at the
    /// same time, it becomes a follower again, provided that the other replica has a lower id and a log that
    /// is at least as recent. With long round trips, most elections would otherwise have two candidates that
    /// vote for themselves.
    pub(super) fn withdraw_for_rival(&mut self, request: &Message) {
        let raft = &mut self.raw.raft;
        // A request for a pre-vote names the term after its sender's own, so both want the same term.
        let is_rival = raft.state == StateRole::PreCandidate && request.term == raft.term + 1;
        let has_precedence =
            request.from < raft.id && raft.raft_log.is_up_to_date(request.index, request.log_term);
        // This replica withdraws only once in a term. The rival may be unable to receive votes, and nobody
        // would then be elected.
        if is_rival && has_precedence && self.withdrawn_in_term != Some(raft.term) {
            let term = raft.term;
            self.withdrawn_in_term = Some(term);
            raft.become_follower(term, INVALID_ID);
        }
    }
}
