//! Kills the child processes of a health check that has timed out, before the health check's own process is
//! killed.
//!
//! That process can then still reap them. If it exited first, the container's first process would inherit
//! them, and could take a killed child for a crash of its own. PostgreSQL, for example, then restarts and
//! drops all connections.

use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::exec::list_descendants;

/// Time after which the caller kills the command itself, even if child processes remain.
const TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Kills the descendants of a command, leaves first, until none is left or the command has exited.
pub(super) async fn kill_descendants(command: i32) {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        let remaining = list_descendants(command);
        if remaining.is_empty() {
            return;
        }
        for pid in remaining.into_iter().filter(|pid| list_descendants(*pid).is_empty()) {
            // Fails if the process has just exited.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
