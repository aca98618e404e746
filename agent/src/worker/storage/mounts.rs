//! Creates the mounts of a container: sources of bind mounts, and volumes with the image's content.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::OFlags;
use rustix::io::Errno as OpenError;
use thiserror::Error;
use wharf_files::if_exists;
use wharf_image::open_in_root;
use wharf_image::rootfs::file_copy::{FileHandle, IdMaps, fill_if_empty};
use wharf_image::rootfs::mounts::UserNamespace;
use wharf_runtime::spec::{Mount, MountKind};

use super::{bind_mounts, tmpfs_modes};
use crate::error::format_error;
use crate::spec::{MountRequest, MountSource};

/// Subdirectory of a task's directory with mounts: its volumes with mapped owners, its subpaths of volumes,
/// and the `/dev/shm` of a task whose IPC namespace it uses.
pub(in crate::worker) const MAPPED_VOLUMES_DIR: &str = "volumes";

/// Reason why a mount cannot be created.
#[derive(Debug, Error)]
pub(in crate::worker) enum MountError {
    /// The source of a bind mount or a volume cannot be mounted.
    #[error("node {node}: {reason}")]
    Rejected {
        /// Name of the node.
        node: String,
        /// The reason, and the next step.
        reason: String,
        /// Set if a retry would fail too.
        is_permanent: bool,
    },
    /// The owners of a volume's files cannot be mapped.
    #[error(
        "volumes: cannot map the owners of {} to the users of the container ({source}): add userns_mode: host to \
         the service, or store volumes on ext4, xfs or btrfs with Linux 5.19 or newer",
        directory.display()
    )]
    Owners { directory: PathBuf, source: io::Error },
    /// A volume's plugin or size limit cannot be used.
    #[error("node {node}: volume {name}: {}", format_error(source))]
    Volume {
        /// Name of the node.
        node: String,
        /// Name of the volume.
        name: String,
        /// The reason.
        source: anyhow::Error,
        /// Set if a retry on this node would fail too.
        is_permanent: bool,
    },
    /// A volume that is replicated to a standby node cannot be used now, for example because this node is not
    /// its writer.
    #[error("{}", format_error(.0))]
    Standby(anyhow::Error),
    /// The volume does not contain the subpath.
    #[error("volumes: the volume does not contain {}", .0.display())]
    NoSubpath(PathBuf),
    /// A file system operation failed.
    #[error("volumes: cannot {action} {}: {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

impl MountError {
    pub(in crate::worker) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| MountError::Io { action, path, source }
    }

    /// Returns whether a retry on this node would fail too.
    pub(in crate::worker) fn is_permanent(&self) -> bool {
        match self {
            MountError::Rejected { is_permanent, .. } | MountError::Volume { is_permanent, .. } => {
                *is_permanent
            }
            MountError::NoSubpath(_) | MountError::Owners { .. } => true,
            MountError::Io { .. } | MountError::Standby(_) => false,
        }
    }
}

/// Selects the volumes into which the image's content at their target is copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::worker) enum Fill {
    /// All empty volumes, when a container is created.
    Empty,
    /// Only volumes that do not exist, when a container is used again. Its program may have emptied a volume
    /// on purpose.
    New,
}

/// Creates all mounts of a container. Blocks.
///
/// If the container has a user namespace, its volumes are mounted with mapped owners below the task's
/// directory. On disk, their files have the same owners as in the container, so that services with and
/// without user namespaces can share them.
pub(in crate::worker) fn create(
    requests: Vec<MountRequest>,
    rootfs: &Path,
    user_namespace: Option<&UserNamespace>,
    task_dir: &Path,
    node: &str,
    fill: Fill,
) -> Result<Vec<Mount>, MountError> {
    unmount(task_dir).map_err(MountError::io("unmount earlier mounts in", task_dir))?;
    bind_mounts::prepare_sources(&requests, rootfs, node)?;
    let ids = user_namespace.map_or_else(IdMaps::default, |user_namespace| {
        IdMaps::of_range(user_namespace.first_host_id(), user_namespace.count())
    });
    prepare_volumes(&requests, rootfs, &ids, fill)?;
    let mapped = task_dir.join(MAPPED_VOLUMES_DIR);
    let mut mounts = requests
        .into_iter()
        .enumerate()
        .map(|(number, request)| create_mount(request, user_namespace, &mapped.join(number.to_string())))
        .collect::<Result<Vec<_>, _>>()?;
    tmpfs_modes::set_default_modes(
        &mut mounts,
        rootfs,
        user_namespace.map_or(0, UserNamespace::first_host_id),
    );
    Ok(mounts)
}

/// Unmounts the volumes of a task. This must be done before anything in its directory is deleted. Blocks.
pub(in crate::worker) fn unmount(task_dir: &Path) -> io::Result<()> {
    let mapped = task_dir.join(MAPPED_VOLUMES_DIR);
    let Some(entries) = if_exists(fs::read_dir(&mapped))? else { return Ok(()) };
    for entry in entries {
        let mount_point = entry?.path();
        match umount2(&mount_point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            // `EINVAL` means that nothing is mounted there.
            Ok(()) | Err(Errno::EINVAL) => {}
            Err(error) => return Err(error.into()),
        }
        // If something is still mounted there, both calls fail and delete nothing.
        if mount_point.is_dir() { fs::remove_dir(&mount_point)? } else { fs::remove_file(&mount_point)? }
    }
    fs::remove_dir(&mapped)
}

/// Turns a request into a mount for the runtime. A volume may need up to two intermediate mounts, the last of
/// which becomes the source:
///
/// * at `mount_point`, with mapped owners, if the container has a user namespace
/// * at `mount_point` with the extension `subpath`, if only a path inside of the volume is mounted
fn create_mount(
    request: MountRequest,
    user_namespace: Option<&UserNamespace>,
    mount_point: &Path,
) -> Result<Mount, MountError> {
    let kind = match request.source {
        MountSource::Bind { path, propagation, submounts, .. } => {
            MountKind::Bind { source: path, propagation, submounts }
        }
        MountSource::Volume { directory, subpath, .. } => {
            let root = match user_namespace {
                None => directory,
                Some(user_namespace) => {
                    fs::create_dir_all(mount_point).map_err(MountError::io("create", mount_point))?;
                    user_namespace
                        .bind(&directory, mount_point)
                        .map_err(|source| MountError::Owners { directory, source })?;
                    mount_point.to_owned()
                }
            };
            let source = match subpath {
                Some(subpath) => {
                    let mount_point = mount_point.with_extension("subpath");
                    mount_subpath(&root, &subpath, &mount_point)?;
                    mount_point
                }
                None => root,
            };
            MountKind::Bind { source, propagation: Default::default(), submounts: Default::default() }
        }
        MountSource::Tmpfs { size, mode, options } => MountKind::Tmpfs { size, mode, options },
    };
    Ok(Mount { kind, target: request.target, read_only: request.read_only })
}

/// Mounts a path inside of a volume at `mount_point`. Symbolic links cannot lead out of the volume. The
/// runtime must not get the path itself, because another container could replace a part of it with a link
/// before the start.
fn mount_subpath(volume: &Path, subpath: &Path, mount_point: &Path) -> Result<(), MountError> {
    let opened = File::open(volume).and_then(|root| Ok(open_in_root(&root, subpath, OFlags::PATH)?));
    let found = File::from(opened.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => MountError::NoSubpath(subpath.to_owned()),
        _ => MountError::io("open", &volume.join(subpath))(error),
    })?);
    let bind = || -> io::Result<()> {
        fs::create_dir_all(wharf_files::parent(mount_point))?;
        if found.metadata()?.is_dir() {
            fs::create_dir(mount_point)?;
        } else {
            File::create_new(mount_point)?;
        }
        let source = PathBuf::from(format!("/proc/self/fd/{}", found.as_raw_fd()));
        let none = None::<&str>;
        mount(Some(&source), mount_point, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)?;
        // As a slave mount, its later unmount does not propagate to the mounts below the original.
        Ok(mount(none, mount_point, none, MsFlags::MS_SLAVE | MsFlags::MS_REC, none)?)
    };
    bind().map_err(MountError::io("mount", &volume.join(subpath)))
}

/// Creates the volumes of a container, and copies the image's content to them. `ids` maps the owners of the
/// files in the root filesystem to the owners that the container sees, which the copies get.
fn prepare_volumes(
    requests: &[MountRequest],
    rootfs: &Path,
    ids: &IdMaps,
    fill: Fill,
) -> Result<(), MountError> {
    // Whole volumes come first, because their content can include the subpaths of other mounts.
    let mut requests: Vec<&MountRequest> = requests.iter().collect();
    requests.sort_by_key(|request| matches!(request.source, MountSource::Volume { subpath: Some(_), .. }));
    for MountRequest { source, target, .. } in requests {
        let MountSource::Volume { directory, copy, subpath } = source else { continue };
        let content = if *copy {
            open_image_directory(rootfs, target).map_err(MountError::io("open the image's", target))?
        } else {
            None
        };
        // The content for a subpath does not belong at the root of a new volume.
        let initial_content = if subpath.is_none() { content.as_ref() } else { None };
        create_volume(directory, initial_content, ids)?;
        // A volume that existed before, or a subpath, gets the content only if it is empty.
        if fill == Fill::Empty
            && let Some(content) = content
        {
            fill_volume(directory, subpath.as_deref().unwrap_or(Path::new(".")), &content, ids)
                .map_err(MountError::io("copy the image's content to", directory))?;
        }
    }
    Ok(())
}

/// Opens a directory of the image. Returns `None` if the image has none at this path. Symbolic links cannot
/// lead out of the root filesystem.
pub(super) fn open_image_directory(rootfs: &Path, path: &Path) -> io::Result<Option<FileHandle>> {
    match open_in_root(File::open(rootfs)?, path, OFlags::PATH | OFlags::DIRECTORY) {
        Err(OpenError::NOENT | OpenError::NOTDIR | OpenError::LOOP) => Ok(None),
        opened => FileHandle::new(opened?).map(Some),
    }
}

/// Copies `content` to a directory in a volume, if that is empty. Symbolic links cannot lead out of the
/// volume.
fn fill_volume(volume: &Path, subpath: &Path, content: &FileHandle, ids: &IdMaps) -> io::Result<()> {
    let root = rustix::fs::open(volume, OFlags::PATH | OFlags::CLOEXEC, rustix::fs::Mode::empty())?;
    match open_in_root(root, subpath, OFlags::RDONLY | OFlags::DIRECTORY) {
        // None of these is an error here:
        // * `NOTDIR`: a subpath can be a file.
        // * `NOENT`: `mount_subpath` reports a missing subpath.
        // * `ACCESS`: a file server may deny the node a directory that the container's user can read.
        Err(OpenError::NOTDIR | OpenError::NOENT | OpenError::ACCESS) => Ok(()),
        opened => fill_if_empty(content, &File::from(opened?), ids),
    }
}

/// Creates the directory of a volume with a copy of `content`, unless it exists. The directory gets its final
/// name only when its content is complete.
fn create_volume(directory: &Path, content: Option<&FileHandle>, ids: &IdMaps) -> Result<(), MountError> {
    if directory.is_dir() {
        return Ok(());
    }
    let failed = |error: io::Error| MountError::io("create", directory)(error);
    let parent = directory.parent().unwrap_or(directory);
    DirBuilder::new().recursive(true).mode(0o700).create(parent).map_err(failed)?;
    let staging = tempfile::Builder::new().prefix(".new-").tempdir_in(parent).map_err(failed)?;
    let data = staging.path().join("_data");
    DirBuilder::new().mode(0o755).create(&data).map_err(failed)?;
    if let Some(content) = content {
        fill_volume(&data, Path::new("."), content, ids)
            .map_err(MountError::io("copy the image's content to", directory))?;
    }
    match renameat2(AT_FDCWD, &data, AT_FDCWD, directory, RenameFlags::RENAME_NOREPLACE) {
        // Another task has created the same volume meanwhile.
        Ok(()) | Err(Errno::EEXIST) => Ok(()),
        Err(error) => Err(failed(error.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    /// Directory with a root filesystem that has the file `/data/sub/file`, and with volumes.
    struct Node(tempfile::TempDir);

    impl Drop for Node {
        fn drop(&mut self) {
            unmount(&self.path("task")).unwrap();
        }
    }

    impl Node {
        fn new() -> Self {
            let node = Node(tempfile::tempdir().unwrap());
            fs::create_dir_all(node.path("rootfs/data/sub")).unwrap();
            fs::write(node.path("rootfs/data/sub/file"), "from the image").unwrap();
            node
        }

        fn path(&self, path: &str) -> PathBuf {
            self.0.path().join(path)
        }

        fn request(&self, volume: &str, subpath: Option<&str>, target: &str) -> MountRequest {
            let directory = self.path(volume);
            let subpath = subpath.map(PathBuf::from);
            let source = MountSource::Volume { directory, copy: true, subpath };
            MountRequest { target: target.into(), read_only: false, source }
        }

        fn mount(&self, requests: Vec<MountRequest>) -> Result<Vec<Mount>, MountError> {
            create(requests, &self.path("rootfs"), None, &self.path("task"), "a1", Fill::Empty)
        }
    }

    #[test]
    fn a_new_volume_gets_the_images_content_and_no_files_from_outside_the_image() {
        let node = Node::new();
        symlink("/etc/passwd", node.path("rootfs/data/link")).unwrap();
        symlink("../../../../../../../../etc", node.path("rootfs/escape")).unwrap();
        // The subpath exists once the whole volume is filled.
        node.mount(vec![node.request("v", Some("sub"), "/other"), node.request("v", None, "/data")]).unwrap();
        assert_eq!(fs::read_to_string(node.path("v/sub/file")).unwrap(), "from the image");
        assert!(node.path("v/link").is_symlink());
        // An existing volume keeps its content.
        fs::write(node.path("v/sub/file"), "changed").unwrap();
        node.mount(vec![node.request("v", None, "/data")]).unwrap();
        assert_eq!(fs::read_to_string(node.path("v/sub/file")).unwrap(), "changed");

        // The link `escape` leads out of the image, so nothing is copied.
        node.mount(vec![node.request("w", None, "/escape")]).unwrap();
        assert_eq!(fs::read_dir(node.path("w")).unwrap().count(), 0);
    }

    #[test]
    fn a_subpath_does_not_lead_the_copy_out_of_the_volume() {
        let node = Node::new();
        for directory in ["v", "outside"] {
            fs::create_dir(node.path(directory)).unwrap();
        }
        symlink(node.path("outside"), node.path("v/link")).unwrap();
        let error = node.mount(vec![node.request("v", Some("link"), "/data")]).unwrap_err();
        assert!(matches!(error, MountError::NoSubpath(_)), "{error}");
        assert_eq!(fs::read_dir(node.path("outside")).unwrap().count(), 0);
    }
}
