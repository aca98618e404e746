//! *Image volumes*: the data at paths that only a container's image declares (`VOLUME`).
//!
//! Templates do not contain these paths. A task begins with a directory of its own for each of them. When its
//! node reports a write, the directory becomes a named volume with an [`ImageMount`], and the slot's later
//! tasks mount that volume.

use super::{ContainerSpec, Service, ServiceName, Slot, Task, is_default};
use crate::ids::{ServiceId, TaskId};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    fmt::Write,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Largest number of image volumes of a slot.
pub const MAX_IMAGE_VOLUMES: usize = 16;
/// Longest name of an image volume. A suffix with the id of a task must still fit into the name of a volume.
const MAX_NAME_LENGTH: usize = 180;

/// Owner of the data in a service's image volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageVolumeScope {
    /// The data is deleted with its task.
    Task,
    /// The tasks of a slot pass the data on while they stay on one node. It binds them to no node.
    Node,
    /// The data becomes a named volume with the first write.
    Cluster,
}

/// Place at which the tasks of a slot mount an image volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageMount {
    /// Name of the service. The id would not do, because the volume outlives the service.
    pub service: ServiceName,
    /// Slot whose tasks use the volume.
    pub slot: Slot,
    /// Path in the container.
    pub path: String,
    /// Task whose directory has become the volume, or the last one that had it as an anonymous volume (0 if
    /// that is gone). Older tasks of the slot do not use it.
    pub first_task: TaskId,
    /// Last image that was found not to declare the path. Any other image is assumed to declare it, so that a
    /// rollback finds the data.
    #[serde(default, skip_serializing_if = "is_default")]
    pub absent_from: Option<String>,
    /// Services that had the volume before a rename. Their tasks use it until they have ended.
    #[serde(default, skip_serializing_if = "is_default")]
    pub former_services: BTreeSet<ServiceId>,
    /// True if the path was disposable when the service was last removed, so that its last tasks ran without
    /// the volume.
    #[serde(default, skip_serializing_if = "is_default")]
    pub was_disposable: bool,
}

impl ImageMount {
    /// Returns whether a container gets the volume.
    #[must_use]
    pub fn applies_to(&self, container: &ContainerSpec) -> bool {
        self.absent_from.as_ref() != Some(&container.image) && container.keeps_image_path(&self.path)
    }
}

impl ContainerSpec {
    /// Returns whether the user has declared the data at a path of the image disposable.
    #[must_use]
    pub fn is_disposable(&self, path: &str) -> bool {
        self.disposable_paths.iter().any(|own| Path::new(own) == Path::new(path))
    }

    /// Returns whether the data at a path belongs in an image volume, if the image declares the path.
    #[must_use]
    pub fn keeps_image_path(&self, path: &str) -> bool {
        !self.has_mount_at(path) && !self.is_disposable(path)
    }

    /// Returns whether one of the container's mounts has this target.
    #[must_use]
    pub fn has_mount_at(&self, path: &str) -> bool {
        self.mounts.iter().any(|mount| Path::new(&mount.target) == Path::new(path))
    }

    /// Returns the mounts whose targets are below a path.
    pub fn list_mounts_within<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a super::Mount> {
        self.mounts.iter().filter(move |mount| {
            let target = Path::new(&mount.target);
            target.starts_with(path) && target != Path::new(path)
        })
    }
}

impl Service {
    /// Returns the normalized paths of the service's writable mounts without a source (`- /data`).
    pub fn list_anonymous_paths(&self) -> BTreeSet<String> {
        let ServiceName { stack, service } = &self.name;
        let mounts = self.spec.template.container.mounts.iter().filter(|mount| {
            let usual = format_slot_volume_name(stack, service, &mount.target, "{{.Task.Slot}}");
            !mount.read_only && mount.volume_name() == Some(usual.as_str())
        });
        let paths = mounts.map(|mount| Path::new(&mount.target).components().collect::<PathBuf>());
        paths.map(|path| path.display().to_string()).collect()
    }

    /// Returns the image volumes that a new task with `container` gets in a slot, each with its name.
    pub fn list_image_volumes<'a>(
        &'a self,
        container: &'a ContainerSpec,
        slot: Slot,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<ImageMount>)> {
        // A job may have the name of an earlier service.
        let volumes = if self.spec.mode.is_job() { None } else { self.image_volumes.get(&slot) };
        volumes.into_iter().flatten().filter(move |(_, mount)| mount.applies_to(container))
    }

    /// Returns the image volumes that new tasks with `container` get in any slot.
    pub fn list_all_image_volumes<'a>(
        &'a self,
        container: &'a ContainerSpec,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<ImageMount>)> {
        self.image_volumes.keys().flat_map(move |slot| self.list_image_volumes(container, *slot))
    }

    /// Returns the image volumes of one of the service's tasks.
    pub fn list_task_image_volumes<'a>(
        &'a self,
        task: &Task,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Arc<ImageMount>)> + use<'a> {
        let (id, slot) = (task.id, task.slot);
        let template = self.templates.get(&task.template_version).into_iter();
        template
            .flat_map(move |template| self.list_image_volumes(&template.spec.container, slot))
            .filter(move |(_, mount)| mount.first_task <= id)
    }

    /// Returns whether a new task with `container` gets an image volume in some slot.
    #[must_use]
    pub fn has_image_volumes(&self, container: &ContainerSpec) -> bool {
        self.list_all_image_volumes(container).next().is_some()
    }
}

/// Returns the name of the volume that a slot has at a path, such as `shop_db_var_lib-1` for `/var/lib`. In
/// the path, `/` becomes `_`, and characters other than letters, digits and `-` become `.XX`, so different
/// paths have different names.
#[must_use]
pub fn format_slot_volume_name(stack: &str, service: &str, path: &str, slot: &str) -> String {
    let mut name = format!("{stack}_{service}_");
    for (number, part) in path.split('/').filter(|part| !part.is_empty() && *part != ".").enumerate() {
        if number > 0 {
            name.push('_');
        }
        for byte in part.bytes() {
            if byte.is_ascii_alphanumeric() || byte == b'-' {
                name.push(char::from(byte));
            } else {
                // Writing to a string cannot fail.
                let _ = write!(name, ".{byte:02x}");
            }
        }
    }
    format!("{name}-{slot}")
}

/// Returns the path that [`format_slot_volume_name`] has turned into this part of a name.
pub fn parse_slot_volume_path(text: &str) -> Option<String> {
    let mut path = vec![b'/'];
    let mut rest = text;
    while let Some(first) = rest.bytes().next() {
        let (byte, length) = match first {
            b'.' => (u8::from_str_radix(rest.get(1..3)?, 16).ok()?, 3),
            b'_' => (b'/', 1),
            byte => (byte, 1),
        };
        path.push(byte);
        rest = rest.get(length..)?;
    }
    String::from_utf8(path).ok()
}

/// Returns the name of an image volume. It is that of an anonymous volume at the same path, so that a Compose
/// file can take the volume over. Returns `None` if the path is too long, or not absolute and normalized.
#[must_use]
pub fn find_image_volume_name(service: &ServiceName, path: &str, slot: &str) -> Option<String> {
    let is_normalized = path.strip_prefix('/')?.split('/').all(|part| !matches!(part, "" | "." | ".."));
    let name = format_slot_volume_name(&service.stack, &service.service, path, slot);
    (is_normalized && !path.contains(char::is_control) && name.len() <= MAX_NAME_LENGTH).then_some(name)
}
