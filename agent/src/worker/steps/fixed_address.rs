//! Delays the start of a task with a fixed address (`ipv4_address`) until the nodes know the task.
//!
//! The node of a server gives the task's connections that address as their source. Other tasks are announced
//! only after their start, which would be too late for a program that connects at once.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use wharf_model::TaskState;

use crate::tasks::task::Status;
use crate::worker::runner::Runner;

/// Longest wait. Without controllers, the task starts anyway.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Runner {
    /// Reports the addresses of a task with a fixed address, and waits until the leader has announced them.
    /// It sends them to all nodes together. Returns false if the task has to stop by then.
    pub(super) async fn announce_fixed_address(&mut self) -> bool {
        let network = self.worker.components.network.clone();
        // A restart without controllers keeps the addresses that the nodes know.
        let is_first_start = !self.is_restarting && self.observed.state == Some(TaskState::Ready);
        if !is_first_start || !network.awaits_announcement(self.id) {
            return true;
        }
        let addresses = self.prepared.as_ref().map(|prepared| prepared.addresses.clone()).unwrap_or_default();
        // Controllers store another report of this state only if its message is new.
        self.set_status(Status {
            addresses,
            ..Status::new(TaskState::Ready, "announcing its fixed address")
        });
        let start = Instant::now();
        while network.awaits_announcement(self.id) && self.should_run() {
            if start.elapsed() > ANNOUNCEMENT_TIMEOUT {
                tracing::warn!(task = %self.id, "starting a container before other nodes know its fixed address");
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.should_run()
    }
}
