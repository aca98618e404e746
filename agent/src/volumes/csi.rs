//! Node side of CSI volumes. The leader decides when a volume is created, attached, mounted or unmounted, and
//! sends each step to an agent as a `CsiCall`. This module passes the call to the driver's local plugin.
//!
//! A volume is published (mounted) once per node, and containers use bind mounts of that directory. A mount
//! call also lists the tasks that may use the volume. The agent records them in a *grant*: a task starts only
//! if it is in the grant, and an unmount waits until the tasks of the grant have ended.
//!
//! * `client`: the gRPC calls of the CSI specification
//! * `mounts`: the directories in which plugins mount volumes
//! * `grants`: the files that store the grants

mod client;
mod grants;
mod mounts;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::{Notify, OwnedMutexGuard};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};
use wharf_image::KeyedLocks;
use wharf_model::{ids::TaskId, mask_mount_options};
use wharf_proto::v1::csi_call::Action;
use wharf_proto::v1::{CsiCall, CsiMount, CsiReply};

pub(crate) use client::Plugin;
use grants::{Grant, Grants};
use mounts::VolumeDirs;

/// Longest time that an unmount waits for the volume's tasks to be cleaned up. Then the unmount is refused.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
const CLEANUP_INTERVAL: Duration = Duration::from_millis(50);

/// Volumes of CSI drivers on this node.
pub(crate) struct CsiVolumes {
    volumes_dir: PathBuf,
    grants: Grants,
    /// Notified when a grant was written.
    pub(crate) granted: Notify,
    /// One lock per volume, because a call of a previous leader may still run when the next leader repeats or
    /// undoes it.
    locks: KeyedLocks<String>,
}

impl CsiVolumes {
    /// `grants_dir` must be on a tmpfs, so that a reboot removes the grants together with the mounts.
    pub(crate) fn new(volumes_dir: PathBuf, grants_dir: PathBuf) -> Self {
        CsiVolumes {
            volumes_dir,
            grants: Grants::new(grants_dir),
            granted: Notify::new(),
            locks: KeyedLocks::default(),
        }
    }

    /// Prepares the directory that a driver's container shares with the node, and returns it. Blocks.
    pub(crate) fn share_directory(&self, driver: &str) -> io::Result<PathBuf> {
        mounts::share_directory(&self.volumes_dir, driver)
    }

    /// Returns the directory of a volume if the task is in the volume's grant.
    pub(crate) fn find_grant(&self, volume: &str, task: TaskId) -> Option<PathBuf> {
        self.grants.read(volume).filter(|grant| grant.tasks.contains(&task)).map(|grant| grant.directory)
    }

    /// Returns the directory of a volume if it is mounted.
    pub(crate) fn find_mount(&self, volume: &str) -> Option<PathBuf> {
        let directory = self.grants.read(volume)?.directory;
        mounts::is_mount_point(&directory).then_some(directory)
    }

    /// Waits until no other call concerns a volume.
    pub(crate) async fn lock(&self, volume: &str) -> OwnedMutexGuard<()> {
        self.locks.lock(volume.to_owned()).await
    }

    /// Executes a call of the leader. The caller must hold the volume's lock. `plugin` is `None` if the
    /// driver does not run on this node. `is_active` tells whether a task may still have processes or mounts.
    pub(crate) async fn call(
        &self,
        call: &CsiCall,
        plugin: Option<Plugin>,
        is_active: &(dyn Fn(TaskId) -> bool + Sync),
    ) -> CsiReply {
        let result = match (&call.action, &plugin) {
            (Some(Action::Unmount(_)), plugin) => self.unmount(call, plugin.as_ref(), is_active).await,
            (Some(Action::Mount(mount)), Some(plugin)) => self.mount(call, mount, plugin, is_active).await,
            // All other calls, such as creating or attaching a volume, belong to CSI's controller service.
            (_, Some(plugin)) => plugin.call_controller(call).await,
            (_, None) => Err(Status::unavailable("the driver is not running")),
        };
        result.unwrap_or_else(|status| CsiReply {
            code: status.code().into(),
            error: hide_secrets(&client::describe_error(&status), call),
            ..CsiReply::default()
        })
    }

    async fn mount(
        &self,
        call: &CsiCall,
        mount: &CsiMount,
        plugin: &Plugin,
        is_active: &(dyn Fn(TaskId) -> bool + Sync),
    ) -> Result<CsiReply, Status> {
        let dirs = VolumeDirs::new(&self.volumes_dir, &call.driver, &call.key);
        let failed = |error: io::Error| Status::unavailable(format!("cannot prepare the mount: {error}"));
        let staging = plugin.needs_staging().await?.then_some(dirs.staging.as_path());
        dirs.create(staging.is_some()).map_err(failed)?;
        if let Some(staging) = staging {
            plugin.stage(call, mount, staging).await?;
        }
        plugin.publish(call, mount, staging, &dirs.target).await?;
        // Without a real mount, tasks would write to the node's own disk, so don't rely on the driver's
        // answer.
        if !mounts::is_mount_point(&dirs.target) {
            return Err(Status::unavailable("the driver reports success, but the node sees no mount"));
        }
        // Tasks of the previous grant that are still active stay in it, so that an unmount waits for them,
        // too.
        let mut tasks = self.read_own_grant(call, &dirs.target).map(|grant| grant.tasks).unwrap_or_default();
        tasks.retain(|task| is_active(*task));
        tasks.extend(mount.tasks.iter().filter_map(|task| task.parse::<TaskId>().ok()));
        self.grants.write(&call.volume, &Grant { directory: dirs.target, tasks }).map_err(failed)?;
        self.granted.notify_waiters();
        Ok(CsiReply::default())
    }

    async fn unmount(
        &self,
        call: &CsiCall,
        plugin: Option<&Plugin>,
        is_active: &(dyn Fn(TaskId) -> bool + Sync),
    ) -> Result<CsiReply, Status> {
        let dirs = VolumeDirs::new(&self.volumes_dir, &call.driver, &call.key);
        let failed = |error: io::Error| Status::unavailable(format!("cannot clean up the mount: {error}"));
        if let Some(grant) = self.read_own_grant(call, &dirs.target) {
            // The leader considers the tasks of a node that it has declared down as ended, but they may still
            // run. So the node checks for itself.
            let deadline = Instant::now() + CLEANUP_TIMEOUT;
            while let Some(task) = grant.tasks.iter().find(|task| is_active(**task)) {
                if Instant::now() > deadline {
                    return Err(Status::failed_precondition(format!("task {task} is still stopping")));
                }
                sleep(CLEANUP_INTERVAL).await;
            }
            self.grants.remove(&call.volume).map_err(failed)?;
        }
        match plugin {
            Some(plugin) => {
                // A plugin that no longer knows a volume will never unmount it. So `NotFound` is not an
                // error, and `unmount_rest` removes the mounts that the plugin has left.
                let accept_missing =
                    |status: Status| if status.code() == Code::NotFound { Ok(()) } else { Err(status) };
                plugin.unpublish(call, &dirs.target).await.or_else(accept_missing)?;
                mounts::unmount_rest(&dirs.target).await.map_err(failed)?;
                if plugin.needs_staging().await? {
                    plugin.unstage(call, &dirs.staging).await.or_else(accept_missing)?;
                    mounts::unmount_rest(&dirs.staging).await.map_err(failed)?;
                }
            }
            // Without mounts, as after a reboot, the plugin is not needed.
            None if !dirs.has_mounts().map_err(failed)? => {}
            None => return Err(Status::unavailable(format!("CSI driver {} is not running", call.driver))),
        }
        dirs.remove_if_empty();
        Ok(CsiReply::default())
    }

    /// Returns the grant of a call's volume. Grants are stored by the volume's name, so a grant for another
    /// `directory` belongs to another volume with the same name, and is ignored.
    fn read_own_grant(&self, call: &CsiCall, directory: &Path) -> Option<Grant> {
        self.grants.read(&call.volume).filter(|grant| grant.directory == directory)
    }
}

/// Masks the secrets of a call in the error of a plugin. Some plugins include a whole command line in errors.
fn hide_secrets(message: &str, call: &CsiCall) -> String {
    let flags = call.spec.iter().flat_map(|spec| &spec.mount_flags).flat_map(|flags| flags.split(','));
    // A mount option has a password if `mask_mount_options` changes it.
    let secret_flags = flags.filter(|flag| mask_mount_options(flag) != *flag);
    let passwords = secret_flags.filter_map(|flag| flag.split_once('=')).map(|(_, value)| value);
    let mut secrets: Vec<&str> = call.secrets.values().map(|value| value.trim()).chain(passwords).collect();
    secrets.retain(|secret| !secret.is_empty());
    // One secret may contain another, so the longest is replaced first.
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets.into_iter().fold(message.to_owned(), |message, secret| message.replace(secret, "********"))
}
