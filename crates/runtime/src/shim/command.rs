//! Starts a command in another, running container, for a shim that supervises only this command
//! (`ContainerRuntime::create_command`). The command then has a log and an exit status like a container.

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
    // The command inherits the standard streams of the process that starts it. The shim still needs its own
    // streams, so a short-lived child replaces them, starts the command, and writes any error to the pipe.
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
    let failure = read_text(reader);
    if !failure.is_empty() {
        bail!(failure);
    }
    let pid = fs::read_to_string(pid_file).ok().and_then(|text| text.trim().parse().ok());
    pid.context("the runtime did not report the pid of the command")
}

/// Kills the processes that a stopped command has left in its container. The processes of a command that has
/// ended by itself stay, as after `docker exec`.
pub(super) fn kill_rest_if_stopped(pid: i32) {
    // The agent creates `STOPPING` before it sends the stop signal. Older agents write only `STOP`, after the
    // signal.
    if Path::new(STOPPING).exists() || Path::new(STOP).exists() {
        // The command led a process group. This fails if no process is left in it.
        let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
    }
}
