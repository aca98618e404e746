//! Finds out whether a task's writable mounts are written, for its reports. A mount that is only writable,
//! such as a file of settings, is no data.
//!
//! | storage | is unwritten while it has |
//! |---|---|
//! | volume of the agent | no files, or only those of an image |
//! | copy of a project's path | the files that the project has delivered |
//! | path of the node | the files that it had at the task's start, unless an earlier write was seen |
//!
//! What cannot be examined cheaply counts as written: large trees, file servers and plugins. A written mount
//! is not examined again. This is also the loop that examines the directories of `image_volumes`.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use wharf_files::mount_table::read_mounts;
use wharf_image::rootfs::file_copy::FileHandle;
use wharf_model::{DataFinding, DataId, is_program_directory};

use super::data_memory::identify_path;
use super::directories::{is_on_network, is_on_own_disk};
use super::image_directories::hash_files;
use super::mounts::open_image_directory;
use super::presence::{Memory, Precision, SlotUse};
use super::sightings::{has_files, is_small};
use crate::tasks::data::{Baseline, Moment, Storage, TaskData};
use crate::tasks::next_step::ObservedContainer;
use crate::tasks::task::{TaskAssignment, now};
use crate::worker::Worker;
use crate::worker::runner::Runner;

/// Shortest pause between two examinations of a running task. Most programs write soon after their start.
pub(in crate::worker) const MIN_EXAMINATION_PAUSE: Duration = Duration::from_millis(500);
/// Pause to which that grows.
const USUAL_PAUSE: Duration = Duration::from_secs(5);
/// Longest pause, which follows an expensive examination.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// Ratio of the pause to the time of an examination.
pub(super) const PAUSE_FACTOR: u32 = 200;

/// Examination of one mount. Its methods block, and return `None` if the mount is written.
struct Examination {
    /// Directory or file on the node.
    source: PathBuf,
    /// Relative paths of other mounts, at which the runtime may create empty files.
    mount_points: BTreeSet<String>,
    /// Root filesystem of the container, and the mount's target in it.
    image: Option<(PathBuf, PathBuf)>,
    /// State of the files at the last examination since the start.
    baseline: Option<Baseline>,
    moment: Moment,
}

impl Examination {
    /// Returns the present state of the files, unless that takes too long.
    fn read_files(&self) -> Option<Baseline> {
        let tree = FileHandle::open_local(&self.source, /* follow */ true).ok()?;
        let file = (!tree.metadata().is_dir()).then(|| tree.metadata().ino());
        if file.is_none() && !is_small(&self.source) {
            return None;
        }
        // After a restart of the machine, only the baseline still has the container's mounts.
        let mount_points =
            self.baseline.as_ref().map_or(&self.mount_points, |baseline| &baseline.mount_points);
        Some(Baseline {
            hash: hash_files(Some(tree), mount_points).ok()?,
            file,
            mount_points: mount_points.clone(),
        })
    }

    fn compare(&self, baseline: &Baseline) -> Option<Baseline> {
        // A user may just be replacing the files. The container has not done that.
        if !self.source.exists() {
            return Some(baseline.clone());
        }
        self.read_files().filter(|now| now.hash == baseline.hash || now.file != baseline.file)
    }

    fn examine_volume(&self, memory: &mut Memory) -> Option<Baseline> {
        if let Some(baseline) = &self.baseline {
            return self.compare(baseline);
        }
        let now = self.read_files()?;
        // The files may be those of an earlier image.
        if !has_files(&self.source) || memory.image_files.as_ref() == Some(&now.hash) {
            return Some(now);
        }
        let (rootfs, target) = self.image.as_ref()?;
        let image_files = hash_files(Some(open_image_directory(rootfs, target).ok()??), &self.mount_points);
        if image_files.ok()? != now.hash {
            return None;
        }
        memory.image_files = Some(now.hash.clone());
        Some(now)
    }

    fn examine_path(&self, memory: &mut Memory) -> Option<Baseline> {
        if memory.is_written {
            return None;
        }
        let found = match &self.baseline {
            Some(baseline) => self.compare(baseline),
            // Other machines write there too, and each examination would cost requests.
            None if read_mounts("self").is_ok_and(|mounts| is_on_network(&self.source, &mounts)) => None,
            // The task has outlived an upgrade without a record, so nobody knows where the files come from.
            None if self.moment != Moment::Start && self.source.is_dir() && has_files(&self.source) => None,
            None => self.read_files(),
        };
        memory.is_written = found.is_none();
        found
    }
}

impl Worker {
    /// Remembers the present state of a task's paths, unless their data is missing.
    async fn remember_paths(
        self: Arc<Self>,
        task: Arc<TaskAssignment>,
        precision: Precision,
        moment: Moment,
    ) {
        for data in task.list_data() {
            if let Storage::NodePath(path) = &data.storage {
                // The check before the next start reports what is wrong.
                let found = self.visit_path(&task, (&data, path), precision).await;
                if data.is_writable && matches!(found, Some(Ok(None))) {
                    let expect = move |memory: &mut Memory| memory.expect_writes(moment != Moment::End);
                    self.data_memory.change(&identify_path(path), expect).await;
                }
            }
        }
    }
}

impl Runner {
    /// Returns whether the task has anything that has to be examined while it runs.
    pub(in crate::worker) fn has_data_to_examine(&self) -> bool {
        let task = self.assignment.borrow().task.clone();
        task.is_some_and(|task| !task.list_data().is_empty()) || self.find_task_with_directories().is_some()
    }

    /// Looks for writes to the task's mounts. Its next status has the result.
    pub(in crate::worker) async fn examine_data(&mut self, moment: Moment) {
        let Some(task) = self.assignment.borrow().task.clone() else { return };
        let has_container = moment == Moment::Start || self.observed.container != ObservedContainer::None;
        let before = self.data.reported.clone();
        for data in task.list_data() {
            // Without a container or a finding, the program has not run.
            let may_write = has_container || self.data.has(&data.target, DataFinding::Unwritten);
            if data.is_writable && may_write && !self.data.has(&data.target, DataFinding::Written) {
                self.examine_mount(&task, &data, moment).await;
            }
        }
        let worker = self.worker.clone();
        let has_news = self.data.reported != before;
        match moment {
            Moment::Start => worker.remember_paths(task, Precision::Exact, moment).await,
            // The runner must not wait for a file server that hangs.
            Moment::Running | Moment::End if has_container => {
                let is_exact = has_news || moment == Moment::End;
                let precision = if is_exact { Precision::Exact } else { Precision::Rough };
                if has_news && moment == Moment::Running {
                    // The inventory lists a copy of a project's path once it is written.
                    worker.report_directories(&task).await;
                }
                drop(tokio::spawn(worker.remember_paths(task, precision, moment)));
            }
            Moment::Running | Moment::End => {}
        }
    }

    async fn examine_mount(&mut self, task: &TaskAssignment, data: &TaskData, moment: Moment) {
        let target = data.target.as_str();
        if task.find_first_task(target).is_some() {
            // The path of an image gets its volume by a write. A later image may not declare the path.
            if !self.image_volumes.as_ref().is_some_and(|report| report.undeclared.contains(target)) {
                self.data.record(target, /* baseline */ None);
            }
            return;
        }
        let worker = self.worker.clone();
        let memory = &worker.data_memory;
        let found = match &data.storage {
            Storage::Foreign => Some(None),
            Storage::Memory => Some(Some(Baseline::default())),
            Storage::ProjectCopy => {
                let (worker, name) = (worker.clone(), data.id.as_str().to_owned());
                let examine = move |_: &mut Memory| worker.has_delivered_files(&name).then(Baseline::default);
                memory.change(&data.id, examine).await
            }
            Storage::Volume => {
                let Some(source) = worker.locate_volume(&data.id) else { return };
                let examination = self.plan_examination(source, target, moment);
                memory.change(&data.id, move |memory| examination.examine_volume(memory)).await
            }
            Storage::NodePath(path) => {
                let examination = self.plan_examination(path.clone(), target, moment);
                let is_replica = task.slot > 0 && !task.is_run() && matches!(data.id, DataId::Path(_));
                let slot_use = (is_replica && examination.baseline.is_none()).then(|| SlotUse {
                    service: task.service.clone(),
                    slot: task.slot,
                    at: now(),
                });
                let is_start = moment == Moment::Start && !task.is_run();
                let shared = worker.components.node_config.shared_dirs.clone();
                let may_be_settings = matches!(data.id, DataId::Path(_)) && is_program_directory(path);
                let examine = move |memory: &mut Memory| {
                    // There, a write ties the slot to the node. Files and shared directories must not.
                    let is_local = |mounts: Vec<_>| {
                        is_on_own_disk(&examination.source, &mounts, &shared, /* counts_file */ false)
                    };
                    if may_be_settings && !read_mounts("self").is_ok_and(is_local) {
                        return (Some(Baseline::default()), false);
                    }
                    memory.path.clone_from(&examination.source);
                    if let Some(slot_use) = slot_use {
                        memory.add_use(slot_use);
                    }
                    (examination.examine_path(memory), is_start && std::mem::take(&mut memory.has_begun_anew))
                };
                let found = memory.change(&identify_path(path), examine).await;
                if matches!(found, Some((_, true))) {
                    self.data.started_empty.insert(target.to_owned());
                }
                found.map(|(baseline, _)| baseline)
            }
        };
        // What does not answer in time counts as written, unless another examination follows.
        if found.is_some() || moment != Moment::Running || !self.data.has(target, DataFinding::Unwritten) {
            self.data.record(target, found.flatten());
        }
    }

    fn plan_examination(&self, source: PathBuf, target: &str, moment: Moment) -> Examination {
        let container = self.prepared.as_ref().map(|prepared| &prepared.container);
        let mounts = container.into_iter().flat_map(|container| &container.mounts);
        let inner = mounts.filter_map(|mount| mount.target.strip_prefix(target).ok()?.to_str());
        // The mount itself is left out, because an empty file that it mounts may be written.
        let mount_points = inner.filter(|path| !path.is_empty()).map(str::to_owned).collect();
        Examination {
            source,
            mount_points,
            image: container.map(|container| (container.rootfs.clone(), Path::new(target).to_owned())),
            // What a user changes between two starts is no write.
            baseline: if moment == Moment::Start { None } else { self.data.unwritten.get(target).cloned() },
            moment,
        }
    }

    /// Examines the data of a running task, and reports the result. `age` is the time for which this agent
    /// has monitored it. Returns the time until the next examination.
    pub(in crate::worker) async fn report_data(&mut self, age: Duration) -> Duration {
        let start = Instant::now();
        self.examine_data(Moment::Running).await;
        let cost = start.elapsed();
        if let Some(status) = self.worker.status(self.id).filter(|status| status.data != self.data) {
            self.set_status(status);
        }
        let usual = if self.data.unwritten.is_empty() { USUAL_PAUSE } else { (age / 8).min(USUAL_PAUSE) };
        let pause = usual
            .max(cost * PAUSE_FACTOR)
            .clamp(MIN_EXAMINATION_PAUSE, (age / 2).clamp(USUAL_PAUSE, MAX_PAUSE));
        if self.find_task_with_directories().is_none() {
            return pause;
        }
        pause.min(self.report_image_directories().await)
    }
}
