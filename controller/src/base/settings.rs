//! Settings with which a controller starts.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use wharf_identity::{CERTIFICATE_LIFETIME, JoinToken};
use wharf_model::level::Level;

/// Settings with which a controller starts.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Name of the controller; by default its host name.
    pub name: String,
    /// Address to listen on.
    pub listen: SocketAddr,
    /// Address of the Docker Engine API; `None` if it is not served on a port.
    pub docker_listen: Option<SocketAddr>,
    /// Address of the metrics; `None` if they are not served.
    pub metrics_listen: Option<SocketAddr>,
    /// Collector for the traces of deployments.
    pub traces: Option<Arc<wharf_traces::Exporter>>,
    /// Address at which other machines reach this controller, `host:port`.
    pub advertise: String,
    /// Directory of the Raft log and of this controller's certificate and key.
    pub data_dir: PathBuf,
    /// Initialization of an empty data directory. Ignored if the directory has data.
    pub start: StartMode,
    /// Configurable intervals and timeouts.
    pub timings: Timings,
    /// Highest feature level that this controller reports. A lower one keeps the cluster compatible with the
    /// previous release.
    pub max_feature_level: Level,
}

/// Ways to initialize an empty data directory.
#[derive(Clone, Debug)]
pub enum StartMode {
    /// Create a cluster and write the first admin's context to these files. A context is a configuration of
    /// the `wharf` command: addresses, certificate and key.
    Bootstrap {
        /// Context files.
        contexts: Vec<PathBuf>,
    },
    /// Join a cluster.
    Join {
        /// Addresses of its controllers, `host:port`.
        addresses: Vec<String>,
        /// Join token.
        token: JoinToken,
    },
    /// Create a cluster from a backup and write an admin's context to these files.
    Restore {
        /// Backup file.
        file: PathBuf,
        /// Context files.
        contexts: Vec<PathBuf>,
    },
    /// Do not initialize the directory: the controller is expected to have data, and fails to start without.
    Existing {
        /// Addresses of other controllers, in case they have changed.
        addresses: Vec<String>,
    },
}

impl StartMode {
    /// Returns the given addresses of other controllers.
    pub(crate) fn list_addresses(&self) -> Vec<String> {
        match self {
            StartMode::Join { addresses, .. } | StartMode::Existing { addresses } => addresses.clone(),
            StartMode::Bootstrap { .. } | StartMode::Restore { .. } => Vec::new(),
        }
    }
}

/// Configurable intervals and timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timings {
    /// Interval between an agent's heartbeats.
    pub heartbeat: Duration,
    /// Number of consecutive missed heartbeats after which a node is down.
    pub missed_heartbeats: u32,
    /// Replaces `missed_heartbeats` for a node whose machine does not even acknowledge TCP packets.
    pub missed_if_unreachable: u32,
    /// If many nodes vanish at once, the likely cause is the network. They count as down only after no node
    /// has changed its state for this long.
    pub mass_loss_hold: Duration,
    /// Lifetime of the certificates that this controller signs.
    pub certificate_lifetime: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        Timings {
            heartbeat: Duration::from_secs(1),
            missed_heartbeats: 5,
            missed_if_unreachable: 3,
            mass_loss_hold: Duration::from_secs(120),
            certificate_lifetime: CERTIFICATE_LIFETIME,
        }
    }
}

/// Up to this many nodes, the configured heartbeat interval is used. With more nodes the interval grows, so
/// that the leader never receives more heartbeats per second than from this many nodes.
const NODES_AT_FULL_RATE: usize = 1000;

impl Timings {
    /// Returns the heartbeat interval for a cluster of `nodes` nodes. It bounds the number of heartbeats that
    /// the leader receives each second.
    #[must_use]
    pub fn heartbeat_interval(&self, nodes: usize) -> Duration {
        let factor = u32::try_from(nodes.div_ceil(NODES_AT_FULL_RATE)).unwrap_or(u32::MAX).max(1);
        self.heartbeat.saturating_mul(factor)
    }

    /// Returns the time without a heartbeat after which a node is down, in a cluster of `nodes` nodes.
    #[must_use]
    pub fn node_timeout(&self, nodes: usize) -> Duration {
        self.heartbeat_interval(nodes).saturating_mul(self.missed_heartbeats)
    }
}

/// Returns whether a string has the form `host:port`.
#[must_use]
pub fn is_address(text: &str) -> bool {
    let parts = text.rsplit_once(':');
    parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heartbeat_interval_grows_with_the_number_of_nodes() {
        let timings = Timings::default();
        for (nodes, seconds) in [(0, 1), (1, 1), (1000, 1), (1001, 2), (2000, 2), (10_000, 10)] {
            assert_eq!(timings.heartbeat_interval(nodes), Duration::from_secs(seconds), "{nodes}");
            assert_eq!(timings.node_timeout(nodes), Duration::from_secs(seconds * 5), "{nodes}");
        }
        for nodes in (1..50_000).step_by(7) {
            let rate = nodes as f64 / timings.heartbeat_interval(nodes).as_secs_f64();
            assert!(rate <= 1000.0, "{rate} heartbeats a second from {nodes} nodes");
        }
    }
}
