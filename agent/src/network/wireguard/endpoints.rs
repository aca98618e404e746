//! Decides where the encryption process sends the WireGuard datagrams for another node, which may be behind
//! NAT. In order of preference:
//!
//! 1. to the node's fixed address, or to the source address of its recent datagrams;
//! 2. to a *relay*: a third node that both can reach;
//! 3. to the addresses at which the node may be, the *candidates*.
//!
//! Keepalives go to the candidates even while a relay is in use, to open a direct path by UDP hole punching.
//!
//! A datagram for a relay has the [`Tag`] of its receiver in the three bytes that WireGuard reserves after
//! the message type. The relay passes it on as it is, and cannot decrypt it. So a relay needs no other port,
//! and takes nothing from the MTU. This module performs no I/O.

use std::net::{Ipv6Addr, SocketAddrV4};
use std::ops::Range;
use std::time::{Duration, Instant};

use wharf_replicated::peer_paths::PeerPath;

use super::Peer;
use super::batch::Batch;

/// Place of the tag in a datagram.
pub(super) const TAG_BYTES: Range<usize> = 1..4;
/// Tag of datagrams that take no relay.
pub(super) const NO_TAG: Tag = [0; 3];
/// Type of the message that initiates a handshake.
const HANDSHAKE_INITIATION: u8 = 1;
/// Interval between the datagrams that keep a mapping in a NAT gateway alive. Linux forgets a mapping after
/// 30 s.
pub(in crate::network) const KEEPALIVE_SECONDS: u16 = 10;
/// Keepalive interval where a relay is involved. It decides how soon the loss of a path is noticed, and
/// another path is used.
const RELAY_KEEPALIVE: Duration = Duration::from_secs(2);
/// Time after their last packet for which two nodes behind NAT keep looking for a direct path, or keep it
/// open.
const IDLE_TIME: Duration = Duration::from_secs(30);

/// Short name by which a relay identifies the receiver of a datagram. If several nodes have the same tag, all
/// of them get the datagram, and only one can decrypt it.
pub(super) type Tag = [u8; 3];

/// Returns the tag of the node with this address on the device. It is never `NO_TAG`.
pub(super) fn derive_tag(tunnel_address: Ipv6Addr) -> Tag {
    // The remainder plus one lies between 1 and 0xffffff, so it fits into three bytes and is not 0.
    let [.., a, b, c] = (tunnel_address.to_bits() % 0xff_ffff + 1).to_be_bytes();
    [a, b, c]
}

/// Facts on which the paths to all nodes depend.
#[derive(Debug, Clone, Copy)]
pub(super) struct PathConditions {
    pub(super) now: Instant,
    /// Address of the first relay that answers.
    pub(super) relay: Option<SocketAddrV4>,
    /// Set if this node has relays, whether or not they answer.
    pub(super) has_relays: bool,
}

/// Addresses at which another node may receive datagrams.
#[derive(Debug)]
pub(super) struct Endpoints {
    /// The node as the controllers have described it.
    pub(super) peer: Peer,
    /// Source address and time of the last authentic datagram that came from the node without a relay.
    last_heard: Option<(SocketAddrV4, Instant)>,
    /// Time of the last packet to or from the node. Keepalives don't count.
    last_used: Option<Instant>,
    /// Time of the last keepalive to the node.
    last_keepalive: Option<Instant>,
}

impl Endpoints {
    pub(super) fn new(peer: Peer) -> Self {
        Endpoints { peer, last_heard: None, last_used: None, last_keepalive: None }
    }

    /// Records an authentic datagram that took no relay.
    pub(super) fn mark_heard(&mut self, from: SocketAddrV4, now: Instant) {
        self.last_heard = Some((from, now));
    }

    pub(super) fn mark_used(&mut self, now: Instant) {
        self.last_used = Some(now);
    }

    fn keepalive_interval(&self) -> Duration {
        match self.peer.way {
            // The node is reached through a relay, is this node's relay, or uses this node as its relay.
            PeerPath::Relayed | PeerPath::Relay | PeerPath::Client => RELAY_KEEPALIVE,
            _ => Duration::from_secs(KEEPALIVE_SECONDS.into()),
        }
    }

    /// Returns the source address of the node's last datagram, if that datagram is recent. After three
    /// keepalive intervals, two keepalives in a row have been lost, and the address is no longer trusted.
    pub(super) fn find_live(&self, now: Instant) -> Option<SocketAddrV4> {
        let (address, time) = self.last_heard?;
        (now.duration_since(time) < self.keepalive_interval() * 3).then_some(address)
    }

    /// Returns the address at which the node is known to receive datagrams.
    fn find_direct(&self, now: Instant) -> Option<SocketAddrV4> {
        if self.peer.way.has_fixed_endpoint() { Some(self.peer.endpoint) } else { self.find_live(now) }
    }

    /// Returns the known address of the node, or else all addresses at which it may be. Many NAT gateways
    /// keep the source port of a datagram, so two nodes that send to each other's gateway open a direct path.
    pub(super) fn list_candidates(&self, now: Instant) -> Vec<SocketAddrV4> {
        if let Some(address) = self.find_direct(now) {
            return vec![address];
        }
        // The last source address comes first, then the node's NAT gateway, then its own address.
        let heard = self.last_heard.map(|(address, _)| address);
        let reported = self.peer.router_endpoint.into_iter().chain([self.peer.endpoint]);
        heard.into_iter().chain(reported.filter(|address| Some(*address) != heard)).collect()
    }

    /// Returns whether a keepalive is due, and counts it as sent.
    pub(super) fn take_keepalive(&mut self, conditions: PathConditions) -> bool {
        let is_within = |time: Option<Instant>, limit| {
            time.is_some_and(|time| conditions.now.duration_since(time) < limit)
        };
        let is_needed = match self.peer.way {
            // Two nodes that a relay can connect send no keepalives while they are idle. Otherwise the cost
            // would grow with the square of the number of such nodes.
            PeerPath::Relayed if conditions.has_relays => is_within(self.last_used, IDLE_TIME),
            way => way.passes_nat(),
        };
        let is_due = is_needed && !is_within(self.last_keepalive, self.keepalive_interval());
        if is_due {
            self.last_keepalive = Some(conditions.now);
        }
        is_due
    }

    /// Returns whether nothing has arrived from the node recently, and no relay leads to it. The node may
    /// have lost the session and be unable to reach this node, so this node must begin a new handshake.
    pub(super) fn is_silent(&self, conditions: PathConditions) -> bool {
        self.find_live(conditions.now).is_none() && self.find_relay(conditions).is_none()
    }

    /// Returns the relay through which the node is reached, if it needs one and one answers.
    fn find_relay(&self, conditions: PathConditions) -> Option<SocketAddrV4> {
        if self.peer.way == PeerPath::Relayed { conditions.relay } else { None }
    }

    /// Adds a datagram for the node to `out`. `fill` writes the datagram into a buffer of `max_length` bytes,
    /// and returns its length.
    ///
    /// If the node's address is known, the datagram goes there. Otherwise it goes to the relay or, without
    /// one, to the first candidate. A handshake then goes to all other candidates as well, to find a direct
    /// path.
    pub(super) fn push(
        &self,
        conditions: PathConditions,
        out: &mut Batch,
        max_length: usize,
        fill: impl FnOnce(&mut [u8]) -> usize,
    ) {
        if let Some(address) = self.find_direct(conditions.now) {
            return out.push(address, max_length, fill);
        }
        // The list is never empty, because it always contains the node's own address.
        let mut candidates = self.list_candidates(conditions.now);
        let (address, tag) = match self.find_relay(conditions) {
            Some(relay) => (relay, derive_tag(self.peer.tunnel_address)),
            None => (candidates.remove(0), NO_TAG),
        };
        let mut handshake = None;
        out.push(address, max_length, |buffer| {
            let length = fill(buffer);
            // The length is 0 if `fill` has nothing to send.
            if length >= TAG_BYTES.end {
                // Copy the handshake before it is tagged, because the copies take no relay.
                if buffer[0] == HANDSHAKE_INITIATION {
                    handshake = Some(buffer[..length].to_vec());
                }
                buffer[TAG_BYTES].copy_from_slice(&tag);
            }
            length
        });
        if let Some(handshake) = handshake {
            for candidate in candidates {
                out.push_copy(candidate, &handshake);
            }
        }
    }
}
