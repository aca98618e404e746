//! Starts and ends the command of a shim that has no container of its own.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::OwnedFd;
use std::path::Path;

use anyhow::{Context, Result, bail};
use nix::fcntl::OFlag;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, pipe2};

use super::exec;
use super::process::{fork_child, install_stdio, read_text, wait_for};
use crate::layout::{CONFIG, RUNTIME_PID, STOP, STOPPING};

/// Starts the command in the container with the bundle `container`, and returns its pid. The command becomes
/// a child of the shim.
pub(super) fn start(container: &Path, stdio: &[OwnedFd; 3]) -> Result<i32> {
    let bundle = std::env::current_dir().context("cannot find the bundle")?;
    let pid_file = bundle.join(RUNTIME_PID);
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC).context("cannot create a pipe")?;
    // The command inherits the standard streams of the process that starts it, and the shim still needs its
    // own.
    let starter = fork_child(move || {
        let installed = (0..).zip(stdio).try_for_each(|(target, fd)| install_stdio(fd, target));
        let started = installed
            .map_err(anyhow::Error::from)
            .and_then(|()| exec::start(container, &bundle.join(CONFIG), &bundle.join(RUNTIME_PID), None));
        let Err(error) = started else { return 0 };
        // If this fails, the shim reports that the pid is missing.
        let _ = write!(File::from(writer), "{error:#}");
        1
    });
    starter.and_then(wait_for).context("cannot start the command")?;
    match read_text(reader) {
        failure if !failure.is_empty() => bail!(failure),
        _ => {
            let pid = fs::read_to_string(pid_file).ok().and_then(|text| text.trim().parse().ok());
            pid.context("the runtime did not report the pid of the command")
        }
    }
}

/// Kills the processes that a stopped command has left in its container. The processes of a command that has
/// ended by itself stay, as after `docker exec`.
pub(super) fn kill_rest_if_stopped(pid: i32) {
    // Older agents write only the second file.
    if Path::new(STOPPING).exists() || Path::new(STOP).exists() {
        // The command led a process group. This fails if no process is left in it.
        let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
    }
}
