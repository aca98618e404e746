//! Timeouts for pulls from neighbours: decides when a node abandons a slow neighbour, and which unreachable
//! nodes it skips. This module does no I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Time for which a node is not tried again after its port has not answered.
const UNREACHABLE_RETRY_DELAY: Duration = Duration::from_secs(600);
/// If this many nodes are unreachable, a firewall is assumed to block the ports of all nodes.
const FIREWALL_THRESHOLD: usize = 2;

/// Enforces the minimum throughput of a transfer. Only the time spent waiting for the neighbour counts, not
/// the time spent writing to the local disk.
#[derive(Debug)]
pub(super) struct MinThroughput {
    /// The neighbour has to send this number of bytes within `window`, again and again.
    minimum: usize,
    window: Duration,
    /// Bytes that were received in the current window.
    received: usize,
    /// Time that was spent waiting in the current window.
    waited: Duration,
}

impl MinThroughput {
    /// Limit for a neighbour that has the whole blob.
    pub(super) const COMPLETE_BLOB: Self = Self::new(1_000_000, Duration::from_secs(10));
    /// Limit for a neighbour that is still downloading. The window is longer than the neighbour's own, so
    /// that the node nearest to a fault reacts first.
    pub(super) const PARTIAL_BLOB: Self = Self::new(1_000_000, Duration::from_secs(40));
    /// Limit while no registry can supply the blob. A slow neighbour is then better than none.
    pub(super) const LAST_RESORT: Self = Self::new(64_000, Duration::from_secs(60));

    const fn new(minimum: usize, window: Duration) -> Self {
        MinThroughput { minimum, window, received: 0, waited: Duration::ZERO }
    }

    /// Returns how much longer the node waits for the missing bytes.
    pub(super) fn get_remaining_time(&self) -> Duration {
        self.window.saturating_sub(self.waited)
    }

    /// Counts received bytes, and the time spent waiting for them. Starts a new window once the minimum is
    /// reached. Returns whether the neighbour is fast enough.
    pub(super) fn count(&mut self, bytes: usize, waited: Duration) -> bool {
        self.received += bytes;
        self.waited += waited;
        if self.received >= self.minimum {
            self.received = 0;
            self.waited = Duration::ZERO;
        }
        self.waited < self.window
    }
}

/// Nodes whose port has timed out, with the time of the attempt. Pulls skip them to avoid further timeouts. A
/// successful connection to any node clears the list.
#[derive(Debug, Default)]
pub(super) struct UnreachableNodes(BTreeMap<String, Instant>);

impl UnreachableNodes {
    pub(super) fn add(&mut self, node: String, now: Instant) {
        self.0.insert(node, now);
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns the nodes to skip, or `None` if all nodes must be skipped because a firewall is assumed.
    pub(super) fn list(&mut self, now: Instant) -> Option<Vec<String>> {
        self.0.retain(|_, since| now < *since + UNREACHABLE_RETRY_DELAY);
        (self.0.len() < FIREWALL_THRESHOLD).then(|| self.0.keys().cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second in which a neighbour with this speed is given up, if that happens within ten
    /// minutes.
    fn find_end(mut min_throughput: MinThroughput, bytes_per_second: usize) -> Option<u32> {
        (1..600).find(|_| !min_throughput.count(bytes_per_second, Duration::from_secs(1)))
    }

    #[test]
    fn slow_neighbours_are_given_up() {
        assert_eq!(find_end(MinThroughput::COMPLETE_BLOB, 100_000), None);
        assert_eq!(find_end(MinThroughput::COMPLETE_BLOB, 90_000), Some(10));
        assert_eq!(find_end(MinThroughput::PARTIAL_BLOB, 25_000), None);
        assert_eq!(find_end(MinThroughput::PARTIAL_BLOB, 0), Some(40));
        assert_eq!(find_end(MinThroughput::LAST_RESORT, 2000), None);
        assert_eq!(find_end(MinThroughput::LAST_RESORT, 1), Some(60));
        let mut min_throughput = MinThroughput::COMPLETE_BLOB;
        assert!(min_throughput.count(100_000_000, Duration::from_secs(1)));
        assert_eq!(find_end(min_throughput, 1), Some(10), "a fast start buys no time");
    }

    #[test]
    fn two_silent_ports_end_all_attempts_for_ten_minutes() {
        let mut ports = UnreachableNodes::default();
        let now = Instant::now();
        ports.add("a".to_owned(), now);
        ports.add("a".to_owned(), now);
        assert_eq!(ports.list(now), Some(vec!["a".to_owned()]));
        ports.add("b".to_owned(), now);
        assert_eq!(ports.list(now + Duration::from_secs(599)), None);
        assert_eq!(ports.list(now + Duration::from_secs(600)), Some(Vec::new()));
    }
}
