//! Detects problems that keep this node from taking new tasks: a full disk, a database that cannot be
//! written, a network that containers cannot use, or a shutdown of the machine. The controllers learn of them
//! from the node's description, which is sent without using the disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use wharf_model::TroubleCause;
use wharf_proto::v1::NodeDescription;

use crate::host::disk::{DiskState, describe_full_disk};
use crate::network::router::Router;
use crate::store::Store;
use crate::worker::Worker;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Longest reason that is reported, in characters.
const MAX_REASON_CHARS: usize = 200;
/// Reason that users see while the machine shuts down.
const SHUTTING_DOWN: &str = "its machine shuts down";

/// Keeps the fields `trouble`, `trouble_cause` and `shutting_down` of the node's description up to date.
/// Never returns.
pub(crate) async fn update_trouble(
    directory: PathBuf,
    store: Store,
    worker: Arc<Worker>,
    router: Option<Arc<Router>>,
    description: watch::Sender<NodeDescription>,
) {
    let mut disk = DiskState::default();
    loop {
        let is_full = disk.check(&directory).await;
        let has_shutdown_begun = worker.is_shutting_down();
        // The controller of a single server must not end the tasks: the node may need to restart them.
        let shutting_down = has_shutdown_begun && !worker.is_single_server();
        let write_error = store.write_error();
        // An empty `trouble` means that the node takes new tasks.
        let (trouble, cause) = if shutting_down {
            (SHUTTING_DOWN.to_owned(), None)
        } else if is_full {
            (describe_full_disk(&directory), Some(TroubleCause::Disk))
        } else if let Some(reason) = write_error {
            (reason.to_string(), Some(TroubleCause::Database))
        } else if let Some(router) = &router
            && let Some(reason) = router.find_damage().or_else(|| router.find_firewall_or_dns_trouble())
        {
            (reason, Some(TroubleCause::Network))
        } else {
            (String::new(), None)
        };
        let trouble: String = trouble.chars().take(MAX_REASON_CHARS).collect();
        description.send_if_modified(|description| {
            let is_new = description.trouble != trouble;
            // A shutdown is not a fault, so it is not logged as an error.
            if is_new && trouble.is_empty() {
                tracing::info!("this node takes new tasks again");
            } else if is_new && !shutting_down {
                tracing::error!(reason = trouble, "this node takes no new tasks");
            }
            description.trouble = trouble;
            description.trouble_cause = cause.map(|cause| cause.to_string()).unwrap_or_default();
            description.shutting_down = shutting_down;
            is_new
        });
        tokio::select! {
            () = sleep(CHECK_INTERVAL) => {}
            () = worker.wait_for_shutdown(), if !has_shutdown_begun => {}
        }
    }
}
