//! Keeps the cluster's floating address on exactly one node. The floating address is a virtual IP in the
//! nodes' local network that fails over between nodes, as with VRRP.
//!
//! The leader only names the candidates and gives each a rank. The node keeps that as its `Candidacy`. The
//! candidates elect the holder among themselves by ARP (`claim`), so failover also works when the lost
//! machine has the only controller.
//!
//! The holder adds the address with a short lifetime and keeps renewing it, like a lease. So the kernel
//! removes the address if the agent hangs or dies.

mod arp;
mod claim;

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::sleep;
use wharf_files::{Durability, write_atomically};
use wharf_proto::v1;

use super::address::Subnet;
use super::format_mac_address;
use super::netlink::Netlink;
use crate::host::cloud::{DMI_DIRECTORY, find_routed_cloud};
use arp::ArpSocket;
use claim::{Action, Claim, TICK, TickInput};

/// File in the run directory with the address and the rank, so that a restarted agent needs no controller.
const FILE: &str = "floating-address";
/// Seconds for which the address stays after its last renewal.
const LEASE_SECONDS: u32 = 2;
/// Seconds for which the address stays after the agent was asked to stop.
const RESTART_SECONDS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);
const CLOUD_ADVICE: &str = "use the provider's load balancer or floating IP instead";

/// This node's role in holding the floating address.
#[derive(Debug)]
pub struct FloatingAddress {
    file: PathBuf,
    /// `None` while this node is not a candidate.
    candidacy: Mutex<Option<Candidacy>>,
    /// Wakes `run` when the leader has assigned a candidacy.
    candidacy_changed: Notify,
    /// True while the agent has a session with the leader.
    is_connected: AtomicBool,
    /// True while this node has the address.
    is_held: watch::Sender<bool>,
}

/// Candidacy of this node for the address.
#[derive(Debug)]
struct Candidacy {
    address: Ipv4Addr,
    /// Position among the candidates. The node with the lowest rank takes a free address first.
    rank: u32,
    /// Set if the leader wants this node to take the address at the next tick, even from another holder.
    takes_over: bool,
    /// `None` until the link was found, and after an error.
    link: Option<Link>,
    /// Last message about the address, so that it is logged once.
    status: String,
}

/// Link in whose subnet the address is.
#[derive(Debug)]
struct Link {
    netlink: Netlink,
    index: u32,
    socket: ArpSocket,
    /// State machine that decides whether this node listens, probes or holds the address.
    claim: Claim,
}

impl FloatingAddress {
    /// Continues with the candidacy that the previous agent process has stored in this run directory.
    #[must_use]
    pub fn load(run_dir: &Path) -> Self {
        let file = run_dir.join(FILE);
        let parse = |text: String| {
            let (address, rank) = text.split_once(' ')?;
            Some(Candidacy::new(address.parse().ok()?, rank.parse().ok()?))
        };
        FloatingAddress {
            candidacy: Mutex::new(fs::read_to_string(&file).ok().and_then(parse)),
            file,
            candidacy_changed: Notify::new(),
            is_connected: AtomicBool::new(false),
            is_held: watch::Sender::new(false),
        }
    }

    pub(crate) fn set_connected(&self, is_connected: bool) {
        self.is_connected.store(is_connected, Relaxed);
    }

    /// Returns whether this node has the address, now and after each change.
    pub(crate) fn watch(&self) -> watch::Receiver<bool> {
        self.is_held.subscribe()
    }

    /// Applies and stores the candidacy that the leader has assigned. An assignment without an address ends
    /// this node's candidacy.
    pub(crate) async fn assign(&self, assignment: &v1::FloatingAddress) {
        let mut candidacy = self.candidacy.lock().await;
        let address = assignment.address.parse().ok();
        if address.is_none() && candidacy.is_none() {
            return;
        }
        // If the address has changed or is gone, the old candidacy ends, and its address is removed from the
        // link.
        let outdated = candidacy.take_if(|old| Some(old.address) != address);
        if let Some(Candidacy { address, link: Some(link), .. }) = outdated {
            if let Err(error) = link.netlink.remove_address(link.index, address.into()).await {
                tracing::warn!(%error, "the floating address stays until its lifetime ends");
            }
            self.is_held.send_replace(false);
        }
        if let Some(address) = address {
            let current = candidacy.get_or_insert_with(|| Candidacy::new(address, assignment.rank));
            current.rank = assignment.rank;
            current.takes_over = assignment.takes_over;
            self.candidacy_changed.notify_one();
        }
        let text = format!("{} {}", assignment.address, assignment.rank);
        if let Err(error) = write_atomically(&self.file, text.as_bytes(), 0o600, Durability::None) {
            tracing::warn!(%error, file = %self.file.display(), "cannot store the floating address");
        }
    }

    /// Ends this node's candidacy, and gives up the address if the node holds it.
    pub(crate) async fn resign(&self) {
        self.assign(&v1::FloatingAddress::default()).await;
    }

    /// Watches or holds the address, for as long as the agent runs.
    pub(crate) async fn run(&self) {
        loop {
            let is_connected = self.is_connected.load(Relaxed);
            let delay = match self.candidacy.lock().await.as_mut() {
                Some(candidacy) => {
                    let delay = candidacy.step(is_connected).await;
                    let is_held = candidacy.link.as_ref().is_some_and(|link| link.claim.is_held());
                    self.is_held.send_if_modified(|old| std::mem::replace(old, is_held) != is_held);
                    delay
                }
                // There is nothing to do until the leader assigns a candidacy.
                None => Duration::MAX,
            };
            tokio::select! {
                () = sleep(delay) => {}
                () = self.candidacy_changed.notified() => {}
            }
        }
    }

    /// Extends the lease, so that the address stays while the agent restarts, because a failover would end
    /// all connections to the address. Takes the candidacy away from `run`, so that no later tick shortens
    /// the lease.
    pub(crate) async fn hold_for_restart(&self) {
        if let Some(Candidacy { address, link: Some(link), .. }) = self.candidacy.lock().await.take()
            && link.claim.is_held()
            && let Err(error) = link.netlink.lease_address(link.index, address, RESTART_SECONDS).await
        {
            tracing::warn!(%error, "cannot keep the floating address for a restart");
        }
    }
}

impl Candidacy {
    fn new(address: Ipv4Addr, rank: u32) -> Self {
        Candidacy { address, rank, takes_over: false, link: None, status: String::new() }
    }

    /// Runs a tick, and returns the time until the next one.
    async fn step(&mut self, is_connected: bool) -> Duration {
        let (status, delay) = match self.tick(is_connected).await {
            Ok(status) => (status, TICK),
            Err(error) => {
                // The next tick looks for the link again. If this node holds the address, the kernel removes
                // it when its lease ends, unless that tick finds it first.
                self.link = None;
                (Some(format!("this node cannot have it: {error:#}")), RETRY_DELAY)
            }
        };
        if let Some(status) = status.filter(|status| *status != self.status) {
            tracing::info!("floating address {}: {status}", self.address);
            self.status = status;
        }
        delay
    }

    /// Reads the ARP packets, and performs the action that the claim decides on. Returns a text that says who
    /// has the address, if this tick shows it.
    async fn tick(&mut self, is_connected: bool) -> Result<Option<String>> {
        let address = self.address;
        // The request to take over is dropped even if this tick fails, because it would be out of date later.
        let takes_over = std::mem::take(&mut self.takes_over);
        let link = match &mut self.link {
            Some(link) => link,
            None => self.link.insert(Link::find(address).await?),
        };
        let Some(own_mac) = link.netlink.find_mac_address(link.index).await? else {
            bail!("its link is disconnected, or does not use ARP");
        };
        let other_holder = link.socket.find_other_user(own_mac, address);
        if takes_over {
            link.claim = Claim::take();
        }
        // With the address as the sender, the ARP request is an announcement. With `0.0.0.0`, it is a probe.
        let ask = |socket: &ArpSocket, sender| {
            socket.ask(own_mac, sender, address).context("cannot send an ARP packet")
        };
        let input = TickInput { has_heard_other: other_holder.is_some(), is_connected, rank: self.rank };
        match link.claim.tick(input) {
            Action::Wait => {}
            Action::Probe => ask(&link.socket, Ipv4Addr::UNSPECIFIED)?,
            Action::Hold => {
                link.netlink.lease_address(link.index, address, LEASE_SECONDS).await?;
                ask(&link.socket, address)?;
            }
            Action::Release => link.netlink.remove_address(link.index, address.into()).await?,
        }
        if link.claim.is_held() {
            return Ok(Some("this node has it".to_owned()));
        }
        Ok(other_holder
            .map(|mac| format!("the machine with the MAC address {} has it", format_mac_address(mac))))
    }
}

impl Link {
    /// Finds the link with the most specific subnet that contains the address.
    async fn find(address: Ipv4Addr) -> Result<Self> {
        let netlink = Netlink::open().context("cannot open a netlink socket")?;
        // Each entry is an address of the machine, its prefix length, and the index of its link.
        let (same, others): (Vec<_>, Vec<_>) =
            netlink.list_addresses().await?.into_iter().partition(|(own, ..)| *own == address);
        // The agent adds the floating address with the prefix /32, so any other prefix means that it is not
        // the agent's.
        if same.iter().any(|(_, prefix, _)| *prefix < 32) {
            bail!("it is an ordinary address of this machine; choose a free one");
        }
        let in_same_subnet =
            others.into_iter().filter(|(own, prefix, _)| Subnet::new(*own, *prefix).contains(address));
        let (.., index) =
            in_same_subnet.max_by_key(|(_, prefix, _)| *prefix).with_context(explain_missing_link)?;
        let socket = ArpSocket::open(index).context("cannot open a socket for ARP")?;
        // If the link has the address already, the previous agent process held it, and this process continues
        // to hold it.
        let claim =
            if same.iter().any(|(.., link)| *link == index) { Claim::take() } else { Claim::default() };
        Ok(Link { netlink, index, socket, claim })
    }
}

/// Explains why the machine has no link for the floating address.
fn explain_missing_link() -> String {
    let cause = match find_routed_cloud(Path::new(DMI_DIRECTORY)) {
        Some(cloud) => format!("This machine is in {cloud}, whose network ignores ARP"),
        None => "If the machine's address has the prefix /32, its network does not use ARP".to_owned(),
    };
    format!("no link is in its subnet. {cause}: {CLOUD_ADVICE}")
}

/// Returns a warning for a node that has the floating address in a cloud, where no packets arrive for it.
pub(crate) fn describe_cloud_limitation() -> Option<String> {
    let cloud = find_routed_cloud(Path::new(DMI_DIRECTORY))?;
    Some(format!(
        "it has the floating address, but the network of {cloud} ignores ARP and probably sends it no packets: \
         {CLOUD_ADVICE}, and run wharf proxy set --floating-address \"\""
    ))
}
