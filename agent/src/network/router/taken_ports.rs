//! Keeps the *taken ports* up to date, and stores them for the next agent process. A taken port is a port
//! that every node should publish, but on which another process of this node listens. This node does not
//! publish it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use wharf_files::{Durability, write_atomically};

use super::Router;
use super::ticks::wait_for_tick;
use crate::network::NetworkError;
use crate::network::ports::NodePort;

/// Interval between checks of the ports that the agent could not reserve.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Loads the ports that were taken when the previous agent process ended.
pub(super) fn load_taken_ports(file: &Path) -> BTreeSet<NodePort> {
    // Without a readable file, a port becomes taken only once a process is found listening on it.
    fs::read(file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

impl Router {
    /// Publishes ports that have become free, and gives up unreserved ports on which another process now
    /// listens. Never returns.
    pub(super) async fn maintain_ports(&self) {
        loop {
            self.publish_taken_ports();
            wait_for_tick(CHECK_INTERVAL).await;
            let has_changed = self.state.lock().check_ports();
            if !has_changed {
                continue;
            }
            let filtered = self.apply_firewall_rules().await;
            let saved = self.save_view();
            if let Err(error) = filtered.and(saved) {
                tracing::warn!(%error, "cannot change the published ports; retrying soon");
            }
        }
    }

    /// Sends the taken ports to their watchers and stores them in the file, if they have changed.
    pub(super) fn publish_taken_ports(&self) {
        let ports = self.state.lock().view().taken_ports.clone();
        let has_changed = self.taken_ports.send_if_modified(|known| {
            let previous = std::mem::replace(known, ports.clone());
            previous != ports
        });
        if !has_changed {
            return;
        }
        tracing::info!(
            ?ports,
            "other programs of this node keep these ports, which all nodes should publish"
        );
        if let Some(file) = &self.taken_ports_file
            && let Err(error) = save_taken_ports(file, &ports)
        {
            tracing::warn!(%error, "cannot store which ports other programs keep");
        }
    }
}

fn save_taken_ports(file: &Path, ports: &BTreeSet<NodePort>) -> Result<(), NetworkError> {
    let failed = |error| NetworkError::io("write", file)(error);
    let bytes = serde_json::to_vec(ports).map_err(|error| failed(error.into()))?;
    // No fsync, because a slow disk must not delay updates of the networks.
    write_atomically(file, &bytes, 0o600, Durability::None).map_err(failed)
}
