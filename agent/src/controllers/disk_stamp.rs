//! Stamps the disk, so that the leader can tell an older copy of this machine from the machine itself.
//!
//! The stamp only grows, and is on the disk before it is reported. So the machine never has a smaller one
//! than the cluster knows, whatever happens to its address or its power. A copy keeps the stamp that it was
//! made with, because only an agent with a session gets a new one.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use wharf_proto::v1::NodeDescription;

use super::description::set_field;
use crate::store::{Store, StoreError};
use crate::tasks::task::now_millis;
use crate::worker::Worker;

/// Longest time between two stamps, and so the age from which a copy is recognized after a crash of the
/// original. Each stamp is a write in the cluster's log.
const INTERVAL: Duration = Duration::from_secs(3600);

/// Adds the stamp to the description, and renews it with the first session, regularly, and at a shutdown.
///
/// # Errors
/// If the database cannot be read.
pub(crate) fn spawn_updates(
    store: &Store,
    worker: &Arc<Worker>,
    description: &watch::Sender<NodeDescription>,
) -> Result<(), StoreError> {
    let stamp = store.disk_stamp()?;
    set_field(description, |description| &mut description.disk_stamp, stamp);
    tokio::spawn(renew(stamp, store.clone(), worker.clone(), description.clone()));
    Ok(())
}

async fn renew(
    mut stamp: u64,
    store: Store,
    worker: Arc<Worker>,
    description: watch::Sender<NodeDescription>,
) {
    let mut changes = description.subscribe();
    loop {
        worker.wait_until_connected().await;
        let was_shutting_down = changes.borrow().shutting_down;
        // Unlike a counter, the time also outgrows the stamps of a database that was lost.
        stamp = now_millis().max(stamp.saturating_add(1));
        store.set_disk_stamp(stamp);
        // A database that cannot be written is reported as the node's trouble.
        if store.flush().await.is_ok() {
            set_field(&description, |description| &mut description.disk_stamp, stamp);
        }
        let shutdown = changes.wait_for(|description| description.shutting_down != was_shutting_down);
        // Both outcomes lead to the next stamp.
        drop(timeout(INTERVAL, shutdown).await);
    }
}
