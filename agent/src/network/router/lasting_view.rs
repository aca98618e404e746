//! Keeps a copy of the view on the disk, so that a cluster's only node has its networks after a reboot
//! without controllers. A node with peers keeps none: it waits for a controller, and its view changes often.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::Notify;
use wharf_files::{Durability, if_exists, write_atomically};

use super::Router;
use crate::network::NetworkError;
use crate::network::view::ClusterView;

/// Shortest time between two writes, because each one syncs the disk.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// File with the copy.
pub(super) struct LastingView {
    file: Option<PathBuf>,
    outdated: Notify,
    /// Set once this agent has restored the copy. Locked meanwhile, so that other tasks wait for that.
    is_restored: tokio::sync::Mutex<bool>,
}

impl LastingView {
    pub(super) fn new(file: Option<PathBuf>) -> Self {
        LastingView { file, outdated: Notify::new(), is_restored: tokio::sync::Mutex::new(false) }
    }

    pub(super) fn mark_outdated(&self) {
        self.outdated.notify_one();
    }
}

impl Router {
    /// Renews the copy after updates from the controllers.
    pub(super) async fn maintain_lasting_view(&self) {
        let Some(file) = &self.lasting_view.file else { return };
        loop {
            self.lasting_view.outdated.notified().await;
            let (view, path) = (self.state.lock().copy_lasting_view(), file.clone());
            let written = tokio::task::spawn_blocking(move || write_view(&path, view.as_ref())).await;
            if let Ok(Err(error)) = written {
                tracing::warn!(file = %file.display(), %error, "cannot store the networks for the next boot");
            }
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }

    /// Configures the networks of the copy, unless the controllers have described them since the reboot.
    pub(super) async fn restore_lasting_view(&self) -> Result<(), NetworkError> {
        let Some(file) = &self.lasting_view.file else { return Ok(()) };
        let mut is_restored = self.lasting_view.is_restored.lock().await;
        if *is_restored {
            return Ok(());
        }
        if let Some(view) = read_view(file).map_err(NetworkError::io("read the networks in", file))? {
            self.state.lock().restore_lasting_view(view);
            self.publish_taken_ports();
            self.apply_view().await?;
        }
        *is_restored = true;
        Ok(())
    }
}

fn write_view(file: &Path, view: Option<&ClusterView>) -> io::Result<()> {
    match view {
        Some(view) => write_atomically(file, &serde_json::to_vec(view)?, 0o600, Durability::Full),
        None => if_exists(std::fs::remove_file(file)).map(drop),
    }
}

fn read_view(file: &Path) -> io::Result<Option<ClusterView>> {
    let Some(bytes) = if_exists(std::fs::read(file))? else { return Ok(None) };
    Ok(Some(serde_json::from_slice(&bytes)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::StoredNode;

    #[test]
    fn the_copy_of_level_9_has_its_networks() {
        let views = StoredNode::unpack(9).read_json::<ClusterView>("data/lasting-networks.json");
        assert!(!views[0].networks.is_empty() && !views[0].services.is_empty(), "{views:?}");
    }

    #[test]
    fn the_copy_of_level_10_has_near_traffic() {
        let view = StoredNode::unpack(10).read_json::<ClusterView>("data/lasting-networks.json").remove(0);
        assert!(view.node.is_some() && view.services.values().any(|service| service.near), "{view:?}");
    }
}
