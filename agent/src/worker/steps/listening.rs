//! Observes when a program without a health check is ready for the clients that a release holds back.
//!
//! Such a program usually migrates its data first, and then listens. Its files do not say where: images
//! expose ports that they never use, and some open SSH long before HTTP. So the node waits for the ports at
//! which the previous version listened.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use wharf_cluster::model::Protocol;

use crate::network::ports::list_process_ports;
use crate::worker::Assignment;
use crate::worker::runner::Runner;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time for the other ports, once the program listens at one of them. The new version may have dropped some.
const REMAINING_PORTS_TIME: Duration = Duration::from_secs(20);
/// From here on, the kernel chooses ports for programs that ask for any, so the next version has others.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

impl Runner {
    /// Remembers where the container listens, if a release stops it for a restore point.
    pub(in crate::worker) fn remember_listeners(&self) {
        let task = self.assignment.borrow().task.clone();
        let (Some(task), Some(started)) = (task.filter(|task| task.holds_clients), &self.started) else {
            return;
        };
        let mut ports = list_process_ports(started.pid);
        ports.retain(|port| *port < FIRST_EPHEMERAL_PORT);
        let mut all = self.worker.former_listeners.lock();
        let known = all.entry(task.service_id.clone()).or_default();
        // A version that has failed to listen says nothing about the one that returns.
        if !ports.is_empty() {
            *known = ports;
        }
    }

    /// Returns the ports at which the program has to listen before its clients are admitted. If this agent
    /// has not seen the previous version stop, these are the published ones.
    pub(super) fn list_awaited_ports(&self) -> BTreeSet<u16> {
        let task = self.assignment.borrow().task.clone();
        let Some(task) = task.filter(|task| task.holds_clients) else { return BTreeSet::new() };
        let former = self.worker.former_listeners.lock().get(&task.service_id).cloned();
        former.unwrap_or_else(|| {
            let ports = task.container.iter().flat_map(|container| &container.ports);
            ports.filter(|port| port.protocol == Protocol::Tcp).map(|port| port.target).collect()
        })
    }
}

/// Waits until the network namespace of a process listens at `ports`, or its clients are no longer held back.
pub(super) async fn wait_until_listening(
    pid: i32,
    ports: BTreeSet<u16>,
    assignment: watch::Receiver<Assignment>,
) {
    let is_held = || assignment.borrow().task.as_ref().is_some_and(|task| task.holds_clients);
    let mut first_seen = None;
    while is_held() {
        let open = tokio::task::spawn_blocking(move || list_process_ports(pid)).await.unwrap_or_default();
        if open.is_superset(&ports) {
            return;
        }
        if !open.is_empty() && first_seen.get_or_insert_with(Instant::now).elapsed() >= REMAINING_PORTS_TIME {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}
