//! Results that the Raft core reports through callbacks. They are queued, and handled after the core has
//! returned.

use crate::world::World;
use std::{
    mem,
    sync::{Arc, Mutex, PoisonError},
};
use wharf_controller::{
    leader::decide::dispatcher::SessionRefusal,
    raft::{Applied, ChangeError, Members, ProposeError, ReadError, TransferError},
};
use wharf_replicated::{command::Command, state::Outcome};

/// Part of the leader that proposed a command. Each contains the number of the leadership, because results
/// are ignored if the controller has lost or restarted its leadership meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proposer {
    /// The orchestrators proposed the command.
    Orchestrator(u64),
    /// The scheduler proposed the command.
    Scheduler(u64),
    /// Dispatcher, with the number of its proposal.
    Dispatcher(u64, u64),
    /// Membership changes.
    Membership(u64),
    /// Commands whose result is ignored.
    Other,
}

impl Proposer {
    /// Returns the number of the leadership, or `None` if any leadership may propose the command.
    #[must_use]
    pub fn leadership(self) -> Option<u64> {
        match self {
            Proposer::Orchestrator(number)
            | Proposer::Scheduler(number)
            | Proposer::Dispatcher(number, _)
            | Proposer::Membership(number) => Some(number),
            Proposer::Other => None,
        }
    }
}

/// Result that the Raft core reported through a callback.
#[derive(Debug)]
pub enum CoreResult {
    /// Result of the proposal for the API call with this number.
    CallProposed(u64, Result<Applied<Outcome>, ProposeError>),
    /// Result of a proposal by the leader's loops.
    LeaderProposed(Proposer, Box<Command>, Result<Applied<Outcome>, ProposeError>),
    /// Result of confirming a read for the API call with this number.
    Read(u64, Result<u64, ReadError>),
    /// Result of the read that has to succeed before a session on this stream is refused.
    RefusalConfirmed(u64, SessionRefusal, Result<u64, ReadError>),
    /// Result of a membership change.
    MembersChanged(Proposer, Result<Members, ChangeError>),
    /// Result of the leadership transfer that the API call with this number requested.
    Transferred(u64, Result<(), TransferError>),
    /// Result of sending a snapshot to the controller with this Raft id: true if it has arrived.
    SnapshotSent(u64, bool),
}

/// Results in the order in which they were reported.
#[derive(Clone, Default)]
pub struct ResultQueue(Arc<Mutex<Vec<CoreResult>>>);

impl ResultQueue {
    /// Adds a result.
    pub fn push(&self, result: CoreResult) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(result);
    }

    /// Returns and removes all results.
    pub(super) fn take(&self) -> Vec<CoreResult> {
        mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl World {
    /// Handles a result of a controller's Raft core.
    pub(super) fn handle_core_result(&mut self, controller: usize, result: CoreResult) {
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        match result {
            CoreResult::SnapshotSent(peer, arrived) => process.core.report_snapshot(peer, arrived),
            CoreResult::RefusalConfirmed(stream, refusal, result) => {
                self.complete_refusal(controller, stream, refusal, result.is_ok());
            }
            CoreResult::Read(call, result) => self.complete_read(controller, call, &result),
            CoreResult::Transferred(call, result) => self.complete_transfer(controller, call, &result),
            CoreResult::CallProposed(call, result) => self.complete_proposal(controller, call, result),
            CoreResult::LeaderProposed(proposer, command, result) => {
                self.complete_leader_proposal(controller, proposer, command, &result);
            }
            CoreResult::MembersChanged(proposer, result) => {
                self.complete_member_change(controller, proposer, result);
            }
        }
    }
}
