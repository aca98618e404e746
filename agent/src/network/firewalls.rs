//! Copes with the node's other firewalls. Each of them also sees the packets of containers, and may drop
//! packets that the agent's own table accepts. The router runs the check periodically.
//!
//! * In iptables, which Docker, ufw and many cloud images use, the agent adds chains of its own that accept
//!   these packets ([`jumps`]). This is called *opening* the firewall.
//! * The agent does not change firewalld or nftables tables that an administrator wrote. It only evaluates
//!   their rules against typical packets, called probes ([`ruleset`]). If they block containers, the node
//!   reports this as its *trouble*, which keeps it from taking new tasks.
//! * The rules of ufw and firewalld for incoming packets also apply to published ports ([`incoming`]).

pub(super) mod incoming;
mod iptables;
mod jumps;
mod legacy;
mod ruleset;

use std::collections::BTreeSet;
use std::net::SocketAddrV4;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use tokio::process::Command;

use super::filter::{Nftables, run_with_input};
use super::ports::DEFAULT_IMAGE_PORT;
use super::rules::VXLAN_PORT;
use super::wireguard::WIREGUARD_PORT;
use crate::error::format_error;
use iptables::{Backend, Iptables};
use jumps::{Listing, OwnChain};
use ruleset::{Probe, Ruleset};

const FIREWALLD_TABLE: &str = "inet firewalld";
/// Commands that give the links to containers (`wh*`) and the tunnels to other nodes (`vx*`) a zone of
/// firewalld, which forwards their packets and hides the node's services from them.
const CREATE_ZONE: &str = "firewall-cmd --permanent --new-zone=wharf; \
    firewall-cmd --permanent --zone=wharf --set-target=ACCEPT && \
    firewall-cmd --permanent --zone=wharf --add-rich-rule='rule protocol value=icmp accept' \
    --add-rich-rule='rule protocol value=ipv6-icmp accept' --add-rich-rule='rule priority=32767 reject' \
    --add-rich-rule='rule port port=7481 protocol=udp accept' && \
    firewall-cmd --permanent --zone=wharf --change-interface=wh+ --change-interface=vx+";

/// Makes other packet filters accept the traffic of containers, and finds the filters that block this traffic
/// nevertheless.
#[derive(Debug)]
pub(super) struct Firewalls {
    bridge: String,
    /// Address at which the DNS server listens.
    dns_server: SocketAddrV4,
    nftables: Arc<Nftables>,
    /// Result of the last check; `None` before the first.
    last_check: tokio::sync::Mutex<Option<Check>>,
    trouble: Mutex<Option<String>>,
    /// Warnings that were logged already, so that each is logged once.
    logged: Mutex<BTreeSet<String>>,
}

/// Result of a check, which is reused while the rules have the same version.
#[derive(Debug)]
struct Check {
    /// Version of the rules before the check.
    version: Option<Version>,
    blockage: Option<BlockingFirewall>,
}

impl Check {
    /// Returns whether this result still holds for rules with `version`, which is `None` if it is unknown.
    fn is_reusable(&self, version: Option<&Version>) -> bool {
        let needs_retry = self.blockage.as_ref().is_some_and(|blockage| blockage.needs_retry);
        version.is_some() && self.version.as_ref() == version && !needs_retry
    }
}

/// Values that change with everything that a check depends on. Reading them starts no process.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Version {
    /// Number of nftables transactions of other programs.
    nftables: u32,
    /// Hashes of the tables of iptables' legacy backend.
    legacy: Vec<u64>,
    ipv6: bool,
}

/// Firewall that blocks containers.
#[derive(Debug, Clone, PartialEq, Eq)]
struct BlockingFirewall {
    /// Short text for the node's description.
    cause: String,
    /// Complete instructions for the log.
    remedy: String,
    /// Set if another attempt may succeed although no rule has changed.
    needs_retry: bool,
}

impl Firewalls {
    /// Creates the manager for the node whose bridge has this name.
    pub(super) fn new(bridge: &str, dns_server: SocketAddrV4, nftables: Arc<Nftables>) -> Self {
        let (last_check, trouble, logged) = Default::default();
        Firewalls { bridge: bridge.to_owned(), dns_server, nftables, last_check, trouble, logged }
    }

    /// Returns why containers are blocked, if they are.
    pub(super) fn trouble(&self) -> Option<String> {
        self.trouble.lock().clone()
    }

    /// Makes the other packet filters accept the traffic of containers, and updates [`Firewalls::trouble`].
    /// `ipv6` states whether containers have IPv6 addresses.
    pub(super) async fn accept_containers(&self, ipv6: bool) {
        let mut last_check = self.last_check.lock().await;
        let version = self.read_version(ipv6);
        let blockage = match &*last_check {
            Some(last) if last.is_reusable(version.as_ref()) => last.blockage.clone(),
            _ => self.open_firewalls(ipv6).await,
        };
        // Firewalls block everything for a moment while they reload. So if the previous check has found no
        // blockage, a new one is not reported until the next check confirms it.
        let was_unblocked = last_check.as_ref().is_some_and(|last| last.blockage.is_none());
        self.report(if was_unblocked { None } else { blockage.as_ref() });
        *last_check = Some(Check { version, blockage });
    }

    /// Removes the agent's rules from iptables.
    pub(super) async fn remove(&self) -> Result<()> {
        let chains = list_chains().await.unwrap_or_default();
        for tool in Iptables::ALL {
            let own_chains = self.list_own_chains(tool);
            let may_have_chains = match tool.backend {
                Backend::Nftables => own_chains.iter().any(|own| chains.has_chain(tool.table(), &own.name)),
                Backend::Legacy => legacy::has_filter_table(tool.ipv6),
            };
            if may_have_chains {
                let program = tool.find_program().await?;
                let listed = program.list().await?;
                let listing = Listing::parse(&listed);
                let commands: String = own_chains.iter().map(|own| listing.plan_removal(own)).collect();
                if !commands.is_empty() {
                    program.apply(&commands).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns the current version of all rules, or `None` if the kernel does not report a part of it.
    pub(super) fn read_version(&self, ipv6: bool) -> Option<Version> {
        let mut legacy = Vec::new();
        for is_ipv6_table in [false, true] {
            if legacy::has_filter_table(is_ipv6_table) {
                legacy.push(legacy::hash_filter_table(is_ipv6_table).ok()?);
            }
        }
        Some(Version { nftables: self.nftables.count_foreign_transactions()?, legacy, ipv6 })
    }

    /// Returns the chains that the agent needs in one variant of iptables.
    fn list_own_chains(&self, tool: Iptables) -> [OwnChain; 2] {
        // The DNS server listens only at an IPv4 address.
        let dns_server = (!tool.ipv6).then_some(self.dns_server);
        [OwnChain::for_forwarding(&self.bridge), OwnChain::for_input(&self.bridge, dns_server)]
    }

    /// Opens each variant of iptables that is in use, and then examines the nftables tables of other
    /// programs. Returns the first firewall that still blocks containers.
    async fn open_firewalls(&self, ipv6: bool) -> Option<BlockingFirewall> {
        let chains = match list_chains().await {
            Ok(chains) => chains,
            Err(error) => {
                self.warn_of_unread_rules(&error);
                Ruleset::default()
            }
        };
        let mut first_blockage = None;
        for tool in Iptables::ALL {
            let is_in_use = match tool.backend {
                Backend::Nftables => ["INPUT", "FORWARD", jumps::DOCKER_CHAIN]
                    .iter()
                    .any(|name| chains.has_chain(tool.table(), name)),
                Backend::Legacy => legacy::has_filter_table(tool.ipv6),
            };
            if is_in_use {
                let blockage = self.open_iptables(tool).await;
                // A blockage of IPv6 matters only if containers use IPv6.
                if ipv6 || !tool.ipv6 {
                    first_blockage = first_blockage.or(blockage);
                }
            }
        }
        for table in list_foreign_tables(&chains, &self.bridge) {
            match list_table(table).await {
                Ok(rules) => {
                    let blockage = self.examine_table(table, &rules, ipv6);
                    first_blockage = first_blockage.or(blockage);
                }
                Err(error) => self.warn_of_unread_rules(&error),
            }
        }
        first_blockage
    }

    /// Adds or repairs the agent's chains and the jumps to them. Returns a blockage if a repair fails without
    /// which the packets of containers are dropped.
    async fn open_iptables(&self, tool: Iptables) -> Option<BlockingFirewall> {
        let read = async {
            let program = tool.find_program().await?;
            anyhow::Ok((program.list().await?, program))
        };
        let (listed, program) = match read.await {
            Ok(read) => read,
            Err(error) => {
                // Rules of the nftables backend need no warning: `nft` can list them, so they are examined
                // like any other table.
                if tool.backend == Backend::Legacy {
                    self.warn_of_unread_rules(&error);
                }
                return None;
            }
        };
        let listing = Listing::parse(&listed);
        let mut blockage = None;
        for own in self.list_own_chains(tool) {
            let Some(repair) = listing.plan_repair(&own) else { continue };
            match program.apply(&repair.commands).await {
                Ok(()) => tracing::info!(
                    chain = own.name,
                    found = repair.found,
                    "made chain {} of {program} accept packets of containers",
                    own.hook
                ),
                Err(error) if repair.is_blocked => {
                    let hook = own.hook;
                    blockage = Some(BlockingFirewall {
                        cause: format!(
                            "chain {hook} of {program} blocks containers, and cannot be changed: {}",
                            format_error(&error)
                        ),
                        remedy: format!(
                            "add these rules to {program}: {}",
                            repair.commands.replace('\n', "; ")
                        ),
                        needs_retry: true,
                    });
                }
                Err(error) => self.warn_once(format!("cannot change {program}: {}", format_error(&error))),
            }
        }
        blockage
    }

    /// Returns how a table blocks containers, if it does.
    fn examine_table(&self, table: &str, rules: &Ruleset, ipv6: bool) -> Option<BlockingFirewall> {
        if table == FIREWALLD_TABLE && ipv6 && rules.has_strict_reverse_path_filter() {
            self.warn_once(
                "firewalld drops IPv6 connections to published ports that other nodes pass on; set IPv6_rpfilter=loose \
                 (before firewalld 2.2: no) in /etc/firewalld/firewalld.conf, and restart firewalld"
                    .to_owned(),
            );
        }
        let mut probes = vec![Probe::Forward { ipv6: false }, Probe::Dns { port: self.dns_server.port() }];
        if ipv6 {
            probes.push(Probe::Forward { ipv6: true });
        }
        for probe in probes {
            if let Some(chain) = rules.find_blocking_chain(probe) {
                return Some(describe_blockage(table, chain, probe));
            }
        }
        None
    }

    /// Sets the node's trouble, and logs it if it has changed.
    fn report(&self, blockage: Option<&BlockingFirewall>) {
        let cause = blockage.map(|blockage| blockage.cause.clone());
        let previous_cause = std::mem::replace(&mut *self.trouble.lock(), cause.clone());
        if previous_cause == cause {
            return;
        }
        match blockage {
            Some(BlockingFirewall { cause, remedy, .. }) => tracing::warn!(remedy = %remedy, "{cause}"),
            None => tracing::info!("no firewall blocks containers any more"),
        }
    }

    fn warn_of_unread_rules(&self, error: &anyhow::Error) {
        self.warn_once(format!("cannot check whether a firewall blocks containers: {}", format_error(error)));
    }

    fn warn_once(&self, warning: String) {
        let mut logged = self.logged.lock();
        if !logged.contains(&warning) {
            tracing::warn!("{warning}");
            logged.insert(warning);
        }
    }
}

/// Returns whether a firewall that the agent does not open drops the DNS queries of containers to this port.
pub(super) async fn blocks_dns_port(bridge: &str, port: u16) -> bool {
    // `Firewalls` logs the errors when it reads the same rules.
    let chains = list_chains().await.unwrap_or_default();
    for table in list_foreign_tables(&chains, bridge) {
        let rules = list_table(table).await.unwrap_or_default();
        let chain = rules.find_blocking_chain(Probe::Dns { port });
        // The chain `INPUT` of iptables does not count, because the agent opens it itself.
        if chain.is_some_and(|chain| (table, chain) != ("ip filter", "INPUT")) {
            return true;
        }
    }
    false
}

/// Returns the cause and the remedy for a chain that drops `probe`.
fn describe_blockage(table: &str, chain: &str, probe: Probe) -> BlockingFirewall {
    let chain = format!("{table} {chain}");
    let save = "and add that to the file that the rules are loaded from";
    let (cause, remedy) = match probe {
        _ if table == FIREWALLD_TABLE => (
            "firewalld blocks containers; wharf machine add gives them a zone, and the agent's log has the commands".to_owned(),
            format!(
                "run: {CREATE_ZONE} && firewall-cmd --permanent --add-port={VXLAN_PORT}/udp \
                 --add-port={WIREGUARD_PORT}/udp --add-port={DEFAULT_IMAGE_PORT}/tcp && firewall-cmd --reload"
            ),
        ),
        Probe::Forward { .. } => {
            let links = "{ \"wh*\", \"vx*\" } accept";
            (
                format!(
                    "nftables chain {chain} blocks containers: make it accept packets from and to wh* and vx*"
                ),
                format!(
                    "run nft 'insert rule {chain} iifname {links}; insert rule {chain} oifname {links}', {save}"
                ),
            )
        }
        Probe::Dns { port } => (
            format!(
                "nftables chain {chain} blocks the DNS queries of containers: make it accept {port}/udp and {port}/tcp \
                 from wh*"
            ),
            format!(
                "run nft 'insert rule {chain} iifname \"wh*\" meta l4proto {{ tcp, udp }} th dport {port} accept', {save}"
            ),
        ),
    };
    BlockingFirewall { cause, remedy, needs_retry: false }
}

/// Returns the tables of other programs that filter the packets of containers.
fn list_foreign_tables<'a>(chains: &'a Ruleset, bridge: &str) -> BTreeSet<&'a str> {
    let own = format!("inet {bridge}");
    chains.list_filtering_tables().filter(|table| *table != own).collect()
}

/// Lists the chains of all tables, without their rules.
async fn list_chains() -> Result<Ruleset> {
    read_ruleset("list chains").await
}

/// Lists the chains and rules of a table. Returns none if the table is dormant, that is switched off.
async fn list_table(table: &str) -> Result<Ruleset> {
    let command = format!("list table {table}");
    // The flags are read from the text format, because nft 1.0.6 prints wrong flags of tables in JSON.
    let text = run_listing(&command).await?;
    let is_dormant = text.lines().any(|line| line.starts_with("\tflags ") && line.contains("dormant"));
    if is_dormant { Ok(Ruleset::default()) } else { read_ruleset(&command).await }
}

async fn read_ruleset(command: &str) -> Result<Ruleset> {
    Ruleset::parse(&run_listing(&format!("--json {command}")).await?)
        .with_context(|| format!("nft {command}"))
}

async fn run_listing(command: &str) -> Result<String> {
    // `--terse` leaves out the elements of named sets, which lists of banned addresses make very large.
    run_listing_with(&["--terse"], command).await
}

async fn run_listing_with(options: &[&str], command: &str) -> Result<String> {
    let mut nft = Command::new("nft");
    nft.args(options).args(command.split(' '));
    let output = run_with_input(&mut nft, "").await.context("cannot run nft")?;
    ensure!(output.status.success(), "nft {command}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
