//! Packets between machines: sends them over the simulated network, delivers them, and describes them in the
//! trace.

use super::{
    net::{Call, Machine, Packet},
    world::{Event, World, trace},
};
use std::fmt;
use wharf_codec::decode_command;
use wharf_controller::raft::{MessageType, message};
use wharf_model::level::Level;

impl World {
    /// Sends a packet. The simulated network may lose or duplicate it.
    pub fn send(&mut self, from: Machine, to: Machine, packet: Packet) {
        // One arrival time for each copy.
        let mut arrivals = self.net.draw_arrivals(&mut self.rng, self.now, from, to);
        let Some(last) = arrivals.pop() else {
            trace!(self, "{from:?} -> {to:?} lost: {}", PacketSummary(&packet));
            return;
        };
        for arrival in arrivals {
            self.queue.push(arrival, Event::Packet { from, to, packet: packet.clone() });
        }
        self.queue.push(last, Event::Packet { from, to, packet });
    }

    /// Passes a packet to its receiver. Drops it if sender and receiver were disconnected after it was sent.
    pub(super) fn deliver_packet(&mut self, from: Machine, to: Machine, packet: Packet) {
        if self.net.is_disconnected(from, to) {
            self.net.lost += 1;
            trace!(self, "{from:?} -> {to:?} dropped: {}", PacketSummary(&packet));
            return;
        }
        if self.trace.is_on() && !is_heartbeat(&packet) {
            trace!(self, "{from:?} -> {to:?}: {}", PacketSummary(&packet));
        }
        match to {
            Machine::Controller(controller) => self.handle_controller_packet(controller, from, packet),
            Machine::Client(client) => self.handle_client_packet(client, packet),
            // Agents only use streams.
            Machine::Node(_) => {}
        }
    }
}

/// Returns whether a packet is a Raft heartbeat. The trace omits them because they are more frequent than all
/// other packets.
fn is_heartbeat(packet: &Packet) -> bool {
    let Packet::Raft(bytes) = packet else { return false };
    let kind = message::decode(bytes).map(|message| message.get_msg_type());
    matches!(kind, Ok(MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse))
}

/// Summary of a packet for the trace. It is only formatted if the trace is recorded.
struct PacketSummary<'a>(&'a Packet);

impl fmt::Display for PacketSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Packet::Raft(bytes) => match message::decode(bytes) {
                Ok(message) => write!(
                    f,
                    "{:?} term {} index {} commit {} entries {}{}",
                    message.get_msg_type(),
                    message.term,
                    message.index,
                    message.commit,
                    message.entries.len(),
                    if message.reject { " rejected" } else { "" }
                ),
                Err(error) => write!(f, "{error}"),
            },
            Packet::Chunk { transfer, bytes } => write!(f, "snapshot {transfer}, {} bytes", bytes.len()),
            Packet::ChunkResponse { transfer, accepted } => {
                write!(f, "snapshot {transfer} accepted: {accepted}")
            }
            Packet::Call { number, forwarded, call } => {
                write!(f, "call {number}{}: ", if *forwarded { ", forwarded" } else { "" })?;
                match call {
                    Call::Write(bytes) => match decode_command(bytes, Level::NEWEST) {
                        Ok(envelope) => write!(f, "{:?} {:?}", envelope.request, envelope.command),
                        Err(error) => write!(f, "{error}"),
                    },
                    other => write!(f, "{other:?}"),
                }
            }
            Packet::Response { number, response } => write!(f, "response {number}: {response:?}"),
        }
    }
}
