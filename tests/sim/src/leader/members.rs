//! Simulates the leader's loop that makes the members of the Raft group match the replicated table of
//! controllers. The real decisions (`next_change`) run on simulated controllers.

use crate::{
    controller::{CoreResult, Process, Proposer},
    time::{MILLI, Micros},
    world::{World, trace},
};
use wharf_controller::{
    leader::decide::membership::{GroupChange, next_change},
    raft::{ChangeError, Members, MembershipRequest, ProposeError},
};

/// Time between two membership changes.
const MEMBER_CHANGE_INTERVAL: Micros = 100 * MILLI;

impl World {
    /// Starts the next change of the members, if one is necessary.
    pub(super) fn change_members(&mut self, controller: usize) {
        let now = self.now;
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let Process { core, published, leader_state, status, results, .. } = process;
        let Some(leader_state) = leader_state.as_mut().filter(|leader_state| {
            !leader_state.is_changing_members && leader_state.next_member_change <= now
        }) else {
            return;
        };
        let Some(change) = next_change(&published.state(), status) else { return };
        trace!(self, "controller {controller} changes the members: {change:?}");
        leader_state.is_changing_members = true;
        let request = match change {
            GroupChange::Add(added) => {
                MembershipRequest::AddLearner { id: added.id.0, context: added.address.into() }
            }
            GroupChange::Promote(id) => MembershipRequest::Promote { id: id.0 },
            GroupChange::Demote(id) => MembershipRequest::Demote { id: id.0 },
            GroupChange::Remove(id) => MembershipRequest::Remove { id: id.0 },
        };
        let results = results.clone();
        let proposer = Proposer::Membership(leader_state.number);
        core.change_members(
            request,
            Box::new(move |result| results.push(CoreResult::MembersChanged(proposer, result))),
        );
    }

    /// Handles the result of a membership change. `proposer` contains the number of the leadership that
    /// proposed it. Results of earlier leaderships are ignored.
    pub fn complete_member_change(
        &mut self,
        controller: usize,
        proposer: Proposer,
        result: Result<Members, ChangeError>,
    ) {
        let now = self.now;
        trace!(self, "controller {controller}: members {result:?}");
        let Some(leader_state) = self
            .leader_state(controller)
            .filter(|leader_state| proposer == Proposer::Membership(leader_state.number))
        else {
            return;
        };
        leader_state.is_changing_members = false;
        leader_state.next_member_change = now + MEMBER_CHANGE_INTERVAL;
        // Every `ProposeError` except `Overloaded` means that this controller no longer leads. After other
        // errors, the next call of `change_members` tries again.
        if let Err(ChangeError::Propose(error)) = result
            && error != ProposeError::Overloaded
        {
            self.restart_leadership(controller);
        }
    }
}
