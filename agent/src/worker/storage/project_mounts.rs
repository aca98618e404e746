//! Gives a container the files of its Compose project, in one of two ways:
//!
//! * A read-only mount, such as `./html:/srv:ro`, gets its own tree of the files for each task.
//! * A bind mount in `initial_files` gets a copy of the files, if its source is missing on the node.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Context, Result};
use wharf_model::{ContainerSpec, MountKind, ids::TaskId};
use wharf_runtime::spec::{self as runtime, create_mount_point, resolve_user};

use crate::spec::{MountRequest, MountSource};
use crate::tasks::project_files::Owner;
use crate::tasks::task::TaskAssignment;
use crate::worker::Worker;
use crate::worker::storage::remove_dir;

impl Worker {
    /// Creates the project's files for a task that has downloaded them, and sets the sources of the read-only
    /// mounts in `requests`.
    ///
    /// `requests` must begin with the mounts of `spec`, in the same order. `user` is the container's user,
    /// which is looked up in `rootfs`. `first_id` is the node's id for user 0 of the container.
    pub(in crate::worker) async fn create_project_files(
        &self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        rootfs: &Path,
        user: &str,
        first_id: u32,
        requests: &mut [MountRequest],
    ) -> Result<()> {
        if !spec.uses_project_files() {
            return Ok(());
        }
        // On the author's machine, a file that only its owner can read usually belongs to the container's
        // user. So that user is needed to choose the owners here.
        let owner = Owner { user: find_user(rootfs, user), first_id };
        let secrets = self.components.secrets.clone();
        let (directory, stack) = (secrets.project_dir(task.id), task.stack.clone());
        // The version of the files and the path on the node, for the read-only mounts and for the copies.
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
            // The directory exists already if the node starts the task again by itself.
            remove_dir(&directory)?;
            DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
            for (version, path) in linked {
                secrets.project_files().link_files(&stack, &version, &path, owner)?;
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
            // Only the innermost mount around `inner` matters, and only if its source is among the project's
            // files.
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

/// Returns the ids of the user and group with which a container starts. An unknown user gives root here; the
/// start of the container reports that error.
pub(super) fn find_user(rootfs: &Path, user: &str) -> (u32, u32) {
    resolve_user(rootfs, user).map_or((0, 0), |user| (user.uid, user.gid))
}

/// Returns the source of a bind mount, or `None` for a tmpfs.
pub(super) fn find_source(mount: &runtime::Mount) -> Option<&Path> {
    if let runtime::MountKind::Bind { source, .. } = &mount.kind { Some(source) } else { None }
}
