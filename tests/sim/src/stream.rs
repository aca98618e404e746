//! Streams of agents' sessions. Each has two lanes that deliver frames in order. Frames wait while the
//! network is disconnected or loses them, until a timeout breaks the stream. So an agent can receive old
//! messages of a controller. Frames are sent again as Linux does it, and the kernel of a paused machine
//! acknowledges them.

use super::{
    controller::ControllerEvent,
    net::Machine,
    node::NodeEvent,
    time::{MILLI, Micros, SECOND},
    world::{Event, World, trace},
};
use std::{collections::VecDeque, mem, ops::RangeInclusive, time::Duration};
use wharf_identity::TcpState;
use wharf_model::ids::NodeId;

/// Shortest interval at which waiting frames are sent again.
const RETRY_INTERVAL: Micros = 200 * MILLI;
/// Range of the time after which a disconnected stream breaks.
const DISCONNECTION_TIMEOUT: RangeInclusive<Micros> = 2 * SECOND..=20 * SECOND;

/// Direction of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// From the agent to the controller.
    ToController,
    /// From the controller to the agent.
    ToNode,
}

/// Frame on a lane.
#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    /// Encoded message.
    Message(Vec<u8>),
    /// End of the lane.
    End(StreamEnd),
}

/// Reason for the end of a stream, as the other end receives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamEnd {
    /// The sender has closed the stream.
    Closed,
    /// The node was removed from the cluster.
    Removed,
    /// The connection was lost.
    Broken,
}

/// State of one lane.
#[derive(Debug, Default)]
pub struct LaneState {
    /// Arrival time of the last frame.
    pub last_arrival: Micros,
    /// Frames that wait for the network.
    pub waiting_frames: VecDeque<Frame>,
    /// Time since which frames wait.
    pub waiting_since: Micros,
    /// Number of times that the waiting frames were sent again.
    pub retransmissions: u32,
}

/// Stream of a session.
#[derive(Debug)]
pub struct Stream {
    /// Index of the agent's machine.
    pub node: usize,
    /// Node in the agent's certificate.
    pub identity: NodeId,
    /// Index of the controller's machine.
    pub controller: usize,
    /// Incarnation of the agent that opened the stream: a number that changes whenever the agent starts or
    /// stops.
    pub node_incarnation: u64,
    /// Incarnation of the controller that accepted it, or `None` before the first frame.
    pub controller_incarnation: Option<u64>,
    /// True if the agent still receives frames.
    pub node_open: bool,
    /// True if the controller still receives frames.
    pub controller_open: bool,
    /// Lane to the controller.
    pub to_controller: LaneState,
    /// Lane to the agent.
    pub to_node: LaneState,
    /// Time after which a disconnected stream breaks.
    pub timeout: Micros,
    /// Time of the last packet that the controller's machine got from the agent's.
    pub last_packet: Micros,
}

impl Stream {
    /// Returns what the controller's kernel knows about the stream.
    #[must_use]
    pub fn tcp_state(&self, now: Micros) -> TcpState {
        TcpState {
            silence: Duration::from_micros(now - self.last_packet),
            awaits_acknowledgement: !self.to_node.waiting_frames.is_empty(),
            retransmissions: self.to_node.retransmissions,
        }
    }

    /// Returns the sender and the receiver of a lane.
    #[must_use]
    pub fn ends(&self, lane: Lane) -> (Machine, Machine) {
        let controller = Machine::Controller(self.controller);
        let node = Machine::Node(self.node);
        match lane {
            Lane::ToController => (node, controller),
            Lane::ToNode => (controller, node),
        }
    }

    /// Returns one of the lanes.
    pub fn lane_mut(&mut self, lane: Lane) -> &mut LaneState {
        match lane {
            Lane::ToController => &mut self.to_controller,
            Lane::ToNode => &mut self.to_node,
        }
    }
}

impl World {
    /// Opens a stream from an agent to a controller and returns its number.
    pub fn open_stream(&mut self, node: usize, controller: usize) -> u64 {
        let number = self.next_number();
        let stream = Stream {
            node,
            // A node opens streams only after it has joined, so it has an id.
            identity: self.nodes[node].id.unwrap_or(NodeId(0)),
            controller,
            node_incarnation: self.nodes[node].incarnation,
            controller_incarnation: None,
            node_open: true,
            controller_open: true,
            to_controller: LaneState::default(),
            to_node: LaneState::default(),
            timeout: self.rng.range(DISCONNECTION_TIMEOUT),
            last_packet: self.now,
        };
        self.streams.insert(number, stream);
        number
    }

    /// Sends a frame on a stream.
    pub fn send_frame(&mut self, number: u64, lane: Lane, frame: Frame) {
        let delay = self.net.draw_delay(&mut self.rng);
        let Some(stream) = self.streams.get_mut(&number) else { return };
        let lane_state = stream.lane_mut(lane);
        lane_state.last_arrival = lane_state.last_arrival.max(self.now + delay);
        let arrival = lane_state.last_arrival;
        self.queue.push(arrival, Event::Frame { stream: number, lane, frame });
    }

    /// Delivers a frame, or keeps it if it is lost or earlier frames wait.
    pub(super) fn handle_frame(&mut self, number: u64, lane: Lane, frame: Frame) {
        let now = self.now;
        let Some(stream) = self.streams.get_mut(&number) else { return };
        let lane_state = stream.lane_mut(lane);
        lane_state.waiting_frames.push_back(frame);
        if lane_state.waiting_frames.len() == 1 {
            lane_state.waiting_since = now;
            self.transmit_frames(number, lane);
        }
    }

    /// Sends the waiting frames of a lane again.
    pub(super) fn retry_lane(&mut self, number: u64, lane: Lane) {
        let Some(stream) = self.streams.get_mut(&number) else { return };
        stream.lane_mut(lane).retransmissions += 1;
        self.transmit_frames(number, lane);
    }

    /// Delivers the waiting frames of a lane, or schedules the next attempt. Breaks the stream after its
    /// timeout.
    fn transmit_frames(&mut self, number: u64, lane: Lane) {
        let Some(stream) = self.streams.get_mut(&number) else { return };
        let (from, to) = stream.ends(lane);
        let timeout = stream.timeout;
        // Either a message to an agent or its acknowledgement can be lost.
        let packets = if lane == Lane::ToNode { 2 } else { 1 };
        let is_lost = (0..packets).any(|_| self.rng.chance(self.net.quality.loss_probability));
        if !is_lost && !self.net.is_disconnected(from, to) {
            if lane == Lane::ToController || !self.net.is_disconnected(to, from) {
                stream.last_packet = self.now;
            }
            let lane_state = stream.lane_mut(lane);
            lane_state.retransmissions = 0;
            for frame in mem::take(&mut lane_state.waiting_frames) {
                self.queue.push(self.now, Event::Delivery { stream: number, lane, frame });
            }
        } else if self.now >= stream.lane_mut(lane).waiting_since + timeout {
            trace!(self, "stream {number} breaks");
            self.break_stream(number);
        } else {
            let doublings = stream.lane_mut(lane).retransmissions.saturating_sub(self.options.linear_retries);
            self.queue.push(self.now + (RETRY_INTERVAL << doublings), Event::Retry { stream: number, lane });
        }
    }

    /// Removes a stream. Both ends notice this after a while.
    fn break_stream(&mut self, number: u64) {
        let Some(stream) = self.streams.remove(&number) else { return };
        let controller = stream.controller;
        let node = stream.node;
        let incarnation = stream.controller_incarnation;
        let node_incarnation = stream.node_incarnation;
        // A controller that has received no frame does not know the stream.
        if let Some(incarnation) = incarnation
            && stream.controller_open
        {
            let time = self.now + self.rng.exponential(500 * MILLI);
            let event = ControllerEvent::StreamEnded(number);
            self.queue.push(time, Event::Controller { controller, incarnation, event });
        }
        if stream.node_open {
            let time = self.now + self.rng.exponential(500 * MILLI);
            let event = NodeEvent::StreamEnded { stream: number, reason: StreamEnd::Broken };
            self.queue.push(time, Event::Node { node, incarnation: node_incarnation, event });
        }
    }

    /// Gives a frame to its receiver. If the process that opened or accepted the stream has stopped, the
    /// sender notices this instead.
    pub(super) fn deliver_frame(&mut self, number: u64, lane: Lane, frame: Frame) {
        let Some(stream) = self.streams.get_mut(&number) else { return };
        let controller = stream.controller;
        let node = stream.node;
        match lane {
            Lane::ToController => {
                let is_running = self.controllers[controller].process.is_some();
                let incarnation = self.controllers[controller].incarnation;
                let is_current = *stream.controller_incarnation.get_or_insert(incarnation) == incarnation;
                if is_running && is_current && stream.controller_open {
                    self.handle_controller_frame(controller, number, frame);
                } else {
                    self.break_stream(number);
                }
            }
            Lane::ToNode => {
                let is_current = self.nodes[node].incarnation == stream.node_incarnation
                    && self.nodes[node].agent.is_some();
                if is_current && stream.node_open {
                    self.receive_node_frame(node, number, frame);
                } else {
                    self.break_stream(number);
                }
            }
        }
    }

    /// Closes the end of a stream at this machine. The other end receives the reason.
    pub fn close_stream(&mut self, number: u64, machine: Machine, reason: StreamEnd) {
        let Some(stream) = self.streams.get_mut(&number) else { return };
        let lane = match machine {
            Machine::Controller(_) => {
                stream.controller_open = false;
                Lane::ToNode
            }
            Machine::Node(_) | Machine::Client(_) => {
                stream.node_open = false;
                Lane::ToController
            }
        };
        if stream.controller_open || stream.node_open {
            self.send_frame(number, lane, Frame::End(reason));
        } else {
            self.streams.remove(&number);
        }
    }
}
