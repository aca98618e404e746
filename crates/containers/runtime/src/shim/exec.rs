//! Runs a command in a running container, for `wharf-shim exec`. The agent starts this short-lived process,
//! which waits for the command and exits with its exit code. The container's shim is not involved.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::sys::prctl;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use super::embedded;
use super::external::ExternalRuntime;
use super::process::wait_for;
use crate::layout::{SHIM_CONFIG, ShimConfig, read_json};

/// Longest wait for the processes of a command that could not be started.
const REAP_TIMEOUT: Duration = Duration::from_millis(200);

/// Runs the process described by a file, in the format of the OCI spec, in the running container of this
/// bundle. The new process uses the stdio of the calling process, and its pid is written to `pid_file`.
/// Returns the exit code of the new process.
///
/// # Errors
/// If the process cannot be started.
pub fn exec(bundle: &Path, process: &Path, pid_file: &Path) -> anyhow::Result<i32> {
    let pid = start(bundle, process, pid_file, /* console */ None)?;
    match wait_for(Pid::from_raw(pid))? {
        WaitStatus::Exited(_, code) => Ok(code),
        WaitStatus::Signaled(_, signal, _) => Ok(128 + signal as i32),
        other => bail!("unexpected wait status of the command: {other:?}"),
    }
}

/// Starts a process in the container of a bundle as a child of this process, and returns its pid. With
/// `console`, the process gets a new terminal, which is sent to this socket.
pub(super) fn start(
    bundle: &Path,
    process: &Path,
    pid_file: &Path,
    console: Option<&Path>,
) -> anyhow::Result<i32> {
    // The command becomes a child of this process when the OCI runtime exits.
    prctl::set_child_subreaper(true)?;
    let config: ShimConfig = read_json(&bundle.join(SHIM_CONFIG))?.context("the container does not exist")?;
    let started = match &config.runtime {
        None => embedded::exec(&config, bundle, process, pid_file, console),
        Some(program) => ExternalRuntime::new(program, &config).exec(process, pid_file, console),
    };
    if started.is_err() {
        reap_children();
    }
    started
}

/// Waits a moment for the processes of a command that could not be started. They would count as processes of
/// the container until the machine's init reaps them.
fn reap_children() {
    let deadline = Instant::now() + REAP_TIMEOUT;
    while Instant::now() < deadline {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) => sleep(Duration::from_millis(1)),
            Ok(_) => {}
            // No child is left.
            Err(_) => return,
        }
    }
}
