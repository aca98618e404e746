//! Encrypts traffic between nodes with WireGuard. If the kernel has no WireGuard, an encryption process that
//! outlives the agent implements it (docs/adr/0013-networks-are-encrypted-by-wireguard.md).
//!
//! Each node has a WireGuard device that reaches the devices of the other nodes, and an address on it that
//! follows from the node's id. The tunnels of encrypted networks use these addresses instead of the nodes'
//! own. Apart from that, these tunnels are like the tunnels of unencrypted networks.
//!
//! This module has the keys, the addresses and the encryption process. The agent configures the kernel or
//! this process in `encryption.rs`.

mod batch;
mod endpoints;
pub mod process;
mod relay;
mod sessions;
mod tun;

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::str::FromStr;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use wharf_model::ids::NodeId;
use wharf_replicated::peer_paths::PeerPath;

use super::address::Cidr;
pub(super) use endpoints::KEEPALIVE_SECONDS;

/// UDP port for WireGuard.
pub(crate) const WIREGUARD_PORT: u16 = 7482;
/// Name of the WireGuard device.
pub(super) const WIREGUARD_DEVICE: &str = "wharf-wg";
/// Addresses of nodes on the device: a unique local range (RFC 4193), which consists of `fd` and "wharf" in
/// ASCII.
pub(super) const NODE_NETWORK: &str = "fd77:6861:7266::/48";
/// Bytes that WireGuard over IPv4 adds to a packet: 20 for IPv4, 8 for UDP and 32 for WireGuard itself.
pub(super) const OVERHEAD: u32 = 60;
/// Default lifetime of a node's key.
pub(super) const KEY_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Name of the encryption process's socket in its directory.
pub(super) const SOCKET: &str = "socket";

/// Returns a node's address on the device: `fd77:6861:7266:0::/64`, with the node's id as the lower 64 bits.
pub(super) fn derive_tunnel_address(node: NodeId) -> Ipv6Addr {
    let [a, b, c, d] = [48, 32, 16, 0].map(|bits| (node.0 >> bits) as u16);
    Ipv6Addr::new(0xfd77, 0x6861, 0x7266, 0, a, b, c, d)
}

/// Returns the range of all nodes' addresses on the device.
pub(super) fn node_addresses() -> Cidr {
    Cidr { address: derive_tunnel_address(NodeId(0)).into(), prefix_length: 64 }
}

/// Returns the range of all addresses of [`derive_key_address`].
pub(super) fn key_addresses() -> Cidr {
    Cidr { address: derive_key_address(Key([0; 32])).into(), prefix_length: 64 }
}

/// Returns the source address that a node with the kernel's WireGuard uses while it has this key:
/// `fd77:6861:7266:1::/64`, with the first 8 bytes of the key as the lower 64 bits.
///
/// Other nodes must accept two keys of a node at once, because they learn only with a delay that the node has
/// changed its key. The kernel accepts a source address from only one key, so each key needs an address of
/// its own.
pub(super) fn derive_key_address(key: Key) -> Ipv6Addr {
    let [a, b, c, d] = [0, 2, 4, 6].map(|index| u16::from_be_bytes([key.0[index], key.0[index + 1]]));
    Ipv6Addr::new(0xfd77, 0x6861, 0x7266, 1, a, b, c, d)
}

/// Public keys of a node. As text, they are separated by a space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Keys {
    /// Current key, which other nodes initiate handshakes with.
    pub key: Key,
    /// Next key. Other nodes accept it in advance, because the node starts to use it before they receive a
    /// report of that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Key>,
}

impl Keys {
    pub(super) fn all(self) -> impl Iterator<Item = Key> {
        std::iter::once(self.key).chain(self.next)
    }
}

impl From<Key> for Keys {
    fn from(key: Key) -> Self {
        Keys { key, next: None }
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let next = self.next.map(|next| format!(" {next}")).unwrap_or_default();
        write!(f, "{}{next}", self.key)
    }
}

impl FromStr for Keys {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // A newer version may send more than two keys.
        let mut keys = text.split(' ').map(str::parse);
        let key = keys.next().unwrap_or(Err("the key is missing"))?;
        Ok(Keys { key, next: keys.next().transpose()? })
    }
}

/// Public key of a node, formatted as by WireGuard's own tools.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Key(pub(super) [u8; 32]);

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&BASE64_STANDARD.encode(self.0))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<Key> for String {
    fn from(key: Key) -> Self {
        key.to_string()
    }
}

impl FromStr for Key {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = BASE64_STANDARD.decode(text).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Key).ok_or("a key must be 32 bytes in base64")
    }
}

impl TryFrom<String> for Key {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// Another node that this node exchanges encrypted packets with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Peer {
    /// The node's address on the device. Sent as `inside`.
    #[serde(rename = "inside")]
    pub(super) tunnel_address: Ipv6Addr,
    /// UDP address at which the node receives WireGuard packets. Sent as `outside`.
    #[serde(rename = "outside")]
    pub(super) endpoint: SocketAddrV4,
    /// Public keys of the node.
    #[serde(flatten)]
    pub(super) keys: Keys,
    /// Way in which this node reaches it.
    #[serde(default)]
    pub(super) way: PeerPath,
    /// UDP address of the NAT gateway in front of the node, if `endpoint` may be out of reach.
    #[serde(default)]
    pub(super) router_endpoint: Option<SocketAddrV4>,
}

impl Peer {
    pub(super) fn new(
        node: NodeId,
        address: Ipv4Addr,
        router: Option<Ipv4Addr>,
        way: PeerPath,
        keys: Keys,
    ) -> Self {
        let with_port = |address| SocketAddrV4::new(address, WIREGUARD_PORT);
        let tunnel_address = derive_tunnel_address(node);
        Peer {
            tunnel_address,
            endpoint: with_port(address),
            keys,
            way,
            router_endpoint: router.map(with_port),
        }
    }
}

/// All nodes that this node exchanges encrypted packets with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Peers {
    pub(super) nodes: Vec<Peer>,
    /// Set if the node is a relay or may need one. A relay forwards packets between nodes that cannot reach
    /// each other. Only the encryption process supports relays, not the kernel.
    pub(super) needs_process: bool,
}

/// Request to the encryption process, as one line of JSON. The process outlives upgrades of the agent. So the
/// names in the JSON text must not change, and new fields must be optional.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Exchange packets with exactly these nodes, and replace this node's key if it is older than
    /// `key_lifetime`. The response is the key. If the process was started with other addresses, it exits
    /// instead of responding. Sent as `Follow`.
    #[serde(rename = "Follow")]
    SetPeers {
        /// This node's address on the device. Sent as `inside`.
        #[serde(rename = "inside")]
        tunnel_address: Ipv6Addr,
        /// Address at which other nodes reach this node. Sent as `outside`.
        #[serde(rename = "outside")]
        node_address: Ipv4Addr,
        peers: Vec<Peer>,
        /// Sent as `lifetime`.
        #[serde(rename = "lifetime")]
        key_lifetime: Duration,
    },
    /// Respond with the key. An older process that does not support NAT cannot parse this request, and does
    /// not respond.
    ConfirmNatSupport,
    /// Exit. Sent as `End`.
    #[serde(rename = "End")]
    Stop,
}

/// Settings of the WireGuard device as a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WireguardDevice {
    /// This node's address on the device.
    pub(super) address: Ipv6Addr,
    /// Source address of its packets. If the kernel encrypts, it belongs to the node's current key; otherwise
    /// it is the same as `address`.
    pub(super) source: Ipv6Addr,
    pub(super) mtu: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_have_their_own_addresses_and_keys_are_written_in_base64() {
        assert_eq!(derive_tunnel_address(NodeId(0x1_0002)).to_string(), "fd77:6861:7266::1:2");
        let text = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
        assert_eq!(text.parse(), Ok(Key([1; 32])));
        assert_eq!(Key([1; 32]).to_string(), text);
        assert!("AQEB".parse::<Key>().is_err());
        for keys in [Keys::from(Key([1; 32])), Keys { key: Key([1; 32]), next: Some(Key([2; 32])) }] {
            assert_eq!(keys.to_string().parse(), Ok(keys));
        }
        assert_eq!(derive_key_address(Key([1; 32])).to_string(), "fd77:6861:7266:1:101:101:101:101");
    }
}
