//! Sets up the WireGuard device that encrypts traffic to other nodes. The router calls
//! `Encryption::set_peers` when the peers change, and for periodic checks.
//!
//! The device has one of two implementations:
//!
//! * the kernel's WireGuard (`kernel`), which is preferred;
//! * the *encryption process* (`process_client`), a WireGuard in user space that outlives the agent. It is
//!   used if the kernel has no WireGuard, or if this node is or needs a relay (a node that forwards packets
//!   between two others), which only the process can do. Once it runs, it stays in use.
//!
//! With the kernel's WireGuard, a node has a current key and a next key. The controllers distribute both, so
//! other nodes accept the next key as soon as it comes into use.

mod kernel;
mod peers;
mod process_client;

use std::error::Error;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::host::subprocess::send_request;
use crate::network::NetworkError;
use crate::network::mtu::calculate_wireguard_mtu;
use crate::network::netlink::{KernelWireguard, Netlink};
use crate::network::wireguard::{
    Key, Keys, Peers, Request, SOCKET, WIREGUARD_DEVICE, WireguardDevice, derive_key_address,
};
use kernel::{AppliedKeys, KernelDevice};
use process_client::ProcessClient;

/// Time for which the agent must have been connected to the controllers before other nodes are sure to know
/// this node's next key.
const PROPAGATION_TIME: Duration = Duration::from_secs(60);

/// Options for encryption.
#[derive(Debug)]
pub(super) struct EncryptionOptions {
    /// Program `wharf-agent`, which also runs as the encryption process. By default it is the program of this
    /// process.
    pub(super) program: Option<PathBuf>,
    /// Directory for keys, which is accessible to this user only.
    pub(super) directory: PathBuf,
    /// This node's address on the WireGuard device.
    pub(super) tunnel_address: Ipv6Addr,
    /// Age at which a new key replaces this node's key.
    pub(super) key_lifetime: Duration,
}

/// Encrypts traffic to other nodes.
#[derive(Debug)]
pub(super) struct Encryption {
    options: EncryptionOptions,
    /// Peers that were configured last by this agent process.
    configured_peers: Mutex<Option<Peers>>,
    /// Settings that this agent process has given the device.
    device: parking_lot::Mutex<Option<WireguardDevice>>,
    keys: watch::Sender<Option<Keys>>,
    /// Time since which the agent is connected to the controllers, or `None` if it isn't.
    connected_since: parking_lot::Mutex<Option<Instant>>,
}

/// State of the WireGuard device after its peers were set.
struct AppliedPeers {
    keys: Keys,
    /// Source address of this node's packets on the device. The encryption process uses the tunnel address.
    /// The kernel needs a separate source address for each key ([`derive_key_address`]).
    source: Ipv6Addr,
    /// Set if the device did not exist before.
    is_created: bool,
    /// Key that has just been replaced.
    previous_key: Option<Key>,
}

impl Encryption {
    pub(super) fn new(options: EncryptionOptions) -> Self {
        let (configured_peers, device, keys, connected_since) = Default::default();
        Encryption { options, configured_peers, device, keys, connected_since }
    }

    /// Returns the settings of the device, if it was set up.
    pub(super) fn device(&self) -> Option<WireguardDevice> {
        *self.device.lock()
    }

    /// Returns this node's public keys. There are none until a peer needs encryption.
    pub(super) fn keys(&self) -> watch::Receiver<Option<Keys>> {
        self.keys.subscribe()
    }

    /// Records whether the agent is connected to a controller.
    pub(super) fn set_connected(&self, is_connected: bool) {
        let mut connected_since = self.connected_since.lock();
        *connected_since = is_connected.then(|| connected_since.unwrap_or_else(Instant::now));
    }

    /// Sets the WireGuard device's peers, creating it if needed. Returns whether it was created. Packets of
    /// other nodes arrive at `node_address`, through a link with `underlay_mtu`.
    ///
    /// # Errors
    /// If neither the kernel nor a process can encrypt.
    pub(super) async fn set_peers(
        &self,
        netlink: &Netlink,
        peers: Peers,
        node_address: Ipv4Addr,
        underlay_mtu: u32,
    ) -> Result<bool, NetworkError> {
        let mut configured_peers = self.configured_peers.lock().await;
        if configured_peers.as_ref() == Some(&peers) {
            return Ok(false);
        }
        let EncryptionOptions { tunnel_address, key_lifetime, .. } = self.options;
        let request =
            Request::SetPeers { tunnel_address, node_address, peers: peers.nodes.clone(), key_lifetime };
        let client = ProcessClient(&self.options);
        // A running process stays in use, because a new one would have another key. The exception is one
        // without support for NAT that has outlived an upgrade, which is replaced if NAT or a relay is
        // involved.
        let needs_nat_support = peers.needs_process || peers.nodes.iter().any(|peer| peer.way.passes_nat());
        let may_use_running_process =
            !needs_nat_support || client.send_if_running(&Request::ConfirmNatSupport).await.is_some();
        let applied = if may_use_running_process && let Some(key) = client.send_if_running(&request).await {
            AppliedPeers {
                keys: Keys::from(key),
                source: tunnel_address,
                is_created: false,
                previous_key: None,
            }
        } else {
            self.apply_without_running_process(netlink, &peers, node_address, &request).await?
        };
        let AppliedPeers { keys, source, is_created, previous_key } = applied;
        let device =
            WireguardDevice { address: tunnel_address, source, mtu: calculate_wireguard_mtu(underlay_mtu) };
        // Unchanged settings are not written again. The kernel would send a notification even so, and each
        // notification makes the router compare all networks with the kernel.
        if is_created || self.device() != Some(device) {
            netlink.configure_wireguard(WIREGUARD_DEVICE, device).await?;
            *self.device.lock() = Some(device);
        }
        // After a key rotation, the device's route has the address of the new key as its source. So the
        // address of the previous key is unused, and is removed.
        if let Some(key) = previous_key {
            netlink
                .remove_address(netlink.link_index(WIREGUARD_DEVICE).await?, derive_key_address(key).into())
                .await?;
        }
        self.keys.send_if_modified(|current| current.replace(keys) != Some(keys));
        *configured_peers = Some(peers);
        Ok(is_created)
    }

    /// Gives the peers to the kernel's WireGuard if possible. Otherwise, starts the encryption process and
    /// sends it `request`.
    async fn apply_without_running_process(
        &self,
        netlink: &Netlink,
        peers: &Peers,
        node_address: Ipv4Addr,
        request: &Request,
    ) -> Result<AppliedPeers, NetworkError> {
        // The router normally notices and logs a deleted device, but the periodic check of the keys may come
        // first. The device is created again below.
        if self.device().is_some() && netlink.find_link(WIREGUARD_DEVICE).await?.is_none() {
            tracing::warn!("the WireGuard device is missing: repairing it");
        }
        create_directory(&self.options.directory).map_err(failed)?;
        let kernel_device = if peers.needs_process {
            // The process creates a device of the same name, so an existing one is deleted.
            netlink.delete_link(WIREGUARD_DEVICE).await?;
            KernelWireguard::Unavailable
        } else {
            netlink.create_wireguard(WIREGUARD_DEVICE).await?
        };
        if kernel_device == KernelWireguard::Unavailable {
            let key = ProcessClient(&self.options).start_and_send(node_address, request).await?;
            return Ok(AppliedPeers {
                keys: Keys::from(key),
                source: self.options.tunnel_address,
                is_created: true,
                previous_key: None,
            });
        }
        let mut kernel = KernelDevice::open(&self.options.directory).map_err(failed)?;
        let AppliedKeys { keys, previous_key } = kernel.set_peers(&peers.nodes, self.max_key_age()).await?;
        Ok(AppliedPeers {
            keys,
            source: derive_key_address(keys.key),
            is_created: kernel_device == KernelWireguard::Created,
            previous_key,
        })
    }

    /// Returns the age at which the next key replaces the current one. Returns `None`, which postpones the
    /// rotation, while other nodes may not know the next key yet: until the agent has been connected for
    /// [`PROPAGATION_TIME`], or for the lifetime of a key if that is shorter.
    fn max_key_age(&self) -> Option<Duration> {
        let key_lifetime = self.options.key_lifetime;
        let connected_since = (*self.connected_since.lock())?;
        (connected_since.elapsed() >= PROPAGATION_TIME.min(key_lifetime)).then_some(key_lifetime)
    }

    /// Makes the next call of [`Encryption::set_peers`] check whether the device still exists and whether a
    /// key must be replaced.
    pub(super) async fn schedule_check(&self) {
        *self.configured_peers.lock().await = None;
    }

    /// Deletes the WireGuard device and the keys, if they exist.
    ///
    /// # Errors
    /// If the kernel refuses an operation.
    pub(super) async fn stop(&self, netlink: &Netlink) -> Result<(), NetworkError> {
        let mut configured_peers = self.configured_peers.lock().await;
        *self.device.lock() = None;
        stop(netlink, &self.options.directory).await?;
        *configured_peers = None;
        self.keys.send_if_modified(|current| current.take().is_some());
        Ok(())
    }
}

/// Creates the directory unless it exists.
fn create_directory(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

fn failed(error: impl Into<Box<dyn Error + Send + Sync>>) -> NetworkError {
    let effect = "cannot encrypt traffic to other nodes, so their containers are out of reach";
    NetworkError::Other(format!("{effect}: {}", error.into()))
}

/// Stops the encryption process, and deletes the WireGuard device and the directory of its keys, if they
/// exist.
///
/// # Errors
/// If the kernel refuses an operation.
pub(super) async fn stop(netlink: &Netlink, directory: &Path) -> Result<(), NetworkError> {
    if directory.exists() {
        // The process exits without a response.
        let _ = send_request::<Key>(&directory.join(SOCKET), &Request::Stop).await;
        netlink.delete_link(WIREGUARD_DEVICE).await?;
        let _ = fs::remove_dir_all(directory);
    }
    Ok(())
}
