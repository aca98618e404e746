//! Connects tasks with the volumes of Docker volume plugins ([`crate::volumes::plugins`]) and CSI drivers.

use std::time::Duration;

use anyhow::{Result, bail};
use wharf_model::{ContainerSpec, ids::TaskId};

use super::mounts::{self, MountError};
use super::named_volumes::is_volume_name;
use super::volume_inventory::has_entries;
use crate::error::format_error;
use crate::spec::{MountRequest, MountSource, volume_data_dir};
use crate::tasks::task::TaskAssignment;
use crate::worker::Worker;

/// Delay before a plugin is asked again to remove a volume.
const REMOVAL_RETRY_DELAY: Duration = Duration::from_secs(2);

impl Worker {
    /// Mounts the volumes of a task that belong to plugins, and makes their directories the sources of
    /// `requests`.
    pub(in crate::worker) async fn mount_plugin_volumes(
        &self,
        task: &TaskAssignment,
        requests: &mut [MountRequest],
    ) -> Result<(), MountError> {
        let volume_error = |name: &str, source, is_permanent| MountError::Volume {
            node: self.node_name().to_owned(),
            name: name.to_owned(),
            source,
            is_permanent,
        };
        for name in task.container.iter().flat_map(ContainerSpec::volume_names) {
            let driver = task.plugin_volumes.get(name).map(|volume| volume.driver.as_str());
            let is_permanent = true;
            self.check_driver(name, driver).map_err(|error| volume_error(name, error, is_permanent))?;
        }
        for (name, volume) in &task.plugin_volumes {
            let mounted = if volume.is_csi {
                self.find_csi_mount(task.id, name).await
            } else {
                self.plugin_volumes.mount(task.id, name, volume).await
            };
            let is_permanent = false;
            let mount_point = mounted.map_err(|error| volume_error(name, error, is_permanent))?;
            // The requests still name the directory that a local volume of this name would have.
            let own_directory = volume_data_dir(self.volumes_dir(), name);
            for request in requests.iter_mut() {
                if let MountSource::Volume { directory, .. } = &mut request.source
                    && *directory == own_directory
                {
                    directory.clone_from(&mount_point);
                }
            }
        }
        Ok(())
    }

    /// Rejects a volume whose data on this node belongs to another driver than `wanted`; `None` is the local
    /// driver. The task would otherwise get an empty volume.
    ///
    /// The node has to check this, because the controllers do not know the driver of a volume that they have
    /// only learned of from a node's report.
    fn check_driver(&self, name: &str, wanted: Option<&str>) -> Result<()> {
        let actual = match self.plugin_volumes.find_driver(name) {
            Some(driver) if Some(driver.as_str()) != wanted => driver,
            None if wanted.is_some() && has_entries(&volume_data_dir(self.volumes_dir(), name)) => {
                "local".to_owned()
            }
            _ => return Ok(()),
        };
        bail!("its data belongs to the driver {actual}: declare it with this driver, or choose another name")
    }

    /// Unmounts the volumes of plugins that a task has used.
    pub(in crate::worker) async fn unmount_plugin_volumes(&self, task: TaskId) {
        if !self.plugin_volumes.has_mounts(task) {
            return;
        }
        // The task's own bind mounts of these volumes, such as those with mapped owners, would keep the file
        // systems busy. An error is ignored here, because the task's clean-up repeats the call, and reports
        // it.
        let _ = mounts::unmount(&self.task_dir(task));
        self.plugin_volumes.unmount(task).await;
    }

    /// Repeats the unmounts that plugins have not answered.
    pub(crate) async fn retry_plugin_unmounts(&self) {
        self.plugin_volumes.retry_unmounts().await;
    }

    /// Returns whether a plugin has created a volume on this node.
    pub(crate) fn is_plugin_volume(&self, name: &str) -> bool {
        is_volume_name(name) && self.plugin_volumes.find_driver(name).is_some()
    }

    /// Removes a volume from its plugin and from this node, and retries until the plugin agrees. Gives up if
    /// a task that is to run needs the volume. The result contains the name if nothing remains to be done, as
    /// for [`Worker::remove_volumes`].
    pub(crate) async fn remove_plugin_volume(&self, name: String) -> Vec<String> {
        // The lock is held until the end. Otherwise, a repeated request could remove a later volume of this
        // name.
        let _lock = self.plugin_volumes.lock_removal(&name).await;
        while !self.list_wanted_volumes().contains(&name) {
            match self.plugin_volumes.remove(&name).await {
                Ok(()) => return self.remove_volumes(vec![(name, None)]).await,
                Err(error) => {
                    let reason = format_error(&error);
                    tracing::warn!(volume = name, reason, "cannot remove the volume of a plugin; retrying");
                }
            }
            tokio::time::sleep(REMOVAL_RETRY_DELAY).await;
        }
        Vec::new()
    }
}
