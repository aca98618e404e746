//! Fences a container: kills it when its lease expires.
//!
//! A container with replicated volumes may run only until the deadlines in its lease files (`crate::lease`),
//! because another node may take the volumes over afterwards. The agent renews the deadlines. The shim
//! enforces them, because the container outlives the agent.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use rustix::process::{Signal, pidfd_send_signal};

use super::process::{close_stdio, fork_child, open_pidfd, wait_for};
use crate::lease::{Lease, read_clock, read_deadline};

/// Interval between two checks, in milliseconds. The fence polls instead of sleeping until the deadline,
/// because a timeout of `poll` does not count the time in which the machine is suspended.
const CHECK_MILLIS: u16 = 250;

/// Lease of a container, and its last known deadlines.
pub(super) struct LeaseWatch {
    lease: Lease,
    /// One for each file of the lease. Each starts at zero, so a file that was never readable counts as
    /// expired.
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
            // If a file cannot be read, its last known deadline stays in force.
            *deadline = read_deadline(file).unwrap_or(*deadline);
        }
        let has_expired = self.deadlines.iter().any(|deadline| *deadline <= now);
        if has_expired {
            // The mark only lets the agent explain why the task ended, so an error must not prevent the kill.
            let _ = std::fs::write(&self.lease.expiry_mark, "");
        }
        has_expired
    }
}

/// Process that kills a container when its lease expires, and ends with the container. The shim's main loop
/// cannot do that, because a log driver can block it. Neither can a thread, because threads would make the
/// shim's later forks unsafe.
pub(super) struct Fence {
    process: Pid,
    /// First process of the container. Unlike a pid, a pidfd never refers to a later process.
    container: OwnedFd,
}

impl Fence {
    pub(super) fn start(lease: Lease, pid: Pid) -> io::Result<Self> {
        let container = open_pidfd(pid.as_raw())?;
        let process = fork_child(|| {
            close_other_descriptors(&container);
            let mut watch = LeaseWatch::new(lease);
            // `poll` returns 1 when the pidfd is readable, which means that the container's first process has
            // exited.
            while poll(&mut [PollFd::new(container.as_fd(), PollFlags::POLLIN)], CHECK_MILLIS) != Ok(1) {
                if watch.check_expired() {
                    kill(&container);
                }
            }
            0
        })?;
        Ok(Fence { process, container })
    }

    /// Kills the container if the fence has ended, because nothing else would enforce the lease.
    pub(super) fn check_alive(&self) {
        if waitpid(self.process, Some(WaitPidFlag::WNOHANG)) != Ok(WaitStatus::StillAlive) {
            kill(&self.container);
        }
    }

    /// Waits for the end of the fence. The container's first process must have ended.
    pub(super) fn stop(self) {
        // The main loop may have reaped the process already.
        let _ = wait_for(self.process);
    }
}

fn kill(container: &OwnedFd) {
    // This fails only if the process has ended.
    let _ = pidfd_send_signal(container, Signal::KILL);
}

/// Closes the descriptors that a child has inherited from the shim, except `kept`. Otherwise the peers of the
/// shim's pipes and sockets would not see the end of the stream when the shim closes them.
fn close_other_descriptors(kept: &OwnedFd) {
    close_stdio();
    for (first, last) in [(3, kept.as_raw_fd() - 1), (kept.as_raw_fd() + 1, i32::MAX)] {
        // SAFETY: the child exits without using or dropping their owners. Only an empty range fails.
        unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) };
    }
}
