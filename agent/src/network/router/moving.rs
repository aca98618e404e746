//! Implements the network operations for the live migration of a container.
//!
//! * While the container is paused, an nftables table in its namespace blocks its traffic, so that its TCP
//!   connections neither advance nor are reset.
//! * For a connection to a virtual IP, only the old node's conntrack table knows which task it was translated
//!   to. These entries are listed there and inserted on the new node, with the program `conntrack`.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::Output;

use async_trait::async_trait;
use futures::{StreamExt, stream};
use tokio::process::Command;
use wharf_model::ids::TaskId;

use super::Router;
use crate::network::address::both_addresses;
use crate::network::filter::{run_nft_in, run_with_input};
use crate::network::moving::{MovingNetwork, ServiceConnection};
use crate::network::netlink::Netlink;
use crate::network::{Attachment, NetworkError, netns};

/// Removes the blocking table from a container's namespace. `nft` cannot delete a missing table, so the first
/// command creates the table if needed.
const UNBLOCK: &str = "table inet wharf_move\ndelete table inet wharf_move\n";
/// Table that blocks a container.
///
/// Packets of open connections are rejected with an ICMP error instead of being dropped. A TCP sender doubles
/// its delay after each lost packet, so it would wait up to twice as long as the pause, but an ICMP error
/// undoes this backoff (RFC 6069). SYN packets are dropped, because the error would abort a new connection.
const BLOCK: &str = "table inet wharf_move {
  chain input {
    type filter hook input priority raw; policy drop;
    iif lo accept
    tcp flags & (syn | rst) == 0 reject with icmpx host-unreachable
  }
  chain output {
    type filter hook output priority raw; policy drop;
    oif lo accept
    icmp type destination-unreachable accept
    icmpv6 type destination-unreachable accept
  }
}
";
/// Kernel parameters for the shortest time between two ICMP errors, in milliseconds. They are 0 while a
/// container is blocked, so that every rejected packet gets its error.
const ICMP_INTERVALS: [&str; 2] = ["/proc/sys/net/ipv4/icmp_ratelimit", "/proc/sys/net/ipv6/icmp/ratelimit"];
/// The kernel's default for these parameters.
const DEFAULT_ICMP_INTERVAL: &str = "1000";
/// Seconds for which the kernel remembers an idle connection by default.
const CONNECTION_TIMEOUT: &str = "432000";
/// Number of attempts to insert a connection. Each packet from its server creates a conflicting entry, which
/// must be deleted first.
const INSERT_ATTEMPTS: usize = 50;
/// Number of connections that are added at the same time.
const PARALLEL_INSERTS: usize = 8;

#[async_trait]
impl MovingNetwork for Router {
    async fn set_blocked(&self, task: TaskId, is_blocked: bool) -> Result<(), NetworkError> {
        let Some(attached) = self.find_attachment(task) else { return Ok(()) };
        set_blocked(&attached.netns, is_blocked).await
    }

    async fn list_connections(&self, task: TaskId) -> Result<Vec<ServiceConnection>, NetworkError> {
        let mut connections = list_translated(&self.list_addresses(task)).await?;
        // Only connections to virtual IPs are kept. The others lead to published ports, or to a network that
        // the container has left.
        let state = self.state.lock();
        let is_virtual_ip = |address: IpAddr| {
            let service_networks =
                state.view().services.values().flat_map(|service| service.networks.values());
            let mut virtual_ips = service_networks.flat_map(|network| both_addresses(network.address));
            virtual_ips.any(|virtual_ip| virtual_ip == address)
        };
        connections.retain(|connection| is_virtual_ip(connection.service.ip()));
        Ok(connections)
    }

    async fn forget_connections(&self, connections: &[ServiceConnection]) -> Result<(), NetworkError> {
        // One command deletes all connections with the same three addresses, whatever their ports are.
        let paths: BTreeSet<_> = connections
            .iter()
            .map(|connection| (connection.client.ip(), connection.service.ip(), connection.task))
            .collect();
        for (client, service, task) in paths {
            // The exit code is ignored, because the command also fails if there are no entries.
            run_conntrack(&format!("-D -p tcp -s {client} -d {service} --reply-src {task}")).await?;
        }
        Ok(())
    }

    async fn add_connections(
        &self,
        task: TaskId,
        connections: &[ServiceConnection],
    ) -> Result<(), NetworkError> {
        let mut client_addresses = self.list_addresses(task);
        client_addresses
            .retain(|address| connections.iter().any(|connection| connection.client.ip() == *address));
        let existing = list_translated(&client_addresses).await?;
        // Add only the connections that come from an address of this task and have no entry yet.
        let mut missing = connections.to_vec();
        missing.retain(|connection| {
            client_addresses.contains(&connection.client.ip()) && !existing.contains(connection)
        });
        // Try all connections, even if one fails, and then return the first error.
        let insertions = stream::iter(missing).map(add_connection).buffer_unordered(PARALLEL_INSERTS);
        let results: Vec<_> = insertions.collect().await;
        results.into_iter().collect()
    }

    /// Sets the routes to the container again. An agent that starts during the move has routed its addresses
    /// to the old node.
    async fn claim_routes(&self, task: TaskId) -> Result<(), NetworkError> {
        let Some(attached) = self.find_attachment(task) else { return Ok(()) };
        self.update_addresses(task, &attached, &[]).await
    }

    /// Adds the addresses that the container lacks to its loopback interface, or removes them again. A socket
    /// can be restored only while its local address exists.
    async fn lend_addresses(
        &self,
        task: TaskId,
        addresses: &BTreeSet<IpAddr>,
        is_lent: bool,
    ) -> Result<(), NetworkError> {
        let Some(attached) = self.find_attachment(task) else { return Ok(()) };
        let missing: Vec<IpAddr> = addresses.difference(&attached.all_addresses()).copied().collect();
        Netlink::set_loopback_addresses(&attached.netns, &missing, is_lent).await
    }
}

impl Router {
    fn find_attachment(&self, task: TaskId) -> Option<Attachment> {
        self.state.lock().attached().get(&task).cloned()
    }

    fn list_addresses(&self, task: TaskId) -> BTreeSet<IpAddr> {
        self.find_attachment(task).map(|attached| attached.all_addresses()).unwrap_or_default()
    }
}

/// Blocks or unblocks the container with this network namespace.
pub(super) async fn set_blocked(namespace: &Path, is_blocked: bool) -> Result<(), NetworkError> {
    let (rules, interval) = if is_blocked { (BLOCK, "0") } else { ("", DEFAULT_ICMP_INTERVAL) };
    netns::run_in_namespace(namespace, || {
        for path in ICMP_INTERVALS {
            // A parameter may be missing, as on a kernel without IPv6. Clients then only wait longer.
            let _ = std::fs::write(path, interval);
        }
        Ok(())
    })?;
    let file = File::open(namespace).map_err(NetworkError::io("open", namespace))?;
    run_nft_in(Some(&file), &format!("{UNBLOCK}{rules}")).await.map(drop)
}

/// Returns the open connections from these addresses whose destination is translated.
async fn list_translated(addresses: &BTreeSet<IpAddr>) -> Result<Vec<ServiceConnection>, NetworkError> {
    let mut connections = Vec::new();
    for address in addresses {
        let listed = run_conntrack(&format!("-L -p tcp -s {address}")).await?;
        check_conntrack(&listed)?;
        connections.extend(String::from_utf8_lossy(&listed.stdout).lines().filter_map(parse_connection));
    }
    Ok(connections)
}

/// Inserts the conntrack entry that translates a client's connection from a virtual IP to a task, the server.
async fn add_connection(
    ServiceConnection { client, service, task }: ServiceConnection,
) -> Result<(), NetworkError> {
    let server = SocketAddr::new(task, service.port());
    let select = |from: SocketAddr, to: SocketAddr| {
        format!("-p tcp -s {} -d {} --sport {} --dport {}", from.ip(), to.ip(), from.port(), to.port())
    };
    // If another entry is in the way, the kernel would give the client another port, and the server would
    // reset the connection. `--src-nat` pins the client's port, so that the insertion fails instead.
    let insert = format!(
        "-I {} --dst-nat {task} --src-nat {client} --state ESTABLISHED -u SEEN_REPLY,ASSURED -t {CONNECTION_TIMEOUT}",
        select(client, service)
    );
    let mut inserted = run_conntrack(&insert).await?;
    // After a failure, delete one entry that may be in the way, and try again. Three entries can conflict:
    // * The entry from the server to the client. Each packet of the server creates it again, so it is deleted
    //   repeatedly.
    // * Stale entries from the client to the server or to the virtual IP. They are rare, and are deleted
    //   once.
    let each_once = [(server, client), (client, server), (client, service)];
    let repeated = std::iter::repeat_n((server, client), INSERT_ATTEMPTS);
    for (from, to) in each_once.into_iter().chain(repeated) {
        if inserted.status.success() {
            break;
        }
        // The exit code is ignored, because the command also fails if there is no such entry.
        run_conntrack(&format!("-D {}", select(from, to))).await?;
        inserted = run_conntrack(&insert).await?;
    }
    check_conntrack(&inserted)
}

async fn run_conntrack(args: &str) -> Result<Output, NetworkError> {
    let mut command = Command::new("conntrack");
    command.args(args.split_whitespace());
    let missing = |error| {
        NetworkError::Other(format!("conntrack: cannot run it; install the package conntrack: {error}"))
    };
    run_with_input(&mut command, "").await.map_err(missing)
}

fn check_conntrack(output: &Output) -> Result<(), NetworkError> {
    if output.status.success() {
        Ok(())
    } else {
        Err(NetworkError::Other(format!("conntrack: {}", read_first_error(output))))
    }
}

fn read_first_error(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or("it failed without a message").to_owned()
}

/// Parses a line of a listing. Returns `None` unless the connection is open, and only its destination was
/// translated. A line has each field twice, first for the client's packets and then for the replies:
///
/// ```text
/// tcp 6 431999 ESTABLISHED src=CLIENT dst=SERVICE sport=40000 dport=5432 src=TASK dst=CLIENT sport=5432 ...
/// ```
fn parse_connection(line: &str) -> Option<ServiceConnection> {
    const ORIGINAL: usize = 0;
    const REPLY: usize = 1;
    let find_field = |name: &str, direction: usize| {
        line.split_whitespace().filter_map(|field| field.strip_prefix(name)).nth(direction)
    };
    let find_endpoint = |address_field: &str, port_field: &str, direction: usize| {
        let address = find_field(address_field, direction)?.parse().ok()?;
        let port = find_field(port_field, direction)?.parse().ok()?;
        Some(SocketAddr::new(address, port))
    };
    let client = find_endpoint("src=", "sport=", ORIGINAL)?;
    let service = find_endpoint("dst=", "dport=", ORIGINAL)?;
    let task = find_endpoint("src=", "sport=", REPLY)?;
    let reply_to = find_endpoint("dst=", "dport=", REPLY)?;
    let is_open = !line.split_whitespace().any(|word| matches!(word, "TIME_WAIT" | "CLOSE"));
    (is_open && task != service && reply_to == client).then_some(ServiceConnection {
        client,
        service,
        task: task.ip(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_open_connections_with_a_translated_destination_are_carried_over() {
        let parse = |state: &str, task: &str, reply_to: &str| {
            parse_connection(&format!(
                "tcp 6 431999 {state} src=10.64.4.2 dst=10.64.0.5 sport=40000 dport=5432 src={task} dst={reply_to} \
                 sport=5432 dport=40000 [ASSURED] mark=0 use=1"
            ))
        };
        let client = "10.64.4.2:40000".parse().unwrap();
        let service = "10.64.0.5:5432".parse().unwrap();
        let expected = ServiceConnection { client, service, task: "10.64.5.2".parse().unwrap() };
        assert_eq!(parse("ESTABLISHED", "10.64.5.2", "10.64.4.2"), Some(expected));
        assert_eq!(parse("TIME_WAIT", "10.64.5.2", "10.64.4.2"), None);
        assert_eq!(parse("ESTABLISHED", "10.64.0.5", "10.64.4.2"), None);
        assert_eq!(parse("ESTABLISHED", "10.64.4.2", "10.201.0.1"), None);
    }
}
