//! Determines the mounts of a container: the mounts of its task, and the volumes of the image that no mount
//! of the task covers.
//!
//! Besides bind mounts, volumes and tmpfs, a task can mount files of its stack's *project*, the directory of
//! the Compose file, which the user has uploaded. `MountKind::Project` is a read-only mount of such files.
//! `MountKind::Directory` is a writable one, whose files are kept in a volume.

use std::path::{Component, Path, PathBuf};

use wharf_image::ImageConfig;
use wharf_model::{
    ContainerSpec, Mount, MountKind, Propagation, Submounts, docker_socket::is_cluster_socket, ids::TaskId,
    keywords::Keyword,
};
use wharf_proto::project::{CONTENT_NAME, join_paths};

use super::SpecError;
use crate::tasks::task::TaskAssignment;

/// Request to create a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountRequest {
    /// Absolute path in the container.
    pub target: PathBuf,
    /// Makes the mount read-only.
    pub read_only: bool,
    /// Source of the mount.
    pub source: MountSource,
}

/// Source of a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MountSource {
    /// Path on the node.
    Bind {
        /// The path.
        path: PathBuf,
        /// Creates the directory if it is missing.
        create: bool,
        /// Propagation of mounts below the path.
        propagation: Propagation,
        /// Treatment of these mounts.
        submounts: Submounts,
    },
    /// Volume on the node.
    Volume {
        /// Directory of the volume's data.
        directory: PathBuf,
        /// Copies the image's content into the volume if it is empty.
        copy: bool,
        /// Directory inside of the volume to mount; the whole volume if absent.
        subpath: Option<PathBuf>,
    },
    /// New file system in memory.
    Tmpfs {
        /// Maximum size in bytes.
        size: Option<u64>,
        /// Mode of the root directory.
        mode: Option<u32>,
        /// More options, as for `mount -o`.
        options: Vec<String>,
    },
}

/// Returns the directory for the data of a named volume. `volumes` is the directory of all volumes of the
/// node.
pub fn volume_data_dir(volumes: &Path, name: &str) -> PathBuf {
    volumes.join(name).join("_data")
}

/// Replaces the source of bind mounts of the cluster's Docker API with this agent's own `socket`. A spec
/// names that API by one fixed path, because the spec is the same on all nodes, but the real path differs
/// between nodes.
pub(crate) fn replace_cluster_socket(mut mounts: Vec<MountRequest>, socket: &Path) -> Vec<MountRequest> {
    for mount in &mut mounts {
        if let MountSource::Bind { path, .. } = &mut mount.source
            && is_cluster_socket(path)
        {
            socket.clone_into(path);
        }
    }
    mounts
}

/// Returns the directory for a task's anonymous volumes. No named volume can have a name that starts with a
/// dot.
pub fn anonymous_volumes_dir(volumes: &Path, task: TaskId) -> PathBuf {
    volumes.join(".anonymous").join(task.to_string())
}

/// Returns the mounts of a task's container. `volumes` is the directory of all volumes of the node.
///
/// # Errors
/// If a mount is not valid on any node.
pub fn list_mount_requests(
    task: TaskId,
    spec: &ContainerSpec,
    image: &ImageConfig,
    volumes: &Path,
) -> Result<Vec<MountRequest>, SpecError> {
    // Anonymous volumes are numbered from 0, in the order of their mounts.
    let mut anonymous_count = 0u32;
    let mut next_anonymous = || {
        let directory = anonymous_volumes_dir(volumes, task).join(anonymous_count.to_string()).join("_data");
        anonymous_count += 1;
        directory
    };
    let mut requests = Vec::new();
    for mount in &spec.mounts {
        let source = match &mount.kind {
            MountKind::Bind { source, create_host_path, propagation, submounts } => MountSource::Bind {
                path: PathBuf::from(source),
                create: *create_host_path,
                propagation: propagation.as_deref().map_or(Ok(Propagation::Rprivate), parse_propagation)?,
                submounts: *submounts,
            },
            MountKind::Volume { name, nocopy, subpath } => MountSource::Volume {
                directory: match name {
                    // The controller has checked the name, but placeholders were filled in afterwards. So
                    // check again that it cannot lead to another directory.
                    Some(name) if name.contains('/') || name.starts_with('.') => {
                        return Err(SpecError::new("volumes", format!("{name:?} is not a name of a volume")));
                    }
                    Some(name) => volume_data_dir(volumes, name),
                    None => next_anonymous(),
                },
                copy: !nocopy,
                subpath: subpath.as_ref().map(PathBuf::from),
            },
            MountKind::Directory(directory) => MountSource::Volume {
                directory: volume_data_dir(volumes, &directory.volume),
                copy: false,
                // The files are in the entry `CONTENT_NAME` of the volume, unless the volume is a directory
                // that the node already had. Such a volume has them at its top.
                subpath: if directory.is_in_place {
                    (!directory.subpath.is_empty()).then(|| PathBuf::from(&directory.subpath))
                } else {
                    Some(join_paths(CONTENT_NAME, &directory.subpath).into())
                },
            },
            // The path stays empty here. The worker sets it once the node has created the files.
            MountKind::Project { .. } => MountSource::Bind {
                path: PathBuf::new(),
                create: false,
                propagation: Propagation::Rprivate,
                submounts: Submounts::Excluded,
            },
            MountKind::Tmpfs { size, mode, options } => {
                MountSource::Tmpfs { size: *size, mode: *mode, options: options.clone() }
            }
        };
        requests.push(MountRequest {
            target: parse_target(&mount.target)?,
            read_only: mount.read_only,
            source,
        });
    }
    for path in &image.volumes {
        let target = parse_target(path)?;
        if !requests.iter().any(|request| request.target == target) {
            let source = MountSource::Volume { directory: next_anonymous(), copy: true, subpath: None };
            requests.push(MountRequest { target, read_only: false, source });
        }
    }
    Ok(requests)
}

/// Returns the mounts of an assigned task's container, like [`list_mount_requests`]. The mounts that the
/// controllers have added for image volumes apply only to paths that this image declares. They do not change
/// the numbers of the other paths, whose directories may exist already.
///
/// # Errors
/// If a mount is not valid on any node.
pub fn list_task_mounts(
    task: &TaskAssignment,
    spec: &ContainerSpec,
    image: &ImageConfig,
    volumes: &Path,
) -> Result<Vec<MountRequest>, SpecError> {
    let is_added = |mount: &Mount| task.find_first_task(&mount.target).is_some();
    if !spec.mounts.iter().any(is_added) {
        return list_mount_requests(task.id, spec, image, volumes);
    }
    let (added, declared): (Vec<Mount>, Vec<Mount>) = spec.mounts.iter().cloned().partition(is_added);
    let list = |mounts: Vec<Mount>, image: &ImageConfig| {
        list_mount_requests(task.id, &ContainerSpec { mounts, ..ContainerSpec::default() }, image, volumes)
    };
    let mut requests = list(declared, image)?;
    for named in list(added, &ImageConfig::default())? {
        if let Some(request) = requests.iter_mut().find(|request| request.target == named.target) {
            *request = named;
        }
    }
    Ok(requests)
}

/// Parses an absolute path and normalizes it, so that `/data` and `/data/` are the same.
fn parse_target(text: &str) -> Result<PathBuf, SpecError> {
    let path = Path::new(text);
    let is_plain =
        path.components().all(|c| matches!(c, Component::RootDir | Component::Normal(_) | Component::CurDir));
    if !path.is_absolute() || !is_plain {
        return Err(SpecError::new(
            "volumes",
            format!("the target {text:?} must be an absolute path without .."),
        ));
    }
    let target: PathBuf = path.components().collect();
    if target == Path::new("/") {
        return Err(SpecError::new("volumes", "the target must not be the container's root directory"));
    }
    Ok(target)
}

fn parse_propagation(text: &str) -> Result<Propagation, SpecError> {
    Propagation::from_keyword(text)
        .ok_or_else(|| SpecError::new("volumes", format!("unknown propagation {text:?}")))
}
