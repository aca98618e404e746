//! Deletes outdated entries from the kernel's connection tracking table (conntrack).
//!
//! The packet filter selects the target of a UDP client's first packet. The kernel then sends the client's
//! further packets to the same target until the client pauses for some time. Some clients never pause, such
//! as log senders and telephones. So a UDP entry is outdated if it leads
//!
//! * to a task that has stopped, or
//! * from a published port to anything other than the port's current targets. This includes entries that lead
//!   to the node itself, which clients get while a service has no task.
//!
//! TCP clients notice that their server no longer answers, and connect again. But the entry of an attempt
//! that a lost task never answered stays for two minutes, and leads the next connection from the same source
//! port to that task, too. So unanswered TCP entries for stopped tasks are also outdated.
//!
//! The kernel has no index for such entries, and needs milliseconds even to search an empty table. So a node
//! searches only for tasks to which it has forwarded connections. The numbers of attributes are from
//! `linux/netfilter/nfnetlink_conntrack.h`.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use parking_lot::Mutex;
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_DUMP};
use wharf_model::Protocol;

use super::netfilter::{Message, Socket, encode_bytes, encode_nested, encode_number, find_attribute};
use super::rules::UdpTargets;

/// Commands of conntrack's netlink protocol.
const GET: i32 = 1;
const DELETE: i32 = 2;
/// Attributes of an entry. The first two describe the client's packets and the replies.
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const STATUS: u16 = 3;
const ID: u16 = 12;
const ZONE: u16 = 18;
const STATUS_MASK: u16 = 26;
/// Attributes of the packets of one direction, and the attributes nested in them.
const ADDRESSES: u16 = 1;
const TRANSPORT: u16 = 2;
const SOURCE_IPV4: u16 = 1;
const DESTINATION_IPV4: u16 = 2;
const SOURCE_IPV6: u16 = 3;
const DESTINATION_IPV6: u16 = 4;
const PROTOCOL: u16 = 1;
const DESTINATION_PORT: u16 = 3;
/// Bit of the status that is set after the first reply.
const SEEN_REPLY: u32 = 2;

/// Addresses of stopped tasks, with the protocols for which they may have entries.
pub(super) type StoppedTasks = BTreeSet<(Protocol, IpAddr)>;

/// Deletes outdated entries.
#[derive(Debug)]
pub(super) struct ConntrackCleaner {
    /// Changes since the last run.
    pending: Mutex<Changes>,
    /// Locked while the kernel's table is read, which takes long if the table is large. Callers that arrive
    /// meanwhile share the next run.
    socket: Mutex<Socket>,
    /// Set once a failure was logged.
    failure_logged: AtomicBool,
}

/// Changes that make entries outdated.
#[derive(Debug, Default)]
struct Changes {
    /// Current targets of the published UDP ports whose targets have changed, by port.
    targets: UdpTargets,
    stopped: StoppedTasks,
}

/// Properties by which entries are deleted.
#[derive(Debug, Clone, Copy)]
struct Entry {
    protocol: Protocol,
    /// Address that the client sends to.
    destination: IpAddr,
    /// Port that the client sends to.
    port: u16,
    /// Source address of the replies, which is the target's address.
    target: IpAddr,
    is_answered: bool,
}

impl ConntrackCleaner {
    pub(super) fn open() -> io::Result<Self> {
        let socket = Mutex::new(Socket::open()?);
        Ok(ConntrackCleaner { pending: Mutex::default(), socket, failure_logged: AtomicBool::new(false) })
    }

    /// Makes the next run delete the entries of stopped tasks, and the entries of published ports that do not
    /// lead to the port's current `targets`.
    pub(super) fn add_changes(&self, targets: UdpTargets, stopped: StoppedTasks) {
        let mut pending = self.pending.lock();
        pending.targets.extend(targets);
        pending.stopped.extend(stopped);
    }

    /// Returns whether the kernel may still have outdated entries, also if another caller is deleting them.
    pub(super) fn has_work(&self) -> bool {
        // A run locks the socket before it takes the pending changes. So changes that are not applied yet
        // always show in one of the two conditions.
        !self.pending.lock().is_empty() || self.socket.is_locked()
    }

    /// Deletes the outdated entries. Blocks the thread. Only the first failure is logged.
    pub(super) fn delete_outdated_entries(&self) {
        let mut socket = self.socket.lock();
        let changes = std::mem::take(&mut *self.pending.lock());
        if changes.is_empty() {
            return;
        }
        if let Err(error) = delete_entries(&mut socket, &changes)
            && !self.failure_logged.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                %error,
                "cannot delete tracked connections, so UDP packets may go to stopped tasks; load the kernel module \
                 nf_conntrack_netlink"
            );
        }
    }
}

/// Reads the table once, and deletes the outdated entries.
fn delete_entries(socket: &mut Socket, changes: &Changes) -> nix::Result<()> {
    let node_addresses = if changes.targets.is_empty() { BTreeSet::new() } else { list_node_addresses()? };
    let is_only_tcp =
        changes.targets.is_empty() && changes.stopped.iter().all(|(protocol, _)| *protocol == Protocol::Tcp);
    // TCP entries are outdated only if they are unanswered. So if no UDP entry is concerned, the kernel is
    // asked to list only entries without `SEEN_REPLY`. Kernels before 5.15 ignore this filter.
    let unanswered = [encode_number(STATUS, 0), encode_number(STATUS_MASK, SEEN_REPLY)];
    let filter: &[Vec<u8>] = if is_only_tcp { &unanswered } else { &[] };
    let all_families = libc::AF_UNSPEC as u8;
    let request = Message::new(libc::NFNL_SUBSYS_CTNETLINK, GET, all_families, filter).with_flags(NLM_F_DUMP);
    let mut deletions = Vec::new();
    socket.exchange(&[request], |family, attributes| {
        if parse_entry(attributes).is_some_and(|entry| changes.is_outdated(&entry, &node_addresses)) {
            deletions.extend(create_deletion(family, attributes));
        }
    })?;
    for deletion in deletions {
        match socket.exchange(&[deletion], |_, _| {}) {
            // The entry may have expired meanwhile.
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the request that deletes exactly this entry. Returns `None` if the entry has no addresses, because
/// a request without them would delete all entries. The id keeps the request from deleting a later entry with
/// the same addresses.
fn create_deletion(family: u8, entry: &[u8]) -> Option<Message> {
    let original = encode_nested(ORIGINAL, &[find_attribute(entry, &[ORIGINAL])?.to_vec()]);
    let copy =
        |kind| find_attribute(entry, &[kind]).map(|value| encode_bytes(kind, value)).unwrap_or_default();
    let attributes = [original, copy(ID), copy(ZONE)];
    Some(Message::new(libc::NFNL_SUBSYS_CTNETLINK, DELETE, family, &attributes).with_flags(NLM_F_ACK))
}

impl Changes {
    fn is_empty(&self) -> bool {
        self.targets.is_empty() && self.stopped.is_empty()
    }

    fn is_outdated(&self, entry: &Entry, node_addresses: &BTreeSet<IpAddr>) -> bool {
        let is_stopped = self.stopped.contains(&(entry.protocol, entry.target));
        let is_to_node = node_addresses.contains(&entry.destination);
        let has_wrong_target = is_to_node
            && self.targets.get(&entry.port).is_some_and(|targets| !targets.contains(&entry.target));
        match entry.protocol {
            Protocol::Tcp => is_stopped && !entry.is_answered,
            Protocol::Udp => is_stopped || has_wrong_target,
        }
    }
}

/// Returns the addresses at which the node publishes ports.
fn list_node_addresses() -> nix::Result<BTreeSet<IpAddr>> {
    let addresses = getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let ipv4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        ipv4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    });
    Ok(addresses.collect())
}

/// Reads the attributes of an entry. Returns `None` for other protocols than TCP and UDP.
fn parse_entry(entry: &[u8]) -> Option<Entry> {
    let find_address = |direction, ipv4, ipv6| {
        let ipv4 = find_array::<4>(entry, &[direction, ADDRESSES, ipv4]).map(IpAddr::from);
        ipv4.or_else(|| find_array::<16>(entry, &[direction, ADDRESSES, ipv6]).map(IpAddr::from))
    };
    let [protocol] = find_array::<1>(entry, &[ORIGINAL, TRANSPORT, PROTOCOL])?;
    Some(Entry {
        protocol: match i32::from(protocol) {
            libc::IPPROTO_TCP => Protocol::Tcp,
            libc::IPPROTO_UDP => Protocol::Udp,
            _ => return None,
        },
        destination: find_address(ORIGINAL, DESTINATION_IPV4, DESTINATION_IPV6)?,
        port: u16::from_be_bytes(find_array(entry, &[ORIGINAL, TRANSPORT, DESTINATION_PORT])?),
        target: find_address(REPLY, SOURCE_IPV4, SOURCE_IPV6)?,
        is_answered: u32::from_be_bytes(find_array(entry, &[STATUS])?) & SEEN_REPLY != 0,
    })
}

/// Returns the value of the nested attribute at `path`, if it has `N` bytes.
fn find_array<const N: usize>(entry: &[u8], path: &[u16]) -> Option<[u8; N]> {
    find_attribute(entry, path)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};
    use wharf_runtime::namespace_thread::run_on_new_thread;

    use super::*;

    fn run(line: &str) -> String {
        let output = Command::new("sh").args(["-ec", line]).output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    #[test]
    fn only_entries_that_lead_to_wrong_targets_are_deleted() {
        // Protocol and options, destination and its port, target, and the round in which the entry is
        // deleted.
        let table = [
            ("tcp --state SYN_SENT", "10.64.0.5", 80, "10.64.1.9", Some(1)),
            ("tcp --state SYN_SENT --orig-zone 5", "10.64.0.5", 80, "10.64.1.9", Some(1)),
            ("tcp --state ESTABLISHED -u SEEN_REPLY", "10.64.0.5", 80, "10.64.1.9", None),
            ("tcp --state SYN_SENT", "10.0.0.9", 514, "10.64.1.7", None),
            // The port has led to the node itself, or to an earlier task.
            ("udp", "10.0.0.9", 514, "10.0.0.9", Some(2)),
            ("udp -u SEEN_REPLY --zone 6", "10.0.0.9", 514, "10.64.1.7", Some(2)),
            ("udp", "10.0.0.9", 514, "10.64.1.2", None),
            // Another port, and the same port of another machine.
            ("udp", "10.0.0.9", 53, "10.0.0.9", None),
            ("udp", "10.0.0.8", 514, "10.0.0.8", None),
            ("udp -u SEEN_REPLY", "fd00::9", 53, "fd00::2", Some(2)),
            ("udp", "fd00::9", 53, "fd00::3", None),
        ];
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        let check = || {
            unshare(CloneFlags::CLONE_NEWNET)?;
            run("ip address add 10.0.0.9/32 dev lo");
            for (number, (options, destination, port, target, _)) in (1000..).zip(table) {
                let client = if target.contains(':') { "fd00::1" } else { "10.0.0.1" };
                run(&format!(
                    "conntrack -I -p {options} -s {client} -d {destination} --sport {number} --dport {port} -r {target} \
                     -q {client} --reply-port-src {port} --reply-port-dst {number} -t 600"
                ));
            }
            let cleaner = ConntrackCleaner::open()?;
            let rounds = [
                (UdpTargets::new(), (Protocol::Tcp, address("10.64.1.9"))),
                (
                    [(514, imbl::OrdSet::unit(address("10.64.1.2")))].into(),
                    (Protocol::Udp, address("fd00::2")),
                ),
            ];
            for (round, (targets, stopped)) in (1..).zip(rounds) {
                cleaner.add_changes(targets, [stopped].into());
                cleaner.delete_outdated_entries();
                let left = run("conntrack -L -f ipv4; conntrack -L -f ipv6");
                for (number, entry) in (1000..).zip(table) {
                    let is_kept = entry.4.is_none_or(|deletion| deletion > round);
                    assert_eq!(
                        left.contains(&format!("sport={number} ")),
                        is_kept,
                        "round {round}: {entry:?}"
                    );
                }
            }
            Ok(())
        };
        run_on_new_thread(check).unwrap();
    }
}
