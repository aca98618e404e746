//! Ends a container whose lease has expired. The shim does that, because the container outlives the agent that renews the lease.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle, park_timeout};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::lease::{Lease, read_clock, read_deadline};

/// Longest time between two checks. A timeout of the kernel would not count the time in which the machine sleeps.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Lease of a container, and its last known deadlines.
pub(super) struct LeaseWatch {
    lease: Lease,
    deadlines: Vec<Duration>,
}

impl LeaseWatch {
    pub(super) fn new(lease: Lease) -> Self {
        LeaseWatch { deadlines: vec![Duration::ZERO; lease.files.len()], lease }
    }

    /// Returns whether the container has to be killed now, and records that for the agent.
    pub(super) fn check_expired(&mut self) -> bool {
        let now = read_clock();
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

/// Thread that kills a container when its lease expires. The main loop cannot do that, because a log driver can block it.
pub(super) struct Fence {
    /// First process of the container, until it is reaped and another process can get its pid.
    process: Arc<Mutex<Option<Pid>>>,
    thread: JoinHandle<()>,
}

impl Fence {
    /// Starts the thread. The shim forks to compress logs, so the thread must take no lock that such a child needs.
    pub(super) fn start(lease: Lease, pid: Pid) -> io::Result<Self> {
        let process = Arc::new(Mutex::new(Some(pid)));
        let shared = Arc::clone(&process);
        let mut watch = LeaseWatch::new(lease);
        let thread = Builder::new().name("lease".into()).spawn(move || {
            loop {
                let process = shared.lock().unwrap_or_else(PoisonError::into_inner);
                let Some(pid) = *process else { return };
                if watch.check_expired() {
                    // This fails only if the process has ended.
                    let _ = kill(pid, Signal::SIGKILL);
                }
                drop(process);
                park_timeout(CHECK_INTERVAL);
            }
        })?;
        Ok(Fence { process, thread })
    }

    /// Runs `reap`, which returns a value if it has reaped the container's first process. No signal is sent after that.
    pub(super) fn guard_reaping<T>(
        &self,
        reap: impl FnOnce() -> io::Result<Option<T>>,
    ) -> io::Result<Option<T>> {
        let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        let reaped = reap()?;
        if reaped.is_some() {
            *process = None;
        }
        Ok(reaped)
    }

    /// Waits for the end of the thread. The container's first process must have been reaped.
    pub(super) fn stop(self) {
        self.thread.thread().unpark();
        // The container has ended, so a panic of the thread no longer matters.
        let _ = self.thread.join();
    }
}
