//! Handles containers whose shim, the process that supervises a container, does not respond. Signals are then
//! sent directly to the container's first process. To kill the container, its shim is killed too.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{
    ContainerManager, KILL_TIMEOUT, LIST_TIMEOUT, Shims, exec, exit_from_status, io_error, processes,
    shim_processes, shim_socket,
};
use crate::api::{ContainerRuntime, Exit, ListedContainer, RuntimeError, Status};
use crate::layout::{Reply, Request};
use crate::sessions::read_stat;

/// Interval between checks that a container's processes have exited.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl Shims {
    /// Sends a signal to the container's first process, through the shim if possible. Returns whether the
    /// shim can be relied on to report the exit: the result is `false` if the shim hangs and the signal was
    /// sent directly.
    pub(super) async fn send_signal(&self, id: &str, signal: i32) -> Result<bool, RuntimeError> {
        let is_shim_responsive = match self.send_request(id, Request::Signal { signal }).await {
            Ok(Some(Reply::Error { error })) => return Err(RuntimeError::Runtime(error)),
            Ok(Some(_)) => true,
            // The shim has exited. If its container still runs, `status_without_shim` kills it and records
            // its exit.
            Ok(None) => {
                self.status_without_shim(id).await?;
                return Ok(true);
            }
            Err(RuntimeError::Hung(reason)) => {
                // A container that has exited needs no signal.
                if self.recorded_exit(id)?.is_some() {
                    return Ok(true);
                }
                tracing::warn!(id, reason, "sending a signal to the container without its shim");
                let owned = id.to_owned();
                self.with_manager(move |inner| inner.signal_directly(&owned, signal)).await?;
                false
            }
            Err(error) => return Err(error),
        };
        // A paused container may not act on SIGKILL until it is thawed.
        if signal == libc::SIGKILL {
            let config = self.inner.shim_config(id)?;
            self.with_manager(move |inner| inner.kill_if_paused(&config)).await?;
        }
        Ok(is_shim_responsive)
    }

    /// Kills a container, and its shim too if that does not report the exit.
    pub(super) async fn kill(&self, id: &str) -> Result<Exit, RuntimeError> {
        // If the first process has a pid namespace of its own, the kernel also kills the container's other
        // processes. Otherwise `wait` kills them.
        let is_shim_responsive = self.send_signal(id, libc::SIGKILL).await?;
        if is_shim_responsive && let Ok(ended) = tokio::time::timeout(KILL_TIMEOUT, self.wait(id)).await {
            return ended;
        }
        exit_from_status(self.kill_hung(id).await?)
    }

    /// Completes the stop of a container whose shim hangs. It waits up to `grace` for the processes to exit.
    /// If they do, the shim gets a short time to report the exit, because it may only have been slow.
    /// Otherwise, the shim and the remaining processes are killed.
    pub(super) async fn stop_hung(&self, id: &str, grace: Duration) -> Result<Exit, RuntimeError> {
        let all_exited = async {
            while !self.has_no_processes(id).await? {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            Ok::<(), RuntimeError>(())
        };
        if let Ok(result) = tokio::time::timeout(grace, all_exited).await {
            result?;
            if let Ok(ended) = tokio::time::timeout(shim_socket::REPLY_TIMEOUT, self.wait(id)).await {
                return ended;
            }
        }
        exit_from_status(self.kill_hung(id).await?)
    }

    /// Returns `true` if no process of a container is alive.
    pub(super) async fn has_no_processes(&self, id: &str) -> Result<bool, RuntimeError> {
        let config = self.inner.shim_config(id)?;
        let started = self.inner.read_start(id)?;
        if started.is_some_and(|started| exec::is_running(started.pid)) {
            return Ok(false);
        }
        Ok(self.with_manager(move |inner| processes::list(&inner.config.host, &config).is_empty()).await)
    }

    /// Kills a hanging shim and all processes of its container.
    pub(super) async fn kill_hung(&self, id: &str) -> Result<Status, RuntimeError> {
        tracing::warn!(id, "a container's shim hangs; killing it");
        let owned = id.to_owned();
        self.with_manager(move |inner| inner.kill_with_shim(&owned)).await?;
        self.status_without_shim(id).await
    }

    /// Returns an error that describes the hanging process.
    pub(super) async fn create_hung_error(&self, dir: PathBuf) -> RuntimeError {
        RuntimeError::Hung(self.with_manager(move |_| describe_hung_shim(&dir)).await)
    }

    /// Returns a container's entry for the list, even if its status cannot be determined. Returns `None` if
    /// the container was deleted meanwhile.
    pub(super) async fn build_list_entry(&self, id: String) -> Option<ListedContainer> {
        let reason = match tokio::time::timeout(LIST_TIMEOUT, self.status(&id)).await {
            Ok(Ok(status)) => return Some(ListedContainer { id, status }),
            Ok(Err(RuntimeError::NotFound(_))) => return None,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "its status could not be determined in time".to_owned(),
        };
        tracing::warn!(id, reason, "cannot determine the status of a container");
        // A container that was started may still run.
        let status = match self.inner.read_start(&id) {
            Ok(Some(started)) => Status::Running(started.into()),
            _ => Status::Failed(reason),
        };
        Some(ListedContainer { id, status })
    }
}

impl ContainerManager {
    /// Sends a signal to a container's first process. Its pid cannot have been reused, because the hanging
    /// shim is its parent and has not reaped it.
    fn signal_directly(&self, id: &str, signal: i32) -> Result<(), RuntimeError> {
        let started = self.read_start(id)?;
        let config = self.shim_config(id)?;
        let Some(started) =
            started.filter(|started| processes::list(&self.config.host, &config).contains(&started.pid))
        else {
            return Ok(());
        };
        // nix does not support real-time signals.
        // SAFETY: kill takes plain numbers.
        let sent = nix::Error::result(unsafe { libc::kill(started.pid, signal) });
        match sent {
            Ok(_) | Err(nix::Error::ESRCH) => Ok(()),
            Err(error) => {
                Err(io_error("cannot send a signal to the process of", &self.dir(id)?, error.into()))
            }
        }
    }

    fn kill_with_shim(&self, id: &str) -> Result<(), RuntimeError> {
        self.kill_processes(&self.dir(id)?, &self.shim_config(id)?)
    }
}

/// Describes the hanging shim of the container in `dir` and how to resolve it.
fn describe_hung_shim(dir: &Path) -> String {
    let seconds = shim_socket::REPLY_TIMEOUT.as_secs();
    let shim = shim_processes::list(dir).unwrap_or_default().into_iter().next();
    let Some(pid) = shim else { return format!("the container's shim has not responded for {seconds} s") };
    let advice = match read_stat(pid).map(|stat| stat.state) {
        Some('T' | 't') => {
            format!(
                "a signal has stopped it: run `kill -CONT {pid}` on the node to resume it, or stop the task"
            )
        }
        Some('D') => "it waits for a disk: check the node's disks, or stop the task".to_owned(),
        _ => "if this persists, stop the task".to_owned(),
    };
    format!("the container's shim (process {pid}) has not responded for {seconds} s; {advice}")
}
