//! Core of the encryption process: encrypts and decrypts packets with the WireGuard library `boringtun`.
//! `process.rs` calls `encrypt` for each packet from the device, `decrypt` for each datagram from another
//! node, and `run_timers` periodically. This module performs no I/O.
//!
//! There is one session for each pair of a key of this node and a key of another node.
//!
//! Traffic continues while a node replaces its key. The node accepts packets for its newest key and for the
//! previous one, and reports only the newest key to the controllers. When another node receives the new key
//! from them, it initiates a handshake with this key. After the handshake, both nodes use the new session.
//! Nodes need not act at the same time.
//!
//! Nodes that cannot reach each other send their datagrams through a third node, a *relay*, and are its
//! *clients*. Such a datagram carries a *tag* that names its receiver (`endpoints.rs`).

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::{Ipv6Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::{Duration, Instant};

use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{HandshakeInit, Packet, Tunn, TunnResult};
use boringtun::x25519::{PublicKey, StaticSecret};
use ring::error::Unspecified;
use ring::rand::{SecureRandom, SystemRandom};
use wharf_replicated::peer_paths::PeerPath;

use super::batch::Batch;
use super::endpoints::{Endpoints, NO_TAG, PathConditions, TAG_BYTES, Tag, derive_tag};
use super::relay::RelayClients;
use super::{Key, Peer, derive_key_address};

/// Bytes that WireGuard adds to a packet.
const DATA_OVERHEAD: usize = 32;
/// Size in bytes of the largest message that carries no data.
const MAX_CONTROL_MESSAGE: usize = 148;
/// Handshakes per second that are processed without a proof of the sender's address.
const HANDSHAKES_PER_SECOND: u64 = 500;
/// Type of the message that asks the sender of a handshake to prove its address.
const COOKIE_REPLY: u8 = 3;
/// Number of low bits in WireGuard's 32-bit receiver index that `boringtun` uses itself. The upper 24 bits
/// are the index of a `Session`.
const LIBRARY_INDEX_BITS: u32 = 8;
/// Maximum number of packets that wait for a session with a node.
const MAX_WAITING_PACKETS: usize = 64;

/// Sessions of this node with other nodes. The functions add datagrams to the parameter `out`, and the caller
/// sends them.
pub(super) struct Sessions {
    /// This node's address on the WireGuard device.
    address: Ipv6Addr,
    /// One or two keys of this node, the newest one last.
    local_keys: Vec<LocalKey>,
    /// Other nodes by their addresses on the device.
    nodes: BTreeMap<Ipv6Addr, RemoteNode>,
    /// Nodes by session index.
    nodes_by_index: HashMap<u32, Ipv6Addr>,
    next_index: u32,
    /// Time and relay, as [`Sessions::run_timers`] has last set them.
    conditions: PathConditions,
    /// Nodes that use this node as their relay.
    clients: RelayClients,
}

/// Key of this node.
struct LocalKey {
    secret: StaticSecret,
    public: PublicKey,
    /// Counts handshakes with this key. Above [`HANDSHAKES_PER_SECOND`], it demands a proof of the sender's
    /// address.
    limiter: Arc<RateLimiter>,
    created: Instant,
}

/// Another node.
struct RemoteNode {
    endpoints: Endpoints,
    /// One session for each pair of keys in use.
    sessions: Vec<Session>,
    /// Packets to encrypt and send after the next handshake.
    waiting: VecDeque<Vec<u8>>,
}

/// WireGuard state for one key of this node and one key of another. Repeated handshakes replace the temporary
/// encryption keys in `tunnel`.
struct Session {
    /// Number by which received datagrams refer to the session.
    index: u32,
    /// Public key of this node.
    local: Key,
    /// Public key of the other node.
    remote: Key,
    tunnel: Tunn,
}

impl LocalKey {
    fn new() -> Result<Self, Unspecified> {
        let mut bytes = [0; 32];
        SystemRandom::new().fill(&mut bytes)?;
        let secret = StaticSecret::from(bytes);
        let public = PublicKey::from(&secret);
        let limiter = Arc::new(RateLimiter::new(&public, HANDSHAKES_PER_SECOND));
        Ok(LocalKey { secret, public, limiter, created: Instant::now() })
    }

    fn public_key(&self) -> Key {
        Key(self.public.to_bytes())
    }
}

impl Session {
    /// Returns the time since the last handshake, or `None` if there was none or the session has expired
    /// since.
    fn handshake_age(&self) -> Option<Duration> {
        self.tunnel.time_since_last_handshake()
    }

    /// Encrypts a packet, and adds it to `out` for a node.
    fn encrypt(&mut self, packet: &[u8], to: &Endpoints, conditions: PathConditions, out: &mut Batch) {
        // Without a valid session, `encapsulate` writes a handshake and keeps the packet.
        to.push(conditions, out, (packet.len() + DATA_OVERHEAD).max(MAX_CONTROL_MESSAGE), |buffer| {
            message_length(&self.tunnel.encapsulate(packet, buffer))
        });
    }
}

/// Returns a node's session with the latest handshake. The other node probably selects the same session, and
/// accepts packets of any session.
fn find_latest(sessions: &mut [Session]) -> Option<&mut Session> {
    let connected = sessions.iter_mut().filter_map(|session| Some((session.handshake_age()?, session)));
    connected.min_by_key(|(age, _)| *age).map(|(_, session)| session)
}

impl RemoteNode {
    /// Sends the waiting packets if there is a session now.
    fn send_waiting(&mut self, conditions: PathConditions, out: &mut Batch) {
        if !self.waiting.is_empty()
            && let Some(session) = find_latest(&mut self.sessions)
        {
            for packet in self.waiting.drain(..) {
                session.encrypt(&packet, &self.endpoints, conditions, out);
            }
        }
    }
}

impl Sessions {
    /// Generates the first key of this node. There are no other nodes until [`Sessions::set_peers`] is
    /// called.
    ///
    /// # Errors
    /// If the system provides no random numbers.
    pub(super) fn new(address: Ipv6Addr) -> Result<Self, Unspecified> {
        let local_keys = vec![LocalKey::new()?];
        Ok(Sessions {
            address,
            local_keys,
            nodes: BTreeMap::new(),
            nodes_by_index: HashMap::new(),
            next_index: 0,
            conditions: PathConditions { now: Instant::now(), relay: None, has_relays: false },
            clients: RelayClients::default(),
        })
    }

    /// Returns the newest public key of this node.
    pub(super) fn public_key(&self) -> Option<Key> {
        self.local_keys.last().map(LocalKey::public_key)
    }

    /// Generates a new key if the newest one is older than `lifetime`. A node has at most two keys. While
    /// another node still uses the older one, no key is generated: that node has lost its connection to the
    /// controllers and will learn the newest key later.
    ///
    /// # Errors
    /// If the system provides no random numbers.
    pub(super) fn renew_key(&mut self, lifetime: Duration) -> Result<(), Unspecified> {
        if self.local_keys.last().is_some_and(|newest| newest.created.elapsed() < lifetime) {
            return Ok(());
        }
        if let [previous, _] = self.local_keys.as_slice() {
            let previous = previous.public_key();
            let mut sessions = self.nodes.values().flat_map(|node| &node.sessions);
            if sessions.any(|session| session.local == previous && session.handshake_age().is_some()) {
                return Ok(());
            }
            self.local_keys.remove(0);
        }
        self.local_keys.push(LocalKey::new()?);
        self.remove_outdated_sessions();
        Ok(())
    }

    /// Sets the nodes to exchange packets with.
    pub(super) fn set_peers(&mut self, peers: &[Peer], out: &mut Batch) {
        let peers: BTreeMap<Ipv6Addr, &Peer> = peers.iter().map(|peer| (peer.tunnel_address, peer)).collect();
        self.nodes.retain(|address, _| peers.contains_key(address));
        for (address, peer) in peers {
            let Some(node) = self.nodes.get_mut(&address) else {
                // The first packet initiates a handshake.
                let sessions = Vec::new();
                let waiting = VecDeque::new();
                self.nodes
                    .insert(address, RemoteNode { endpoints: Endpoints::new(*peer), sessions, waiting });
                continue;
            };
            let previous = std::mem::replace(&mut node.endpoints.peer, *peer);
            if previous.keys.key != peer.keys.key {
                self.initiate_handshakes(address, out);
            }
        }
        self.remove_outdated_sessions();
    }

    /// Encrypts a packet for the node with its destination address.
    pub(super) fn encrypt(&mut self, packet: &[u8], out: &mut Batch) {
        let Some((from, to)) = packet_addresses(packet) else { return };
        // Other nodes accept only packets with this node's own address as their source.
        if from != self.address {
            return;
        }
        let Some(node) = self.nodes.get_mut(&to) else { return };
        node.endpoints.mark_used(self.conditions.now);
        if let Some(session) = find_latest(&mut node.sessions) {
            return session.encrypt(packet, &node.endpoints, self.conditions, out);
        }
        if node.waiting.len() < MAX_WAITING_PACKETS {
            node.waiting.push_back(packet.to_vec());
        }
        self.initiate_handshakes(to, out);
    }

    /// Decrypts a datagram from another node. Returns the packet in it, if it contains one for this node.
    /// `buffer` must be as large as the datagram.
    pub(super) fn decrypt<'a>(
        &mut self,
        datagram: &mut [u8],
        from: SocketAddrV4,
        buffer: &'a mut [u8],
        out: &mut Batch,
    ) -> Option<&'a [u8]> {
        // A datagram with a tag either asks this node to relay it, or has come to this node through a relay.
        // Tags are not unique, so both can apply. The tag is cleared before decrypting, because WireGuard
        // expects zeros in its place.
        let tag: Tag = datagram.get(TAG_BYTES)?.try_into().ok()?;
        if tag != NO_TAG {
            self.clients.pass_on(datagram, from, tag, out);
            if tag != derive_tag(self.address) {
                return None;
            }
            datagram[TAG_BYTES].copy_from_slice(&NO_TAG);
        }
        let datagram = &*datagram;
        let index = match Tunn::parse_incoming_packet(datagram).ok()? {
            Packet::HandshakeInit(handshake) => self.accept_handshake(&handshake, datagram, from, out)?,
            Packet::HandshakeResponse(response) => response.receiver_idx >> LIBRARY_INDEX_BITS,
            Packet::PacketCookieReply(cookie) => cookie.receiver_idx >> LIBRARY_INDEX_BITS,
            Packet::PacketData(data) => data.receiver_idx >> LIBRARY_INDEX_BITS,
        };
        let address = *self.nodes_by_index.get(&index)?;
        let node = self.nodes.get_mut(&address)?;
        let session = node.sessions.iter_mut().find(|session| session.index == index)?;
        // The other node sends from its address on the device. If it uses the kernel's WireGuard, it has an
        // address for each key instead.
        let allowed_sources = [address, derive_key_address(session.remote)];
        let result = session.tunnel.decapsulate(Some((*from.ip()).into()), datagram, buffer);
        // Remember where the node is. A relayed datagram does not tell that, because `from` is the relay's
        // address.
        if is_authentic(datagram, &result) && tag == NO_TAG {
            node.endpoints.mark_heard(from, self.conditions.now);
            if node.endpoints.peer.way == PeerPath::Client {
                self.clients.insert(derive_tag(address), from);
            }
        }
        let packet = match result {
            // The datagram needs an answer, such as the response to a handshake.
            TunnResult::WriteToNetwork(message) => {
                node.endpoints.push(self.conditions, out, message.len(), |buffer| {
                    buffer.copy_from_slice(message);
                    message.len()
                });
                None
            }
            // The datagram contained a packet. Its source address must belong to the node that sent it.
            TunnResult::WriteToTunnelV6(packet, _) => {
                node.endpoints.mark_used(self.conditions.now);
                let packet: &[u8] = packet;
                let is_valid = packet_addresses(packet).is_some_and(|(source, destination)| {
                    destination == self.address && allowed_sources.contains(&source)
                });
                is_valid.then_some(packet)
            }
            TunnResult::Done => None,
            // Nodes send only IPv6 through the device.
            TunnResult::Err(_) | TunnResult::WriteToTunnelV4(..) => return None,
        };
        // The datagram may have completed a handshake.
        node.send_waiting(self.conditions, out);
        packet
    }

    /// Runs the timers of all sessions: they renew sessions that are in use, let others expire, repeat
    /// handshakes without a response and send keepalives. Must be called several times per second.
    pub(super) fn run_timers(&mut self, now: Instant, out: &mut Batch) {
        self.update_relays(now);
        self.send_keepalives(out);
        for key in &self.local_keys {
            // The limiter itself ignores this call until a second has passed since the last reset.
            key.limiter.reset_count();
        }
        for node in self.nodes.values_mut() {
            for session in &mut node.sessions {
                node.endpoints.push(self.conditions, out, MAX_CONTROL_MESSAGE, |buffer| {
                    message_length(&session.tunnel.update_timers(buffer))
                });
            }
        }
    }

    /// Sets the time, chooses this node's relay, and lists this node's clients. Only nodes from which a
    /// datagram has arrived recently are considered.
    fn update_relays(&mut self, now: Instant) {
        let list_live = |way| {
            let nodes = self.nodes.iter().filter(move |(_, node)| node.endpoints.peer.way == way);
            nodes.filter_map(move |(address, node)| Some((*address, node.endpoints.find_live(now)?)))
        };
        // The nodes are sorted by address, so all clients prefer the same relay, and two of them meet there.
        let relay = list_live(PeerPath::Relay).next().map(|(_, endpoint)| endpoint);
        let has_relays = self.nodes.values().any(|node| node.endpoints.peer.way == PeerPath::Relay);
        self.conditions = PathConditions { now, relay, has_relays };
        self.clients = RelayClients::default();
        for (address, endpoint) in list_live(PeerPath::Client) {
            self.clients.insert(derive_tag(address), endpoint);
        }
    }

    /// Sends the keepalives that are due. They keep the mappings in NAT gateways alive, and look for direct
    /// paths. A node that has no session or has fallen silent gets a new handshake.
    fn send_keepalives(&mut self, out: &mut Batch) {
        let mut silent = Vec::new();
        for (address, node) in &mut self.nodes {
            if !node.endpoints.take_keepalive(self.conditions) {
                continue;
            }
            let session = find_latest(&mut node.sessions);
            if session.is_none() || node.endpoints.is_silent(self.conditions) {
                silent.push(*address);
            }
            let Some(session) = session else { continue };
            // A keepalive is an empty packet. It is encrypted anew for each address, because WireGuard drops
            // copies as replays.
            for candidate in node.endpoints.list_candidates(self.conditions.now) {
                out.push(candidate, MAX_CONTROL_MESSAGE, |buffer| {
                    message_length(&session.tunnel.encapsulate(&[], buffer))
                });
            }
        }
        for address in silent {
            self.initiate_handshakes(address, out);
        }
    }

    /// Finds the node that initiated a handshake, and the key that it used. Returns the index of the session
    /// between that key and the key of this node that the handshake is for.
    fn accept_handshake(
        &mut self,
        handshake: &HandshakeInit<'_>,
        datagram: &[u8],
        from: SocketAddrV4,
        out: &mut Batch,
    ) -> Option<u32> {
        let mut buffer = [0; MAX_CONTROL_MESSAGE];
        for local_key in self.local_keys.iter().rev() {
            match local_key.limiter.verify_packet(Some((*from.ip()).into()), datagram, &mut buffer) {
                Ok(_) => {
                    let parsed =
                        parse_handshake_anon(&local_key.secret, &local_key.public, handshake).ok()?;
                    let local = local_key.public_key();
                    let remote = Key(parsed.peer_static_public);
                    // A key that the node has replaced stays valid as long as a session with it exists.
                    let has_key = |node: &RemoteNode| {
                        node.endpoints.peer.keys.all().any(|key| key == remote)
                            || node.sessions.iter().any(|session| session.remote == remote)
                    };
                    let (address, _) = self.nodes.iter().find(|(_, node)| has_key(node))?;
                    return self.find_or_create_session(*address, local, remote);
                }
                // Under load, the sender must first prove its address with a cookie.
                Err(TunnResult::WriteToNetwork(cookie)) => {
                    out.push_copy(from, cookie);
                    return None;
                }
                // The handshake is for another key.
                Err(_) => {}
            }
        }
        None
    }

    /// Initiates handshakes with a node's newest key, from each key of this node that the other node may use.
    fn initiate_handshakes(&mut self, address: Ipv6Addr, out: &mut Batch) {
        let Some(remote) = self.nodes.get(&address).map(|node| node.endpoints.peer.keys.key) else { return };
        let keys: Vec<Key> = self.local_keys.iter().map(LocalKey::public_key).collect();
        for local in keys {
            self.find_or_create_session(address, local, remote);
        }
        let Some(node) = self.nodes.get_mut(&address) else { return };
        for session in node.sessions.iter_mut().filter(|session| session.remote == remote) {
            let handshake = |buffer: &mut [u8]| {
                // `false`: sends nothing if a handshake is in progress.
                message_length(&session.tunnel.format_handshake_initiation(buffer, false))
            };
            node.endpoints.push(self.conditions, out, MAX_CONTROL_MESSAGE, handshake);
        }
    }

    /// Returns the index of the session between two keys, which is created if needed.
    fn find_or_create_session(&mut self, address: Ipv6Addr, local: Key, remote: Key) -> Option<u32> {
        let node = self.nodes.get_mut(&address)?;
        if let Some(session) =
            node.sessions.iter().find(|session| session.local == local && session.remote == remote)
        {
            return Some(session.index);
        }
        let local_key = self.local_keys.iter().find(|key| key.public_key() == local)?;
        // Find a free index of 24 bits.
        while self.nodes_by_index.contains_key(&self.next_index) {
            self.next_index = (self.next_index + 1) & 0xff_ffff;
        }
        let index = self.next_index;
        let secret = local_key.secret.clone();
        let limiter = local_key.limiter.clone();
        // The session has no preshared key. Its keepalives come from `send_keepalives`.
        let tunnel = Tunn::new(secret, PublicKey::from(remote.0), None, None, index, Some(limiter));
        node.sessions.push(Session { index, local, remote, tunnel });
        self.nodes_by_index.insert(index, address);
        Some(index)
    }

    /// Removes sessions whose keys are outdated: immediately if this node has deleted its key, and after the
    /// session has expired if another node has replaced its key.
    fn remove_outdated_sessions(&mut self) {
        let keys: Vec<Key> = self.local_keys.iter().map(LocalKey::public_key).collect();
        for node in self.nodes.values_mut() {
            let newest = node.endpoints.peer.keys.key;
            node.sessions.retain(|session| {
                keys.contains(&session.local)
                    && (session.remote == newest || session.handshake_age().is_some())
            });
        }
        let nodes = &self.nodes;
        self.nodes_by_index.retain(|index, address| {
            nodes.get(address).is_some_and(|node| node.sessions.iter().any(|session| session.index == *index))
        });
    }
}

/// Returns whether the result of decrypting a datagram proves that its sender has the session's key. Cookie
/// replies prove nothing, whether this node receives one or must answer with one: anybody can cause or repeat
/// them.
fn is_authentic(datagram: &[u8], result: &TunnResult<'_>) -> bool {
    match result {
        TunnResult::Err(_) => false,
        TunnResult::WriteToNetwork(answer) => answer.first() != Some(&COOKIE_REPLY),
        _ => datagram[0] != COOKIE_REPLY,
    }
}

/// Returns the number of bytes to send to another node.
fn message_length(result: &TunnResult<'_>) -> usize {
    match result {
        TunnResult::WriteToNetwork(bytes) => bytes.len(),
        _ => 0,
    }
}

/// Returns the source and destination address of an IPv6 packet.
fn packet_addresses(packet: &[u8]) -> Option<(Ipv6Addr, Ipv6Addr)> {
    // The addresses follow 8 bytes of other header fields (RFC 8200, section 3).
    let (source, rest) = packet.get(8..)?.split_first_chunk::<16>()?;
    let destination = rest.first_chunk::<16>()?;
    (packet[0] >> 4 == 6).then(|| ((*source).into(), (*destination).into()))
}
