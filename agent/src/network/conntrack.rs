//! Deletes outdated entries from the kernel's connection tracking table (conntrack).
//!
//! The packet filter selects the target of a UDP client's first packet. The kernel then sends the client's further packets
//! to the same target until the client pauses for some time. Some clients never do, such as log senders and telephones. So
//! entries are outdated if they lead
//!
//! * to a task that has stopped;
//! * from a published port to anything else than its current targets. While a service has no task, its clients' packets
//!   get entries that lead to the node itself.
//!
//! TCP clients notice that their server no longer answers, and connect again. But the entry of an attempt that a lost task never answered
//! stays for two minutes, and leads the next connection from the same port to that task, too. So these entries are also outdated.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::ifaddrs::getifaddrs;
use parking_lot::Mutex;
use tokio::process::Command;

use super::rules::UdpTargets;

/// Options of `conntrack` that select UDP entries, and those that select TCP connections that got no answer.
const UDP: &[&str] = &["-p", "udp"];
const UNANSWERED_TCP: &[&str] = &["-p", "tcp", "--state", "SYN_SENT"];

/// Deletes outdated entries.
#[derive(Debug, Default)]
pub(super) struct ConntrackCleaner {
    /// Changes since the last run.
    pending: Mutex<Changes>,
    /// Lock that is held while the kernel's table is read, which takes long if the table is large. Callers that arrive
    /// meanwhile share the next run.
    run_lock: tokio::sync::Mutex<()>,
    /// Set once a failure was logged.
    failure_logged: AtomicBool,
}

/// Changes that make entries outdated.
#[derive(Debug, Default)]
struct Changes {
    /// Published ports that have other targets than before.
    targets: UdpTargets,
    /// Addresses of stopped tasks.
    stopped: BTreeSet<IpAddr>,
}

/// Properties by which entries are deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    /// Address that the client sends to.
    destination: IpAddr,
    /// Port that the client sends to.
    port: u16,
    /// Address that the replies come from: that of the target.
    target: IpAddr,
}

impl ConntrackCleaner {
    /// Deletes the entries of stopped tasks that had these addresses, and those of published ports that do not lead to the
    /// port's current `targets`. Only the first failure is logged.
    pub(super) async fn delete_outdated_entries(&self, targets: UdpTargets, stopped: Vec<IpAddr>) {
        {
            let mut pending = self.pending.lock();
            pending.targets.extend(targets);
            pending.stopped.extend(stopped);
        }
        let _run_lock = self.run_lock.lock().await;
        let changes = std::mem::take(&mut *self.pending.lock());
        if changes.targets.is_empty() && changes.stopped.is_empty() {
            return;
        }
        if let Err(error) = delete_entries(&changes).await
            && !self.failure_logged.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                %error,
                "cannot run conntrack, so UDP packets may go to stopped tasks; install the package conntrack (conntrack-tools)"
            );
        }
    }
}

async fn delete_entries(changes: &Changes) -> std::io::Result<()> {
    let node_addresses = list_node_addresses()?;
    for family in ["ipv4", "ipv6"] {
        let has_stopped = changes.stopped.iter().any(|address| address.is_ipv6() == (family == "ipv6"));
        if has_stopped || !changes.targets.is_empty() {
            delete_selected(family, UDP, |entry| changes.is_outdated(entry, &node_addresses)).await?;
        }
        if has_stopped {
            delete_selected(family, UNANSWERED_TCP, |entry| changes.stopped.contains(&entry.target)).await?;
        }
    }
    Ok(())
}

/// Reads the table once, and deletes the outdated entries among those that `selection` selects.
async fn delete_selected(
    family: &str,
    selection: &[&str],
    is_outdated: impl Fn(&Entry) -> bool,
) -> std::io::Result<()> {
    // Without IPv6, this command fails for that address family, which then has no entries.
    let listed =
        new_conntrack_command(&["-L", "-f", family]).args(selection).stdout(Stdio::piped()).output().await?;
    let outdated: BTreeSet<Entry> =
        String::from_utf8_lossy(&listed.stdout).lines().filter_map(parse_entry).filter(is_outdated).collect();
    for Entry { destination, port, target } in outdated {
        let (destination, port, target) = (destination.to_string(), port.to_string(), target.to_string());
        let entry = ["--orig-dst", &destination, "--orig-port-dst", &port, "--reply-src", &target];
        // This fails if the entries have expired meanwhile.
        new_conntrack_command(&["-D", "-f", family]).args(selection).args(entry).status().await?;
    }
    Ok(())
}

impl Changes {
    fn is_outdated(&self, entry: &Entry, node_addresses: &BTreeSet<IpAddr>) -> bool {
        let targets = self.targets.get(&entry.port).filter(|_| node_addresses.contains(&entry.destination));
        self.stopped.contains(&entry.target)
            || targets.is_some_and(|targets| !targets.contains(&entry.target))
    }
}

/// Returns the addresses at which the node publishes ports.
fn list_node_addresses() -> std::io::Result<BTreeSet<IpAddr>> {
    let addresses = getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let ipv4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        ipv4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    });
    Ok(addresses.collect())
}

fn new_conntrack_command(args: &[&str]) -> Command {
    let mut command = Command::new("conntrack");
    command.args(args).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// Parses one line of a listing. It describes the client's packets first, and then the replies. Returns `None` for lines
/// without these fields.
fn parse_entry(line: &str) -> Option<Entry> {
    let find = |name: &str, number: usize| {
        line.split_whitespace().filter_map(|field| field.strip_prefix(name)).nth(number)
    };
    Some(Entry {
        destination: find("dst=", 0)?.parse().ok()?,
        port: find("dport=", 0)?.parse().ok()?,
        target: find("src=", 1)?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn only_entries_that_lead_to_wrong_targets_are_outdated() {
        let parse = |destination: &str, port: u16, target: &str| {
            let line = format!(
                "udp      17 27 src=10.0.0.1 dst={destination} sport=4000 dport={port} [UNREPLIED] src={target} \
                 dst=10.0.0.1 sport=53 dport=4000 mark=0 use=1"
            );
            parse_entry(&line).unwrap()
        };
        let changes = Changes {
            targets: [(514, [address("10.64.1.2")].into())].into(),
            stopped: [address("fd00::2")].into(),
        };
        let node_addresses = [address("10.0.0.9")].into();
        let table = [
            // The port has led to the node itself, or to an earlier task.
            ("10.0.0.9", 514, "10.0.0.9", true),
            ("10.0.0.9", 514, "10.64.1.7", true),
            ("10.0.0.9", 514, "10.64.1.2", false),
            // Another port, and the same port of another machine.
            ("10.0.0.9", 53, "10.0.0.9", false),
            ("10.0.0.8", 514, "10.0.0.8", false),
            ("fd00::9", 53, "fd00::2", true),
        ];
        for (destination, port, target, expected) in table {
            let entry = parse(destination, port, target);
            assert_eq!(changes.is_outdated(&entry, &node_addresses), expected, "{entry:?}");
        }
        assert!(parse_entry("conntrack v1.4.7 (conntrack-tools): 2 flow entries have been shown.").is_none());
    }
}
