//! Tracks the address at which other nodes reach this node, and updates the tunnels and the node's
//! description when it changes.
//!
//! Three addresses are involved. They are the same unless the node is behind NAT:
//!
//! * the *node's address*, to which other nodes send their packets;
//! * the *local* address of the machine, at which these packets arrive;
//! * the *translated* address, from which the controllers see the node's connections come.
//!
//! Without `--advertise`, the node's address is the source address of its connections to the controllers, and
//! is detected again when the machine loses it. An address from `--advertise` is never replaced, because it
//! may belong to a VPN that the cluster's packets must not leave: the node reports the loss of the address
//! instead.
//!
//! The controllers use the translated address to tell which nodes share a *site*, that is a local network.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use wharf_files::{Durability, write_atomically};
use wharf_identity::Dialer;
use wharf_proto::v1::NodeDescription;

use crate::host::local_address::{find_address, find_inner_address, is_in_vpn, is_local};
use crate::network::router::Router;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// File in the data directory with the last address from `--advertise` that the machine itself had.
const ADVERTISED_FILE: &str = "advertised-address";
/// File in the data directory with the node's address and its last translated address, such as
/// `10.0.0.5 203.0.113.7`. A new agent process learns the translated address only in its first session, so
/// without the file, the node would seem to be in another site until then.
const TRANSLATION_FILE: &str = "translated-address";

/// Address at which other nodes reach this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeAddress {
    address: IpAddr,
    /// How `address` was determined.
    origin: Origin,
    /// Path of `ADVERTISED_FILE`.
    advertised_file: PathBuf,
    /// Local address at which the packets of other nodes arrive; `None` while there is none.
    local: Option<IpAddr>,
    /// Source address of the connections to the controllers after NAT; `None` if they are not translated.
    translated: Option<IpAddr>,
    /// Addresses that the node had before.
    former: BTreeSet<IpAddr>,
    /// The address and whether it is in a VPN, as found when the machine last got it.
    vpn: Option<(IpAddr, bool)>,
}

/// How the node's address was determined, which decides what happens if the machine does not have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// Source address of connections to the controllers.
    Detected,
    /// Detected again after the first address was lost. The new address may be a temporary substitute while a
    /// VPN is down, so every check repeats the detection.
    Replaced,
    /// From `--advertise`, and an interface of the machine has or had this address.
    Own,
    /// From `--advertise`, and no interface of the machine ever had this address. The agent assumes that a
    /// NAT gateway forwards it.
    Forwarded,
}

impl NodeAddress {
    /// Returns the advertised address, or else the source address of connections to the controllers. Returns
    /// `None` if there is neither.
    pub(crate) fn find(advertised: Option<IpAddr>, controllers: &[String], data_dir: &Path) -> Option<Self> {
        let address = advertised.or_else(|| find_address(controllers))?;
        let advertised_file = data_dir.join(ADVERTISED_FILE);
        let origin = if advertised.is_none() {
            Origin::Detected
        } else if fs::read_to_string(&advertised_file).is_ok_and(|stored| stored == address.to_string()) {
            Origin::Own
        } else {
            // `check` changes this to `Own` as soon as the machine has the address.
            Origin::Forwarded
        };
        // A stored translation is valid only for the address that it was stored with.
        let stored = fs::read_to_string(data_dir.join(TRANSLATION_FILE)).unwrap_or_default();
        let translated =
            stored.strip_prefix(&format!("{address} ")).and_then(|translated| translated.parse().ok());
        let unchecked = NodeAddress {
            address,
            origin,
            advertised_file,
            local: None,
            translated,
            former: BTreeSet::new(),
            vpn: None,
        };
        Some(unchecked.check(controllers))
    }

    /// Compares the address with the machine's current addresses, and returns the updated state. This may
    /// block on a DNS lookup.
    fn check(mut self, controllers: &[String]) -> Self {
        let was_present = self.local == Some(self.address);
        let is_present = is_local(self.address);
        self.local = match self.origin {
            Origin::Detected | Origin::Own | Origin::Forwarded if is_present => Some(self.address),
            Origin::Detected | Origin::Replaced => self.detect_again(controllers),
            // The advertised address is lost, and is never replaced.
            Origin::Own => None,
            // The NAT gateway is assumed to forward to the address from which the machine connects to the
            // outside.
            Origin::Forwarded => find_inner_address(self.address),
        };
        // Listing the interfaces is costly on a node with many containers, so it needs a reason.
        if self.local == Some(self.address)
            && (!was_present || self.vpn.is_none_or(|(known, _)| known != self.address))
        {
            self.vpn = is_in_vpn(self.address).map(|found| (self.address, found));
        }
        if is_present && self.origin == Origin::Forwarded {
            // The file lets a later agent process tell a lost address from a forwarded one.
            self.origin = Origin::Own;
            let text = self.address.to_string();
            if let Err(error) =
                write_atomically(&self.advertised_file, text.as_bytes(), 0o600, Durability::Full)
            {
                tracing::warn!(%error, file = %self.advertised_file.display(), "cannot store the node's address");
            }
        }
        self
    }

    /// Changes the node's address to the source address of connections to a controller, and returns it. The
    /// current address stays if any controller is reached from it. Returns `None` if no controller has a
    /// route with the IP version of the current address.
    fn detect_again(&mut self, controllers: &[String]) -> Option<IpAddr> {
        // `find_address` returns only the first result for a list, so it is called for each controller alone.
        let sources = controllers.chunks(1).filter_map(find_address);
        let sources: Vec<IpAddr> =
            sources.filter(|source| source.is_ipv4() == self.address.is_ipv4()).collect();
        if !sources.contains(&self.address) {
            let new_address = *sources.first()?;
            self.former.insert(self.address);
            self.address = new_address;
        }
        self.origin = Origin::Replaced;
        Some(self.address)
    }

    pub(crate) fn address(&self) -> IpAddr {
        self.address
    }

    /// Returns the local address for tunnels. While an advertised address is lost, the tunnels keep that
    /// address and wait for its return.
    pub(crate) fn tunnel_address(&self) -> Option<IpAddr> {
        if self.is_lost() { Some(self.address) } else { self.local }
    }

    /// Returns whether the machine had the address from `--advertise`, and no longer has it.
    fn is_lost(&self) -> bool {
        self.origin == Origin::Own && self.local.is_none()
    }

    /// Writes the node's address, whether it is lost or in a VPN, and the translated address into the node's
    /// description. Returns whether the description has changed.
    pub(crate) fn describe(&self, description: &mut NodeDescription) -> bool {
        let address = self.address.to_string();
        let is_lost = self.is_lost();
        let translated = self.translated.map(|address| address.to_string()).unwrap_or_default();
        let is_in_vpn = self.vpn == Some((self.address, true));
        let has_way_changed =
            description.translated_address != translated || description.is_in_vpn != is_in_vpn;
        description.translated_address = translated;
        description.is_in_vpn = is_in_vpn;
        if description.address == address && description.address_lost == is_lost {
            return has_way_changed;
        }
        if is_lost {
            tracing::error!(
                address,
                "this machine no longer has the address of --advertise: restore or change it"
            );
        } else {
            tracing::info!(address, "other nodes reach this node at this address now");
        }
        description.address = address;
        description.address_lost = is_lost;
        true
    }

    /// Keeps the tunnels and the description up to date, for as long as the agent runs. Each new session sets
    /// `seen` to the source address that its controller sees.
    pub(crate) async fn follow(
        mut self,
        dialer: Dialer,
        router: Option<Arc<Router>>,
        mut seen: watch::Receiver<Option<IpAddr>>,
        description: watch::Sender<NodeDescription>,
    ) {
        loop {
            sleep(CHECK_INTERVAL).await;

            let is_new_session = seen.has_changed().unwrap_or(false);
            let controllers = dialer.addresses();
            let last_seen = *seen.borrow_and_update();
            let check = move || {
                let mut checked = self.check(&controllers);
                if is_new_session && let Some(seen) = last_seen {
                    checked.detect_translation(seen, &controllers);
                }
                checked
            };
            let Ok(checked) = tokio::task::spawn_blocking(check).await else { return };
            self = checked;
            if let (Some(router), Some(IpAddr::V4(local))) = (&router, self.local) {
                router.set_node_address(local).await;
            }
            description.send_if_modified(|description| self.describe(description));
        }
    }

    /// Updates and stores the translated address, given that a controller has seen a connection come from
    /// `seen`.
    fn detect_translation(&mut self, seen: IpAddr, controllers: &[String]) {
        // A session may have started before the node's address changed, so a former address does not indicate
        // NAT.
        let is_own_address = seen == self.address || self.former.contains(&seen) || is_local(seen);
        // A translation is irrelevant if the node advertises an address from which it does not connect, such
        // as its address in a VPN.
        let is_translated = !is_own_address && find_address(controllers) == Some(self.address);
        let translated = is_translated.then_some(seen);
        if self.translated == translated {
            return;
        }
        self.translated = translated;
        tracing::info!(router = ?translated, "the NAT between this node and the controllers has changed");
        let file = self.advertised_file.with_file_name(TRANSLATION_FILE);
        let text = translated.map(|translated| format!("{} {translated}", self.address)).unwrap_or_default();
        if let Err(error) = write_atomically(&file, text.as_bytes(), 0o600, Durability::Full) {
            tracing::warn!(%error, file = %file.display(), "cannot store the address of the node's router");
        }
    }
}
