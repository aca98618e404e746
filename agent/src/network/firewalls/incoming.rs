//! Makes the machine's firewall hold for published ports.
//!
//! ufw and firewalld filter the packets for the machine's own processes, but a packet for a published port is
//! forwarded to a container. So the agent reads their rules ([`iptables`], [`firewalld`]), reduces them to
//! lists ([`filter`]), and repeats these in a table of its own ([`table`]). [`policy`] decides which ports
//! stay open nevertheless.

mod filter;
mod firewalld;
mod iptables;
mod policy;
mod table;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tokio::sync::watch;
use wharf_files::{Durability, write_atomically};
use wharf_model::ClosedPorts;

use super::iptables::{Backend, Iptables};
use super::jumps::Listing;
use super::{FIREWALLD_TABLE, Version, legacy, list_chains, run_listing, run_listing_with};
use crate::network::filter::run_nft;
use crate::network::ports::NodePort;
use crate::network::rules::{BridgeConfig, delete_table_command};
use filter::Filter;
pub(in crate::network) use policy::{Audience, PublishedPorts};
use policy::{History, Policy};

/// Interval at which the rules are read if the kernel does not report their version.
const BLIND_INTERVAL: Duration = Duration::from_secs(4);

/// What the controllers learn about the firewall.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FirewallReport {
    /// Ports that a firewall which rejects by default admits for nobody.
    pub(crate) closed: Vec<ClosedPorts>,
    /// Published ports that are open although the firewall does not admit them.
    pub(crate) undecided: BTreeSet<NodePort>,
    /// Reason why the firewall's rules cannot be applied to published ports.
    pub(crate) failure: Option<String>,
}

/// Follows the machine's firewall.
#[derive(Debug)]
pub(in crate::network) struct IncomingRules {
    bridge: BridgeConfig,
    history_file: Option<PathBuf>,
    /// Ports that an adoption has taken over since the last update.
    adopted: Mutex<BTreeSet<NodePort>>,
    progress: tokio::sync::Mutex<Progress>,
    report: watch::Sender<FirewallReport>,
}

#[derive(Debug)]
struct Progress {
    policy: Policy,
    /// Content of the history's file.
    saved: Option<History>,
    /// Version of the rules that were last read, and the time of that.
    read: Option<(Option<Version>, Instant)>,
    /// Script of the agent's table, and the listing that it has led to. Both are empty without a table.
    written: (String, String),
}

impl IncomingRules {
    /// Creates the follower. Without a history, the previous agent has ignored the firewall, so the ports
    /// that are `published` already are inherited.
    pub(in crate::network) fn new(
        bridge: BridgeConfig,
        history_file: Option<PathBuf>,
        published: &PublishedPorts,
    ) -> Self {
        let bytes = history_file.as_ref().and_then(|file| fs::read(file).ok());
        let saved: Option<History> = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let mut policy = Policy::new(saved.clone().unwrap_or_default());
        if saved.is_none() {
            policy.inherit(published.keys().copied());
        }
        let progress = Progress { policy, saved, read: None, written: Default::default() };
        let (adopted, report) = Default::default();
        IncomingRules { bridge, history_file, adopted, progress: progress.into(), report }
    }

    pub(in crate::network) fn watch(&self) -> watch::Receiver<FirewallReport> {
        self.report.subscribe()
    }

    /// Keeps ports open that Docker has published without regard to the firewall.
    pub(in crate::network) fn inherit(&self, ports: &BTreeSet<NodePort>) {
        self.adopted.lock().extend(ports.iter().copied());
    }

    /// Brings the agent's table in line with the firewall, whose rules have this `version`. Returns whether
    /// the machine has a firewall that rejects anything.
    pub(in crate::network) async fn update(
        &self,
        version: Option<Version>,
        list_published: impl FnOnce() -> PublishedPorts + Send,
    ) -> bool {
        let mut progress = self.progress.lock().await;
        let adopted = std::mem::take(&mut *self.adopted.lock());
        progress.policy.inherit(adopted);
        let is_known = progress.read.as_ref().is_some_and(|(known, time)| {
            *known == version && (version.is_some() || time.elapsed() < BLIND_INTERVAL)
        });
        let updated = async {
            if !is_known {
                progress.read = Some((version, Instant::now()));
                self.read_rules(&mut progress).await?;
            }
            self.write_table(&mut progress, list_published).await
        };
        if let Err(error) = updated.await {
            // The next update reads the rules again.
            progress.read = None;
            let failure = Some(crate::error::format_error(&error));
            self.report.send_if_modified(|report| {
                std::mem::replace(&mut report.failure, failure.clone()) != failure
            });
            return false;
        }
        progress.policy.has_firewall()
    }

    /// Deletes the agent's table.
    pub(in crate::network) async fn remove(&self) -> Result<()> {
        run_nft(&delete_table_command(&table::format_name(&self.bridge))).await?;
        Ok(())
    }

    async fn read_rules(&self, progress: &mut Progress) -> Result<()> {
        let chains = list_chains().await?;
        let mut filters: Vec<Filter> = Vec::new();
        for tool in Iptables::ALL {
            let is_in_use = match tool.backend {
                Backend::Nftables => chains.has_chain(tool.table(), "INPUT"),
                Backend::Legacy => legacy::has_filter_table(tool.ipv6),
            };
            // A machine without the programs of iptables has no ufw.
            if is_in_use && let Ok(program) = tool.find_program().await {
                match program.list().await {
                    Ok(listed) => filters.extend(iptables::read_filters(&Listing::parse(&listed), tool.ipv6)),
                    Err(error) if chains.has_chain(tool.table(), "ufw-user-input") => return Err(error),
                    // Rules that `nft` has written into this table are unreadable for iptables.
                    Err(error) => tracing::debug!(%error, "cannot read the rules of {program}"),
                }
            }
        }
        if chains.has_chain(FIREWALLD_TABLE, firewalld::INPUT_CHAIN) {
            let json = run_listing_with(&["--json"], &format!("list table {FIREWALLD_TABLE}")).await?;
            filters.extend(firewalld::read_filters(&json).context("cannot read the rules of firewalld")?);
        }
        progress.policy.observe(filters, find_uplink(), Instant::now());

        // Another program may have deleted or flushed the agent's table.
        let own = format!("inet {}", table::format_name(&self.bridge));
        let listing = if chains.has_chain(&own, "forward") {
            run_listing(&format!("list table {own}")).await?
        } else {
            String::new()
        };
        if listing != progress.written.1 {
            // No script has this text, so the table is written again.
            progress.written = ("outdated".to_owned(), listing);
        }
        Ok(())
    }

    async fn write_table(
        &self,
        progress: &mut Progress,
        list_published: impl FnOnce() -> PublishedPorts + Send,
    ) -> Result<()> {
        let policy = &mut progress.policy;
        let published = if policy.is_idle() { PublishedPorts::new() } else { list_published() };
        policy.advance(&published, Instant::now());
        let script = table::render_table(&self.bridge, policy, &published);
        let report = FirewallReport {
            closed: policy.list_closed_ports(),
            undecided: policy.list_undecided_ports(&published),
            failure: None,
        };
        if script != progress.written.0 {
            let name = table::format_name(&self.bridge);
            run_nft(&format!("{}{script}", delete_table_command(&name))).await?;
            let listing = if script.is_empty() {
                String::new()
            } else {
                run_listing(&format!("list table inet {name}")).await?
            };
            progress.written = (script, listing);
        }
        self.report.send_if_modified(|known| std::mem::replace(known, report.clone()) != report);

        let history = progress.policy.history();
        if let Some(file) = &self.history_file
            && progress.saved.as_ref() != Some(history)
        {
            // A full disk must not keep the firewall from holding. The next update tries again.
            match write_atomically(file, &serde_json::to_vec(history)?, 0o600, Durability::None) {
                Ok(()) => progress.saved = Some(history.clone()),
                Err(error) => tracing::debug!(%error, "cannot store the history of the firewall"),
            }
        }
        Ok(())
    }
}

/// Returns the interface through which strangers reach the machine: that of its default route, or else of its
/// first route.
fn find_uplink() -> String {
    let table = fs::read_to_string("/proc/thread-self/net/route").unwrap_or_default();
    let routes = table.lines().skip(1).filter_map(|line| {
        let mut columns = line.split_whitespace();
        Some((columns.next()?, columns.next()?))
    });
    let is_own = |link: &str| link.starts_with("wh") || link.starts_with("vx");
    let best = routes.filter(|(link, _)| !is_own(link)).min_by_key(|(_, network)| *network != "00000000");
    best.map(|(link, _)| link.to_owned()).unwrap_or_default()
}
