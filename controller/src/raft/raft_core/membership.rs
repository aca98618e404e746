//! Proposes and applies changes of the members of the Raft group: its voters and learners.

use ::raft::StateRole;
use ::raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType};
use protobuf_for_raft::Message as _;

use super::RaftCore;
use super::proposals::Waiter;
use crate::raft::reply::{ChangeError, Members, ProposeError, Reply, TransferError};
use crate::raft::state_machine::{MemberChange, StateMachine};
use crate::raft::storage::Store;

/// Request to change the members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipRequest {
    /// Add a learner, or give an existing one a new context.
    AddLearner {
        /// Id of the learner.
        id: u64,
        /// Opaque data about the learner, such as its address, which every state machine receives.
        context: Vec<u8>,
    },
    /// Make a learner a voter.
    Promote {
        /// Id of the learner.
        id: u64,
    },
    /// Make a voter a learner.
    Demote {
        /// Id of the voter.
        id: u64,
    },
    /// Remove a member permanently.
    Remove {
        /// Id of the member.
        id: u64,
    },
}

impl MembershipRequest {
    fn id(&self) -> u64 {
        match self {
            Self::AddLearner { id, .. }
            | Self::Promote { id }
            | Self::Demote { id }
            | Self::Remove { id } => *id,
        }
    }

    fn into_change(self) -> ConfChangeV2 {
        // In raft-rs, adding a learner as a voter promotes it, and adding a voter as a learner demotes it.
        let (kind, node_id, context) = match self {
            Self::AddLearner { id, context } => (ConfChangeType::AddLearnerNode, id, context),
            Self::Promote { id } => (ConfChangeType::AddNode, id, Vec::new()),
            Self::Demote { id } => (ConfChangeType::AddLearnerNode, id, Vec::new()),
            Self::Remove { id } => (ConfChangeType::RemoveNode, id, Vec::new()),
        };
        let change = ConfChangeSingle { change_type: kind as i32, node_id };
        ConfChangeV2 { changes: vec![change], context, ..ConfChangeV2::default() }
    }
}

impl<S: StateMachine, D: Store> RaftCore<S, D> {
    /// Proposes a membership change. If a leader is to remove or demote itself, it transfers leadership
    /// instead and replies that it is not the leader. The request then has to be sent to the new leader.
    pub fn change_members(&mut self, request: MembershipRequest, reply: Reply<Result<Members, ChangeError>>) {
        if let Err(error) = self.check_change(&request) {
            reply(Err(error));
            return;
        }
        let is_leaving =
            matches!(request, MembershipRequest::Remove { .. } | MembershipRequest::Demote { .. });
        if is_leaving && request.id() == self.config.id {
            self.transfer_before_leaving(reply);
            return;
        }
        let entry = Entry {
            entry_type: EntryType::EntryConfChangeV2 as i32,
            data: request.into_change().encode_to_vec(),
            ..Entry::default()
        };
        match self.append(vec![entry]) {
            Ok((index, term)) => self.proposals.register(index, term, Waiter::Change(reply)),
            Err(error) => reply(Err(error.into())),
        }
    }

    /// Checks that this replica leads, that no other change is in progress, and that the request fits the
    /// current members.
    fn check_change(&self, request: &MembershipRequest) -> Result<(), ChangeError> {
        self.check_can_propose()?;
        // `voters_outgoing` is not empty during joint consensus.
        if self.raw.raft.has_pending_conf() || !self.members.voters_outgoing.is_empty() {
            return Err(ChangeError::InProgress);
        }
        let id = request.id();
        let is_voter = self.members.voters.contains(&id);
        let is_learner = self.members.learners.contains(&id);
        let reject = |reason: String| Err(ChangeError::Refused(reason));
        match request {
            _ if id == 0 => reject("controller ids start at 1".to_owned()),
            MembershipRequest::AddLearner { .. } if is_voter => {
                reject(format!("controller {id} is already a voter"))
            }
            MembershipRequest::Promote { .. } if !is_learner => {
                reject(format!("controller {id} is not a learner"))
            }
            MembershipRequest::Demote { .. } if !is_voter => {
                reject(format!("controller {id} is not a voter"))
            }
            MembershipRequest::Remove { .. } if !is_voter && !is_learner => {
                reject(format!("controller {id} is not a member"))
            }
            MembershipRequest::Remove { .. } | MembershipRequest::Demote { .. }
                if is_voter && self.members.voters.len() == 1 =>
            {
                reject(format!("controller {id} is the only voter; promote another first"))
            }
            _ => Ok(()),
        }
    }

    /// Transfers leadership, because the requested change removes or demotes this leader. The reply is always
    /// an error: after a successful transfer it is `NotLeader`, so that the caller repeats its request at the
    /// new leader.
    fn transfer_before_leaving(&mut self, reply: Reply<Result<Members, ChangeError>>) {
        let Some(successor) = self.find_best_successor() else {
            reply(Err(ChangeError::Refused(
                "no other voter is reachable to take over leadership".to_owned(),
            )));
            return;
        };
        let report_outcome = move |result: Result<(), TransferError>| {
            let error = match result {
                Ok(()) => ChangeError::Propose(ProposeError::NotLeader { leader: Some(successor) }),
                Err(error) => ChangeError::Refused(error.to_string()),
            };
            reply(Err(error));
        };
        self.transfer_leader(successor, Box::new(report_outcome));
    }

    /// Returns the reachable other voter that is best suited to take over leadership: the one that knows the
    /// highest commit index, and among equals the one with the most entries. The commit index comes first,
    /// because a member that does not know of its own promotion yet cannot take over.
    pub(super) fn find_best_successor(&self) -> Option<u64> {
        let progress = self.raw.raft.prs();
        let voters = self.members.voters.iter().filter(|id| **id != self.config.id);
        let reachable =
            voters.filter(|id| self.is_active(**id)).filter_map(|id| Some((progress.get(*id)?, *id)));
        reachable.max_by_key(|(progress, _)| (progress.committed_index, progress.matched)).map(|(_, id)| id)
    }

    /// Applies a committed change. The result is the same on every replica, even if it is an error.
    pub(super) fn apply_change(&mut self, index: u64, change: &ConfChangeV2) -> Result<Members, ChangeError> {
        let members = match self.raw.apply_conf_change(change) {
            Ok(members) => members,
            Err(error) => {
                tracing::warn!(index, %error, "a committed membership change was rejected");
                return Err(ChangeError::Refused(error.to_string()));
            }
        };
        let changed = MemberChange::list(change);
        self.machine.membership_changed(index, &members, &changed);
        self.members = members;
        self.step_down_if_removed();
        let mut result =
            Members { index, voters: self.members.voters.clone(), learners: self.members.learners.clone() };
        result.voters.sort_unstable();
        result.learners.sort_unstable();
        Ok(result)
    }

    /// Steps down if this leader was removed by a change that an earlier leader had proposed. raft-rs would
    /// otherwise use the leader's own progress, which no longer exists.
    fn step_down_if_removed(&mut self) {
        let is_still_voter = self.raw.raft.promotable();
        if self.raw.raft.state != StateRole::Leader || is_still_voter {
            return;
        }
        if let Some(successor) = self.find_best_successor() {
            // Makes the successor start an election at once.
            self.raw.raft.send_timeout_now(successor);
        }
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, ::raft::INVALID_ID);
    }
}
