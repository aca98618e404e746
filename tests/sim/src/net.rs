//! Simulated network. It delays, loses and duplicates packets, and can disconnect machines.

use super::{
    rng::Rng,
    time::{MILLI, Micros},
};
use bytes::Bytes;
use std::collections::BTreeMap;
use wharf_replicated::state::{Rejection, Reply};

/// Machine. Each kind is numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Machine {
    /// Machine with a controller.
    Controller(usize),
    /// Machine with an agent.
    Node(usize),
    /// Machine with a client.
    Client(usize),
}

/// Packet between machines. Sessions of agents use [`stream`](super::stream) instead.
#[derive(Clone, Debug)]
pub enum Packet {
    /// Raft message.
    Raft(Bytes),
    /// Chunk of a snapshot.
    Chunk {
        /// Number of the transfer.
        transfer: u64,
        /// Content of the chunk.
        bytes: Bytes,
    },
    /// Response to a snapshot chunk.
    ChunkResponse {
        /// Number of the transfer.
        transfer: u64,
        /// True if the chunk was accepted.
        accepted: bool,
    },
    /// Request to a controller.
    Call {
        /// Number that the caller gave the request.
        number: u64,
        /// True if another controller has forwarded the request. It must not be forwarded again.
        forwarded: bool,
        /// Requested call.
        call: Call,
    },
    /// Response to a request.
    Response {
        /// Number that the caller gave the request.
        number: u64,
        /// Content of the response.
        response: Response,
    },
}

/// Call to a controller.
#[derive(Clone, Debug)]
pub enum Call {
    /// Propose this encoded command, which has a request id.
    Write(Bytes),
    /// Read the version of the stack with this name. The read is linearizable.
    Read(String),
    /// Transfer the leadership to the controller with this Raft id.
    TransferLeadership(u64),
}

/// Result of a call.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// The command is committed.
    Committed {
        /// Log index of the command.
        index: u64,
        /// Reply of the command.
        reply: Reply,
    },
    /// The command was rejected.
    Rejected(Rejection),
    /// Result of a read.
    Value {
        /// Log index that the result reflects.
        index: u64,
        /// Version of the stack, or 0 if it does not exist.
        version: u64,
    },
    /// This controller cannot handle the call now. The caller can retry.
    Unavailable,
    /// The controller is overloaded.
    Overloaded,
}

/// Delays and error rates of the network.
#[derive(Clone, Copy, Debug)]
pub struct NetworkQuality {
    /// Usual delay between two machines.
    pub delay: Micros,
    /// Probability of an additional delay.
    pub spike_probability: f64,
    /// Mean additional delay.
    pub spike_delay: Micros,
    /// Probability that a packet is lost.
    pub loss_probability: f64,
    /// Probability that a packet is duplicated.
    pub duplicate_probability: f64,
    /// True if packets can overtake others of the same link.
    pub can_reorder: bool,
}

impl NetworkQuality {
    /// Quality of a network without faults.
    pub const GOOD: NetworkQuality = NetworkQuality {
        delay: MILLI,
        spike_probability: 0.0,
        spike_delay: 0,
        loss_probability: 0.0,
        duplicate_probability: 0.0,
        can_reorder: false,
    };
}

/// Returns the shortest round trip between the machines of a run. In every fifth run, they are far from each
/// other.
#[must_use]
pub fn choose_round_trip(seed: u64) -> Micros {
    match seed % 15 {
        3 => 400 * MILLI,
        8 => 130 * MILLI,
        13 => 250 * MILLI,
        _ => 0,
    }
}

/// Simulated network.
#[derive(Debug)]
pub struct Net {
    /// Current quality.
    pub quality: NetworkQuality,
    /// Delay of every packet because of the distance between the machines. It is not a fault, so it never
    /// ends.
    pub distance_delay: Micros,
    /// Number of active faults that disconnect each direction of a link.
    disconnected: BTreeMap<(Machine, Machine), u32>,
    /// Arrival time of the last packet in each direction of a link.
    last_arrivals: BTreeMap<(Machine, Machine), Micros>,
    /// Number of lost packets.
    pub lost: u64,
    /// Number of duplicated packets.
    pub duplicated: u64,
}

impl Net {
    /// Creates a network in which all machines are connected.
    #[must_use]
    pub fn new(quality: NetworkQuality) -> Self {
        Net {
            quality,
            distance_delay: 0,
            disconnected: BTreeMap::new(),
            last_arrivals: BTreeMap::new(),
            lost: 0,
            duplicated: 0,
        }
    }

    /// Disconnects a link in one direction.
    pub fn disconnect(&mut self, from: Machine, to: Machine) {
        *self.disconnected.entry((from, to)).or_default() += 1;
    }

    /// Reverts one call of [`Net::disconnect`].
    pub fn reconnect(&mut self, from: Machine, to: Machine) {
        if let Some(disconnected) = self.disconnected.get_mut(&(from, to)) {
            *disconnected -= 1;
            if *disconnected == 0 {
                self.disconnected.remove(&(from, to));
            }
        }
    }

    /// Reconnects all links.
    pub fn reconnect_all(&mut self) {
        self.disconnected.clear();
    }

    /// Returns whether a direction of a link is disconnected.
    #[must_use]
    pub fn is_disconnected(&self, from: Machine, to: Machine) -> bool {
        self.disconnected.contains_key(&(from, to))
    }

    /// Draws the delay of a packet.
    pub fn draw_delay(&mut self, rng: &mut Rng) -> Micros {
        let quality = self.quality;
        let delay = self.distance_delay + quality.delay / 2 + rng.exponential(quality.delay / 2);
        if rng.chance(quality.spike_probability) {
            delay + rng.exponential(quality.spike_delay)
        } else {
            delay
        }
    }

    /// Draws the arrival times of a packet that is sent now: none if it is lost, two if it is duplicated.
    pub fn draw_arrivals(&mut self, rng: &mut Rng, now: Micros, from: Machine, to: Machine) -> Vec<Micros> {
        if self.is_disconnected(from, to) || rng.chance(self.quality.loss_probability) {
            self.lost += 1;
            return Vec::new();
        }
        let copies = if rng.chance(self.quality.duplicate_probability) { 2 } else { 1 };
        self.duplicated += copies - 1;
        (0..copies)
            .map(|_| {
                let arrival = now + self.draw_delay(rng);
                if self.quality.can_reorder {
                    return arrival;
                }
                let last_arrival = self.last_arrivals.entry((from, to)).or_default();
                *last_arrival = arrival.max(*last_arrival);
                *last_arrival
            })
            .collect()
    }
}
