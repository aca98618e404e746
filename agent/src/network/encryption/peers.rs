//! Decides on changes of the peers of the kernel's WireGuard device. The functions are pure.
//!
//! Each node has a current key and a next key, which other nodes know before it is in use. The kernel treats
//! each key as a separate peer, and assigns each address (an "allowed IP") to only one peer. So:
//!
//! * Each key is assigned the source address that its node uses with this key (`derive_key_address`).
//! * The key in use is also assigned the node's *tunnel address*, to which other nodes send their packets.
//!
//! A handshake with the next key shows that it has come into use, even if the controllers haven't reported
//! that yet.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv6Addr, SocketAddrV4};
use std::time::Duration;

use crate::network::wireguard::{KEEPALIVE_SECONDS, Key, Peer, derive_key_address};

/// State of one key in the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KernelPeer {
    /// UDP address of the node with this key.
    pub(super) endpoint: Option<SocketAddrV4>,
    /// Addresses on the device that belong to the key.
    pub(super) addresses: BTreeSet<Ipv6Addr>,
    /// Time of the last handshake, as the duration since 1970, or `None` if there was no handshake.
    pub(super) last_handshake: Option<Duration>,
    /// Seconds between keepalives; 0 if there are none.
    pub(super) keepalive: u16,
}

/// Peers of the device.
pub(super) type KernelPeers = BTreeMap<Key, KernelPeer>;

/// Change of one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    /// Set the addresses of a key. `handshake` is true if the key replaces another key of the same node.
    /// Traffic may then be in progress, so a handshake must be initiated immediately.
    Set { key: Key, endpoint: SocketAddrV4, addresses: BTreeSet<Ipv6Addr>, keepalive: u16, handshake: bool },
    /// Remove a key.
    Remove(Key),
}

/// Returns the changes after which exactly these nodes are peers. `current` is what the kernel has now.
pub(super) fn list_changes(peers: &[Peer], current: &KernelPeers) -> Vec<Change> {
    let mut wanted_keys = BTreeSet::new();
    let mut changes = Vec::new();
    for peer in peers {
        let key_in_use = find_key_in_use(peer, current);
        for key in peer.keys.all() {
            wanted_keys.insert(key);
            let mut addresses = BTreeSet::from([derive_key_address(key)]);
            if key == key_in_use {
                addresses.insert(peer.tunnel_address);
            }
            let existing = current.get(&key);
            let endpoint = choose_endpoint(peer, key, current);
            // Keepalives keep the mapping of a NAT gateway open.
            let keepalive = if key == key_in_use && peer.way.passes_nat() { KEEPALIVE_SECONDS } else { 0 };
            let is_unchanged = existing.is_some_and(|existing| {
                existing.endpoint == Some(endpoint)
                    && existing.addresses == addresses
                    && existing.keepalive == keepalive
            });
            if is_unchanged {
                continue;
            }
            // A new key takes the tunnel address over from another key of the node, so traffic may be in
            // progress.
            let handshake =
                existing.is_none() && key == key_in_use && find_tunnel_address_owner(peer, current).is_some();
            changes.push(Change::Set { key, endpoint, addresses, keepalive, handshake });
        }
    }
    // Removals come last, so that the address of a node always belongs to some key.
    changes.extend(current.keys().filter(|key| !wanted_keys.contains(key)).map(|key| Change::Remove(*key)));
    changes
}

/// Returns the key that a node uses now: its next key if that has had the later handshake, or else its
/// current key.
fn find_key_in_use(peer: &Peer, current: &KernelPeers) -> Key {
    // A key without a handshake has `None`, which is less than every time.
    let last_handshake = |key: Key| current.get(&key).and_then(|known| known.last_handshake);
    match peer.keys.next {
        Some(next) if last_handshake(next) > last_handshake(peer.keys.key) => next,
        _ => peer.keys.key,
    }
}

/// Returns the kernel's state of the key to which a node's tunnel address is assigned now.
fn find_tunnel_address_owner<'a>(peer: &Peer, current: &'a KernelPeers) -> Option<&'a KernelPeer> {
    current.values().find(|known| known.addresses.contains(&peer.tunnel_address))
}

/// Returns the UDP address for a key of a node. If the node is known to receive packets at its own address,
/// that is used. Otherwise, the node may be behind NAT, and the first of these that exists is used:
///
/// 1. the address that the kernel has learned from the node's packets, with this key or else with the key
///    that has the tunnel address. It must not be overwritten;
/// 2. the address of the node's NAT gateway;
/// 3. the node's own address.
fn choose_endpoint(peer: &Peer, key: Key, current: &KernelPeers) -> SocketAddrV4 {
    if peer.way.has_fixed_endpoint() {
        return peer.endpoint;
    }
    let has_session = |known: &&KernelPeer| known.last_handshake.is_some();
    let with_session = current
        .get(&key)
        .filter(has_session)
        .or_else(|| find_tunnel_address_owner(peer, current).filter(has_session));
    let learned = with_session.and_then(|known| known.endpoint);
    learned.or(peer.router_endpoint).unwrap_or(peer.endpoint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::wireguard::Keys;
    use wharf_replicated::peer_paths::PeerPath;

    fn key(number: u8) -> Key {
        Key([number; 32])
    }

    fn tunnel_address(node: u8) -> Ipv6Addr {
        Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, node.into())
    }

    /// Creates a peer whose current and next key consist of these numbers.
    fn peer(node: u8, current: u8, next: Option<u8>) -> Peer {
        let endpoint = SocketAddrV4::new([10, 0, 0, node].into(), 7482);
        Peer {
            tunnel_address: tunnel_address(node),
            endpoint,
            keys: Keys { key: key(current), next: next.map(key) },
            way: PeerPath::Plain,
            router_endpoint: None,
        }
    }

    /// Applies changes as the kernel does: an address that is assigned to one key is removed from all others.
    fn apply_changes(mut current: KernelPeers, changes: Vec<Change>) -> KernelPeers {
        for change in changes {
            match change {
                Change::Set { key, endpoint, addresses, keepalive, .. } => {
                    current
                        .values_mut()
                        .for_each(|peer| peer.addresses.retain(|address| !addresses.contains(address)));
                    let last_handshake = current.get(&key).and_then(|peer| peer.last_handshake);
                    current.insert(
                        key,
                        KernelPeer { endpoint: Some(endpoint), addresses, last_handshake, keepalive },
                    );
                }
                Change::Remove(key) => drop(current.remove(&key)),
            }
        }
        current
    }

    /// Returns the key that packets to a node are encrypted for.
    fn destination_key(current: &KernelPeers, node: u8) -> Option<Key> {
        current.iter().find(|(_, peer)| peer.addresses.contains(&tunnel_address(node))).map(|(key, _)| *key)
    }

    fn set_handshake(current: &mut KernelPeers, number: u8, seconds: u64) {
        current.get_mut(&key(number)).unwrap().last_handshake = Some(Duration::from_secs(seconds));
    }

    #[test]
    fn packets_are_encrypted_for_the_current_key_of_a_node() {
        let peers = [peer(1, 11, Some(12)), peer(2, 21, None)];
        let mut current = apply_changes(KernelPeers::new(), list_changes(&peers, &KernelPeers::new()));
        assert_eq!(
            (destination_key(&current, 1), destination_key(&current, 2)),
            (Some(key(11)), Some(key(21)))
        );
        assert!(list_changes(&peers, &current).is_empty());
        set_handshake(&mut current, 11, 100);
        assert!(list_changes(&peers, &current).is_empty());

        // The node uses the next key now, which the controllers haven't reported yet.
        set_handshake(&mut current, 12, 200);
        let mut current = apply_changes(current.clone(), list_changes(&peers, &current));
        assert_eq!(destination_key(&current, 1), Some(key(12)));
        assert!(current[&key(11)].addresses.contains(&derive_key_address(key(11))));
        assert!(list_changes(&peers, &current).is_empty());

        // The controllers have reported it now.
        let peers = [peer(1, 12, Some(13)), peer(2, 21, None)];
        current = apply_changes(current.clone(), list_changes(&peers, &current));
        assert_eq!(destination_key(&current, 1), Some(key(12)));
        assert_eq!(current.keys().copied().collect::<Vec<_>>(), [12, 13, 21].map(key));
        assert!(apply_changes(current.clone(), list_changes(&[], &current)).is_empty());
    }

    #[test]
    fn the_learned_address_of_a_node_behind_nat_stays() {
        let hidden = |current| [Peer { way: PeerPath::Inward, ..peer(1, current, None) }];
        let mut current = apply_changes(KernelPeers::new(), list_changes(&hidden(11), &KernelPeers::new()));
        assert_eq!(current[&key(11)].keepalive, KEEPALIVE_SECONDS);
        let router = Some("192.0.2.1:4000".parse().unwrap());
        current.get_mut(&key(11)).unwrap().endpoint = router;
        set_handshake(&mut current, 11, 100);
        assert!(list_changes(&hidden(11), &current).is_empty());
        // Its next key is at the same address.
        let current = apply_changes(current.clone(), list_changes(&hidden(12), &current));
        assert_eq!(current[&key(12)].endpoint, router);
    }

    #[test]
    fn an_unknown_key_of_a_known_node_gets_a_handshake_at_once() {
        let starts_handshake = |peers: &[Peer], current: &KernelPeers| {
            let needs_handshake = |change: &Change| matches!(change, Change::Set { handshake: true, .. });
            list_changes(peers, current).iter().any(needs_handshake)
        };
        let first = [peer(1, 11, None)];
        assert!(!starts_handshake(&first, &KernelPeers::new()));
        let current = apply_changes(KernelPeers::new(), list_changes(&first, &KernelPeers::new()));
        assert!(starts_handshake(&[peer(1, 12, None)], &current));
        assert!(!starts_handshake(&[peer(1, 11, Some(12))], &current));
    }
}
