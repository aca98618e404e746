//! Lets a container finish answering its clients before it is stopped. Draining has three phases, each with a
//! time limit:
//!
//! 1. Wait until the leader *releases* the task: no node opens new connections to it any more.
//! 2. Wait briefly until the container has no connections to its listening ports.
//! 3. Wait longer, for the task's `drain` time, for connections from the nodes' proxies. Each is an HTTP
//!    request in progress.
//!
//! In the node's network, only the ports at which the container's own processes listen count.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::network::ports::Socket;
use crate::worker::runner::Runner;

/// Time for the container's connections to end by themselves. The container's program closes the remaining
/// connections when it is asked to stop.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Interval for the longer wait for the requests of proxies. The kernel reads its whole table of connections
/// each time.
const REQUEST_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time without any connection after which the container counts as drained. It is not zero, because packets
/// of other nodes may still be on the way.
const QUIET_TIME: Duration = Duration::from_millis(100);

impl Runner {
    /// Waits until no node opens connections to the container, and its existing connections have ended. The
    /// leader releases a task when all other nodes have stopped sending new connections to it.
    pub(in crate::worker) async fn drain(&self) {
        let assignment = self.assignment.borrow().task.clone();
        // A container to which no other node sends connections can stop at once.
        let Some(task) = assignment.filter(|task| task.awaits_release || !task.drain.is_zero()) else {
            return;
        };
        let worker = &self.worker;
        let id = self.id;
        let released = worker.wait_until(|| worker.released.lock().contains(&id).then_some(()));
        // A container without a network of its own gets no release. It gives the proxies the whole time.
        if timeout(task.release_timeout, released).await.is_err() && task.awaits_release {
            tracing::warn!(task = %id, "stopping a container although other nodes may still open connections to it");
        }
        let Some(started) = &self.started else { return };
        let pid = started.pid;
        if lacks_sockets(pid) {
            return;
        }
        let own_sockets =
            tokio::task::spawn_blocking(move || list_own_sockets(pid)).await.unwrap_or_default();
        let own_sockets = own_sockets.as_ref();
        let start = Instant::now();
        let mut quiet_since = start;
        while start.elapsed() < DRAIN_TIMEOUT && quiet_since.elapsed() < QUIET_TIME {
            if !list_clients(pid, own_sockets).is_empty() {
                quiet_since = Instant::now();
            }
            sleep(POLL_INTERVAL).await;
        }
        // Proxies have closed their idle connections, so each remaining connection of a proxy is a request
        // that a stop would abort.
        let proxies = worker.components.network.node_addresses();
        // In the node's network, proxies have no addresses of their own, so every client may be one.
        let is_proxy = |client: &Ipv4Addr| own_sockets.is_some() || proxies.contains(client);
        let has_requests = || list_clients(pid, own_sockets).iter().any(is_proxy);
        while start.elapsed() < task.drain && has_requests() {
            sleep(REQUEST_POLL_INTERVAL).await;
        }
    }
}

/// Returns whether the network namespace of a process has no socket at all, so that no client can be served.
/// Unlike the tables of connections, this counter costs the kernel no search.
fn lacks_sockets(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/net/sockstat"))
        .is_ok_and(|counters| counters.starts_with("sockets: used 0\n"))
}

/// Returns the inodes of the sockets of a container in the node's network, and `None` for other containers.
/// Its processes are those in the mount namespace of its first one.
fn list_own_sockets(pid: i32) -> Option<BTreeSet<u64>> {
    let read_namespace = |process: &Path, kind: &str| fs::read_link(process.join("ns").join(kind)).ok();
    let first = Path::new("/proc").join(pid.to_string());
    if read_namespace(&first, "net")? != read_namespace(Path::new("/proc/self"), "net")? {
        return None;
    }
    let mounts = read_namespace(&first, "mnt")?;
    let list = |directory: &Path| -> Vec<_> {
        fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
    };
    let mut processes = list(Path::new("/proc"));
    processes.retain(|process| read_namespace(process, "mnt").as_ref() == Some(&mounts));
    let files = processes.iter().flat_map(|process| list(&process.join("fd")));
    let inodes = files.filter_map(|file| {
        let target = fs::read_link(file).ok()?;
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse::<u64>().ok()
    });
    Some(inodes.collect())
}

/// Returns the clients of the listening ports in the network namespace of a process. With `own_sockets`, only
/// the ports of these sockets count.
fn list_clients(pid: i32, own_sockets: Option<&BTreeSet<u64>>) -> Vec<Ipv4Addr> {
    let table = |name: &str| fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default();
    parse_clients(&table("tcp"), &table("tcp6"), own_sockets)
}

/// Returns the address of each client of a listening port, from the kernel's tables of TCP connections. A
/// client with IPv6 has the unspecified address.
fn parse_clients(v4: &str, v6: &str, own_sockets: Option<&BTreeSet<u64>>) -> Vec<Ipv4Addr> {
    let mut listening = BTreeSet::new();
    let mut connected = Vec::new();
    for Socket { local, remote, state, inode } in v4.lines().chain(v6.lines()).filter_map(Socket::parse) {
        let is_own = own_sockets.is_none_or(|own| inode.is_some_and(|inode| own.contains(&inode)));
        match state {
            Socket::LISTENING if is_own => {
                listening.insert(local.port());
            }
            // Connections over loopback come from the container itself.
            Socket::ESTABLISHED | Socket::SYN_RECEIVED if !local.ip().is_loopback() => {
                let client = match remote.map(|remote| remote.ip()) {
                    Some(IpAddr::V4(address)) => address,
                    _ => Ipv4Addr::UNSPECIFIED,
                };
                connected.push((local.port(), client));
            }
            _ => {}
        }
    }
    connected.into_iter().filter(|(port, _)| listening.contains(port)).map(|(_, client)| client).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "  sl  local_address rem_address   st tx_queue rx_queue\n";

    #[test]
    fn in_the_network_of_the_node_only_the_ports_of_the_container_count() {
        let table = "0: 00000000:0050 00000000:0000 0A 0:0 00:0 0 0 0 700 1\n\
                     1: 00000000:0016 00000000:0000 0A 0:0 00:0 0 0 0 800 1\n\
                     2: 0200400A:0050 0300400A:9C4E 01 0:0 00:0 0 0 0 701 1\n\
                     3: 0200400A:0016 0400400A:9C4E 01 0:0 00:0 0 0 0 801 1";
        assert_eq!(parse_clients(table, "", Some(&BTreeSet::from([700]))), [Ipv4Addr::new(10, 64, 0, 3)]);
        assert!(parse_clients(table, "", Some(&BTreeSet::new())).is_empty());
    }

    #[test]
    fn the_sockets_of_a_process_in_the_network_of_the_node_are_found() {
        use std::os::{fd::AsRawFd, unix::fs::MetadataExt};
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let inode = fs::metadata(format!("/proc/self/fd/{}", listener.as_raw_fd())).unwrap().ino();
        assert!(list_own_sockets(std::process::id().try_into().unwrap()).unwrap().contains(&inode));
    }

    #[test]
    fn a_network_needs_draining_once_it_has_a_socket() {
        wharf_runtime::namespace_thread::run_on_new_thread(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)?;
            let thread = nix::unistd::gettid().as_raw();
            assert!(lacks_sockets(thread));
            let socket = std::net::UdpSocket::bind("0.0.0.0:0");
            assert!(!lacks_sockets(thread));
            socket.map(drop)
        })
        .unwrap();
    }

    #[test]
    fn only_connections_to_listening_ports_count() {
        let has_incoming_connections = |v4: &str, v6: &str| !parse_clients(v4, v6, None).is_empty();
        let table = |lines: &[&str]| format!("{HEAD}{}", lines.join("\n"));
        // Port 0050 is 80, and the address 0200400A is 10.64.0.2.
        let listens = "   0: 00000000:0050 00000000:0000 0A 00000000:00000000";
        let incoming = "   1: 0200400A:0050 0300400A:9C4E 01 00000000:00000000";
        let outgoing = "   2: 0200400A:9C4E 0300400A:0050 01 00000000:00000000";
        let loopback = "   3: 0100007F:0050 0100007F:9C4F 01 00000000:00000000";
        let ipv6_loopback = "   4: 00000000000000000000000001000000:0050 00000000000000000000000001000000:9C50 01 00000000:00000000";
        assert!(!has_incoming_connections(&table(&[listens]), &table(&[ipv6_loopback])));
        let mapped = "   5: 0000000000000000FFFF00000200400A:0050 0000000000000000FFFF00000001400A:9C50 01";
        let clients = parse_clients(&table(&[listens, incoming]), &table(&[mapped]), None);
        assert_eq!(clients, [Ipv4Addr::new(10, 64, 0, 3), Ipv4Addr::new(10, 64, 1, 0)]);
        assert!(has_incoming_connections(
            &table(&[incoming]),
            &table(&["   0: 00000000000000000000000000000000:0050 0:0 0A"])
        ));
        for lines in [&[listens][..], &[incoming], &[listens, outgoing], &[listens, loopback], &[]] {
            assert!(!has_incoming_connections(&table(lines), ""), "{lines:?}");
        }
    }
}
