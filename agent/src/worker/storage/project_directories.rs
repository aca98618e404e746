//! Manages *project directories*: paths of a Compose project, such as `./data`, that a service mounts
//! writably. The node keeps a *copy* of each in a volume (`volumes/directory`). This file connects the copies
//! with tasks:
//!
//! * Before a task starts, `merge_files` merges its version of the project's files into the copy. A file that
//!   both the project and a container have changed is a *conflict*.
//! * After a task has ended, `release_directories` merges the version of the newest remaining task again.
//! * Periodically, `examine_directories` notices the first write to a copy, reports conflicts, and removes
//!   unused copies that nothing has written to.
//!
//! A copy is *unwritten* until a container changes it. Any node can make such a copy again, so it does not
//! tie its tasks to this node. After the first write, the cluster *places* the volume on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow};
use parking_lot::Mutex;
use tokio::sync::watch;
use wharf_model::{ContainerSpec, DirectoryMount, MountKind, TaskState, ids::TaskId};
use wharf_proto::v1::{ProjectEntry, project_entry::Kind};
use wharf_runtime::spec as runtime;

use super::bind_mounts::{BindMount, is_covered};
use super::mounts::MountError;
use super::named_volumes::mark_removed;
use super::project_mounts::{find_source, find_user};
use super::volume_inventory::list_volume_names;
use crate::spec::MountRequest;
use crate::tasks::secrets::Secrets;
use crate::tasks::task::TaskAssignment;
use crate::volumes::directory::{Delivery, DirectoryCopy, select_merges};
use crate::worker::Worker;

/// Files that both a project and a container have changed, by volume.
pub type Conflicts = BTreeMap<String, Vec<String>>;

/// Directories of projects on this node.
#[derive(Default)]
pub(in crate::worker) struct ProjectDirectories {
    /// The mounts that each task has merged. They are remembered because the task may no longer be assigned
    /// when it ends.
    ///
    /// The lock is also held while the agent changes or examines a copy, so that it never mistakes its own
    /// changes for changes of a container.
    merged: Mutex<BTreeMap<TaskId, Vec<DirectoryMount>>>,
    conflicts: watch::Sender<Conflicts>,
}

/// Directories that a task mounts.
pub(in crate::worker) struct TaskDirectoryMounts {
    task: TaskId,
    directories: Arc<ProjectDirectories>,
    secrets: Arc<Secrets>,
    volumes_dir: PathBuf,
    node: String,
    /// User with whom the container starts, as in its spec or its image.
    user: String,
    /// Volumes of the task's directories that the cluster has placed on this node.
    placed: Vec<String>,
    /// Volumes with a driver or `driver_opts`, which cannot hold a project directory.
    mounted: Vec<String>,
    mounts: Vec<PlannedMount>,
    /// Directory mounts of the node's other tasks that have not ended.
    other_mounts: Vec<DirectoryMount>,
}

/// Mount of a project directory, with its path in the container.
struct PlannedMount {
    directory: DirectoryMount,
    target: PathBuf,
    read_only: bool,
}

impl PlannedMount {
    /// If another mount of the container with the target `inner` lies directly inside this mount, returns its
    /// path in the volume. For a mount at `/app`, that is the case for `/app/node_modules`, but not for
    /// `/app/a/b` if `/app/a` is a mount too. `targets` are the targets of all mounts.
    fn locate_inner<'a>(&self, inner: &Path, mut targets: impl Iterator<Item = &'a Path>) -> Option<String> {
        let rest = inner.strip_prefix(&self.target).ok()?.to_str().filter(|rest| !rest.is_empty())?;
        let is_between = |other: &Path| {
            let contains_inner = other != inner && inner.starts_with(other);
            let is_inside_self = other != self.target && other.starts_with(&self.target);
            contains_inner && is_inside_self
        };
        (!targets.any(is_between))
            .then(|| format!("{}/{rest}", DirectoryCopy::locate_content(&self.directory.subpath)))
    }
}

impl TaskDirectoryMounts {
    /// Creates the volumes, and merges the project's files into them. `requests` are all mounts of the
    /// container. Blocks.
    pub(in crate::worker) fn merge_files(
        &self,
        requests: &[MountRequest],
        rootfs: &Path,
    ) -> Result<(), MountError> {
        let user = find_user(rootfs, &self.user);
        let targets = || requests.iter().map(|request| request.target.as_path());
        let mut merged = self.directories.merged.lock();
        merged.insert(self.task, self.mounts.iter().map(|mount| mount.directory.clone()).collect());
        for mount in &self.mounts {
            self.check_mount(mount, requests, rootfs)?;
            let DirectoryMount { source, volume, .. } = &mount.directory;
            let copy = DirectoryCopy::new(&self.volumes_dir, volume);
            copy.create(self.placed.contains(volume))
                .and_then(|()| {
                    self.merge(&copy, mount, &Vec::from_iter(targets()), user, /* is_running */ false)
                })
                .with_context(|| format!("cannot bring the files of {source}"))
                .map_err(|error| self.describe_error(volume, error, /* is_permanent */ false))?;
        }
        Ok(())
    }

    /// Fails if `merge_files` would reject a mount of a volume other than `skipped`. Changes nothing. Blocks.
    pub(in crate::worker) fn check(
        &self,
        requests: &[MountRequest],
        rootfs: &Path,
        skipped: &[String],
    ) -> Result<(), MountError> {
        let mut mounts = self.mounts.iter().filter(|mount| !skipped.contains(&mount.directory.volume));
        mounts.try_for_each(|mount| self.check_mount(mount, requests, rootfs))
    }

    /// Fails if no container can have a mount. Blocks.
    fn check_mount(
        &self,
        mount: &PlannedMount,
        requests: &[MountRequest],
        rootfs: &Path,
    ) -> Result<(), MountError> {
        let DirectoryMount { source, volume, subpath, version, .. } = &mount.directory;
        let reject = |error: anyhow::Error| self.describe_error(volume, error, /* is_permanent */ true);
        if self.mounted.contains(volume) {
            return Err(reject(anyhow!("it has a driver or driver_opts, so it cannot be {source}")));
        }
        let target = mount.target.as_path();
        // This only serves to ask what the container expects at the target.
        let bind = BindMount {
            path: Path::new(source),
            target,
            create: true,
            rootfs: (!is_covered(target, requests)).then_some(rootfs),
            node: &self.node,
        };
        if !version.is_empty() {
            // The merge reports a listing that cannot be read.
            let listing = self.secrets.project_files().read_listing(version).unwrap_or_default();
            return match listing.entries.first().map(ProjectEntry::kind) {
                Some(kind @ (Kind::File | Kind::Directory)) => bind.check_kind(kind == Kind::Directory),
                _ => Ok(()),
            };
        }
        // The project lacks the path. Unless the copy has it, it would become an empty directory.
        let copy = DirectoryCopy::new(&self.volumes_dir, volume);
        if !copy.contains(&DirectoryCopy::locate_content(subpath)) && bind.needs_file() {
            let target = target.display();
            return Err(reject(anyhow!(
                "{source} does not exist in the project, and {target} needs a file: add it"
            )));
        }
        Ok(())
    }

    fn describe_error(&self, volume: &str, source: anyhow::Error, is_permanent: bool) -> MountError {
        MountError::Volume { node: self.node.clone(), name: volume.to_owned(), source, is_permanent }
    }

    /// Merges the files of one mount into its copy. `targets` are the targets of all mounts of the container,
    /// and `user` has the ids of the container's user and group. Blocks.
    fn merge(
        &self,
        copy: &DirectoryCopy,
        mount: &PlannedMount,
        targets: &[&Path],
        user: (u32, u32),
        is_running: bool,
    ) -> io::Result<()> {
        let DirectoryMount { volume, subpath, version, lineage, .. } = &mount.directory;
        let files = self.secrets.project_files();
        let listing = if version.is_empty() { None } else { Some(files.read_listing(version)?) };
        let mount_points: Vec<String> =
            targets.iter().filter_map(|inner| mount.locate_inner(inner, targets.iter().copied())).collect();
        // A task that has started uses its own mounts, too.
        let own = if is_running { &self.mounts[..] } else { &[] };
        let used = self.other_mounts.iter().chain(own.iter().map(|own| &own.directory));
        let used = used.filter(|used| used.volume == *volume);
        let mounted_paths = Vec::from_iter(used.map(|used| DirectoryCopy::locate_content(&used.subpath)));
        copy.merge(&Delivery {
            subpath,
            listing: listing.as_ref(),
            lineage,
            writer: (!mount.read_only).then_some(user),
            mount_points: &mount_points,
            mounted_paths: &mounted_paths,
            read_chunk: &|digest| files.read_chunk(digest),
        })
    }

    /// Creates the mount points of the container's mounts that are inside of its directories. Blocks.
    pub(in crate::worker) fn create_mount_points(&self, mounts: &[runtime::Mount]) {
        let _lock = self.directories.merged.lock();
        for outer in &self.mounts {
            let copy = DirectoryCopy::new(&self.volumes_dir, &outer.directory.volume);
            for inner in mounts {
                let Some(path) =
                    outer.locate_inner(&inner.target, mounts.iter().map(|mount| mount.target.as_path()))
                else {
                    continue;
                };
                let is_directory = find_source(inner).is_none_or(Path::is_dir);
                // A failure is left to the runtime. Unlike this call, it follows links within the container,
                // and it reports a mount point that it cannot create either.
                if let Err(error) = copy.create_mount_point(&path, is_directory) {
                    tracing::debug!(volume = outer.directory.volume, path, %error, "cannot create a mount point");
                }
            }
        }
    }
}

/// Project directory of a task that is still active after another task has ended.
struct RemainingMount<'a> {
    spec: &'a ContainerSpec,
    plan: &'a TaskDirectoryMounts,
    mount: &'a PlannedMount,
}

impl RemainingMount<'_> {
    /// Merges the task's version of the files into the copy again. Blocks.
    fn merge_again(&self) -> io::Result<()> {
        let DirectoryMount { volume, subpath, .. } = &self.mount.directory;
        let copy = DirectoryCopy::new(&self.plan.volumes_dir, volume);
        let targets = Vec::from_iter(self.spec.mounts.iter().map(|mount| Path::new(&mount.target)));
        // The present owner of the directory stands in for the container's user.
        let owner = copy.find_owner(&DirectoryCopy::locate_content(subpath))?;
        self.plan.merge(&copy, self.mount, &targets, owner, /* is_running */ true)
    }
}

impl Worker {
    /// Returns the directories that a task mounts, or `None` if it has none. `user` is the user of its
    /// container.
    pub(in crate::worker) fn plan_directories(
        &self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        user: &str,
    ) -> Option<Arc<TaskDirectoryMounts>> {
        spec.directory_mounts().next()?;
        let mounts = spec.mounts.iter().filter_map(|mount| {
            let MountKind::Directory(directory) = &mount.kind else { return None };
            // "In place" means that an existing directory of the node is mounted directly. The agent changes
            // nothing in it.
            (!directory.is_in_place).then(|| PlannedMount {
                directory: directory.clone(),
                target: Path::new(&mount.target).components().collect(),
                read_only: mount.read_only,
            })
        });
        let mut others = self.assignments();
        others.retain(|other| {
            other.id != task.id && self.status(other.id).is_none_or(|status| !status.state.is_final())
        });
        let other_specs = others.iter().flat_map(|other| &other.container);
        let other_mounts: Vec<DirectoryMount> =
            other_specs.flat_map(ContainerSpec::directory_mounts).cloned().collect();
        Some(Arc::new(TaskDirectoryMounts {
            task: task.id,
            directories: self.project_directories.clone(),
            secrets: self.components.secrets.clone(),
            volumes_dir: self.components.node_config.volumes_dir.clone(),
            node: self.components.node_config.name.clone(),
            user: user.to_owned(),
            placed: task.placed_directories.clone(),
            mounted: task.volume_options.keys().chain(task.plugin_volumes.keys()).cloned().collect(),
            mounts: mounts.collect(),
            other_mounts,
        }))
    }

    /// Gives the directories of an ended task the files of the newest task that still uses them.
    pub(in crate::worker) async fn release_directories(
        self: &Arc<Self>,
        id: TaskId,
        task: Option<&TaskAssignment>,
    ) {
        // After a restart of the agent, only the assignment tells what the task has merged.
        let containers = task.into_iter().flat_map(|task| &task.container);
        let assigned: Vec<DirectoryMount> =
            containers.flat_map(ContainerSpec::directory_mounts).cloned().collect();
        // Most tasks have no directories, and need no blocking work. This async code must not wait for the
        // lock, so if it is taken, `merge_remaining` finds out.
        let directories = &self.project_directories;
        if assigned.is_empty()
            && directories.merged.try_lock().is_some_and(|merged| !merged.contains_key(&id))
        {
            return;
        }
        let worker = self.clone();
        // Fails only when the agent exits.
        let _ = tokio::task::spawn_blocking(move || worker.merge_remaining(id, assigned)).await;
    }

    /// Merges the files of the remaining tasks into the copies that the task `ended` has used. `assigned` are
    /// that task's mounts, in case no merge of it is remembered. Blocks.
    fn merge_remaining(&self, ended: TaskId, assigned: Vec<DirectoryMount>) {
        let mut merged = self.project_directories.merged.lock();
        let released = merged.remove(&ended).unwrap_or(assigned);
        // A task is active from the start of its preparation until it has ended.
        let is_active = |id| {
            self.status(id)
                .is_some_and(|status| status.state >= TaskState::Preparing && !status.state.is_final())
        };
        let mut tasks = self.assignments();
        tasks.retain(|task| task.id != ended && is_active(task.id));
        // `select_merges` expects the oldest task first.
        tasks.sort_by_key(|task| task.id);
        let mut plans = Vec::new();
        for task in &tasks {
            // The plan's user is not needed, because `merge_again` finds it in another way.
            if let Ok(spec) = &task.container
                && let Some(plan) = self.plan_directories(task, spec, "")
            {
                plans.push((spec, plan));
            }
        }
        let mut remaining = Vec::new();
        for (spec, plan) in &plans {
            for mount in &plan.mounts {
                remaining.push(RemainingMount { spec, plan, mount });
            }
        }
        let directories = Vec::from_iter(remaining.iter().map(|remaining| &remaining.mount.directory));
        for position in select_merges(&released, &directories) {
            let selected = &remaining[position];
            let task = selected.plan.task;
            // A failure does not matter for a task that has not merged its files yet, because it will do so
            // before it starts.
            if let Err(error) = selected.merge_again()
                && merged.contains_key(&task)
            {
                let volume = &selected.mount.directory.volume;
                tracing::warn!(volume, task = %task, %error, "cannot bring back the files of a task");
            }
        }
    }

    /// Returns the conflicts in the directories of this node's tasks.
    pub fn watch_conflicts(&self) -> watch::Receiver<Conflicts> {
        self.project_directories.conflicts.subscribe()
    }

    /// Runs `work` on a copy while no task merges files into it, and publishes the conflicts that it leaves.
    /// Blocks.
    pub(super) fn change_conflicts<T>(&self, volume: &str, work: impl FnOnce(&DirectoryCopy) -> T) -> T {
        let _lock = self.project_directories.merged.lock();
        let result = work(&DirectoryCopy::new(self.volumes_dir(), volume));
        self.publish_conflicts(&self.assignments());
        result
    }

    /// Looks for the first writes to copies and for conflicts, and removes unwritten copies that no task
    /// needs. Blocks.
    pub(super) fn examine_directories(&self) {
        // A task is assigned before it takes this lock to create a copy. So each task that has a copy is in
        // the assignments that are read under the lock.
        let _lock = self.project_directories.merged.lock();
        let assigned = self.assignments();
        self.remove_unused_copies(&assigned);
        self.publish_conflicts(&assigned);
    }

    /// Returns whether no container has changed a copy. Blocks.
    pub(super) fn has_delivered_files(&self, volume: &str) -> bool {
        let _lock = self.project_directories.merged.lock();
        DirectoryCopy::new(self.volumes_dir(), volume).has_delivered_files()
    }

    /// Removes the copies that are still unwritten, and that no task needs. Blocks.
    fn remove_unused_copies(&self, assigned: &[Arc<TaskAssignment>]) {
        let volumes_dir = &self.components.node_config.volumes_dir;
        let mut live = assigned.to_vec();
        live.retain(|task| self.status(task.id).is_none_or(|status| !status.state.is_final()));
        // No copy is removed while a task may run whose mounts are unknown: it is no longer assigned, or its
        // stored assignment has mounts that this version cannot read.
        let knows_all_tasks = live.iter().all(|task| task.container.is_ok())
            && self.tasks.lock().values().all(|entry| entry.assignment.borrow().task.is_some());
        let specs = live.iter().flat_map(|task| &task.container);
        let used: BTreeSet<&str> = specs.flat_map(ContainerSpec::volume_names).collect();
        let examine = |name: &str| -> io::Result<()> {
            // This call also notices the first write to a copy, and then marks it as written.
            let is_unwritten = DirectoryCopy::new(volumes_dir, name).check_unwritten()?;
            if is_unwritten
                && knows_all_tasks
                && !used.contains(name)
                && self.volume_users.find_user(name).is_none()
            {
                mark_removed(volumes_dir, name, /* moved_by */ None)?;
                self.delete_removed_volumes();
            }
            Ok(())
        };
        for name in list_volume_names(volumes_dir).unwrap_or_default() {
            if let Err(error) = examine(&name) {
                tracing::warn!(volume = name, %error, "cannot examine a directory of a project");
            }
        }
    }

    /// Updates the value of `watch_conflicts`. Blocks.
    fn publish_conflicts(&self, assigned: &[Arc<TaskAssignment>]) {
        let volumes_dir = &self.components.node_config.volumes_dir;
        let mut conflicts = Conflicts::new();
        for task in assigned {
            let mounts = task.container.iter().flat_map(ContainerSpec::directory_mounts);
            // Volumes with a driver or `driver_opts` are skipped, because their file system may hang.
            for mount in mounts.filter(|mount| {
                !task.volume_options.contains_key(&mount.volume)
                    && !task.plugin_volumes.contains_key(&mount.volume)
            }) {
                conflicts
                    .entry(mount.volume.clone())
                    .or_insert_with(|| DirectoryCopy::new(volumes_dir, &mount.volume).list_conflicts());
            }
        }
        conflicts.retain(|_, paths| !paths.is_empty());
        self.project_directories.conflicts.send_if_modified(|known| {
            let is_new = *known != conflicts;
            *known = conflicts;
            is_new
        });
    }

    /// Reports what a task's start or end has changed in its directories, without waiting for the next
    /// periodic refresh.
    pub(in crate::worker) async fn report_directories(self: &Arc<Self>, task: &TaskAssignment) {
        if task.container.as_ref().is_ok_and(|spec| spec.directory_mounts().next().is_some()) {
            self.refresh_volumes().await;
        }
    }
}
