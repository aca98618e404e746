//! Session of a simulated agent over a simulated stream. It uses the real messages and the real order of
//! assignments. The assignment is the list of tasks that the controllers have given to the node. Each version
//! of the assignment has a generation: the term of the leader, the number of the session and the sequence
//! number of the change.

mod assignment;

use super::{
    checks::Joins,
    net::Machine,
    node::NodeEvent,
    stream::{Frame, Lane, StreamEnd},
    time::{MILLI, Micros, SECOND},
    world::{World, trace},
};
use assignment::AssignmentChange;
use prost::Message as _;
use std::collections::VecDeque;
use wharf_agent::controllers::session::order::Position;
use wharf_model::ids::NodeId;
use wharf_proto::v1::{
    AgentMessage, ControllerMessage, Generation, Heartbeat, Hello, NetworkNewsFollowed, TaskReports, Welcome,
    agent_message, controller_message::Message,
};

/// Longest time for the response to the first message.
const HELLO_TIMEOUT: Micros = 10 * SECOND;
/// Maximum number of reports in one message.
const MAX_REPORTS: usize = 1000;
/// Longest delay after the first failed session. It doubles with each further failure.
const FIRST_RETRY_DELAY: Micros = 200 * MILLI;
const MAX_RETRY_DELAY: Micros = 5 * SECOND;
/// Number of redirects that are followed without a delay.
const MAX_REDIRECTS: u32 = 3;

/// Session with a controller, also while it is being opened.
#[derive(Debug)]
pub struct Session {
    /// Number of its stream.
    pub stream: u64,
    /// Position in the order of assignments, or `None` until the controller has accepted the session.
    position: Option<Position>,
    /// Time at which the last frame was handled.
    last_received: Micros,
    /// Time without frames from the controller after which the session ends.
    timeout: Micros,
    heartbeat_interval: Micros,
    /// Number of messages with task reports that were sent in this session.
    report_messages: u64,
    /// True if the controller has acknowledged the last of these messages. Only then is the next one sent.
    reports_acknowledged: bool,
    /// Received frames that are not handled yet.
    received_frames: VecDeque<Frame>,
    /// Change that is being stored. No frame is handled before it is stored.
    pending_change: Option<AssignmentChange>,
}

/// Reason for the end of a session.
#[derive(Debug)]
enum SessionEnd {
    /// Connect to the leader at this address, or to the next known controller if it is empty.
    Redirected(String),
    /// Reconnect to the same controller: a change of the assignment did not follow the previous one. A new
    /// session starts with the full assignment.
    Retry,
    /// The node was removed from the cluster.
    Removed,
    /// Connect to the next known controller.
    Failed,
}

impl World {
    /// Opens a session with the first known controller.
    pub fn start_session(&mut self, node: usize) {
        let now = self.now;
        let machine = &self.nodes[node];
        let Some(agent) = machine.agent.as_ref().filter(|agent| agent.session.is_none()) else { return };
        let address = agent.addresses.front().cloned().unwrap_or_default();
        let held = (agent.held != Generation::default()).then_some(agent.held);
        let description = Some((&machine.description).into());
        let hello = Hello { description, held, volumes: self.list_volumes(node), ..Hello::default() };
        let Some(controller) = self.controllers.iter().position(|machine| machine.address == address) else {
            return self.end_session(node, &SessionEnd::Failed);
        };
        let stream = self.open_stream(node, controller);
        if let Some(agent) = self.nodes[node].agent.as_mut() {
            agent.session = Some(Session {
                stream,
                position: None,
                last_received: now,
                timeout: HELLO_TIMEOUT,
                heartbeat_interval: HELLO_TIMEOUT,
                report_messages: 0,
                reports_acknowledged: true,
                received_frames: VecDeque::new(),
                pending_change: None,
            });
        }
        self.send_to_controller(stream, agent_message::Message::Hello(hello));
        self.schedule_node_event(node, HELLO_TIMEOUT, NodeEvent::HelloTimeout(stream));
    }

    /// Sends the changed description of a machine in the session of its agent, if there is one.
    pub fn send_description(&mut self, node: usize) {
        let description = (&self.nodes[node].description).into();
        self.send_in_session(node, agent_message::Message::Description(description));
    }

    /// Sends a message in the session of an agent. Without one, the next session begins with the current
    /// state.
    pub fn send_in_session(&mut self, node: usize, message: agent_message::Message) {
        let session = self.nodes[node].agent.as_ref().and_then(|agent| agent.session.as_ref());
        if let Some(stream) =
            session.filter(|session| session.position.is_some()).map(|session| session.stream)
        {
            self.send_to_controller(stream, message);
        }
    }

    fn send_to_controller(&mut self, stream: u64, message: agent_message::Message) {
        let message = AgentMessage { message: Some(message) };
        self.send_frame(stream, Lane::ToController, Frame::Message(message.encode_to_vec()));
    }

    /// Receives a frame from a controller.
    pub fn receive_node_frame(&mut self, node: usize, stream: u64, frame: Frame) {
        if let Some(agent) = self.nodes[node].agent.as_mut()
            && let Some(session) = agent.session.as_mut().filter(|session| session.stream == stream)
        {
            session.received_frames.push_back(frame);
            self.run_agent(node);
        }
    }

    /// Handles the next received frame, or else sends reports. Returns whether there was anything to do.
    pub fn process_session(&mut self, node: usize) -> bool {
        let now = self.now;
        let Some(agent) = self.nodes[node].agent.as_mut() else { return false };
        let Some(session) = agent.session.as_mut().filter(|session| session.pending_change.is_none()) else {
            return false;
        };
        if let Some(frame) = session.received_frames.pop_front() {
            session.last_received = now;
            self.handle_session_frame(node, frame);
            return true;
        }
        if session.position.is_none() || !session.reports_acknowledged {
            return false;
        }
        let reports = agent.reports.try_take(MAX_REPORTS);
        if reports.is_empty() {
            return false;
        }
        session.report_messages += 1;
        session.reports_acknowledged = false;
        let message = TaskReports { sequence: session.report_messages, reports };
        let stream = session.stream;
        self.send_to_controller(stream, agent_message::Message::Reports(message));
        true
    }

    /// Ends the session if the first message has no response yet.
    pub fn check_hello_timeout(&mut self, node: usize, stream: u64) {
        let session = self.nodes[node].agent.as_ref().and_then(|agent| agent.session.as_ref());
        if session.is_some_and(|session| session.stream == stream && session.position.is_none()) {
            self.end_session(node, &SessionEnd::Failed);
        }
    }

    /// Sends a heartbeat. Ends the session if the controller has not sent anything for too long.
    pub fn send_heartbeat(&mut self, node: usize, stream: u64) {
        let now = self.now;
        let clock = self.nodes[node].clock;
        let Some(agent) = self.nodes[node].agent.as_mut() else { return };
        let Some(session) = agent.session.as_mut().filter(|session| session.stream == stream) else { return };
        // While a change is being stored, received frames are not handled.
        let has_timed_out = session.pending_change.is_none()
            && now >= session.last_received + clock.real_duration(session.timeout);
        if has_timed_out {
            return self.end_session(node, &SessionEnd::Failed);
        }
        let interval = clock.real_duration(session.heartbeat_interval);
        if let Some(position) = session.position {
            let sequence = position.sequence.unwrap_or_default();
            self.send_to_controller(
                stream,
                agent_message::Message::Heartbeat(Heartbeat { sequence, ..Heartbeat::default() }),
            );
        }
        self.schedule_node_event(node, interval, NodeEvent::Heartbeat(stream));
    }

    fn handle_session_frame(&mut self, node: usize, frame: Frame) {
        let end = match frame {
            Frame::End(StreamEnd::Removed) => Some(SessionEnd::Removed),
            Frame::End(_) => Some(SessionEnd::Failed),
            Frame::Message(bytes) => match ControllerMessage::decode(bytes.as_slice()) {
                Ok(message) => message.message.and_then(|message| self.handle_message(node, message).err()),
                Err(_) => Some(SessionEnd::Failed),
            },
        };
        if let Some(end) = end {
            self.end_session(node, &end);
        }
    }

    fn handle_message(&mut self, node: usize, message: Message) -> Result<(), SessionEnd> {
        let Some(agent) = self.nodes[node].agent.as_mut() else { return Ok(()) };
        let Some(session) = agent.session.as_mut() else { return Ok(()) };
        let Some(position) = session.position.as_mut() else {
            return match message {
                Message::Welcome(welcome) => self.accept_welcome(node, &welcome),
                Message::Redirect(redirect) => Err(SessionEnd::Redirected(redirect.leader)),
                _ => Err(SessionEnd::Failed),
            };
        };
        let retry = |_| SessionEnd::Retry;
        match message {
            Message::Full(full) => {
                let generation = position.accept_full(full.generation).map_err(retry)?;
                self.store_assignment(node, generation, true, full.tasks, &[])
            }
            Message::Difference(difference) => {
                let generation = position.accept_difference(difference.generation).map_err(retry)?;
                self.store_assignment(node, generation, false, difference.tasks, &difference.removed)
            }
            Message::ReportsTaken(response) => {
                session.reports_acknowledged = response.sequence >= session.report_messages;
                Ok(())
            }
            Message::Controllers(controllers) => {
                // The current controller stays the first one that the agent tries.
                let front = agent.addresses.front().cloned();
                agent.addresses = controllers.addresses.into();
                if let Some(front) = front {
                    self.prefer_controller(node, &front);
                }
                Ok(())
            }
            Message::Redirect(redirect) => Err(SessionEnd::Redirected(redirect.leader)),
            Message::Welcome(_) => Err(SessionEnd::Failed),
            // Simulated agents have no kernel to update, so they acknowledge the network update at once.
            Message::NetworkNews(news) => {
                let stream = session.stream;
                let sequence = news.sequence;
                let followed = agent_message::Message::NetworkNewsFollowed(NetworkNewsFollowed { sequence });
                self.send_to_controller(stream, followed);
                Ok(())
            }
            // Simulated agents stop tasks at once, instead of waiting until no node sends them new
            // connections.
            Message::TasksReleased(_) => Ok(()),
            Message::RemoveVolumes(request) => {
                self.remove_volumes(node, request);
                Ok(())
            }
            // Simulated agents have no files or images.
            Message::File(_)
            | Message::Registries(_)
            | Message::LoadQuery(_)
            | Message::ProxyNews(_)
            | Message::FloatingAddress(_) => Ok(()),
            // They open no streams, and keep the heartbeat settings of `Welcome`, which `Pace` would change.
            Message::OpenStream(_) | Message::HeartbeatTaken(_) | Message::Pace(_) => Ok(()),
        }
    }

    /// Handles the first response of a controller that accepts the session.
    fn accept_welcome(&mut self, node: usize, welcome: &Welcome) -> Result<(), SessionEnd> {
        let Some(agent) = self.nodes[node].agent.as_mut() else { return Ok(()) };
        let position =
            Position::start(welcome.term, welcome.session, &agent.held).map_err(|_| SessionEnd::Failed)?;
        agent.reports.mark_all_unsent();
        agent.failed_sessions = 0;
        agent.redirects = 0;
        let Some(session) = agent.session.as_mut() else { return Ok(()) };
        session.position = Some(position);
        // The real agent has the same lower limits.
        session.heartbeat_interval = (welcome.heartbeat * MILLI).max(50 * MILLI);
        session.timeout = (welcome.ttl * MILLI).max(session.heartbeat_interval * 3);
        let stream = session.stream;
        self.stats.sessions += 1;
        trace!(self, "agent {node}: session {} in term {}", welcome.session, welcome.term);
        self.schedule_node_event(node, 0, NodeEvent::Heartbeat(stream));
        // The volumes may have changed since the first message.
        self.report_volumes(node);
        Ok(())
    }

    /// Handles the end of a session's stream.
    pub fn handle_stream_end(&mut self, node: usize, stream: u64, reason: StreamEnd) {
        // The agent notices the end when it waits for the next message.
        self.receive_node_frame(node, stream, Frame::End(reason));
    }

    /// Makes a controller the first one that the agent tries.
    fn prefer_controller(&mut self, node: usize, address: &str) {
        if let Some(agent) = self.nodes[node].agent.as_mut() {
            agent.addresses.retain(|known| known != address);
            agent.addresses.push_front(address.to_owned());
        }
    }

    /// Ends the session and schedules the next one. The machine of a removed node joins again as a new node
    /// instead.
    fn end_session(&mut self, node: usize, end: &SessionEnd) {
        trace!(self, "agent {node}: the session ends: {end:?}");
        let Some(agent) = self.nodes[node].agent.as_mut() else { return };
        if let Some(session) = agent.session.take() {
            self.close_stream(session.stream, Machine::Node(node), StreamEnd::Closed);
        }
        let Some(agent) = self.nodes[node].agent.as_mut() else { return };
        match end {
            SessionEnd::Redirected(leader) if !leader.is_empty() => {
                if agent.redirects < MAX_REDIRECTS {
                    agent.redirects += 1;
                    self.prefer_controller(node, leader);
                    return self.schedule_node_event(node, 0, NodeEvent::StartSession);
                }
                self.prefer_controller(node, leader);
            }
            SessionEnd::Retry => {}
            SessionEnd::Removed => {
                // The run fails if the cluster still has the node.
                let id = self.nodes[node].id.unwrap_or(NodeId(0));
                let checked = Joins::check_removal(&self.checks.history, id);
                self.record_check(checked);
                return self.reset_node(node);
            }
            SessionEnd::Redirected(_) | SessionEnd::Failed => {
                agent.addresses.rotate_left(1.min(agent.addresses.len()));
            }
        }
        let Some(agent) = self.nodes[node].agent.as_mut() else { return };
        // The first limit prevents an overflow.
        let max_delay = (FIRST_RETRY_DELAY << agent.failed_sessions.min(16)).min(MAX_RETRY_DELAY);
        agent.failed_sessions += 1;
        let delay = self.rng.range(max_delay / 2..=max_delay);
        self.schedule_node_event(node, delay, NodeEvent::StartSession);
    }
}
