//! Tracks the Raft proposals of this replica until their entries are applied, and reports failures to the
//! proposers.

use std::collections::VecDeque;

use super::ProposeReply;
use crate::raft::reply::{ChangeError, Members, ProposeError, Reply};
use wharf_model::planted_bugs::{self, Bug};

/// Callback for the result of an entry.
pub(super) enum Waiter<T> {
    /// For a command of the state machine.
    Command(ProposeReply<T>),
    /// For a change of the group's members.
    Change(Reply<Result<Members, ChangeError>>),
}

impl<T> From<ProposeReply<T>> for Waiter<T> {
    fn from(reply: ProposeReply<T>) -> Self {
        Self::Command(reply)
    }
}

impl<T> Waiter<T> {
    fn fail(self, error: ProposeError) {
        match self {
            Self::Command(reply) => reply(Err(error)),
            Self::Change(reply) => reply(Err(error.into())),
        }
    }
}

struct PendingProposal<T> {
    index: u64,
    term: u64,
    /// Tick at which the proposal fails. Set when leadership is lost.
    deadline: Option<u64>,
    waiter: Waiter<T>,
}

/// Pending proposals, ordered by index. A proposal fails with `Superseded` if its entry will certainly never
/// be applied, and with `Unknown` if it may still be applied.
pub(super) struct Proposals<T> {
    waiting: VecDeque<PendingProposal<T>>,
    /// True if some proposal may have a deadline. It saves `expire` a scan at each tick.
    has_deadlines: bool,
}

impl<T> Default for Proposals<T> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), has_deadlines: false }
    }
}

impl<T> Proposals<T> {
    /// Adds a proposal for the entry at `index` in `term`.
    pub(super) fn register(&mut self, index: u64, term: u64, waiter: Waiter<T>) {
        // Proposals at `index` or later are from an earlier term, and their entries were removed from this
        // log. Another replica may still have these entries and commit them later, so their outcome is
        // unknown.
        let remaining_count = self.waiting.partition_point(|waiting| waiting.index < index);
        for overwritten in self.waiting.drain(remaining_count..) {
            overwritten.waiter.fail(ProposeError::Unknown);
        }
        self.waiting.push_back(PendingProposal { index, term, deadline: None, waiter });
    }

    /// Removes all proposals up to `index`, because the entry with this index and `term` is being applied.
    /// Returns the callback of that entry. The other removed proposals fail, because their entries can no
    /// longer be committed.
    pub(super) fn take(&mut self, index: u64, term: u64) -> Option<Waiter<T>> {
        let covered_count = self.waiting.partition_point(|waiting| waiting.index <= index);
        let mut found = None;
        for waiting in self.waiting.drain(..covered_count) {
            // Deliberate bug, which only tests activate: the entry of another leader counts as this one.
            let is_same_term =
                waiting.term == term || planted_bugs::is_active(Bug::ReplacedEntryAcknowledged);
            if waiting.index == index && is_same_term {
                found = Some(waiting.waiter);
            } else {
                waiting.waiter.fail(ProposeError::Superseded);
            }
        }
        found
    }

    /// Fails proposals up to `index`, whose entries arrived in a snapshot. Their outcome is unknown.
    pub(super) fn fail_skipped(&mut self, index: u64) {
        let covered_count = self.waiting.partition_point(|waiting| waiting.index <= index);
        for skipped in self.waiting.drain(..covered_count) {
            skipped.waiter.fail(ProposeError::Unknown);
        }
    }

    /// Sets a deadline for all proposals that have none, after leadership was lost. They do not fail at once,
    /// because the next leader will still commit most of their entries.
    pub(super) fn set_deadlines(&mut self, deadline: u64) {
        for waiting in &mut self.waiting {
            waiting.deadline.get_or_insert(deadline);
            self.has_deadlines = true;
        }
    }

    /// Fails proposals whose deadline has passed.
    pub(super) fn expire(&mut self, now: u64) {
        if !self.has_deadlines {
            return;
        }
        let empty = VecDeque::with_capacity(self.waiting.len());
        let proposals = std::mem::replace(&mut self.waiting, empty);
        for waiting in proposals {
            if waiting.deadline.is_some_and(|deadline| deadline <= now) {
                waiting.waiter.fail(ProposeError::Unknown);
            } else {
                self.waiting.push_back(waiting);
            }
        }
        self.has_deadlines = self.waiting.iter().any(|waiting| waiting.deadline.is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, Mutex};

    type RecordedErrors = Arc<Mutex<Vec<(u64, ProposeError)>>>;

    /// Returns a callback that records its error in `errors`, together with `name`.
    fn waiter(errors: &RecordedErrors, name: u64) -> Waiter<()> {
        let errors = errors.clone();
        let reply: ProposeReply<()> = Box::new(move |result| {
            errors.lock().unwrap().push((name, result.expect_err("no entry was applied")));
        });
        reply.into()
    }

    /// Replica 1 leads term 2, writes 5 to 7 and loses leadership. A later leader replaces entry 5. Replica 1
    /// then leads term 4 and writes entry 6. The entries 6 and 7 of term 2 may still be in another log, and
    /// their owner may become leader. Only for entry 5 is the outcome certain, once it is applied.
    #[test]
    fn a_proposal_removed_from_this_log_has_an_unknown_outcome() {
        let errors = RecordedErrors::default();
        let mut proposals = Proposals::default();
        for index in 5..=7 {
            proposals.register(index, 2, waiter(&errors, index));
        }
        proposals.register(6, 4, waiter(&errors, 60));
        assert_eq!(*errors.lock().unwrap(), [(6, ProposeError::Unknown), (7, ProposeError::Unknown)]);
        errors.lock().unwrap().clear();
        assert!(proposals.take(5, 3).is_none());
        assert_eq!(*errors.lock().unwrap(), [(5, ProposeError::Superseded)]);
        assert!(proposals.take(6, 4).is_some(), "the newer proposal is still pending");
    }
}
