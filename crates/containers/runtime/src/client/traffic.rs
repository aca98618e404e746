//! Reads the network traffic of a container, for each of its interfaces.

use std::collections::BTreeMap;
use std::fs;

use crate::api::{InterfaceStats, TrafficStats};

/// Number of columns for each direction in `/proc/net/dev`.
const COLUMNS_PER_DIRECTION: usize = 8;

/// Returns the traffic of each interface in the network namespace of a process, without loopback. Returns
/// nothing for the node's own namespace, because its traffic does not belong to the container.
pub(crate) fn read_interfaces(pid: i32) -> BTreeMap<String, InterfaceStats> {
    let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).ok();
    let process = pid.to_string();
    if namespace(&process) == namespace("self") {
        return BTreeMap::new();
    }
    parse(&fs::read_to_string(format!("/proc/{process}/net/dev")).unwrap_or_default())
}

/// Parses the kernel's table of interfaces. Each line has the interface, then the received and the sent
/// traffic. Both begin with the columns bytes, packets, errors and dropped.
fn parse(table: &str) -> BTreeMap<String, InterfaceStats> {
    let parse_line = |line: &str| {
        let (name, columns) = line.split_once(':')?;
        let numbers: Vec<u64> = columns.split_whitespace().filter_map(|column| column.parse().ok()).collect();
        let traffic = |first: usize| match numbers.get(first..first + 4)? {
            [bytes, packets, errors, dropped] => {
                Some(TrafficStats { bytes: *bytes, packets: *packets, errors: *errors, dropped: *dropped })
            }
            _ => None,
        };
        let stats = InterfaceStats { received: traffic(0)?, sent: traffic(COLUMNS_PER_DIRECTION)? };
        Some((name.trim().to_owned(), stats)).filter(|(name, _)| name != "lo")
    };
    table.lines().filter_map(parse_line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn received_and_sent_traffic_is_read_for_each_interface() {
        let table = "Inter-|   Receive                                                |  Transmit\n \
                     face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed\n    \
                     lo:     100       1    0    0    0     0          0         0      100       1    0    0    0     0       0          0\n  \
                     eth0:    1296      16    1    2    0     0          0         0      586       7    3    4    0     0       0          0\n";
        let received = TrafficStats { bytes: 1296, packets: 16, errors: 1, dropped: 2 };
        let sent = TrafficStats { bytes: 586, packets: 7, errors: 3, dropped: 4 };
        assert_eq!(parse(table), [("eth0".to_owned(), InterfaceStats { received, sent })].into());
        assert!(parse("eth0: 1 2").is_empty());
    }

    #[test]
    fn the_traffic_of_the_node_is_not_reported() {
        assert!(read_interfaces(i32::try_from(std::process::id()).unwrap()).is_empty());
    }
}
