//! Identifies the task whose container has connected to the cluster's Docker socket, by the process id of the
//! peer. Controllers give the connection the permissions of this container.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{getsockopt, sockopt};
use rustix::fs::{AtFlags, statat};
use tokio::net::UnixStream;
use wharf_model::ids::TaskId;
use wharf_replicated::access::mounts_socket;

use crate::worker::Worker;

/// Returns the task with the process at the other end of a connection. Returns `None` if the process is in no
/// container that mounts the socket, or has exited.
pub(super) async fn find_task(worker: &Worker, stream: &UnixStream) -> Option<TaskId> {
    let peer = PeerProcess::of(stream);
    let peer = peer.inspect_err(|error| tracing::debug!(%error, "cannot identify a client")).ok()?;
    let runtime = worker.runtime();
    for task in worker.assignments().iter().filter(|task| task.container.as_ref().is_ok_and(mounts_socket)) {
        if runtime.has_process(&task.id.to_string(), peer.pid).await {
            // If the client has exited, its pid may have been reused by a process of this container. So the
            // match counts only if the client is still alive after it.
            return peer.is_alive().then_some(task.id);
        }
    }
    None
}

/// Process that has opened a connection.
struct PeerProcess {
    pid: i32,
    handle: ProcessHandle,
}

/// Reference to a process that never refers to a later one with the same pid.
enum ProcessHandle {
    /// Descriptor of the process that has connected.
    Pidfd(OwnedFd),
    /// Directory in `/proc` of the process that had the pid when the connection was accepted. For kernels
    /// before 6.5.
    Directory(File),
}

impl PeerProcess {
    fn of(stream: &UnixStream) -> io::Result<Self> {
        // The pid is 0 for a process outside of the agent's pid namespace, which is in no container.
        let pid = getsockopt(stream, sockopt::PeerCredentials)?.pid();
        match getsockopt(stream, sockopt::PeerPidfd) {
            Ok(pidfd) => Ok(PeerProcess { pid, handle: ProcessHandle::Pidfd(pidfd) }),
            Err(Errno::ENOPROTOOPT) => Self::with_directory(pid),
            Err(error) => Err(error.into()),
        }
    }

    fn with_directory(pid: i32) -> io::Result<Self> {
        Ok(PeerProcess { pid, handle: ProcessHandle::Directory(File::open(format!("/proc/{pid}"))?) })
    }

    /// Returns whether the process still has its pid.
    fn is_alive(&self) -> bool {
        match &self.handle {
            // The descriptor becomes readable when the process exits.
            ProcessHandle::Pidfd(pidfd) => {
                poll(&mut [PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(0)
            }
            ProcessHandle::Directory(directory) => statat(directory, "stat", AtFlags::empty()).is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use tokio::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn a_pid_counts_only_while_the_client_is_alive() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        let mut curl = Command::new("curl");
        curl.args(["-s", "--unix-socket"]).arg(&path).arg("http://localhost/").stdout(Stdio::null());
        let mut client = curl.spawn().unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let peer = PeerProcess::of(&stream).unwrap();
        assert_eq!(u32::try_from(peer.pid), Ok(client.id()));
        let on_old_kernel = PeerProcess::with_directory(peer.pid).unwrap();
        assert!(peer.is_alive() && on_old_kernel.is_alive());
        client.kill().unwrap();
        client.wait().unwrap();
        assert!(!peer.is_alive() && !on_old_kernel.is_alive());
    }
}
