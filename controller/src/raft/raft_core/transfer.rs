//! Transfers Raft leadership to another replica, the *successor*.
//!
//! raft-rs first lets the successor catch up, and then sends it `MsgTimeoutNow`, which makes it start an
//! election at once. This file adds the reply to the caller, its timeout, and the repetition of that message.

use ::raft::StateRole;
use ::raft::eraftpb::{Message, MessageType};

use super::RaftCore;
use crate::raft::reply::{Reply, TransferError};
use crate::raft::state_machine::StateMachine;
use crate::raft::storage::Store;

struct PendingTransfer {
    successor: u64,
    /// Tick at which the transfer fails.
    deadline: u64,
    reply: Reply<Result<(), TransferError>>,
}

/// Leadership transfer in progress, if there is one.
#[derive(Default)]
pub(super) struct Transfer(Option<PendingTransfer>);

impl Transfer {
    fn successor(&self) -> Option<u64> {
        self.0.as_ref().map(|transfer| transfer.successor)
    }

    /// Completes the transfer if `leader`, the id of the new leader, is the successor. 0 means that no leader
    /// is known.
    pub(super) fn handle_leader_change(&mut self, leader: u64) {
        if let Some(completed) = self.0.take_if(|transfer| transfer.successor == leader) {
            (completed.reply)(Ok(()));
        }
    }

    /// Fails the transfer if its deadline has passed.
    pub(super) fn expire(&mut self, now: u64) {
        if let Some(expired) = self.0.take_if(|transfer| transfer.deadline <= now) {
            (expired.reply)(Err(TransferError::TimedOut(expired.successor)));
        }
    }
}

impl<S: StateMachine, D: Store> RaftCore<S, D> {
    /// Sends `MsgTimeoutNow` again during a transfer, once the successor has the whole log. Called at each
    /// tick. The repetition is needed because a newly promoted successor ignores the message until it knows
    /// that it is a voter.
    pub(super) fn repeat_election_request(&mut self) {
        let raft = &mut self.raw.raft;
        let Some(to) = raft.lead_transferee else { return };
        if self.transfer.successor() != Some(to) {
            return;
        }
        let last = raft.raft_log.last_index();
        let has_whole_log = raft.prs().get(to).is_some_and(|progress| progress.matched == last);
        if has_whole_log {
            raft.send_timeout_now(to);
        }
    }

    /// Returns a message that makes the best successor start an election at once, for a leader that has
    /// failed. Creating it needs no disk access, and the election itself follows the usual rules.
    pub fn create_takeover_request(&self) -> Option<Message> {
        let raft = &self.raw.raft;
        // A leader must not send anything before its term is durable.
        if raft.state != StateRole::Leader || self.pending_writes.has_new_term() {
            return None;
        }
        Some(Message {
            msg_type: MessageType::MsgTimeoutNow as i32,
            from: self.config.id,
            to: self.find_best_successor()?,
            term: raft.term,
            ..Message::default()
        })
    }

    /// Transfers leadership to the voter `to`. The reply is sent once `to` leads.
    pub fn transfer_leader(&mut self, to: u64, reply: Reply<Result<(), TransferError>>) {
        if self.raw.raft.state != StateRole::Leader {
            reply(Err(TransferError::NotLeader { leader: self.leader() }));
        } else if !self.members.voters.contains(&to) {
            reply(Err(TransferError::NotVoter(to)));
        } else if to == self.config.id {
            reply(Ok(()));
        } else {
            self.raw.transfer_leader(to);
            // raft-rs gives up after one election timeout. Allow another timeout for the first message of the
            // new leader.
            let deadline = self.now + 2 * self.config.election_ticks as u64;
            let pending = PendingTransfer { successor: to, deadline, reply };
            // Only one transfer can be in progress, so an earlier one fails.
            if let Some(previous) = self.transfer.0.replace(pending) {
                (previous.reply)(Err(TransferError::TimedOut(previous.successor)));
            }
        }
    }
}
