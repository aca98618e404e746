//! Cleans up containers that have no shim, because the shim was killed or the container has exited.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::SystemTime;

use wharf_files::{Durability, if_exists};

use super::container_files::read_shim_config;
use super::{ContainerManager, cgroup, freezer, io_error, processes, shim_processes};
use crate::api::{RuntimeError, Status};
use crate::layout::{self, EXIT, ExitRecord, ShimConfig, to_nanos};

/// Reported if a container's real exit code is unknown. The same code as if the container had been killed.
const LOST_EXIT_CODE: i32 = 128 + libc::SIGKILL;

impl ContainerManager {
    /// Handles a container whose shim has ended without recording an exit status. If the container had
    /// started, it is killed, and an exit is recorded for it. Otherwise, the result is `Status::Failed` with
    /// the reason.
    pub(crate) fn record_lost_exit(&self, id: &str) -> Result<Status, RuntimeError> {
        if let Some(error) = self.read_error(id)? {
            return Ok(Status::Failed(error));
        }
        let dir = self.dir(id)?;
        let config = read_shim_config(&dir)?;
        let Some(config) = config else {
            return Ok(Status::Failed("the agent was stopped before the container was created".into()));
        };
        tracing::warn!(id, "the shim of a container was killed; killing the container");
        self.kill_processes(&dir, &config)?;
        let Some(started) = self.read_start(id)? else {
            return Ok(Status::Failed("the shim was killed before the container started".into()));
        };
        let record = ExitRecord {
            code: LOST_EXIT_CODE,
            signal: None,
            oom_killed: false,
            lost: true,
            started_at_nanos: started.started_at_nanos,
            finished_at_nanos: to_nanos(SystemTime::now()),
        };
        layout::write_json_atomically(&dir.join(EXIT), &record, Durability::Content)
            .map_err(|e| io_error("cannot write to", &dir, e))?;
        Ok(Status::Exited(record.into()))
    }

    /// Kills all processes of a container without its shim: first the shim, if it hangs, and its helper
    /// processes, then the container's own processes.
    pub(crate) fn kill_processes(&self, dir: &Path, config: &ShimConfig) -> Result<(), RuntimeError> {
        shim_processes::kill_all(dir).map_err(|e| io_error("cannot kill the shim's processes in", dir, e))?;
        self.kill_if_paused(config)?;
        processes::kill_all(&self.config.host, config)
            .map_err(|e| io_error("cannot kill the processes of", &config.cgroup_path, e))
    }

    /// Kills the processes of a paused container without letting any of them run again. That matters if they
    /// were saved in a checkpoint, and continue on another node.
    pub(super) fn kill_if_paused(&self, config: &ShimConfig) -> Result<(), RuntimeError> {
        let host = &self.config.host;
        let cgroup = &config.cgroup_path;
        if !freezer::is_frozen(host, cgroup) {
            return Ok(());
        }
        // With cgroup v1, a frozen process handles SIGKILL only after it is thawed. Each process is signalled
        // before the thaw, or it would run until the container's first process has exited.
        processes::send_kill(&processes::list(host, config));
        match self.set_frozen(&config.id, cgroup, false) {
            // A failure only matters if the cgroup is still frozen. With cgroup v2, the processes exit at
            // once, and their shim may have removed the cgroup already.
            Err(error) if freezer::is_frozen(host, cgroup) => {
                Err(io_error("cannot resume the processes of", cgroup, error))
            }
            _ => Ok(()),
        }
    }

    /// Removes the files and cgroups of a container whose shim has exited or could not be started. Kills
    /// processes that are left.
    pub(crate) fn remove(&self, id: &str) -> Result<(), RuntimeError> {
        let dir = self.dir(id)?;
        let config = read_shim_config(&dir)?;
        if let Some(config) = config {
            // Without a recorded exit, the container never started, and processes of its shim may be left.
            if !dir.join(EXIT).exists() {
                self.kill_processes(&dir, &config)?;
            }
            let state = config.oci_root.join(id);
            if state.exists() {
                self.remove_oci_state(&config)?;
            }
            let host = &self.config.host;
            // The kernel removes a cgroup only if it has no processes.
            processes::kill_all(host, &config)
                .map_err(|e| io_error("cannot kill the processes of", &config.cgroup_path, e))?;
            cgroup::remove(host, &config.cgroup_path)
                .map_err(|e| io_error("cannot remove", &config.cgroup_path, e))?;
        }
        fs::remove_dir_all(&dir).map_err(|e| io_error("cannot remove", &dir, e))
    }

    /// Removes the files in which the OCI runtime keeps the state of a container. An external runtime deletes
    /// the container itself first.
    fn remove_oci_state(&self, config: &ShimConfig) -> Result<(), RuntimeError> {
        if let Some(program) = &config.runtime {
            let status = Command::new(program)
                .arg("--root")
                .arg(&config.oci_root)
                .args(["delete", "--force", &config.id])
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status()
                .map_err(|e| io_error("cannot run", program, e))?;
            if !status.success() {
                tracing::warn!(id = config.id, %status, "the OCI runtime cannot delete a container");
            }
        }
        let state = config.oci_root.join(&config.id);
        if_exists(fs::remove_dir_all(&state))
            .map(drop)
            .map_err(|error| io_error("cannot remove", &state, error))
    }
}
