//! Connects tasks with CSI storage drivers ([`crate::volumes::csi`]). Tasks appear in two roles:
//!
//! * A *plugin* is a task that runs a driver. It gets a directory for its socket. The leader decides which
//!   calls the driver needs, and the agent makes them through that socket.
//! * A task that uses a CSI volume waits for a *grant*: the leader's confirmation that the volume is mounted
//!   on this node, and that the task may use it.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use wharf_model::{CSI_DIR, CSI_SOCKET, CsiRole, Propagation, Submounts, ids::TaskId};
use wharf_proto::v1::{CsiCall, CsiReply};

use super::mounts::MountError;
use super::named_volumes::is_volume_name;
use crate::error::format_error;
use crate::spec::{MountRequest, MountSource};
use crate::tasks::task::TaskAssignment;
use crate::volumes::csi::Plugin;
use crate::worker::Worker;
use crate::worker::runner::Runner;

/// Subdirectory of a plugin's task directory in which it creates its socket.
const SOCKET_DIR: &str = "csi";
/// Time for the leader to mount the volume of a standalone container again, after a restart of the machine.
const REMOUNT_TIMEOUT: Duration = Duration::from_secs(60);

impl Worker {
    /// Returns the running plugins: their tasks, process ids and roles.
    pub(crate) fn list_csi_plugins(&self) -> Vec<(TaskId, u32, CsiRole)> {
        let describe = |task: Arc<TaskAssignment>| {
            let role = task.container.as_ref().ok()?.csi_driver.as_ref()?.role;
            let status = self.status(task.id).filter(|status| !status.has_ended())?;
            Some((task.id, status.pid?, role))
        };
        self.assignments().into_iter().filter_map(describe).collect()
    }

    /// Connects to the plugin that a task runs.
    pub(crate) async fn connect_csi_plugin(&self, task: TaskId) -> Result<Plugin> {
        Plugin::connect(&self.task_dir(task).join(SOCKET_DIR).join(CSI_SOCKET)).await
    }

    /// Adds the mounts that a plugin needs: the directory for its socket, and that for volumes.
    pub(in crate::worker) fn add_csi_plugin_mounts(
        &self,
        task: &TaskAssignment,
        requests: &mut Vec<MountRequest>,
    ) -> Result<(), MountError> {
        let Some(driver) = task.container.as_ref().ok().and_then(|spec| spec.csi_driver.as_ref()) else {
            return Ok(());
        };
        let mut bind = |path: PathBuf, target: PathBuf, propagation| {
            let source =
                MountSource::Bind { path, create: false, propagation, submounts: Submounts::Included };
            requests.push(MountRequest { target, read_only: false, source });
        };
        let sockets = self.task_dir(task.id).join(SOCKET_DIR);
        // A CSI controller plugin need not run as root, so everybody may write. Other users of the node
        // cannot enter the agent's run directory.
        let created = fs::create_dir_all(&sockets)
            .and_then(|()| fs::set_permissions(&sockets, Permissions::from_mode(0o777)));
        created.map_err(MountError::io("create", &sockets))?;
        bind(sockets, CSI_DIR.into(), Propagation::Rprivate);
        // A node plugin mounts volumes in this directory. It has the same path in the container, and shared
        // propagation, so that the node sees these mounts.
        if driver.role.includes(CsiRole::Node) {
            let shared = self.csi_volumes.share_directory(&driver.name);
            let shared =
                shared.map_err(MountError::io("share the driver's directory in", self.volumes_dir()))?;
            bind(shared.clone(), shared, Propagation::Rshared);
        }
        Ok(())
    }

    /// Makes a call to a driver that the leader has requested. Calls for one volume run one after the other.
    /// `cancelled` only aborts the wait for an earlier call; once this call has begun, it is finished in any
    /// case.
    pub(crate) async fn call_csi_plugin(
        self: &Arc<Self>,
        call: CsiCall,
        cancelled: impl Future<Output = ()>,
    ) -> Result<CsiReply> {
        // These names become names of files.
        if ![&call.volume, &call.driver, &call.key].into_iter().all(|name| is_volume_name(name)) {
            bail!("the request for the driver has a name that is not valid");
        }
        let _lock = tokio::select! {
            biased;
            () = cancelled => bail!("the call was cancelled"),
            lock = self.csi_volumes.lock(&call.volume) => lock,
        };
        // The leader names the plugin's task. An unmount may name none, and then runs without a plugin.
        let plugin = match call.task.parse() {
            Ok(task) => {
                let connected = self.connect_csi_plugin(task).await;
                Some(connected.map_err(|error| {
                    anyhow!("CSI driver {} is not ready ({})", call.driver, format_error(&error))
                })?)
            }
            // The node's plugin is just starting. It may have more to undo than the mounts, so the call must
            // not bypass it.
            Err(_) if self.expects_csi_plugin(&call.driver) => {
                bail!("CSI driver {} is not ready", call.driver);
            }
            Err(_) => None,
        };
        Ok(self.csi_volumes.call(&call, plugin, &|task| self.may_have_mounts(task)).await)
    }

    /// Returns whether a node plugin of this driver is assigned here, and has not ended.
    fn expects_csi_plugin(&self, driver: &str) -> bool {
        self.assignments().iter().any(|task| {
            let declared = task.container.as_ref().ok().and_then(|spec| spec.csi_driver.as_ref());
            declared.is_some_and(|own| own.name == driver && own.role.includes(CsiRole::Node))
                && !self.has_ended(task.id)
        })
    }

    /// Returns whether a task has not ended, or has not been cleaned up yet.
    fn may_have_mounts(&self, task: TaskId) -> bool {
        let is_known = self.tasks.lock().contains_key(&task);
        is_known
            && (self.status(task).is_none_or(|status| !status.state.is_final())
                || self.task_dir(task).exists())
    }

    /// Waits until the leader has admitted a task to a volume.
    async fn wait_for_grant(&self, task: TaskId, volume: &str) {
        loop {
            let mut granted = pin!(self.csi_volumes.granted.notified());
            granted.as_mut().enable();
            if self.csi_volumes.find_grant(volume, task).is_some() {
                return;
            }
            granted.await;
        }
    }

    /// Returns the directory of a task's CSI volume.
    pub(super) async fn find_csi_mount(&self, task: TaskId, volume: &str) -> Result<PathBuf> {
        let granted = tokio::time::timeout(REMOUNT_TIMEOUT, self.wait_for_grant(task, volume)).await;
        let directory = granted.ok().and_then(|()| self.csi_volumes.find_mount(volume));
        directory.with_context(|| format!("is not mounted; for the reason: wharf volume inspect {volume}"))
    }

    /// Writes the cached data of a CSI volume to its storage, if it is mounted.
    pub(super) async fn flush_csi_volume(&self, volume: &str) -> Result<()> {
        // An unmount would fail while the directory is open.
        let _lock = self.csi_volumes.lock(volume).await;
        let Some(directory) = self.csi_volumes.find_mount(volume) else { return Ok(()) };
        let flush = move || Ok::<(), io::Error>(nix::unistd::syncfs(File::open(directory)?)?);
        let flushed = tokio::task::spawn_blocking(flush).await?;
        flushed.with_context(|| format!("cannot write the data of volume {volume} to its storage"))
    }
}

impl Runner {
    /// Waits until the task may use its CSI volumes. Returns false if it has to stop meanwhile.
    pub(in crate::worker) async fn wait_for_csi_volumes(&mut self, task: &TaskAssignment) -> bool {
        let worker = self.worker.clone();
        let mut assignment = self.assignment.clone();
        for (name, _) in task.plugin_volumes.iter().filter(|(_, volume)| volume.is_csi) {
            if worker.csi_volumes.find_grant(name, task.id).is_none() {
                // The controllers know the reason for the wait, and show it to users instead of this message.
                self.set_message(format!("waiting for volume {name}"));
            }
            tokio::select! {
                () = worker.wait_for_grant(task.id, name) => {}
                () = Self::wait_until_stopping(&mut assignment) => return false,
            }
        }
        true
    }
}
