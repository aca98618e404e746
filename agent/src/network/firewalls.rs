//! Other packet filters of the node. Each of them sees every forwarded packet, and may drop packets that the agent's
//! own table accepts.
//!
//! Docker and ufw make iptables and ip6tables drop all packets that no rule accepts. The agent adds a chain of its own
//! after all other rules there, so that packets that another rule rejects stay rejected. For firewalld, and for rules
//! that an administrator wrote, the agent logs which commands to run.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use tokio::process::Command;

use super::NetworkError;
use super::filter::{Listing, Nftables, run_nft, run_with_input};
use super::rules::VXLAN_PORT;
use super::wireguard::WIREGUARD_PORT;
use crate::error::format_error;

/// Interface patterns of container links and of tunnels to other nodes, as iptables and firewalld write them.
const CONTAINER_LINKS: [&str; 2] = ["wh+", "vx+"];
/// Interface patterns of Docker's bridges. Only Docker's own rules decide which packets reach its containers.
const DOCKER_BRIDGES: [&str; 2] = ["docker0", "br-+"];

/// Programs and files of iptables for one address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Iptables {
    /// Program that lists the rules.
    program: &'static str,
    /// Program that applies several changes in one transaction.
    restore: &'static str,
    /// Table that the program changes, as `nft` names it.
    table: &'static str,
    /// File that lists the tables of the legacy version of iptables, which `nft` doesn't show.
    legacy: &'static str,
}

const IPTABLES: [Iptables; 2] = [
    Iptables {
        program: "iptables",
        restore: "iptables-restore",
        table: "ip filter",
        legacy: "/proc/net/ip_tables_names",
    },
    Iptables {
        program: "ip6tables",
        restore: "ip6tables-restore",
        table: "ip6 filter",
        legacy: "/proc/net/ip6_tables_names",
    },
];

/// Makes other packet filters accept the traffic of containers.
#[derive(Debug)]
pub(super) struct Firewalls {
    /// Name of the agent's chain in iptables.
    chain: String,
    /// Chains of all tables.
    chains: Listing,
    /// Problems that were logged already, so that each is logged once.
    logged: Mutex<BTreeSet<String>>,
}

/// Other packet filters that may drop forwarded packets.
#[derive(Debug, Default, PartialEq, Eq)]
struct ForeignFilters {
    /// Programs in [`IPTABLES`] whose rules may drop packets.
    iptables: BTreeSet<&'static str>,
    firewalld: bool,
    /// Other chains, each with its table, as `nft` names them: `inet filter forward`.
    others: Vec<String>,
}

impl Firewalls {
    /// Creates the manager for the node whose bridge has this name.
    pub(super) fn new(bridge: &str, nftables: Arc<Nftables>) -> Self {
        let chains = Listing::new("list chains\n".to_owned(), nftables);
        Firewalls { chain: format!("WHARF-{bridge}"), chains, logged: Mutex::default() }
    }

    /// Makes the other packet filters accept the traffic of containers, or logs how to do so. `ipv6` states whether
    /// containers have IPv6 addresses.
    pub(super) async fn accept_containers(&self, ipv6: bool) -> Result<(), NetworkError> {
        let found = find_filters(&self.chains.read().await?, ipv6);
        for tool in IPTABLES {
            if (found.iptables.contains(&tool.program) || tool.is_legacy())
                && let Err(error) = self.update_iptables(tool).await
                && self.logged.lock().insert(tool.program.to_owned())
            {
                tracing::warn!(
                    error = format_error(&error),
                    "{} may drop packets of containers, and its rules cannot be changed. Install the package iptables, or \
                     make its FORWARD chain accept packets from and to the interfaces wh+ and vx+",
                    tool.program
                );
            }
        }
        if found.firewalld && self.needs_logging("table inet firewalld").await {
            let [containers, tunnels] = CONTAINER_LINKS;
            tracing::warn!(
                "firewalld drops packets of containers. Run: firewall-cmd --permanent --zone=trusted \
                 --add-interface={containers} --add-interface={tunnels} && firewall-cmd --permanent \
                 --add-port={VXLAN_PORT}/udp --add-port={WIREGUARD_PORT}/udp && firewall-cmd --reload"
            );
        }
        for chain in &found.others {
            if self.needs_logging(&format!("chain {chain}")).await {
                let links = "{ \"wh*\", \"vx*\" } accept";
                tracing::warn!(
                    "chain {chain} of the packet filter drops packets of containers. Run this, and add it to the file \
                     that the rules are loaded from: nft 'insert rule {chain} iifname {links}; insert rule {chain} oifname {links}'"
                );
            }
        }
        Ok(())
    }

    /// Removes the agent's rules from iptables.
    pub(super) async fn remove(&self) -> Result<()> {
        for tool in IPTABLES {
            self.remove_iptables_chain(tool).await?;
        }
        Ok(())
    }

    /// Removes the agent's chain and the rules that jump to it, if they exist.
    async fn remove_iptables_chain(&self, tool: Iptables) -> Result<()> {
        let chain = &self.chain;
        let known = self.chains.read().await.is_ok_and(|chains| has_chain(&chains, tool.table, chain));
        if !known && !tool.is_legacy() {
            return Ok(());
        }
        let listed = tool.list().await?;
        if !listed.lines().any(|line| line == format!("-N {chain}")) {
            return Ok(());
        }
        let jump = format!("-A FORWARD -j {chain}");
        let jumps = listed.lines().filter(|line| *line == jump).count();
        let jumps = format!("-D FORWARD -j {chain}\n").repeat(jumps);
        tool.apply(&format!("{jumps}-F {chain}\n-X {chain}\n")).await
    }

    async fn update_iptables(&self, tool: Iptables) -> Result<()> {
        match find_missing_rules(&tool.list().await?, &self.chain) {
            Some(rules) => {
                tracing::info!(chain = self.chain, "making {} accept packets of containers", tool.program);
                tool.apply(&rules).await
            }
            None => Ok(()),
        }
    }

    /// Returns whether to log a table or chain that drops packets of containers. Each is logged only once, and not
    /// at all if an administrator has added a rule for the containers' links.
    async fn needs_logging(&self, object: &str) -> bool {
        let logged = self.logged.lock().contains(object);
        !logged
            && run_nft(&format!("list {object}\n")).await.is_ok_and(|rules| !rules.contains("\"wh*\""))
            && self.logged.lock().insert(object.to_owned())
    }
}

impl Iptables {
    /// Returns whether the legacy version of iptables filters packets. Whether it drops any is visible only in its rules.
    fn is_legacy(self) -> bool {
        std::fs::read_to_string(self.legacy).is_ok_and(|names| names.lines().any(|name| name == "filter"))
    }

    async fn list(self) -> Result<String> {
        run_iptables(self.program, &["-w", "-S"], "").await
    }

    /// Applies changes in one transaction and leaves all other rules alone.
    async fn apply(self, rules: &str) -> Result<()> {
        let input = format!("*filter\n{rules}COMMIT\n");
        run_iptables(self.restore, &["-w", "--noflush"], &input).await.map(drop)
    }
}

/// Returns the table, the name and the hook of each chain in a listing. The hook is empty if the chain has none.
fn parse_chains(listed: &str) -> Vec<(&str, &str, &str)> {
    let (mut table, mut chains) = ("", Vec::new());
    for line in listed.lines().map(str::trim) {
        let name = |kind| line.strip_prefix(kind).and_then(|line| line.strip_suffix(" {"));
        if let Some(name) = name("table ") {
            table = name;
        } else if let Some(name) = name("chain ") {
            chains.push((table, name, ""));
        } else if let Some((.., hook)) = chains.last_mut().filter(|_| line.starts_with("type ")) {
            *hook = line;
        }
    }
    chains
}

fn has_chain(listed: &str, table: &str, chain: &str) -> bool {
    parse_chains(listed).iter().any(|(in_table, name, _)| (*in_table, *name) == (table, chain))
}

/// Finds the filters that may drop packets in a listing of all chains. Among the tables that iptables does not manage,
/// those for IPv6 alone matter only if containers have IPv6 addresses.
fn find_filters(listed: &str, ipv6: bool) -> ForeignFilters {
    let mut found = ForeignFilters {
        firewalld: listed.lines().any(|line| line == "table inet firewalld {"),
        ..ForeignFilters::default()
    };
    for (table, chain, hook) in parse_chains(listed) {
        let drops = hook.contains(" hook forward ") && hook.contains("policy drop");
        let tool = IPTABLES.iter().find(|tool| tool.table == table);
        let affects_containers = match table.split(' ').next() {
            Some("ip" | "inet") => true,
            kind => kind == Some("ip6") && ipv6,
        };
        // The chain `DOCKER-USER` shows that Docker may still set the policy to drop (see `find_missing_rules`).
        if let Some(tool) = tool.filter(|_| chain == "DOCKER-USER" || (drops && chain == "FORWARD")) {
            found.iptables.insert(tool.program);
        } else if drops && affects_containers && table != "inet firewalld" {
            found.others.push(format!("{table} {chain}"));
        }
    }
    found
}

/// Returns the missing rules for an iptables listing, or `None` if packets of containers are accepted already.
fn find_missing_rules(listed: &str, chain: &str) -> Option<String> {
    let has = |wanted: &str| listed.lines().any(|line| line == wanted);
    // If Docker's chain exists, the policy may still become DROP: Docker sets it when it starts.
    if !has("-P FORWARD DROP") && !has("-N DOCKER-USER") {
        return None;
    }
    let docker = DOCKER_BRIDGES.iter().map(|link| format!("-A {chain} -o {link} -j RETURN"));
    let containers = CONTAINER_LINKS
        .iter()
        .flat_map(|link| ["-i", "-o"].map(|direction| format!("-A {chain} {direction} {link} -j ACCEPT")));
    let rules: Vec<String> = docker.chain(containers).collect();
    let jump = format!("-A FORWARD -j {chain}");
    let prefix = format!("-A {chain} ");
    if has(&jump) && listed.lines().filter(|line| line.starts_with(&prefix)).eq(rules.iter()) {
        return None;
    }
    let jump = if has(&jump) { String::new() } else { format!("{jump}\n") };
    // This line creates the chain, or empties it.
    Some(format!(":{chain} - [0:0]\n{}\n{jump}", rules.join("\n")))
}

async fn run_iptables(program: &str, args: &[&str], input: &str) -> Result<String> {
    let output = run_with_input(Command::new(program).args(args), input)
        .await
        .with_context(|| format!("cannot run {program}; install the package iptables"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    bail!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_filters_that_may_drop_forwarded_packets_are_found() {
        let chains = "table inet wharf0 {\n\tchain forward {\n\t\ttype filter hook forward priority filter; policy accept;\n\t}\n}\n\
             table ip filter {\n\tchain FORWARD {\n\t\ttype filter hook forward priority filter; policy accept;\n\t}\n}\n";
        // The second argument states whether containers have IPv6 addresses.
        assert_eq!(find_filters(chains, true), ForeignFilters::default());
        for (table, program) in [("ip", "iptables"), ("ip6", "ip6tables")] {
            let hook = "type filter hook forward priority filter; policy drop;";
            let ufw = format!("table {table} filter {{\n\tchain FORWARD {{\n\t\t{hook}\n\t}}\n}}\n");
            let docker = format!("table {table} filter {{\n\tchain DOCKER-USER {{\n\t}}\n}}\n");
            for listed in [ufw, docker] {
                assert_eq!(
                    find_filters(&listed, false),
                    ForeignFilters { iptables: [program].into(), ..ForeignFilters::default() }
                );
            }
            let by_hand = format!("table {table} mine {{\n\tchain forward {{\n\t\t{hook}\n\t}}\n}}\n");
            assert_eq!(find_filters(&by_hand, true).others, [format!("{table} mine forward")]);
            assert_eq!(find_filters(&by_hand, false).others.is_empty(), table == "ip6");
        }
        let by_hand = "table inet filter {\n\tchain input {\n\t\ttype filter hook input priority filter; policy drop;\n\t}\n\
             \tchain forward {\n\t\ttype filter hook forward priority filter; policy drop;\n\t}\n}\ntable inet firewalld {\n}\n";
        let others = vec!["inet filter forward".to_owned()];
        assert_eq!(
            find_filters(by_hand, false),
            ForeignFilters { iptables: BTreeSet::new(), firewalld: true, others }
        );
    }

    #[test]
    fn missing_rules_are_added_once_if_packets_would_be_dropped() {
        assert_eq!(find_missing_rules("-P FORWARD ACCEPT\n", "WHARF-w"), None);
        let before = "-P FORWARD DROP\n-A FORWARD -j DOCKER-USER\n";
        let rules = find_missing_rules(before, "WHARF-w").unwrap();
        assert!(rules.starts_with(":WHARF-w - [0:0]\n-A WHARF-w -o docker0 -j RETURN\n"), "{rules}");
        assert!(rules.ends_with("-A WHARF-w -o vx+ -j ACCEPT\n-A FORWARD -j WHARF-w\n"), "{rules}");
        let after = format!("{before}{}", rules.replace(":WHARF-w - [0:0]", "-N WHARF-w"));
        assert_eq!(find_missing_rules(&after, "WHARF-w"), None);
        // The chain was flushed, but the rule that jumps to it remains.
        let emptied = format!("{before}-N WHARF-w\n-A FORWARD -j WHARF-w\n");
        assert!(!find_missing_rules(&emptied, "WHARF-w").unwrap().contains("-A FORWARD"));
    }
}
