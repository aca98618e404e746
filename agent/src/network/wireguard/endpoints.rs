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

use wharf_cluster::peer_paths::PeerPath;

use super::Peer;
use super::batch::Batch;

/// Place of the tag in a datagram.
pub(super) const TAG_BYTES: Range<usize> = 1..4;
/// Tag of datagrams that take no relay.
pub(super) const NO_TAG: Tag = [0; 3];
/// Type of the message that initiates a handshake.
const HANDSHAKE_INITIATION: u8 = 1;
/// Interval between datagrams that keep a way through NAT open. Linux forgets one after 30 s.
pub(in crate::network) const KEEPALIVE_SECONDS: u16 = 10;
/// Keepalive interval where a relay is involved. It decides how soon the loss of a path is noticed, and
/// another path is used.
const RELAY_KEEPALIVE: Duration = Duration::from_secs(2);
/// Time after the last packet in which two nodes behind NAT look for a direct way, or keep it open.
const IDLE_TIME: Duration = Duration::from_secs(30);

/// Short name of a node for relays. If several nodes have the same, all get the datagram, and one can decrypt
/// it.
pub(super) type Tag = [u8; 3];

/// Returns the tag of the node with this address on the device. It is never `NO_TAG`.
pub(super) fn derive_tag(tunnel_address: Ipv6Addr) -> Tag {
    let [.., a, b, c] = (tunnel_address.to_bits() % 0xff_ffff + 1).to_be_bytes();
    [a, b, c]
}

/// Facts on which the ways to all nodes depend.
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
    /// Sender and time of its last authentic datagram that took no relay.
    heard: Option<(SocketAddrV4, Instant)>,
    /// Time of the last packet to or from it.
    used: Option<Instant>,
    /// Time of the last keepalive to it.
    kept_open: Option<Instant>,
}

impl Endpoints {
    pub(super) fn new(peer: Peer) -> Self {
        Endpoints { peer, heard: None, used: None, kept_open: None }
    }

    /// Records an authentic datagram that took no relay.
    pub(super) fn mark_heard(&mut self, from: SocketAddrV4, now: Instant) {
        self.heard = Some((from, now));
    }

    pub(super) fn mark_used(&mut self, now: Instant) {
        self.used = Some(now);
    }

    fn keepalive_interval(&self) -> Duration {
        match self.peer.way {
            PeerPath::Relayed | PeerPath::Relay | PeerPath::Client => RELAY_KEEPALIVE,
            _ => Duration::from_secs(KEEPALIVE_SECONDS.into()),
        }
    }

    /// Returns the address from which the node was heard, unless two of its keepalives in a row were lost
    /// since.
    pub(super) fn find_live(&self, now: Instant) -> Option<SocketAddrV4> {
        let (address, time) = self.heard?;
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
        let heard = self.heard.map(|(address, _)| address);
        let known = self.peer.router_endpoint.into_iter().chain([self.peer.endpoint]);
        heard.into_iter().chain(known.filter(|address| Some(*address) != heard)).collect()
    }

    /// Returns whether a keepalive is due, and counts it as sent. Two nodes that a relay connects send none
    /// while they are idle, so the cost does not grow with the square of their number.
    pub(super) fn take_keepalive(&mut self, conditions: PathConditions) -> bool {
        let is_within = |time: Option<Instant>, limit| {
            time.is_some_and(|time| conditions.now.duration_since(time) < limit)
        };
        let is_needed = match self.peer.way {
            PeerPath::Relayed if conditions.has_relays => is_within(self.used, IDLE_TIME),
            way => way.passes_nat(),
        };
        let is_due = is_needed && !is_within(self.kept_open, self.keepalive_interval());
        if is_due {
            self.kept_open = Some(conditions.now);
        }
        is_due
    }

    /// Returns whether the node is not heard although it should be. It may have lost the session, and cannot
    /// reach this node to begin another.
    pub(super) fn is_silent(&self, conditions: PathConditions) -> bool {
        self.find_live(conditions.now).is_none() && self.find_relay(conditions).is_none()
    }

    fn find_relay(&self, conditions: PathConditions) -> Option<SocketAddrV4> {
        if self.peer.way == PeerPath::Relayed { conditions.relay } else { None }
    }

    /// Adds a datagram for the node to `out`, as [`Batch::push`] does. If its address is not known, a
    /// handshake goes to all candidates.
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
        let mut candidates = self.list_candidates(conditions.now);
        let (address, tag) = match self.find_relay(conditions) {
            Some(relay) => (relay, derive_tag(self.peer.tunnel_address)),
            None => (candidates.remove(0), NO_TAG),
        };
        let mut handshake = None;
        out.push(address, max_length, |buffer| {
            let length = fill(buffer);
            if length >= TAG_BYTES.end {
                handshake = (buffer[0] == HANDSHAKE_INITIATION).then(|| buffer[..length].to_vec());
                buffer[TAG_BYTES].copy_from_slice(&tag);
            }
            length
        });
        if let Some(handshake) = handshake {
            candidates.into_iter().for_each(|candidate| out.push_copy(candidate, &handshake));
        }
    }
}
