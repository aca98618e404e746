//! Limits the number of connections.
//!
//! While at most half of the capacity is used, there is no limit for each client, because one address can
//! stand for many people. Beyond that, only clients with few connections are accepted, so that no client can
//! lock out the others.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use nix::sys::{
    resource::{Resource, getrlimit},
    sysinfo::sysinfo,
};

/// File descriptors that are kept for the log, the agent's requests and the threads.
const RESERVED_FILES: u64 = 128;
/// File descriptors for each connection: its own, one to a task, and one for idle connections or further
/// streams.
const FILES_PER_CONNECTION: u64 = 3;
/// Bytes of the machine's memory for each connection. An idle one needs far less.
const MEMORY_PER_CONNECTION: u64 = 64 << 10;
/// While over half of the capacity is used, a client may have the capacity divided by this number, but at
/// least [`MIN_PER_CLIENT`] connections, which is enough for a browser.
const CLIENT_SHARE: u64 = 256;
const MIN_PER_CLIENT: u64 = 8;
/// Shortest time between two refusals that are logged.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Open connections, in total and by client.
pub(crate) struct Limits {
    capacity: u64,
    total: u64,
    by_client: HashMap<IpAddr, u64>,
    last_logged: Option<Instant>,
}

impl Limits {
    /// Derives the capacity from the limit for open files and from the machine's memory.
    pub(crate) fn detect() -> nix::Result<Self> {
        let (files, _) = getrlimit(Resource::RLIMIT_NOFILE)?;
        let capacity = compute_capacity(files, sysinfo()?.ram_total());
        Ok(Limits { capacity, total: 0, by_client: HashMap::new(), last_logged: None })
    }

    /// Counts a connection, or returns why it is refused.
    pub(super) fn add_connection(&mut self) -> Result<()> {
        ensure!(
            self.total < self.capacity,
            "connection refused: the proxy has its limit of {} connections; add nodes, or memory to this one",
            self.capacity
        );
        self.total += 1;
        Ok(())
    }

    /// Assigns a counted connection to its client, or returns why it is refused.
    pub(super) fn add_client(&mut self, address: IpAddr) -> Result<()> {
        let limit = (self.capacity / CLIENT_SHARE).max(MIN_PER_CLIENT);
        let count = self.by_client.entry(group_address(address)).or_default();
        ensure!(
            self.total <= self.capacity / 2 || *count < limit,
            "connection refused: the proxy is busy, and the client has {count} connections; if it is a load balancer, \
             name it in: wharf proxy set --trusted-proxies"
        );
        *count += 1;
        Ok(())
    }

    /// Stops counting a connection, and its client if it has one.
    pub(super) fn remove_connection(&mut self, client: Option<IpAddr>) {
        self.total -= 1;
        if let Some(client) = client.map(group_address)
            && let Some(count) = self.by_client.get_mut(&client)
        {
            *count -= 1;
            if *count == 0 {
                self.by_client.remove(&client);
            }
        }
    }

    /// Returns whether a refusal is logged now. A flood of connections must not displace the rest of the log.
    pub(super) fn should_log_refusal(&mut self) -> bool {
        let is_due = self.last_logged.is_none_or(|time| time.elapsed() >= LOG_INTERVAL);
        if is_due {
            self.last_logged = Some(Instant::now());
        }
        is_due
    }
}

/// Returns the largest number of connections for a limit of open files, and a memory in bytes.
pub fn compute_capacity(files: u64, memory: u64) -> u64 {
    (files.saturating_sub(RESERVED_FILES) / FILES_PER_CONNECTION).min(memory / MEMORY_PER_CONNECTION)
}

/// Returns the address under which a client is counted. An IPv6 client can choose any address of its /64, so
/// it is counted under that prefix.
pub(crate) fn group_address(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(ipv6) => Ipv6Addr::from_bits(ipv6.to_bits() & (u128::MAX << 64)).into(),
    }
}
