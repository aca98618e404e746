//! Proposals of the leader's loops, and their results.

use crate::{
    controller::{ControllerEvent, CoreResult, Proposer},
    time::{MILLI, Micros},
    world::World,
};
use wharf_codec::encode_command;
use wharf_controller::raft::{Applied, ProposeError, ProposeReply};
use wharf_replicated::{
    command::{Command, Envelope},
    state::Outcome,
};

/// Delay before a command is proposed again after an overload.
const OVERLOAD_DELAY: Micros = 50 * MILLI;

impl World {
    /// Proposes commands of the leader's loops in this order, unless the leadership of the proposer has
    /// ended.
    pub fn propose_commands(&mut self, controller: usize, proposer: Proposer, commands: Vec<Command>) {
        let at = self.proposal_time(controller);
        let current = self.leader_state(controller).map(|leader_state| leader_state.number);
        if proposer.leadership().is_some_and(|leadership| current != Some(leadership)) {
            return;
        }
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let proposals = commands.into_iter().map(|command| {
            let envelope = Envelope { at, request: None, command, audit: None };
            let results = process.results.clone();
            let bytes = encode_command(&envelope);
            let reply: ProposeReply<Outcome> = Box::new(move |result| {
                results.push(CoreResult::LeaderProposed(proposer, Box::new(envelope.command), result));
            });
            (bytes, reply)
        });
        let proposals = proposals.collect();
        process.core.propose(proposals);
    }

    /// Handles the result of a command that the leader's loops proposed.
    pub fn complete_leader_proposal(
        &mut self,
        controller: usize,
        proposer: Proposer,
        command: Box<Command>,
        result: &Result<Applied<Outcome>, ProposeError>,
    ) {
        let Some(leader_state) = self.leader_state(controller) else { return };
        if proposer.leadership() != Some(leader_state.number) {
            return;
        }
        match result {
            Ok(_) => match proposer {
                Proposer::Orchestrator(_) => leader_state.pending_orchestrator_commands -= 1,
                Proposer::Scheduler(_) => leader_state.pending_scheduler_commands -= 1,
                Proposer::Dispatcher(_, proposal) => {
                    let pending = &mut leader_state.pending_dispatcher_proposals;
                    let Some((kind, remaining_commands)) = pending.get_mut(&proposal) else { return };
                    *remaining_commands -= 1;
                    if *remaining_commands == 0 {
                        let kind = *kind;
                        pending.remove(&proposal);
                        leader_state.dispatcher.mark_applied(kind);
                    }
                }
                // These proposers do not wait for the result.
                Proposer::Membership(_) | Proposer::Other => {}
            },
            Err(ProposeError::Overloaded) => {
                self.schedule_controller_event(
                    controller,
                    OVERLOAD_DELAY,
                    ControllerEvent::Propose(proposer, vec![*command]),
                );
            }
            // The leadership may have ended.
            Err(_) => self.restart_leadership(controller),
        }
    }
}
