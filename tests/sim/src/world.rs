//! State of a simulated cluster: all machines, packets in transit and pending events. A run handles one event
//! after the other.

use super::{
    checks::{Check, Checked, Checks, Violation},
    client::{Client, ClientEvent},
    controller::{ControllerEvent, ControllerMachine},
    faults::{ActiveFault, Faults},
    moves::Mover,
    net::{Machine, Net, Packet, choose_round_trip},
    node::{NodeEvent, NodeMachine},
    options::Options,
    queue::Queue,
    rng::Rng,
    stats::Stats,
    stream::{Frame, Lane, Stream},
    time::Micros,
    trace::{Trace, TraceMode},
};
use std::{collections::BTreeMap, time::Instant};
use wharf_model::ids::TaskId;

/// Event of the simulation.
#[derive(Debug)]
pub enum Event {
    /// A packet arrives.
    Packet {
        /// Machine that sent the packet.
        from: Machine,
        /// Machine that receives the packet.
        to: Machine,
        /// Content of the packet.
        packet: Packet,
    },
    /// A frame of a session reaches the other machine, unless it is lost.
    Frame {
        /// Number of the stream.
        stream: u64,
        /// Direction of the stream.
        lane: Lane,
        /// Content of the frame.
        frame: Frame,
    },
    /// The receiving process reads a frame.
    Delivery {
        /// Number of the stream.
        stream: u64,
        /// Direction of the stream.
        lane: Lane,
        /// Content of the frame.
        frame: Frame,
    },
    /// Waiting frames of a lane are sent again.
    Retry {
        /// Number of the stream.
        stream: u64,
        /// Direction of the stream.
        lane: Lane,
    },
    /// Event of a controller.
    Controller {
        /// Index of the controller's machine.
        controller: usize,
        /// Incarnation in which it was scheduled. The event is ignored after a restart.
        incarnation: u64,
        /// Event that the controller handles.
        event: ControllerEvent,
    },
    /// Event of an agent.
    Node {
        /// Index of the agent's machine.
        node: usize,
        /// Incarnation in which it was scheduled. The event is ignored after a restart.
        incarnation: u64,
        /// Event that the agent handles.
        event: NodeEvent,
    },
    /// A container ends by itself.
    ContainerExit {
        /// Index of the machine.
        node: usize,
        /// Task of the container.
        task: TaskId,
        /// Number of the container.
        container: u64,
        /// Exit code.
        exit_code: i32,
    },
    /// Event of a client.
    Client {
        /// Index of the client.
        client: usize,
        /// Event that the client handles.
        event: ClientEvent,
    },
    /// Take the next step of a move.
    Move(Box<Mover>),
    /// End this fault.
    EndFault(ActiveFault),
    /// Start a random fault.
    StartFault,
    /// Do nothing. The simulation reaches the event's time even if nothing else happens then.
    Wake,
}

/// State of a run.
pub struct World {
    /// Settings of the run.
    pub options: Options,
    /// Exact time since the start of the run. Machines only know their own clocks.
    pub now: Micros,
    /// Start of the run, for real code that calculates with `Instant`.
    pub epoch: Instant,
    /// Number of handled events.
    pub event_count: u64,
    /// Random number generator with the seed of the run.
    pub rng: Rng,
    /// Pending events.
    pub queue: Queue<Event>,
    /// Trace of the run.
    pub trace: Trace,
    /// Simulated network.
    pub net: Net,
    /// Streams of sessions by number.
    pub streams: BTreeMap<u64, Stream>,
    /// Machines with controllers.
    pub controllers: Vec<ControllerMachine>,
    /// Machines with agents.
    pub nodes: Vec<NodeMachine>,
    /// Clients. The first one operates the cluster.
    pub clients: Vec<Client>,
    /// Settings of the faults.
    pub faults: Faults,
    /// True once no more random faults and operations start, so that the cluster can converge.
    pub is_settling: bool,
    /// State of all checks.
    pub checks: Checks,
    /// Counters of the run.
    pub stats: Stats,
    /// First violated rule.
    pub violation: Option<Violation>,
    /// Last number that [`World::next_number`] returned.
    pub last_number: u64,
}

// Adds a line to the trace of a run. The text is only formatted if the trace is recorded or printed.
macro_rules! trace {
    ($world:expr, $($message:tt)*) => {
        $world.trace.record($world.now, $world.event_count, format_args!($($message)*))
    };
}
pub(super) use trace;

impl World {
    /// Creates a run without machines.
    #[must_use]
    pub fn new(seed: u64, options: Options, mode: TraceMode) -> Self {
        let mut rng = Rng::new(seed);
        let faults = Faults::choose(&mut rng);
        let mut net = Net::new(faults.quality);
        net.distance_delay = choose_round_trip(seed) / 2;
        let checks = Checks::new(&options);
        World {
            options,
            now: 0,
            epoch: Instant::now(),
            event_count: 0,
            rng,
            queue: Queue::default(),
            trace: Trace::new(mode),
            net,
            streams: BTreeMap::new(),
            controllers: Vec::new(),
            nodes: Vec::new(),
            clients: Vec::new(),
            faults,
            is_settling: false,
            checks,
            stats: Stats::default(),
            violation: None,
            last_number: 0,
        }
    }

    /// Returns a number that is unique in this run.
    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Records the result of a check. Only the first violation is kept.
    pub fn record_check(&mut self, checked: Checked) {
        if let Err(violation) = checked
            && self.violation.is_none()
        {
            trace!(self, "VIOLATION: {}: {}", violation.check, violation.detail);
            self.violation = Some(violation);
        }
    }

    /// Records a violation.
    pub fn record_violation(&mut self, check: Check, detail: String) {
        self.record_check(Err(Violation { check, detail }));
    }

    /// Schedules an event.
    pub fn schedule(&mut self, delay: Micros, event: Event) {
        self.queue.push(self.now + delay, event);
    }

    /// Handles the next event.
    pub fn step(&mut self) {
        let Some((at, event)) = self.queue.pop() else { return };
        self.now = at;
        self.event_count += 1;
        if let Some(event) = self.defer_if_paused(event) {
            self.handle_event(event);
        }
    }

    /// Runs until the time `until` or the first violation.
    pub fn run_until(&mut self, until: Micros) {
        self.queue.push(until, Event::Wake);
        while self.now < until && self.violation.is_none() {
            self.step();
        }
    }

    /// Stores an event for later if its machine is paused.
    fn defer_if_paused(&mut self, event: Event) -> Option<Event> {
        let machine = match &event {
            Event::Packet { to, .. } => *to,
            // A frame is lost if its stream was removed.
            Event::Delivery { stream, lane, .. } => self.streams.get(stream)?.ends(*lane).1,
            Event::Controller { controller, .. } => Machine::Controller(*controller),
            Event::Node { node, .. } => Machine::Node(*node),
            // Only controllers and agents can be paused. Containers continue without their agent.
            _ => return Some(event),
        };
        match self.paused_events(machine) {
            Some(paused_events) => {
                paused_events.push(event);
                None
            }
            None => Some(event),
        }
    }

    /// Returns the waiting events of a paused machine, or `None` if it is not paused.
    pub fn paused_events(&mut self, machine: Machine) -> Option<&mut Vec<Event>> {
        match machine {
            Machine::Controller(controller) => self.controllers[controller].paused_events.as_mut(),
            Machine::Node(node) => self.nodes[node].paused_events.as_mut(),
            Machine::Client(_) => None,
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Packet { from, to, packet } => self.deliver_packet(from, to, packet),
            Event::Frame { stream, lane, frame } => self.handle_frame(stream, lane, frame),
            Event::Delivery { stream, lane, frame } => self.deliver_frame(stream, lane, frame),
            Event::Retry { stream, lane } => self.retry_lane(stream, lane),
            Event::Controller { controller, incarnation, event } => {
                if self.controllers[controller].incarnation == incarnation {
                    self.handle_controller_event(controller, event);
                }
            }
            Event::Node { node, incarnation, event } => {
                if self.nodes[node].incarnation == incarnation {
                    self.handle_node_event(node, event);
                }
            }
            Event::ContainerExit { node, task, container, exit_code } => {
                self.exit_container(node, task, container, exit_code);
            }
            Event::Client { client, event } => self.handle_client_event(client, event),
            Event::Move(mover) => self.continue_move(mover),
            Event::EndFault(fault) => self.end_fault(fault),
            Event::StartFault => self.start_next_fault(),
            Event::Wake => {}
        }
    }
}
