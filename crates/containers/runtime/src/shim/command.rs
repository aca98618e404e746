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
        let Err(error) = start_with_stdio(container, &bundle, stdio) else { return 0 };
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

/// Makes `stdio` the standard streams of this process, and starts the command that `bundle` describes.
fn start_with_stdio(container: &Path, bundle: &Path, stdio: &[OwnedFd; 3]) -> Result<i32> {
    for (fd, target) in stdio.iter().zip(0..) {
        install_stdio(fd, target)?;
    }
    let console = None;
    exec::start(container, &bundle.join(CONFIG), &bundle.join(RUNTIME_PID), console)
}

/// Kills the processes that the command has left in its container, if the agent has stopped the command. If
/// the command has ended by itself, they keep running, as after `docker exec`.
pub(super) fn kill_rest_if_stopped(pid: i32) {
    // The agent creates `STOPPING` before it sends the stop signal. `STOP` comes after the signal, and counts
    // if that has failed. Both files are in the bundle, which is the shim's current directory.
    if Path::new(STOPPING).exists() || Path::new(STOP).exists() {
        // The command led a process group. This fails if no process is left in it.
        let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
    }
}
