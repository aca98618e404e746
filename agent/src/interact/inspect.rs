//! Reports details of a task that only its node knows, such as process id, address, mounts and results of
//! health checks, for `docker inspect`.
//!
//! The response has two frames: [`Live`] carries the details, and [`Ended`] closes the interaction.

use std::collections::BTreeSet;
use std::path::PathBuf;

use wharf_files::mount_table::{MountEntry, read_mounts};
use wharf_image::{ImageConfig, ImageName};
use wharf_model::ids::TaskId;
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{ContainerPaths, Ended, Live, LiveMount, UpdateContainer};
use wharf_runtime::api::RuntimeError;
use wharf_runtime::logs::JSON_FILE;

use super::frames::FrameSender;
use super::{InteractionResult, TaskHandle};
use crate::spec::{self, MountSource};
use crate::tasks::lifecycle::SettingsChange;
use crate::tasks::task::to_timestamp;
use crate::worker::{PreparedContainer, Worker};

/// Sends the details of a running task, or of a standalone container, which may be stopped.
pub(super) async fn inspect(task_handle: &TaskHandle<'_>, sender: &FrameSender) -> InteractionResult {
    let worker = task_handle.worker;
    let task = task_handle.task;
    // A stopped standalone container has no process, so the fields about the process stay empty.
    let mut details = match worker.runtime().inspect(&task_handle.container_id).await {
        Ok(running) => Live {
            pid: running.pid,
            started: to_timestamp(running.started_at).0,
            paused: running.paused,
            cgroup: running.cgroup.display().to_string(),
            mounts: list_mounts(running.pid),
            apparmor_profile: wharf_runtime::apparmor::read_profile(&running.pid.to_string())
                .unwrap_or_default(),
            ..Live::default()
        },
        Err(RuntimeError::NotFound(_) | RuntimeError::NotRunning(_)) if task_handle.is_standalone() => {
            Live::default()
        }
        Err(error) => return Err(task_handle.to_refusal(error)),
    };
    if let Some(address) = worker.address(task) {
        details.address = address.to_string();
        details.gateway = worker.gateway().to_string();
        details.mac_address = worker.mac_address(task).unwrap_or_default();
    }
    let health = worker.health_log(task);
    details.health = health.results.into();
    details.failing_streak = health.failing_streak;
    // Only a standalone container has such a record. It contains the settings that `docker update` has
    // changed.
    if let Some(record) = worker.status(task).and_then(|status| status.container) {
        let has_changes = record.changes != SettingsChange::default();
        details.changed = has_changes.then(|| UpdateContainer::from(&record.changes));
    }
    // The settings with which the worker has created the container; `None` before that.
    let prepared = worker.prepared(task);
    let digests = find_image_digests(task_handle, prepared.as_ref()).await;
    details.image_digest = digests.manifest.unwrap_or_default();
    details.image_id = digests.config.unwrap_or_default();
    details.paths = Some(find_paths(worker, task));
    if let Some(prepared) = prepared {
        details.log_driver = prepared.log.driver.to_string();
        details.rootfs = prepared.container.rootfs.display().to_string();
        details.runtime = prepared.runtime.unwrap_or_default();
    }
    // If the client has disconnected, the caller notices it when it sends the last frame.
    let _ = sender.send(Frame::Live(details)).await;
    Ok(Ended::default())
}

/// Returns where a task's files are on this node.
fn find_paths(worker: &Worker, task: TaskId) -> ContainerPaths {
    let existing = |path: PathBuf| if path.exists() { path.display().to_string() } else { String::new() };
    let directory = worker.task_dir(task);
    let assigned = worker.assignment(task);
    let spec = assigned.as_ref().and_then(|task| task.container.as_ref().ok());
    // Only the mounts of the spec are of interest. The volumes that an image declares come after them in the
    // list, so an empty image configuration is enough.
    let mounts = spec.and_then(|spec| {
        spec::list_mount_requests(task, spec, &ImageConfig::default(), worker.volumes_dir()).ok()
    });
    // There is one entry for each mount. It is empty for mounts that are not volumes.
    let volumes = mounts.unwrap_or_default().into_iter().map(|mount| match mount.source {
        MountSource::Volume { directory, .. } => directory.display().to_string(),
        MountSource::Bind { .. } | MountSource::Tmpfs { .. } => String::new(),
    });
    ContainerPaths {
        hosts: existing(directory.join(spec::HOSTS)),
        hostname: existing(directory.join(spec::HOSTNAME)),
        resolv_conf: existing(directory.join(spec::RESOLV_CONF)),
        log: existing(worker.log_dir(task).join(JSON_FILE)),
        volumes: volumes.collect(),
    }
}

/// Digests of a task's image, as far as the node knows them.
#[derive(Default)]
struct ImageDigests {
    manifest: Option<String>,
    /// Docker calls this digest the image's id.
    config: Option<String>,
}

/// Finds the digests of a task's image in the first of these places that has them: the prepared container,
/// the image that a standalone container keeps, or the node's image of that name.
async fn find_image_digests(
    task_handle: &TaskHandle<'_>,
    prepared: Option<&PreparedContainer>,
) -> ImageDigests {
    if let Some(prepared) = prepared.filter(|prepared| !prepared.image_digest.is_empty()) {
        return ImageDigests {
            manifest: Some(prepared.image_digest.clone()),
            config: Some(prepared.image_id.clone()),
        };
    }
    // The container is not prepared yet, or an earlier version of the agent prepared it and stored no
    // digests.
    let worker = task_handle.worker;
    let task = task_handle.task;
    let assigned = worker.assignment(task);
    let Some(spec) = assigned.as_ref().and_then(|task| task.container.as_ref().ok()) else {
        return ImageDigests::default();
    };
    // A standalone container keeps its image, even if the image's name refers to another image now.
    let is_created_standalone = worker.status(task).is_some_and(|status| status.container.is_some());
    if is_created_standalone && let Ok(image) = worker.load_container_image(task, spec).await {
        return ImageDigests {
            manifest: Some(image.manifest.digest.to_string()),
            config: Some(image.config_digest.to_string()),
        };
    }
    let name = spec.image.parse::<ImageName>().ok();
    let digest = name.and_then(|name| worker.images().digest(&name));
    ImageDigests { manifest: digest.map(|digest| digest.to_string()), config: None }
}

/// Returns the mount points in a process's mount namespace, without leading slashes.
pub(super) fn list_mount_points(pid: i32) -> BTreeSet<PathBuf> {
    list_mounts(pid).iter().map(|mount| PathBuf::from(mount.target.trim_start_matches('/'))).collect()
}

/// Lists the mounts of a process's mount namespace. Returns an empty list if the process has ended.
fn list_mounts(pid: i32) -> Vec<LiveMount> {
    let convert = |mount: MountEntry| LiveMount {
        root: mount.root,
        target: mount.mount_point.to_string_lossy().into_owned(),
        options: mount.options,
        kind: mount.fs_type,
        source: mount.source,
    };
    read_mounts(&pid.to_string()).unwrap_or_default().into_iter().map(convert).collect()
}
