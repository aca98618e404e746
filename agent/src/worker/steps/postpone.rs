//! Postpones the preparation of a task until its start.
//!
//! A task is normally prepared in advance, while the slot's previous task still runs. Where that is not
//! possible, it is reported as ready without a `PreparedContainer`, and `start` sends it back to `prepare`.
//! This report lets the controllers stop the previous task. So everything that can be checked without the
//! task's volumes and networks is checked first.

use wharf_image::ImageRecord;
use wharf_image::rootfs::mounts::UserNamespace;
use wharf_model::{ContainerSpec, TaskState};

use super::prepare::CheckedSettings;
use crate::host::cdi::DeviceCatalogue;
use crate::host::disk::is_disk_full;
use crate::spec::{self, NodeContext};
use crate::tasks::task::{Status, TaskAssignment};
use crate::worker::Worker;
use crate::worker::ordering::permit::run_with_permit;
use crate::worker::preparation_failure::PreparationFailure;
use crate::worker::runner::Runner;
use crate::worker::storage::bind_mounts;

impl Runner {
    /// Returns whether a task has to wait for its start, and has something that it cannot get in advance:
    ///
    /// * A plugin may attach a volume to only one node, and the previous task may be on another node.
    /// * A volume with a standby may only be used on the node that is its writer at present.
    /// * The new files of a project directory must not reach the previous task.
    /// * The previous task still has the fixed address.
    pub(super) fn must_postpone(&self, task: &TaskAssignment, spec: &ContainerSpec) -> bool {
        let waits_for_start = !self.should_start_now() && task.lifecycle().is_none();
        let is_prepared_late = !task.plugin_volumes.is_empty()
            || !task.standby_volumes.is_empty()
            || !task.own_addresses.is_empty()
            || spec.directory_mounts().next().is_some();
        waits_for_start && is_prepared_late
    }

    /// Checks a task instead of preparing it, and reports the result.
    pub(super) async fn postpone(
        &mut self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        image: &ImageRecord,
    ) {
        let worker = self.worker.clone();
        // The check needs space, which only the end of the predecessor may free. That has the same settings.
        let skips_check =
            !task.predecessors.is_empty() && is_disk_full(&worker.components.node_config.data_dir).await;
        let checked = if skips_check {
            Ok(())
        } else {
            run_with_permit(&mut self.permit, worker.check_container(task, spec, image)).await
        };
        match checked {
            Ok(()) => {
                self.observed.is_prepared = true;
                self.report(Status::new(TaskState::Ready, ""));
            }
            Err(failure) => self.report_failure(failure).await,
        }
    }
}

impl Worker {
    /// Fails if `prepare_container` would fail because of the task's settings, devices, bind mounts or files
    /// of the project. Changes no volume.
    async fn check_container(
        &self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        image: &ImageRecord,
    ) -> Result<(), PreparationFailure> {
        let node_config = &self.components.node_config;
        let CheckedSettings { user_namespace, mut mounts, .. } = self.check_settings(task, spec, image)?;
        let root_id = user_namespace.as_ref().map_or(0, UserNamespace::first_host_id);
        let rootfs = self.prepare_root(task, image, user_namespace).await?;

        let task_dir = node_config.task_dir(task.id);
        let context = NodeContext {
            rootfs: &rootfs,
            netns: None,
            files: &task_dir,
            mounts: Vec::new(),
            cgroup_parent: &node_config.cgroup_parent,
            node: &node_config.name,
            users: None,
        };
        let mut container = spec::create_container_spec(task, spec, &image.config, context)?;
        if !task.devices.is_empty() {
            let added =
                DeviceCatalogue::read(&node_config.cdi_dirs).add_devices(&task.devices, &mut container);
            added.map_err(PreparationFailure::temporary)?;
        }

        let user = spec.user.as_deref().unwrap_or(&image.config.user);
        Box::pin(self.create_project_files(task, spec, &rootfs, user, root_id, &mut mounts))
            .await
            .map_err(PreparationFailure::temporary)?;
        let directories = self.plan_directories(task, spec, user);
        // A node may have the files of such a volume only once it has become its writer.
        let skipped = task.standby_volumes.clone();
        let node = node_config.name.clone();
        let checked = tokio::task::spawn_blocking(move || {
            if let Some(directories) = directories {
                directories.check(&mounts, &rootfs, &skipped)?;
            }
            bind_mounts::prepare_sources(&mounts, &rootfs, &node)
        });
        Ok(checked.await.map_err(PreparationFailure::temporary)??)
    }
}
