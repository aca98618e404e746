//! Makes the calls to CSI plugins that the leader requests, and remembers which tasks may use the mounted
//! volumes.
//!
//! * `client`: the calls of the specification; `mounts`: the directories in which plugins mount volumes
//! * `grants`: the tasks that the leader has admitted
//!
//! A volume is published once on a node, and its containers get bind mounts of that.

mod client;
mod grants;
mod mounts;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::{Notify, OwnedMutexGuard};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};
use wharf_cluster::ids::TaskId;
use wharf_cluster::model::mask_mount_options;
use wharf_image::KeyedLocks;
use wharf_proto::v1::csi_call::Action;
use wharf_proto::v1::{CsiCall, CsiMount, CsiReply};

pub(crate) use client::Plugin;
use grants::{Grant, Grants};
use mounts::VolumeDirs;

/// Time for the clean-up of ended tasks, before an unmount is refused.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
const CLEANUP_INTERVAL: Duration = Duration::from_millis(50);

/// Volumes of CSI drivers on this node.
pub(crate) struct CsiVolumes {
    volumes_dir: PathBuf,
    grants: Grants,
    /// Notified when tasks were admitted.
    pub(crate) granted: Notify,
    /// A call of a previous leader may still run when the next leader repeats or undoes it.
    locks: KeyedLocks<String>,
}

impl CsiVolumes {
    /// `grants_dir` must be in memory, because the mounts end with the machine.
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

    /// Returns the directory of a volume if the leader has admitted the task.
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

    /// Makes a call while the caller has the volume's lock. `plugin` is `None` if the node has none.
    /// `is_active` tells whether a task may have processes or mounts.
    pub(crate) async fn call(
        &self,
        call: &CsiCall,
        plugin: Option<Plugin>,
        is_active: &(dyn Fn(TaskId) -> bool + Sync),
    ) -> CsiReply {
        let result = match (&call.action, &plugin) {
            (Some(Action::Unmount(_)), plugin) => self.unmount(call, plugin.as_ref(), is_active).await,
            (Some(Action::Mount(mount)), Some(plugin)) => self.mount(call, mount, plugin, is_active).await,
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
        // Otherwise, tasks would write to the node's own disk.
        if !mounts::is_mount_point(&dirs.target) {
            return Err(Status::unavailable("the driver reports success, but the node sees no mount"));
        }
        // The unmount has to wait for earlier tasks, too.
        let earlier = self.read_own_grant(call, &dirs.target).into_iter().flat_map(|grant| grant.tasks);
        let admitted = mount.tasks.iter().filter_map(|task| task.parse().ok());
        let tasks = earlier.filter(|task| is_active(*task)).chain(admitted).collect();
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
            // For the leader, a task on a node that was declared down has ended. Only the node knows if that
            // is true.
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
                // A plugin that no longer knows a volume will never unmount it.
                let accept_missing =
                    |status: Status| if status.code() == Code::NotFound { Ok(()) } else { Err(status) };
                plugin.unpublish(call, &dirs.target).await.or_else(accept_missing)?;
                mounts::unmount_rest(&dirs.target).await.map_err(failed)?;
                if plugin.needs_staging().await? {
                    plugin.unstage(call, &dirs.staging).await.or_else(accept_missing)?;
                    mounts::unmount_rest(&dirs.staging).await.map_err(failed)?;
                }
            }
            // This is the state after a restart of the machine.
            None if !dirs.has_mounts().map_err(failed)? => {}
            None => return Err(Status::unavailable(format!("CSI driver {} is not running", call.driver))),
        }
        dirs.remove_if_empty();
        Ok(CsiReply::default())
    }

    /// Returns the grant of a call's volume, unless it belongs to another volume with this name.
    fn read_own_grant(&self, call: &CsiCall, directory: &Path) -> Option<Grant> {
        self.grants.read(&call.volume).filter(|grant| grant.directory == directory)
    }
}

/// Removes the secrets of a call from the error of a plugin. Some repeat their whole command line.
fn hide_secrets(message: &str, call: &CsiCall) -> String {
    let flags = call.spec.iter().flat_map(|spec| &spec.mount_flags).flat_map(|flags| flags.split(','));
    let passwords = flags.filter(|flag| mask_mount_options(flag) != *flag);
    let passwords = passwords.filter_map(|flag| Some(flag.split_once('=')?.1));
    let mut secrets: Vec<&str> = call.secrets.values().map(|value| value.trim()).chain(passwords).collect();
    secrets.retain(|secret| !secret.is_empty());
    // One secret may contain another.
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets.into_iter().fold(message.to_owned(), |message, secret| message.replace(secret, "********"))
}
