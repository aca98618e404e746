//! Does not publish an ingress port on this node while another process listens on it, and stores these ports
//! for the next agent process.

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

/// Loads the ports that programs had when the previous agent process ended.
pub(super) fn load_taken_ports(file: &Path) -> BTreeSet<NodePort> {
    // Without a readable file, only the programs that listen already keep their ports.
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
            if has_changed && let Err(error) = self.apply_firewall_rules().await.and(self.save_view()) {
                tracing::warn!(%error, "cannot change the published ports; retrying soon");
            }
        }
    }

    /// Reports and stores the ports that programs keep, if they have changed.
    pub(super) fn publish_taken_ports(&self) {
        let ports = self.state.lock().view().taken_ports.clone();
        if !self.taken_ports.send_if_modified(|known| std::mem::replace(known, ports.clone()) != ports) {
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
