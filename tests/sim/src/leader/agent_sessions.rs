//! Sessions of agents at a controller of the simulated cluster. A leader accepts or refuses them, and other
//! controllers redirect the agents to the leader.

use crate::{
    controller::{ControllerEvent, CoreResult},
    net::Machine,
    stream::{Frame, Lane, StreamEnd},
    time::{Micros, SECOND},
    world::{World, trace},
};
use prost::Message as _;
use std::time::Duration;
use wharf_controller::leader::decide::dispatcher::{EndReason, SessionKey, SessionRefusal};
use wharf_model::ids::ControllerId;
use wharf_proto::v1::{
    AgentMessage, ControllerMessage, Redirect, agent_message, controller_message::Message,
};

/// Time for which a session waits for a leader at a controller that knows none.
const LEADER_TIMEOUT: Micros = 2 * SECOND;

fn decode_message(bytes: &[u8]) -> agent_message::Message {
    AgentMessage::decode(bytes).ok().and_then(|message| message.message).expect("frames are not damaged")
}

impl World {
    /// Handles a frame from an agent.
    pub fn handle_controller_frame(&mut self, controller: usize, stream: u64, frame: Frame) {
        match frame {
            Frame::End(_) => {
                self.close_agent_session(controller, stream);
                self.close_stream(stream, Machine::Controller(controller), StreamEnd::Closed);
            }
            Frame::Message(bytes) => {
                let session = self
                    .leader_state(controller)
                    .and_then(|leader_state| leader_state.sessions_by_stream.get(&stream).copied());
                match session {
                    Some(key) => self.handle_agent_message(controller, stream, key, &bytes),
                    None => self.handle_first_message(controller, stream, bytes),
                }
            }
        }
        self.process_effects(controller);
    }

    /// Handles the first message on an agent's stream: opens a session, redirects the agent to the leader, or
    /// waits until there is a leader.
    pub(super) fn handle_first_message(&mut self, controller: usize, stream: u64, bytes: Vec<u8>) {
        let local_time = self.controllers[controller].clock.local_time(self.now);
        let Some(agent_stream) = self.streams.get(&stream) else { return };
        let node = agent_stream.identity;
        let own_id = self.controllers[controller].id;
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let is_follower = process.leadership.leader.is_some_and(|leader| leader != own_id);
        let Some(leader_state) = process.leader_state.as_mut() else {
            if is_follower {
                // Agents that followers redirect again and again cannot reach the leader. If a follower
                // reaches more agents than the leader, the leader transfers leadership to it.
                process.peer_statuses.record_redirect(node, self.epoch + Duration::from_micros(self.now));
                return self.end_agent_stream(controller, stream, EndReason::Deposed);
            }
            process.waiting_sessions.insert(stream, bytes);
            let timeout = ControllerEvent::WaitingSessionTimeout(stream);
            return self.schedule_controller_event(controller, LEADER_TIMEOUT, timeout);
        };
        let agent_message::Message::Hello(hello) = decode_message(&bytes) else {
            // The message was meant for an earlier leadership of this controller.
            return self.end_agent_stream(controller, stream, EndReason::Deposed);
        };
        let elapsed = leader_state.elapsed(local_time);
        match leader_state.dispatcher.open_session(node, hello, &process.published.state(), elapsed) {
            Ok(key) => {
                leader_state.streams_by_session.insert(key, stream);
                leader_state.sessions_by_stream.insert(stream, key);
                let term = leader_state.term;
                self.checks.failure_detection.record_message(term, node, self.now);
            }
            // The node is unknown here. If this leader was replaced without noticing it, the node may have
            // joined through the new leader, so a linearizable read has to confirm that the node was removed.
            Err(refusal) if refusal.needs_confirmation() => {
                let results = process.results.clone();
                let reply = move |result| results.push(CoreResult::RefusalConfirmed(stream, refusal, result));
                process.core.read(Box::new(reply));
            }
            Err(refusal) => self.refuse_session(controller, stream, &refusal),
        }
    }

    /// Handles a later message of an agent.
    fn handle_agent_message(&mut self, controller: usize, stream: u64, key: SessionKey, bytes: &[u8]) {
        let local_time = self.controllers[controller].clock.local_time(self.now);
        let Some(leader_state) = self.leader_state(controller) else { return };
        let elapsed = leader_state.elapsed(local_time);
        let message = decode_message(bytes);
        let term = leader_state.term;
        let accepted = leader_state.dispatcher.handle_message(key, message, elapsed);
        self.checks.failure_detection.record_message(term, key.node, self.now);
        if let Err(refusal) = accepted {
            self.refuse_session(controller, stream, &refusal);
        }
    }

    /// Refuses a session after a linearizable read. Only a successful read confirms that the node was
    /// removed.
    pub fn complete_refusal(
        &mut self,
        controller: usize,
        stream: u64,
        refusal: SessionRefusal,
        is_state_confirmed: bool,
    ) {
        let Some(process) = self.controllers[controller].process.as_ref() else { return };
        let state = is_state_confirmed.then(|| process.published.state());
        self.refuse_session(controller, stream, &refusal.confirm(state.as_deref()));
    }

    /// Ends a session that the leader refuses.
    fn refuse_session(&mut self, controller: usize, stream: u64, refusal: &SessionRefusal) {
        trace!(self, "controller {controller} refuses stream {stream}: {refusal}");
        self.close_agent_session(controller, stream);
        let reason = match refusal {
            SessionRefusal::Removed(_) => EndReason::Removed,
            // These agents are redirected, so that they open another session.
            SessionRefusal::Deposed
            | SessionRefusal::Undecided
            | SessionRefusal::Duplicate(_)
            | SessionRefusal::AddressLost(_)
            | SessionRefusal::PluginsMissing(_)
            | SessionRefusal::Invalid(_) => EndReason::Deposed,
        };
        self.end_agent_stream(controller, stream, reason);
    }

    /// Ends a session that found no leader in time.
    pub fn end_waiting_session(&mut self, controller: usize, stream: u64) {
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        if process.waiting_sessions.remove(&stream).is_some() {
            self.end_agent_stream(controller, stream, EndReason::Deposed);
        }
    }

    /// Closes the session of an ended stream.
    pub fn close_agent_session(&mut self, controller: usize, stream: u64) {
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        process.waiting_sessions.remove(&stream);
        let Some(leader_state) = process.leader_state.as_mut() else { return };
        if let Some(key) = leader_state.sessions_by_stream.remove(&stream) {
            leader_state.streams_by_session.remove(&key);
            leader_state.dispatcher.close_session(key);
        }
    }

    /// Ends an agent's stream and sends the reason. With `Deposed`, the agent is redirected to the leader,
    /// also if this controller has never been the leader.
    pub(super) fn end_agent_stream(&mut self, controller: usize, stream: u64, reason: EndReason) {
        let end = match reason {
            EndReason::Removed => StreamEnd::Removed,
            EndReason::Replaced | EndReason::TimedOut => StreamEnd::Closed,
            EndReason::Deposed => {
                let redirect = self.create_redirect(controller);
                self.send_to_agent(stream, redirect);
                StreamEnd::Closed
            }
        };
        self.close_stream(stream, Machine::Controller(controller), end);
    }

    /// Returns a redirect to the leader that this controller knows. If it knows none, the address is empty.
    fn create_redirect(&self, controller: usize) -> Message {
        let machine = &self.controllers[controller];
        let address = machine.process.as_ref().and_then(|process| {
            let leader = process.leadership.leader.filter(|leader| *leader != machine.id)?;
            process.published.state().controller(ControllerId(leader)).map(|leader| leader.address.clone())
        });
        Message::Redirect(Redirect { leader: address.unwrap_or_default() })
    }

    /// Sends a message on an agent's stream.
    pub(super) fn send_to_agent(&mut self, stream: u64, message: Message) {
        let message = ControllerMessage { message: Some(message) };
        self.send_frame(stream, Lane::ToNode, Frame::Message(message.encode_to_vec()));
    }
}
