//! Gives a container the files of its project: as read-only mounts, or as the first content of paths of the
//! node.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Context, Result};
use wharf_cluster::ids::TaskId;
use wharf_cluster::model::{ContainerSpec, MountKind};
use wharf_runtime::spec::{self as runtime, create_mount_point, resolve_user};

use crate::spec::{MountRequest, MountSource};
use crate::tasks::project_files::Owner;
use crate::worker::Worker;
use crate::worker::storage::remove_dir;

impl Worker {
    /// Creates the project's files for a task that has downloaded them, and sets the sources of their mounts
    /// in `requests`, which begin with the mounts of `spec`. `first_id` is the node's id for user 0 of the
    /// container.
    pub(in crate::worker) async fn create_project_files(
        &self,
        task: TaskId,
        spec: &ContainerSpec,
        (rootfs, user): (&Path, &str),
        first_id: u32,
        requests: &mut [MountRequest],
    ) -> Result<()> {
        if !spec.uses_project_files() {
            return Ok(());
        }
        // On the author's machine, a file that only its owner can read usually belongs to the container's
        // user.
        let owner = Owner { user: find_user(rootfs, user), first_id };
        let secrets = self.components.secrets.clone();
        let directory = secrets.project_dir(task);
        let mut linked = Vec::new();
        let mut copied = Vec::new();
        for (number, (mount, request)) in spec.mounts.iter().zip(requests).enumerate() {
            let MountSource::Bind { path, .. } = &mut request.source else { continue };
            if let MountKind::Project { version, .. } = &mount.kind {
                *path = directory.join(number.to_string());
                linked.push((version.clone(), path.clone()));
            } else if let Some(version) = spec.initial_files.get(&mount.target) {
                copied.push((version.clone(), path.clone()));
            }
        }
        let create = move || -> Result<()> {
            // The node may start the task again by itself.
            remove_dir(&directory)?;
            DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
            for (version, path) in linked {
                secrets.project_files().link_files(&version, &path, owner)?;
            }
            for (version, path) in copied {
                let created = secrets.project_files().copy_files(&version, &path, owner);
                created.with_context(|| format!("cannot create {}", path.display()))?;
            }
            Ok(())
        };
        tokio::task::spawn_blocking(create).await?.context("cannot write the files of the project")
    }

    /// Creates the mount points of the mounts that are inside of the project's files, such as
    /// `/app/node_modules` in `/app`. The runtime could not, because these files are read-only.
    pub(in crate::worker) fn create_inner_mount_points(
        &self,
        task: TaskId,
        mounts: &[runtime::Mount],
        first_id: u32,
    ) -> Result<()> {
        let directory = self.components.secrets.project_dir(task);
        for inner in mounts {
            let around = mounts
                .iter()
                .filter(|outer| outer.target != inner.target && inner.target.starts_with(&outer.target));
            let Some(outer) = around.max_by_key(|outer| outer.target.iter().count()) else { continue };
            let Some(files) = find_source(outer).filter(|source| source.starts_with(&directory)) else {
                continue;
            };
            let path = Path::new("/").join(inner.target.strip_prefix(&outer.target)?);
            create_mount_point(files, &path, find_source(inner).is_none_or(Path::is_dir), first_id)
                .with_context(|| format!("cannot create the mount point {}", inner.target.display()))?;
        }
        Ok(())
    }
}

/// Returns the user and group with which a container starts. An unknown user is reported at the start.
pub(super) fn find_user(rootfs: &Path, user: &str) -> (u32, u32) {
    resolve_user(rootfs, user).map_or((0, 0), |user| (user.uid, user.gid))
}

pub(super) fn find_source(mount: &runtime::Mount) -> Option<&Path> {
    if let runtime::MountKind::Bind { source, .. } = &mount.kind { Some(source) } else { None }
}
