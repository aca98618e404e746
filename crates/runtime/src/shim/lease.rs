//! Ends a container whose lease has expired. The shim does that, because the container outlives the agent that renews the lease.

use std::time::Duration;

use crate::lease::{Lease, read_clock, read_deadline};

/// Longest time between two checks. A timeout of the kernel would not count the time in which the machine sleeps.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Lease of a container, and its last known deadlines.
pub(super) struct LeaseWatch {
    lease: Lease,
    deadlines: Vec<Duration>,
    next_check: Duration,
}

impl LeaseWatch {
    pub(super) fn new(lease: Lease) -> Self {
        LeaseWatch { deadlines: vec![Duration::ZERO; lease.files.len()], lease, next_check: Duration::ZERO }
    }

    /// Returns whether the container has to be killed now, and records that for the agent.
    pub(super) fn check_expired(&mut self) -> bool {
        let now = read_clock();
        if now < self.next_check {
            return false;
        }
        self.next_check = now + CHECK_INTERVAL / 2;
        for (file, deadline) in self.lease.files.iter().zip(&mut self.deadlines) {
            // A file that cannot be read renews nothing.
            *deadline = read_deadline(file).unwrap_or(*deadline);
        }
        let has_expired = self.deadlines.iter().any(|deadline| *deadline <= now);
        if has_expired {
            // Without the mark, the task only has a less precise message.
            let _ = std::fs::write(&self.lease.expiry_mark, "");
        }
        has_expired
    }
}
