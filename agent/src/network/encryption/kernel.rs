//! Configures the kernel's WireGuard through netlink, and rotates this node's key.
//!
//! The device holds only the *current* private key, and keeps working while no agent runs. So that other
//! nodes accept a new key at once, they learn it in advance: whenever a key comes into use, the *next* key is
//! generated, stored in a file, and reported to the controllers. The age of that file is therefore also the
//! time for which the current key has been in use.
//!
//! To the kernel, each public key is a peer of its own, so another node usually is two peers (`peers.rs`).

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use boringtun::x25519::{PublicKey, StaticSecret};
use futures::StreamExt;
use genetlink::GenetlinkHandle;
use netlink_packet_generic::GenlMessage;
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute, WireguardCmd,
    WireguardMessage, WireguardPeer, WireguardPeerAttribute, WireguardPeerFlags,
};
use ring::rand::{SecureRandom, SystemRandom};
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use wharf_files::{Durability, if_exists, write_atomically};

use super::failed;
use super::peers::{Change, KernelPeer, KernelPeers, list_changes};
use crate::network::NetworkError;
use crate::network::wireguard::{Key, Keys, Peer, WIREGUARD_DEVICE, WIREGUARD_PORT};

/// File with the next private key.
const NEXT_KEY_FILE: &str = "next";
/// Maximum number of peers in one message. A message can contain 64 KiB of peers.
const PEERS_PER_MESSAGE: usize = 200;

/// This node's keys, and the device that uses the current one.
pub(super) struct KernelDevice<'a> {
    handle: GenetlinkHandle,
    /// Directory of the file with the next key.
    directory: &'a Path,
}

/// Configuration that the kernel reports for the device.
struct DeviceState {
    /// Public key; `None` for a new device.
    key: Option<Key>,
    port: u16,
    peers: KernelPeers,
}

/// This node's public keys after the peers were set.
pub(super) struct AppliedKeys {
    pub(super) keys: Keys,
    /// Key that has just been replaced, if there was a rotation.
    pub(super) previous_key: Option<Key>,
}

/// The next key, as it is stored in its file.
struct NextKey {
    secret: StaticSecret,
    /// Time since the file was written.
    age: Duration,
}

impl<'a> KernelDevice<'a> {
    /// Opens a connection to the kernel for the network namespace that the calling thread is in. `directory`
    /// holds the next key.
    pub(super) fn open(directory: &'a Path) -> io::Result<Self> {
        let (connection, handle, _) = genetlink::new_connection()?;
        // The connection ends when the handle is dropped.
        drop(tokio::spawn(connection));
        Ok(KernelDevice { handle, directory })
    }

    /// Sets the device's peers, and replaces this node's key after its `lifetime`. Without a lifetime, an
    /// existing key is kept.
    ///
    /// # Errors
    /// If the kernel refuses an operation, or the directory cannot be written.
    pub(super) async fn set_peers(
        &mut self,
        peers: &[Peer],
        lifetime: Option<Duration>,
    ) -> Result<AppliedKeys, NetworkError> {
        let device = self.read_device().await?;
        // A device without a key is new, and gets its port together with its first key.
        if device.key.is_some() && device.port != WIREGUARD_PORT {
            tracing::warn!(
                port = device.port,
                "another program has changed the port of {WIREGUARD_DEVICE}: repairing it"
            );
            let name = WireguardAttribute::IfName(WIREGUARD_DEVICE.to_owned());
            self.update_device(vec![name, WireguardAttribute::ListenPort(WIREGUARD_PORT)]).await?;
        }

        let keys = self.rotate_key_if_due(&device, lifetime).await?;

        let changes = list_changes(peers, &device.peers);
        for chunk in changes.chunks(PEERS_PER_MESSAGE) {
            self.update_peers(chunk.iter().map(build_peer_message).collect()).await?;
        }
        let handshake_keys: Vec<Key> = changes.iter().filter_map(find_handshake_key).collect();
        self.initiate_handshakes(&handshake_keys).await?;

        let previous_key = device.key.filter(|old_key| *old_key != keys.key);
        Ok(AppliedKeys { keys, previous_key })
    }

    /// Ensures that the device has a current key and that a next key is stored, and returns both public keys.
    /// The device gets a new key if it has none, or if its key has reached the `lifetime`.
    async fn rotate_key_if_due(
        &mut self,
        device: &DeviceState,
        lifetime: Option<Duration>,
    ) -> Result<Keys, NetworkError> {
        let stored = self.read_next_key(device.key).map_err(failed)?;
        if let Some(key) = device.key {
            let Some(next) = &stored else {
                // An earlier agent ended after it had replaced the key, and before it generated the next one.
                return self.pair_with_new_next_key(key);
            };
            let is_due = lifetime.is_some_and(|lifetime| next.age >= lifetime);
            if !is_due {
                return Ok(Keys { key, next: Some(derive_public_key(&next.secret)) });
            }
        }
        // Other nodes may already know the stored next key, so it is preferred to a newly generated one.
        let secret = match stored {
            Some(next) => next.secret,
            None => generate_secret().map_err(failed)?,
        };
        self.replace_key(&secret, &device.peers).await?;
        self.pair_with_new_next_key(derive_public_key(&secret))
    }

    /// Generates and stores a next key, and returns its public key together with the current `key`.
    fn pair_with_new_next_key(&self, key: Key) -> Result<Keys, NetworkError> {
        let next_secret = self.create_next_key().map_err(failed)?;
        Ok(Keys { key, next: Some(derive_public_key(&next_secret)) })
    }

    /// Replaces the device's key, and initiates handshakes with its `peers` at once.
    ///
    /// After the change, the kernel uses existing sessions only to receive, so packets to other nodes wait
    /// for a new handshake. The handshakes also show the other nodes which key is in use.
    async fn replace_key(&mut self, secret: &StaticSecret, peers: &KernelPeers) -> Result<(), NetworkError> {
        self.update_device(vec![
            WireguardAttribute::IfName(WIREGUARD_DEVICE.to_owned()),
            WireguardAttribute::PrivateKey(secret.to_bytes()),
            WireguardAttribute::ListenPort(WIREGUARD_PORT),
        ])
        .await?;
        // Without any session, no traffic waits, and the first packet to a node initiates the handshake.
        if peers.values().all(|peer| peer.last_handshake.is_none()) {
            return Ok(());
        }
        // `peers` also contains the next keys of other nodes. A node may have started to use its next key
        // just now, so handshakes are initiated with both of its keys.
        let keys: Vec<Key> = peers.keys().copied().collect();
        self.initiate_handshakes(&keys).await
    }

    /// Initiates handshakes with these keys. Netlink has no command for that, but the kernel initiates one
    /// when a persistent keepalive is set. So this function sets a keepalive of 1 s, and removes it again (0
    /// s).
    ///
    /// That also removes the keepalives that nodes behind NAT need. The next call of `set_peers` restores
    /// them, because `list_changes` finds them missing. `Router::reconcile_encryption` causes such calls
    /// periodically.
    async fn initiate_handshakes(&mut self, keys: &[Key]) -> Result<(), NetworkError> {
        for seconds in [1, 0] {
            for chunk in keys.chunks(PEERS_PER_MESSAGE) {
                let with_keepalive = |key: &Key| {
                    WireguardPeer(vec![
                        WireguardPeerAttribute::PublicKey(key.0),
                        WireguardPeerAttribute::Flags(WireguardPeerFlags::UpdateOnly),
                        WireguardPeerAttribute::PersistentKeepalive(seconds),
                    ])
                };
                self.update_peers(chunk.iter().map(with_keepalive).collect()).await?;
            }
        }
        Ok(())
    }

    async fn update_peers(&mut self, peers: Vec<WireguardPeer>) -> Result<(), NetworkError> {
        let name = WireguardAttribute::IfName(WIREGUARD_DEVICE.to_owned());
        self.update_device(vec![name, WireguardAttribute::Peers(peers)]).await
    }

    async fn update_device(&mut self, attributes: Vec<WireguardAttribute>) -> Result<(), NetworkError> {
        let message = WireguardMessage { cmd: WireguardCmd::SetDevice, attributes };
        self.send(message, NLM_F_REQUEST | NLM_F_ACK).await.map(drop)
    }

    async fn read_device(&mut self) -> Result<DeviceState, NetworkError> {
        let attributes = vec![WireguardAttribute::IfName(WIREGUARD_DEVICE.to_owned())];
        let message = WireguardMessage { cmd: WireguardCmd::GetDevice, attributes };
        let mut key = None;
        let mut port = 0;
        let mut all_peers = KernelPeers::new();
        for attribute in self.send(message, NLM_F_REQUEST | NLM_F_DUMP).await? {
            match attribute {
                WireguardAttribute::PublicKey(public) => key = Some(Key(public)),
                WireguardAttribute::ListenPort(number) => port = number,
                WireguardAttribute::Peers(peers) => {
                    for (peer_key, peer) in peers.into_iter().filter_map(read_peer) {
                        // A peer that doesn't fit into one message continues in the next one, with further
                        // addresses.
                        let addresses = peer.addresses.clone();
                        all_peers.entry(peer_key).or_insert(peer).addresses.extend(addresses);
                    }
                }
                _ => {}
            }
        }
        Ok(DeviceState { key, port, peers: all_peers })
    }

    /// Sends a message to the kernel, and returns the attributes of all responses.
    async fn send(
        &mut self,
        message: WireguardMessage,
        flags: u16,
    ) -> Result<Vec<WireguardAttribute>, NetworkError> {
        let mut message = NetlinkMessage::from(GenlMessage::from_payload(message));
        message.header.flags = flags;
        let mut responses = std::pin::pin!(self.handle.request(message).await.map_err(failed)?);
        let mut attributes = Vec::new();
        while let Some(response) = responses.next().await {
            match response.map_err(failed)?.payload {
                NetlinkPayload::InnerMessage(message) => attributes.extend(message.payload.attributes),
                NetlinkPayload::Error(error) if error.code.is_some() => return Err(failed(error.to_io())),
                _ => {}
            }
        }
        Ok(attributes)
    }

    /// Reads the next key. Returns `None` if the file is missing or damaged, or if it still has the key that
    /// is already `in_use`.
    fn read_next_key(&self, in_use: Option<Key>) -> io::Result<Option<NextKey>> {
        let file = self.directory.join(NEXT_KEY_FILE);
        let Some(bytes) = if_exists(fs::read(&file))? else { return Ok(None) };
        let secret = <[u8; 32]>::try_from(bytes).ok().map(StaticSecret::from);
        let secret = secret.filter(|secret| Some(derive_public_key(secret)) != in_use);
        // If the clock was set back, the key counts as new.
        let age = fs::metadata(&file)?.modified()?.elapsed().unwrap_or_default();
        Ok(secret.map(|secret| NextKey { secret, age }))
    }

    fn create_next_key(&self) -> io::Result<StaticSecret> {
        let secret = generate_secret()?;
        // The file needs no fsync, because it is in the run directory, which does not survive a restart of
        // the machine.
        write_atomically(&self.directory.join(NEXT_KEY_FILE), &secret.to_bytes(), 0o600, Durability::None)?;
        Ok(secret)
    }
}

fn generate_secret() -> io::Result<StaticSecret> {
    let mut bytes = [0; 32];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| io::Error::other("the system's random number generator failed"))?;
    Ok(StaticSecret::from(bytes))
}

fn derive_public_key(secret: &StaticSecret) -> Key {
    Key(PublicKey::from(secret).to_bytes())
}

/// Returns the key of a change if a handshake with it must be initiated.
fn find_handshake_key(change: &Change) -> Option<Key> {
    match change {
        Change::Set { key, handshake: true, .. } => Some(*key),
        _ => None,
    }
}

/// Converts a change into a message for the kernel.
fn build_peer_message(change: &Change) -> WireguardPeer {
    use WireguardPeerAttribute as Attribute;
    WireguardPeer(match change {
        Change::Remove(key) => {
            vec![Attribute::PublicKey(key.0), Attribute::Flags(WireguardPeerFlags::RemoveMe)]
        }
        Change::Set { key, endpoint, addresses, keepalive, .. } => {
            let allowed = addresses.iter().map(|address| {
                WireguardAllowedIp(vec![
                    WireguardAllowedIpAttr::Family(WireguardAddressFamily::Ipv6),
                    WireguardAllowedIpAttr::IpAddr(IpAddr::V6(*address)),
                    WireguardAllowedIpAttr::Cidr(128),
                ])
            });
            vec![
                Attribute::PublicKey(key.0),
                Attribute::Flags(WireguardPeerFlags::ReplaceAllowedIps),
                Attribute::Endpoint(SocketAddr::V4(*endpoint)),
                Attribute::AllowedIps(allowed.collect()),
                Attribute::PersistentKeepalive(*keepalive),
            ]
        }
    })
}

/// Converts a peer from the kernel's message. Returns `None` if the message has no key.
fn read_peer(peer: WireguardPeer) -> Option<(Key, KernelPeer)> {
    let mut key = None;
    let mut state = KernelPeer { endpoint: None, addresses: [].into(), last_handshake: None, keepalive: 0 };
    for attribute in peer.0 {
        match attribute {
            WireguardPeerAttribute::PublicKey(public) => key = Some(Key(public)),
            WireguardPeerAttribute::Endpoint(SocketAddr::V4(endpoint)) => state.endpoint = Some(endpoint),
            WireguardPeerAttribute::PersistentKeepalive(seconds) => state.keepalive = seconds,
            WireguardPeerAttribute::LastHandshake(time) => {
                let seconds = u64::try_from(time.seconds).unwrap_or_default();
                let time = Duration::new(seconds, u32::try_from(time.nano_seconds).unwrap_or_default());
                // The kernel reports the time 0 if there was no handshake.
                state.last_handshake = Some(time).filter(|time| !time.is_zero());
            }
            WireguardPeerAttribute::AllowedIps(allowed) => {
                let attributes = allowed.into_iter().flat_map(|ip| ip.0);
                state.addresses = attributes
                    .filter_map(|attribute| match attribute {
                        WireguardAllowedIpAttr::IpAddr(IpAddr::V6(address)) => Some(address),
                        _ => None,
                    })
                    .collect();
            }
            _ => {}
        }
    }
    Some((key?, state))
}
