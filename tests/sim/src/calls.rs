//! API calls at a controller. Like the real gate, a controller handles a call itself or forwards it to the
//! leader, and retries while this can succeed.

use super::{
    controller::{ControllerEvent, CoreResult},
    net::{Call, Machine, Packet, Response},
    time::{MILLI, Micros, SECOND},
    world::World,
};
use std::collections::BTreeMap;
use wharf_codec::{decode_command, encode_command};
use wharf_controller::raft::{Applied, ProposeError, ReadError, TransferError, leadership::Leadership};
use wharf_model::level::Level;
use wharf_replicated::state::Outcome;

/// Time after which a call without a leader fails.
const CALL_TIMEOUT: Micros = 6 * SECOND;
/// Delay before a call is retried.
const RETRY_INTERVAL: Micros = 100 * MILLI;

/// Calls in progress at a controller.
#[derive(Debug, Default)]
pub struct Calls {
    /// Calls by the number that this controller gave them.
    pending: BTreeMap<u64, PendingCall>,
}

#[derive(Debug)]
struct PendingCall {
    /// Machine that receives the response.
    caller: Machine,
    /// Number that the caller gave the call.
    caller_number: u64,
    /// True if another controller has forwarded the call. It is not forwarded again.
    forwarded: bool,
    call: Call,
    /// Time after which the call is not retried.
    deadline: Micros,
    /// Leadership in which the call was forwarded to the leader.
    forwarded_in: Option<Leadership>,
    /// True if a result is expected without a retry.
    in_progress: bool,
}

impl World {
    /// Receives a call at a controller.
    pub fn receive_call(
        &mut self,
        controller: usize,
        caller: Machine,
        caller_number: u64,
        forwarded: bool,
        call: Call,
    ) {
        let call_id = self.next_number();
        let deadline = self.now + CALL_TIMEOUT;
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let pending = PendingCall {
            caller,
            caller_number,
            forwarded,
            call,
            deadline,
            forwarded_in: None,
            in_progress: false,
        };
        process.calls.pending.insert(call_id, pending);
        self.attempt_call(controller, call_id);
    }

    /// Retries a call that is not in progress. Fails the call if another retry would come after its deadline.
    pub fn retry_call(&mut self, controller: usize, call_id: u64) {
        let now = self.now;
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let Some(pending) = process.calls.pending.get(&call_id).filter(|pending| !pending.in_progress) else {
            return;
        };
        if now + RETRY_INTERVAL >= pending.deadline {
            self.respond(controller, call_id, Response::Unavailable);
        } else {
            self.attempt_call(controller, call_id);
        }
    }

    /// Handles a call, forwards it to the leader, or schedules another attempt if no leader is known.
    fn attempt_call(&mut self, controller: usize, call_id: u64) {
        let timestamp = self.proposal_time(controller);
        let own_id = self.controllers[controller].id;
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let leadership = process.leadership;
        let Some(pending) = process.calls.pending.get_mut(&call_id) else { return };
        let results = process.results.clone();
        match &pending.call {
            Call::Read(_) => {
                pending.in_progress = true;
                process.core.read(Box::new(move |result| results.push(CoreResult::Read(call_id, result))));
            }
            Call::Write(bytes) if leadership.leading => {
                pending.in_progress = true;
                let mut envelope = decode_command(bytes, Level::NEWEST).expect("packets are not damaged");
                // The leader sets the time of a command, not the client.
                envelope.at = timestamp;
                let reply = move |result| results.push(CoreResult::CallProposed(call_id, result));
                process.core.propose(vec![(encode_command(&envelope), Box::new(reply))]);
            }
            Call::TransferLeadership(to) if leadership.leading => {
                pending.in_progress = true;
                let to = *to;
                let reply = move |result| results.push(CoreResult::Transferred(call_id, result));
                process.core.transfer_leader(to, Box::new(reply));
            }
            call => {
                // Followers forward a call to the leader, but only once. Without a leader, they try again
                // later.
                let leader = leadership.leader.filter(|leader| *leader != own_id && !pending.forwarded);
                if let Some(leader) = leader {
                    pending.forwarded_in = Some(leadership);
                    pending.in_progress = true;
                    let packet = Packet::Call { number: call_id, forwarded: true, call: call.clone() };
                    if let Some(leader) = self.find_controller(leader) {
                        self.send(Machine::Controller(controller), Machine::Controller(leader), packet);
                    }
                } else {
                    self.schedule_controller_event(
                        controller,
                        RETRY_INTERVAL,
                        ControllerEvent::RetryCall(call_id),
                    );
                }
            }
        }
    }

    /// Retries calls that were forwarded to an earlier leader, and calls that wait for a leader.
    pub fn retry_forwarded_calls(&mut self, controller: usize) {
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let current = process.leadership;
        let mut retries = Vec::new();
        for (call_id, pending) in &mut process.calls.pending {
            let has_other_leader = pending
                .forwarded_in
                .is_some_and(|earlier| (earlier.leader, earlier.term) != (current.leader, current.term));
            if has_other_leader {
                pending.forwarded_in = None;
                pending.in_progress = false;
            }
            if !pending.in_progress {
                retries.push(*call_id);
            }
        }
        for call_id in retries {
            self.retry_call(controller, call_id);
        }
    }

    /// Handles the response to a forwarded call.
    pub fn handle_forwarded_response(&mut self, controller: usize, call_id: u64, response: Response) {
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let Some(pending) = process.calls.pending.get_mut(&call_id) else { return };
        if response == Response::Unavailable {
            pending.forwarded_in = None;
            self.schedule_retry(controller, call_id);
        } else {
            self.respond(controller, call_id, response);
        }
    }

    fn schedule_retry(&mut self, controller: usize, call_id: u64) {
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        if let Some(pending) = process.calls.pending.get_mut(&call_id) {
            pending.in_progress = false;
            self.schedule_controller_event(controller, RETRY_INTERVAL, ControllerEvent::RetryCall(call_id));
        }
    }

    /// Handles the result of a call's proposal.
    pub fn complete_proposal(
        &mut self,
        controller: usize,
        call_id: u64,
        result: Result<Applied<Outcome>, ProposeError>,
    ) {
        match result {
            Ok(applied) => {
                let response = match applied.output {
                    Ok(reply) => Response::Committed { index: applied.index, reply },
                    Err(rejected) => Response::Rejected(rejected),
                };
                self.respond(controller, call_id, response);
            }
            Err(ProposeError::Overloaded) => self.respond(controller, call_id, Response::Overloaded),
            Err(_) => self.schedule_retry(controller, call_id),
        }
    }

    /// Responds to a read after the replica has confirmed it, or schedules a retry.
    pub fn complete_read(&mut self, controller: usize, call_id: u64, result: &Result<u64, ReadError>) {
        if result.is_err() {
            return self.schedule_retry(controller, call_id);
        }
        let Some(process) = self.controllers[controller].process.as_ref() else { return };
        let Some(pending) = process.calls.pending.get(&call_id) else { return };
        let view = process.published.view();
        if let Call::Read(stack) = &pending.call {
            let version = view.state.stack(stack).map_or(0, |stack| stack.version);
            self.respond(controller, call_id, Response::Value { index: view.index, version });
        }
    }

    /// Responds to a request for a leadership transfer. The client only needs to know that the transfer has
    /// ended, so the content of the response does not matter.
    pub fn complete_transfer(&mut self, controller: usize, call_id: u64, result: &Result<(), TransferError>) {
        let response = match result {
            Ok(()) => Response::Value { index: 0, version: 0 },
            Err(_) => Response::Overloaded,
        };
        self.respond(controller, call_id, response);
    }

    fn respond(&mut self, controller: usize, call_id: u64, response: Response) {
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let Some(pending) = process.calls.pending.remove(&call_id) else { return };
        let packet = Packet::Response { number: pending.caller_number, response };
        self.send(Machine::Controller(controller), pending.caller, packet);
    }
}
