//! Keeps the data at paths that only a task's image declares (`VOLUME`) for the task's slot. Each task begins
//! with directories of its own (`image_directories`), so two tasks that run at once never share one.
//!
//! | moment | function | effect |
//! |---|---|---|
//! | before the preparation | `claim_image_volumes` | earlier directories become its named volumes |
//! | after it | `mark_image_directories` | the task's new directories get their marks |
//! | before the start | `inherit_image_directories` | it takes the directories of the slot's ended tasks |
//! | while it runs, and at its end | `examine_image_directories` | writes are reported |
//! | the controllers name a volume | `name_image_volumes` | its directory is renamed while it runs |
//! | a later task got the volume | `rescue_superseded_data` | its own data becomes a volume beside that one |
//! | before its removal | `rescue_image_directories` | kept or spared data that is left becomes a volume |
//!
//! The directories of a task that is older than marks get theirs later, and then take the same way.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use wharf_image::ImageRecord;
use wharf_model::{
    ContainerSpec, DesiredState, MAX_IMAGE_VOLUMES, MountKind, PullPolicy, ServiceName, TaskState,
    find_image_volume_name, format_slot_volume_name, ids::TaskId,
};
use wharf_replicated::command::ImageVolumeReport;

use super::data_writes::{MIN_EXAMINATION_PAUSE, PAUSE_FACTOR};
use super::image_directories::{ImageDirectory, Mark, hash_files, list_locations, rescue_kept_data};
use super::mounts::open_image_directory;
use super::remove_dir;
use crate::error::format_error;
use crate::spec::{MountSource, anonymous_volumes_dir, list_task_mounts};
use crate::tasks::next_step::ObservedContainer;
use crate::tasks::task::TaskAssignment;
use crate::worker::runner::Runner;
use crate::worker::slot_writer::SlotWriter;
use crate::worker::{PreparedContainer, Worker};

/// Longest pause between two examinations of a running task's directories. If its node is lost before a
/// first write is reported, the successor starts without that data, so the pause is short if that is cheap.
const MAX_EXAMINATION_PAUSE: Duration = Duration::from_secs(5);

/// Returns whether a task's data may belong to its slot. An old stored assignment does not tell, so it may,
/// unless the task is a single container, which has no restart policy.
fn may_follow_slot(task: &TaskAssignment) -> bool {
    let follows_slot = task.image_volumes.as_ref().map_or(task.restart.is_some(), |plan| plan.follows_slot);
    follows_slot && task.lifecycle().is_none()
}

/// Returns whether the user has declared the data at a path of a task's image disposable.
fn is_disposable(task: &TaskAssignment, path: &str) -> bool {
    task.container.as_ref().is_ok_and(|spec| spec.is_disposable(path))
}

/// Named volume of a task that is to have the data of an image's volume.
struct Claim {
    name: String,
    path: String,
    /// Task whose directory the controllers have chosen. `None` if the service mounts the volume itself.
    first_task: Option<TaskId>,
}

impl Worker {
    /// Returns the service and the slot of a task, as they appear in the names of volumes.
    fn find_slot(&self, task: &TaskAssignment) -> Option<(ServiceName, String)> {
        let slot =
            if task.slot == 0 { self.components.node_config.id.clone() } else { task.slot.to_string() };
        Some((task.service.parse().ok()?, slot))
    }

    /// Returns the image volumes that the controllers have given a task, and its anonymous volumes that were
    /// image volumes if the Compose file did not have them before.
    fn list_claims(&self, task: &TaskAssignment) -> Vec<Claim> {
        let mut claims = Vec::new();
        for mount in task.container.iter().flat_map(|spec| &spec.mounts) {
            let MountKind::Volume { name: Some(name), .. } = &mount.kind else { continue };
            let path = Path::new(&mount.target).components().collect::<PathBuf>().display().to_string();
            let first_task = task.find_first_task(&path);
            let usual = self
                .find_slot(task)
                .and_then(|(service, slot)| find_image_volume_name(&service, &path, &slot));
            if first_task.is_some() || usual.as_ref() == Some(name) {
                claims.push(Claim { name: name.clone(), path, first_task });
            }
        }
        claims
    }

    /// Returns the directories of the slot's earlier tasks. Blocks.
    fn list_earlier_directories(&self, task: &TaskAssignment) -> Result<Vec<ImageDirectory>> {
        let outdated = task.image_volumes.as_ref().map(|plan| plan.last_task_elsewhere).unwrap_or_default();
        let mut directories = Vec::new();
        for other in self.assignments() {
            let is_same_slot = other.service_id == task.service_id && other.slot == task.slot;
            if is_same_slot && other.id < task.id && other.id > outdated {
                directories.append(&mut ImageDirectory::list(self.volumes_dir(), other.id)?);
            }
        }
        Ok(directories)
    }

    fn has_task_ended(&self, task: TaskId) -> bool {
        self.status(task).is_some_and(|status| status.state.is_final())
    }

    /// Makes a directory a named volume of `task`. If the task that has the directory still runs, it writes
    /// to that volume from now on, so its successor has to wait for its end. Blocks.
    fn give_volume(&self, directory: &ImageDirectory, name: &str, task: &TaskAssignment) -> Result<()> {
        directory.become_volume(self.volumes_dir(), name)?;
        // The clean-up of a task releases its slot, and follows its final status.
        let mut tasks = self.tasks.lock();
        if !self.has_task_ended(directory.task)
            && let Some(entry) = tasks.get_mut(&directory.task)
        {
            entry.writer = SlotWriter::of(task);
        }
        Ok(())
    }

    /// Gives a volume the directory that the controllers have chosen. Returns false if there is none, as
    /// after an earlier call. Blocks.
    fn take_first_directory(&self, task: &TaskAssignment, claim: &Claim) -> Result<bool> {
        let Some(first_task) = claim.first_task else { return Ok(false) };
        let directories = ImageDirectory::list(self.volumes_dir(), first_task)?;
        let Some(directory) = directories.iter().find(|found| found.mark.path == claim.path) else {
            return Ok(false);
        };
        self.give_volume(directory, &claim.name, task)?;
        Ok(true)
    }

    /// Renames the directories of these tasks that the controllers have made named volumes.
    pub(in crate::worker) fn name_image_volumes(self: &Arc<Self>, ids: &[TaskId]) {
        for task in ids.iter().filter_map(|id| self.assignment(*id)) {
            if self.has_task_ended(task.id) {
                self.rescue_superseded_data(task.id);
            }
            let mut first_tasks = task.image_volumes.iter().flat_map(|plan| plan.first_tasks.values());
            if !first_tasks.any(|first| *first == task.id) {
                continue;
            }
            let (worker, task) = (self.clone(), task.clone());
            tokio::task::spawn_blocking(move || {
                let lock = worker.image_directories.lock();
                for claim in worker.list_claims(&task) {
                    // The data stays where it is, and the next task of the slot tries again.
                    if let Err(error) = worker.take_first_directory(&task, &claim) {
                        tracing::error!(
                            volume = claim.name,
                            error = format_error(&error),
                            "cannot create a volume"
                        );
                    }
                }
                drop(lock);
                worker.volumes.refresh(&worker.volume_users);
            });
        }
    }

    /// Makes volumes of what an ended task has written to paths whose volume has begun with a later task.
    /// That happens if its node was lost before it could report the write. Users can then see the data.
    pub(in crate::worker) fn rescue_superseded_data(self: &Arc<Self>, task: TaskId) {
        let plan = self.assignment(task).and_then(|assignment| assignment.image_volumes.clone());
        let Some(plan) = plan.filter(|plan| !plan.superseded_paths.is_empty()) else { return };
        let worker = self.clone();
        tokio::task::spawn_blocking(move || {
            let lock = worker.image_directories.lock();
            // The data stays where it is, and the removal of the task tries again.
            if let Err(error) = rescue_kept_data(worker.volumes_dir(), task, Some(&plan.superseded_paths)) {
                tracing::error!(%task, error = format_error(&error), "cannot create a volume");
            }
            drop(lock);
            worker.volumes.refresh(&worker.volume_users);
        });
    }

    /// Gives the named volumes of a task the data that earlier tasks of its slot have in their directories.
    ///
    /// # Errors
    /// If that fails. The task must not start then, because it would not have the data.
    pub(in crate::worker) async fn claim_image_volumes(
        self: &Arc<Self>,
        task: &TaskAssignment,
        image: &ImageRecord,
    ) -> Result<()> {
        // A task that is being moved brings its data.
        let claims =
            if may_follow_slot(task) && task.moving.is_none() { self.list_claims(task) } else { Vec::new() };
        if claims.is_empty() {
            return Ok(());
        }
        let (worker, task, image) = (self.clone(), task.clone(), image.config_digest.to_string());
        let claim_all = move || -> Result<()> {
            let _lock = worker.image_directories.lock();
            for claim in claims {
                if worker.take_first_directory(&task, &claim)?
                    || worker.volumes_dir().join(&claim.name).exists()
                {
                    continue;
                }
                let mut earlier = worker.list_earlier_directories(&task)?;
                // The controllers let a task run beside an earlier one if that had no volume, as with
                // start-first. The two must not get the same directory.
                let runs_beside = claim.first_task.is_none() && task.desired == DesiredState::Running;
                earlier.retain(|directory| !runs_beside || worker.has_task_ended(directory.task));
                // A running task may have written since it was last examined.
                for directory in &mut earlier {
                    directory.look_for_write();
                }
                if let Some(directory) = ImageDirectory::choose(&earlier, &claim.path, &image) {
                    worker.give_volume(directory, &claim.name, &task)?;
                }
            }
            Ok(())
        };
        tokio::task::spawn_blocking(claim_all).await?
    }

    /// Returns the paths that only a task's image declares and that have no named volume, each with the
    /// location of its directory.
    fn list_own_paths(&self, task: &TaskAssignment, image: &ImageRecord) -> Result<Vec<(String, PathBuf)>> {
        let Ok(spec) = &task.container else { return Ok(Vec::new()) };
        let mut paths = Vec::new();
        for request in list_task_mounts(task, spec, &image.config, self.volumes_dir())? {
            let path = request.target.display().to_string();
            if let MountSource::Volume { directory, .. } = &request.source
                && !spec.has_mount_at(&path)
            {
                paths.push((path, wharf_files::parent(directory).to_owned()));
            }
        }
        Ok(paths)
    }

    /// Writes the marks of a task's directories for `paths`. A new mark gets its other values from
    /// `defaults`. Without `prepared`, the image's files are unknown, so any file counts as written. Blocks.
    fn write_marks(
        &self,
        task: &TaskAssignment,
        paths: Vec<(String, PathBuf)>,
        prepared: Option<&PreparedContainer>,
        defaults: &Mark,
    ) -> Result<()> {
        let Some((service, slot)) = self.find_slot(task) else { return Ok(()) };
        let container = prepared.map(|prepared| &prepared.container);
        for (path, location) in paths.into_iter().take(MAX_IMAGE_VOLUMES) {
            let Some(name) = find_image_volume_name(&service, &path, &slot) else { continue };
            let mounts = container.into_iter().flat_map(|container| &container.mounts);
            let inner = mounts.filter_map(|mount| mount.target.strip_prefix(&path).ok()?.to_str());
            let mut mount_points: BTreeSet<String> = inner.map(str::to_owned).collect();
            let lock = self.image_directories.lock();
            if let Some(mut existing) = ImageDirectory::load(task.id, location.clone())? {
                if !existing.mark.mount_points.is_superset(&mount_points) {
                    existing.mark.mount_points.append(&mut mount_points);
                    existing.save()?;
                }
                continue;
            }
            // No other task takes a directory without a mark.
            drop(lock);
            // The container's mount hides these files, so they are still those of the image.
            let files =
                container.and_then(|found| open_image_directory(&found.rootfs, Path::new(&path)).ok()?);
            let unwritten_hash = Some(hash_files(files, &mount_points)?);
            let is_kept = defaults.is_kept && !is_disposable(task, &path);
            let mark = Mark { path, name, unwritten_hash, mount_points, is_kept, ..defaults.clone() };
            ImageDirectory { task: task.id, location, mark }.save()?;
        }
        Ok(())
    }

    /// Marks the directories of a task that is older than marks. Blocks.
    fn mark_older_directories(
        &self,
        task: &TaskAssignment,
        image: Option<&ImageRecord>,
        locations: Vec<PathBuf>,
        is_used: bool,
    ) -> Result<()> {
        // The data is kept until a controller has told more.
        let is_kept = task.image_volumes.as_ref().is_none_or(|plan| plan.is_kept);
        let defaults = Mark { is_used, is_kept, ..Mark::default() };
        if let Some(image) = image {
            let paths = self.list_own_paths(task, image)?;
            // The name of the image may have come to refer to an image with other paths.
            if paths.len() == locations.len() && paths.iter().all(|(_, found)| locations.contains(found)) {
                let defaults = Mark { image: image.config_digest.to_string(), ..defaults };
                return self.write_marks(task, paths, self.prepared(task.id).as_ref(), &defaults);
            }
        }
        let Some((service, slot)) = self.find_slot(task) else { return Ok(()) };
        for location in locations {
            let number = location.file_name().unwrap_or_default().to_string_lossy();
            let name = format_slot_volume_name(&service.stack, &service.service, &number, &slot);
            tracing::warn!(
                task = task.name,
                volume = name,
                "the path of an image's volume is unknown, so the next task starts without it; its data will become this volume"
            );
            let unwritten_hash = Some(hash_files(/* tree */ None, &BTreeSet::new())?);
            let mark = Mark { name, unwritten_hash, ..defaults.clone() };
            ImageDirectory { task: task.id, location, mark }.save()?;
        }
        Ok(())
    }

    /// Gives a prepared task the directories of its slot's ended tasks. Returns true if its mounts have
    /// changed. Otherwise, its directories count as used from now on. Blocks.
    fn replace_unused_directories(&self, task: &TaskAssignment) -> Result<bool> {
        let _lock = self.image_directories.lock();
        let mut unused = ImageDirectory::list(self.volumes_dir(), task.id)?;
        unused.retain(|directory| !directory.mark.is_used);
        let mut earlier = self.list_earlier_directories(task)?;
        earlier.retain(|directory| self.has_task_ended(directory.task));
        let mut has_changed = false;
        for own in &unused {
            // The path has got a named volume since the preparation.
            let has_volume = task.find_first_task(&own.mark.path).is_some();
            let inherited = ImageDirectory::choose(&earlier, &own.mark.path, &own.mark.image);
            if !has_volume && inherited.is_none() {
                continue;
            }
            // This comes first, so that the next agent does not start the container with its former mounts.
            PreparedContainer::discard(&self.components.node_config.task_dir(task.id))?;
            has_changed = true;
            match inherited {
                Some(inherited) if !has_volume => inherited.replace(own)?,
                _ => remove_dir(&own.location)?,
            }
        }
        if !has_changed {
            for mut own in unused {
                own.mark.is_used = true;
                own.save()?;
            }
        }
        Ok(has_changed)
    }

    /// Looks for writes to the directories of a task, and returns their marks. Blocks.
    fn update_marks(&self, task: &TaskAssignment) -> Result<Vec<Mark>> {
        // A service that is scaled to zero no longer tells how many replicas it had.
        let plan = if task.desired == DesiredState::Remove { None } else { task.image_volumes.as_ref() };
        let mut marks = Vec::new();
        for mut directory in ImageDirectory::list(self.volumes_dir(), task.id)? {
            let before = directory.mark.clone();
            // This may take long, so other tasks do not wait for it.
            directory.look_for_write();
            let is_needed = !is_disposable(task, &before.path);
            directory.mark.is_kept = is_needed && plan.map_or(before.is_kept, |plan| plan.is_kept);
            directory.mark.is_spared =
                is_needed && task.image_volumes.as_ref().is_some_and(|plan| plan.is_spared);
            let _lock = self.image_directories.lock();
            // The directory may have become a volume meanwhile.
            if !directory.location.exists() {
                continue;
            }
            // A write is reported even if the disk is full. The next examination finds it again.
            if directory.mark != before
                && let Err(error) = directory.save()
            {
                tracing::warn!(task = %task.id, error = format_error(&error), "cannot record a write to a volume");
            }
            marks.push(directory.mark);
        }
        Ok(marks)
    }

    /// Makes named volumes of the kept data that a task still has. Only then may its directories be deleted.
    pub(in crate::worker) async fn rescue_image_directories(&self, task: TaskId) -> Result<()> {
        let (volumes, lock) = (self.volumes_dir().to_owned(), self.image_directories.clone());
        if !anonymous_volumes_dir(&volumes, task).exists() {
            return Ok(());
        }
        let rescue = move || {
            let _lock = lock.lock();
            rescue_kept_data(&volumes, task, /* paths */ None)
        };
        tokio::task::spawn_blocking(rescue).await?
    }
}

impl Runner {
    /// Returns the task, if it has directories of its own that may be for the paths of its image.
    pub(in crate::worker) fn find_task_with_directories(&self) -> Option<Arc<TaskAssignment>> {
        let task = self.assignment.borrow().task.clone()?;
        let has_directories = || anonymous_volumes_dir(self.worker.volumes_dir(), self.id).exists();
        (task.lifecycle().is_none() && has_directories()).then_some(task)
    }

    /// Marks the directories of a task that has just been prepared, and notes what it has to report.
    pub(in crate::worker) async fn mark_image_directories(
        &mut self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
        image: &ImageRecord,
        prepared: &PreparedContainer,
    ) -> Result<()> {
        if !may_follow_slot(task) {
            return Ok(());
        }
        let is_declared =
            |path: &str| image.config.volumes.iter().any(|found| Path::new(found) == Path::new(path));
        let added =
            spec.mounts.iter().map(|mount| &mount.target).filter(|path| task.find_first_task(path).is_some());
        let undeclared: BTreeSet<String> = added.filter(|path| !is_declared(path)).cloned().collect();
        let paths = if image.config.volumes.is_empty() {
            Vec::new()
        } else {
            self.worker.list_own_paths(task, image)?
        };
        let has_news = !paths.is_empty() || !undeclared.is_empty();
        self.image_volumes =
            has_news.then(|| Arc::new(ImageVolumeReport { undeclared, ..ImageVolumeReport::default() }));
        // A task that is being moved brings its marks.
        if paths.is_empty() || task.moving.is_some() {
            return Ok(());
        }
        let is_kept = task.image_volumes.as_ref().is_some_and(|plan| plan.is_kept);
        let defaults = Mark { image: image.config_digest.to_string(), is_kept, ..Mark::default() };
        let (worker, task, prepared) = (self.worker.clone(), task.clone(), prepared.clone());
        tokio::task::spawn_blocking(move || worker.write_marks(&task, paths, Some(&prepared), &defaults))
            .await?
    }

    /// Marks the directories of the task if it is older than marks.
    async fn adopt_image_directories(&mut self, task: &Arc<TaskAssignment>) -> Result<()> {
        let Ok(spec) = &task.container else { return Ok(()) };
        let volumes = self.worker.volumes_dir();
        let locations = list_locations(volumes, self.id)?;
        if !may_follow_slot(task)
            || locations.is_empty()
            || !ImageDirectory::list(volumes, self.id)?.is_empty()
        {
            return Ok(());
        }
        let is_used = self.observed.container != ObservedContainer::None
            || self.observed.state >= Some(TaskState::Starting);
        let (worker, task) = (self.worker.clone(), task.clone());
        let progress = Arc::default();
        // Without the image, the paths stay unknown, but the data is kept all the same.
        let image = worker.components.images.pull(&spec.image, PullPolicy::Never, &progress).await.ok();
        let mark = move || worker.mark_older_directories(&task, image.as_deref(), locations, is_used);
        tokio::task::spawn_blocking(mark).await?
    }

    /// Gives the prepared task the data of its slot's ended tasks, just before its start. Returns true if its
    /// mounts have changed, so that it has to be prepared again.
    pub(in crate::worker) async fn inherit_image_directories(&mut self) -> Result<bool> {
        let Some(task) = self.find_task_with_directories().filter(|task| may_follow_slot(task)) else {
            return Ok(false);
        };
        self.adopt_image_directories(&task).await?;
        let worker = self.worker.clone();
        tokio::task::spawn_blocking(move || worker.replace_unused_directories(&task)).await?
    }

    /// Looks for writes to the task's directories. Its next status has the result. Returns whether a first
    /// write may still come that binds the task to this node.
    pub(in crate::worker) async fn examine_image_directories(&mut self) -> bool {
        let Some(task) = self.find_task_with_directories() else { return false };
        let marks = match self.read_marks(task.clone()).await {
            Ok(marks) => marks,
            Err(error) => {
                tracing::warn!(task = %self.id, error = format_error(&error), "cannot examine the volumes of an image");
                return false;
            }
        };
        let undeclared =
            self.image_volumes.as_ref().map(|report| report.undeclared.clone()).unwrap_or_default();
        let has_news = !marks.is_empty() || !undeclared.is_empty();
        let awaits_write = marks.iter().any(|mark| mark.is_kept && mark.unwritten_hash.is_some());
        let is_unkept = |mark: &&Mark| !mark.is_kept && !is_disposable(&task, &mark.path);
        let has_unkept_writes = marks.iter().filter(is_unkept).any(|mark| mark.unwritten_hash.is_none());
        let kept = marks.into_iter().filter(|mark| mark.is_kept && mark.unwritten_hash.is_none());
        let written = kept.map(|mark| mark.path).filter(|path| !path.is_empty()).collect();
        self.image_volumes =
            has_news.then(|| Arc::new(ImageVolumeReport { written, undeclared, has_unkept_writes }));
        awaits_write
    }

    async fn read_marks(&mut self, task: Arc<TaskAssignment>) -> Result<Vec<Mark>> {
        self.adopt_image_directories(&task).await?;
        let worker = self.worker.clone();
        tokio::task::spawn_blocking(move || worker.update_marks(&task)).await?
    }

    /// Examines the directories of a running task, and reports the result. Returns the time until the next
    /// examination.
    pub(in crate::worker) async fn report_image_directories(&mut self) -> Duration {
        let start = Instant::now();
        let awaits_write = self.examine_image_directories().await;
        let Some(status) = self.worker.status(self.id) else { return MAX_EXAMINATION_PAUSE };
        if status.image_volumes != self.image_volumes {
            self.set_status(status);
        } else if self.image_volumes.as_ref().is_some_and(|report| !report.written.is_empty()) {
            // The controllers could not create the volume so far.
            self.worker.components.reports.set(self.id, status);
            return MAX_EXAMINATION_PAUSE;
        }
        let pause = if awaits_write { start.elapsed() * PAUSE_FACTOR } else { MAX_EXAMINATION_PAUSE };
        pause.clamp(MIN_EXAMINATION_PAUSE, MAX_EXAMINATION_PAUSE)
    }
}
