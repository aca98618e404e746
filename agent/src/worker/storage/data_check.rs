//! Checks that the data that was there is there: before each start of a task, and before each backup or
//! snapshot. The check needs no controller.
//!
//! * A volume of the agent is there if its directory is. The assignment says which ones the node has had.
//!   If a user has mounted a disk there, that counts like a path of the user.
//! * For a path of the user, `presence` decides by what the node remembers.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use wharf_model::{DataFinding, DataId, TaskState};
use wharf_units::CommandLine;
use wharf_units::text::escape_value;

use super::data_memory::identify_path;
use super::mounted_volumes::keeps_files_of;
use super::named_volumes::is_mounted;
use super::presence::{Loss, Memory, Precision, Sighting, Visitor};
use super::sightings::look_at;
use crate::spec::volume_data_dir;
use crate::tasks::data::{Storage, TaskData};
use crate::tasks::task::{Status, TaskAssignment};
use crate::volumes::points::Store;
use crate::volumes::standby::find_unit;
use crate::worker::Worker;
use crate::worker::runner::Runner;

/// Interval at which a waiting task looks for its data.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reason why a task cannot use a mount now, for users.
enum Obstacle {
    /// The data is not there.
    Missing(String),
    /// The node cannot tell whether it is.
    Unknown(String),
}

/// Result of the wait for a task's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::worker) enum DataWait {
    /// The data was there at once.
    Present,
    /// The data has come back, so earlier mounts may lead to other directories.
    Returned,
    /// The task is not to start any more.
    GivenUp,
}

/// Returns why a path does not have its data.
fn describe_loss(loss: &Loss, path: &Path) -> String {
    let format = |path: &Path| escape_value(&path.to_string_lossy());
    match loss {
        Loss::Unmounted(disk) => format!("nothing is mounted at {}", format(disk)),
        Loss::Covered(disk) => {
            format!("the disk with the older data is back at {}, and hides the later writes", format(disk))
        }
        Loss::Vanished => format!("{} does not exist", format(path)),
        Loss::Replaced => format!("{} is now another directory, without files", format(path)),
    }
}

/// Checks a path, and remembers its state. `bound` is the directory at which a volume mounts it. Blocks.
fn check_path(
    memory: &mut Memory,
    (path, bound): (&Path, Option<&Path>),
    visitor: &Visitor,
    precision: Precision,
) -> io::Result<Option<Loss>> {
    let look = match memory.look_at(path) {
        Ok(look) => look,
        // There is nothing to lose, and the use of the path reports what is wrong with it.
        Err(_) if memory.sighting.is_none() => return Ok(None),
        Err(error) => return Err(error),
    };
    let loss = memory.check(look, visitor, precision);
    // The mount of a volume outlives that of its disk.
    Ok(if loss.is_some() && bound.is_some_and(|bound| keeps_files_of(bound, path)) { None } else { loss })
}

/// Checks the disk that a user has mounted at the directory of the agent's volume `name`, or has linked
/// there, if there is or was one. Other changes of that directory are the agent's own, such as restores.
/// Blocks.
fn check_own_disk(memory: &mut Memory, volumes: &Path, name: &str) -> io::Result<Option<Loss>> {
    let directory = volume_data_dir(volumes, name);
    let find_device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    // The table of mounts is long, but only it tells a disk from a subvolume.
    let has_disk = || {
        find_device(&directory) != find_device(volumes)
            && (directory.is_symlink() || is_mounted(&directory).unwrap_or(false))
    };
    if find_unit(volumes, name).is_some() || (memory.sighting.is_none() && !has_disk()) {
        return Ok(None);
    }
    let visitor = Visitor::Task { service: String::new(), active: std::collections::BTreeSet::new() };
    let loss = check_path(memory, (directory.as_path(), None), &visitor, Precision::Exact)?;
    Ok(loss.filter(|loss| matches!(loss, Loss::Unmounted(_) | Loss::Covered(_))))
}

fn find_acceptance(task: &TaskAssignment, data: &TaskData) -> Option<u64> {
    task.accepted_data.as_ref()?.get(&data.target).copied()
}

impl Worker {
    /// Returns the directory of a volume's data, or `None` for a path.
    pub(super) fn locate_volume(&self, id: &DataId) -> Option<PathBuf> {
        let DataId::Volume(name) = id else { return None };
        Some(volume_data_dir(self.volumes_dir(), name))
    }

    fn describe_missing(&self, id: &DataId, reason: &str) -> String {
        let node = self.components.node_config.name.as_str();
        let command = CommandLine::wharf(["volume", "use", id.as_str(), "--node", node]);
        let data = escape_value(&id.to_string());
        format!(
            "the data of {data} is missing on {node}: {reason}; bring it back, or go on without it: {command}"
        )
    }

    /// Returns why data must not be used or saved, if it has only a part of the files of a restore point.
    pub(super) fn describe_unfinished_return(&self, id: &DataId) -> Option<String> {
        let mark = Store::of(self.volumes_dir(), id).find_unfinished_return()?;
        Some(format!(
            "the return of {} to a restore point has not finished; wait for it, or accept the mixed files by \
             deleting {} on {}",
            escape_value(&id.to_string()),
            mark.display(),
            self.components.node_config.name
        ))
    }

    /// Fails if the source of a bind mount does not have its data. Blocks.
    pub(super) fn check_bind_source(&self, path: &Path) -> io::Result<()> {
        // The copy keeps the check from counting as a backup of the path.
        let check = |memory: &mut Memory| {
            check_path(&mut memory.clone(), (path, None), &Visitor::Copy, Precision::Rough)
        };
        match self.data_memory.change_here(&identify_path(path), check)? {
            Some(loss) => Err(io::Error::other(format!("{}: bring it back", describe_loss(&loss, path)))),
            None => Ok(()),
        }
    }

    /// Checks the path of a task's mount, and remembers its state. Returns `None` if it does not answer.
    pub(super) async fn visit_path(
        self: &Arc<Self>,
        task: &TaskAssignment,
        (data, path): (&TaskData, &Path),
        precision: Precision,
    ) -> Option<io::Result<Option<Loss>>> {
        let id = identify_path(path);
        let (worker, path, bound) = (self.clone(), path.to_owned(), self.locate_volume(&data.id));
        let (service, is_standalone) = (task.service_id.clone(), task.lifecycle().is_some());
        let is_run = task.is_run();
        let acceptance = find_acceptance(task, data);
        let visit = move |memory: &mut Memory| {
            if let Some(number) = acceptance {
                memory.accept(number);
            }
            if memory.is_blank() && !is_standalone && precision == Precision::Exact {
                memory.sighting = worker.data_memory.infer_sighting(&path);
            }
            let visitor = if is_standalone {
                Visitor::Container(service)
            } else {
                // The other services matter only to one that is new to the path.
                let is_known = memory.services.contains(&service);
                let mut others = if is_known { Vec::new() } else { worker.assignments() };
                others.retain(|other| worker.status(other.id).is_none_or(|status| !status.state.is_final()));
                let active = others.iter().map(|other| other.service_id.clone()).collect();
                if is_run { Visitor::Run { active } } else { Visitor::Task { service, active } }
            };
            check_path(memory, (&path, bound.as_deref()), &visitor, precision)
        };
        self.data_memory.change(&id, visit).await
    }

    /// Returns why a task cannot use a mount now. `has_run` is set if its program has run before.
    async fn find_obstacle(
        self: &Arc<Self>,
        task: &TaskAssignment,
        data: &TaskData,
        has_run: bool,
    ) -> Option<Obstacle> {
        let name = data.id.as_str();
        if let Some(reason) = self.describe_unfinished_return(&data.id) {
            return Some(Obstacle::Unknown(reason));
        }
        let is_listed = |names: &[String]| names.iter().any(|other| other == name);
        let was_used = match &data.storage {
            Storage::NodePath(path) => {
                let shown = escape_value(&path.to_string_lossy());
                return match self.visit_path(task, (data, path), Precision::Exact).await {
                    Some(Ok(loss)) => {
                        Some(Obstacle::Missing(self.describe_missing(&data.id, &describe_loss(&loss?, path))))
                    }
                    // The preparation reports what is wrong with the mount itself.
                    Some(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => None,
                    Some(Err(error)) => Some(Obstacle::Unknown(format!("cannot examine {shown}: {error}"))),
                    None => Some(Obstacle::Unknown(format!("the file system of {shown} does not answer"))),
                };
            }
            Storage::Memory | Storage::Foreign => return None,
            // The assignment of a task that starts again may be older than the data of its volumes.
            Storage::Volume => has_run,
            // Any node can create an unwritten copy again.
            Storage::ProjectCopy => has_run && is_listed(&task.placed_directories),
        };
        let directory = self.locate_volume(&data.id)?;
        let is_missing = (was_used || is_listed(&task.existing_volumes)) && !directory.exists();
        if is_missing {
            return Some(Obstacle::Missing(self.describe_missing(&data.id, "its directory is gone")));
        }
        let (volumes, volume) = (self.volumes_dir().to_owned(), name.to_owned());
        let acceptance = find_acceptance(task, data);
        let check = move |memory: &mut Memory| {
            if let Some(number) = acceptance {
                memory.accept(number);
            }
            check_own_disk(memory, &volumes, &volume)
        };
        // The preparation reports what is wrong with the directory itself.
        let loss = self.data_memory.change(&data.id, check).await?.ok()??;
        Some(Obstacle::Missing(self.describe_missing(&data.id, &describe_loss(&loss, &directory))))
    }

    /// Returns whether the directory that the node has last seen at `earlier` is now at `path` instead.
    /// Blocks.
    pub(super) fn has_moved(&self, earlier: &Path, path: &Path) -> io::Result<bool> {
        let now = look_at(path, &Sighting::default())?.sighting;
        let is_same =
            self.data_memory.change_here(&identify_path(earlier), |memory| memory.has_moved_to(&now));
        Ok(is_same && !earlier.try_exists()?)
    }

    /// Fails if a backup or snapshot of a volume would lack its data. Such a backup would push out the good
    /// ones. `path` is the directory of the node that the volume mounts. Blocks.
    pub(super) fn check_before_copy(&self, volume: &str, path: Option<&Path>) -> io::Result<()> {
        let id = DataId::Volume(volume.into());
        if let Some(reason) = self.describe_unfinished_return(&id) {
            return Err(io::Error::other(reason));
        }
        let directory = volume_data_dir(self.volumes_dir(), volume);
        let loss = if let Some(path) = path {
            let check = |memory: &mut Memory| {
                check_path(memory, (path, Some(directory.as_path())), &Visitor::Copy, Precision::Rough)
            };
            self.data_memory.change_here(&id, |memory| path.clone_into(&mut memory.path));
            self.data_memory.change_here(&identify_path(path), check)?
        } else {
            // The mount may be a plugin's, so only a task finds out that a volume has a disk of its own.
            let check = |memory: &mut Memory| {
                if memory.sighting.is_some() {
                    check_own_disk(memory, self.volumes_dir(), volume)
                } else {
                    Ok(None)
                }
            };
            self.data_memory.change_here(&id, check)?
        };
        match loss {
            // Only a task that waits can get an acceptance.
            Some(loss) => Err(io::Error::other(format!(
                "the data of {id} is missing on {}: {}; bring it back, or restart a service that mounts it, and \
                 then see the choices: wharf status",
                self.components.node_config.name,
                describe_loss(&loss, path.unwrap_or(&directory))
            ))),
            None => Ok(()),
        }
    }

    /// Remembers the files that a restore has written to the `path` of a volume as its data. Blocks.
    pub(super) fn remember_restore(&self, path: &Path) -> io::Result<()> {
        self.data_memory.change_here(&identify_path(path), |memory| {
            let restored = memory.look_at(path)?.sighting;
            // The undo of a failed restore brings back the empty directory that was there in place of the
            // data.
            if restored.has_files {
                memory.replace_data(Some(restored));
                memory.is_written = true;
            }
            Ok(())
        })
    }
}

impl Runner {
    /// Returns why the task cannot use its data now. Its next status names the mounts whose data is missing.
    pub(in crate::worker) async fn check_data(&mut self, task: &TaskAssignment) -> Option<String> {
        let mut first = None;
        self.data.reported.retain(|_, finding| *finding != DataFinding::Missing);
        let has_run = self.is_restarting && !self.never_started;
        for data in task.list_data() {
            let reason = match self.worker.find_obstacle(task, &data, has_run).await {
                Some(Obstacle::Missing(reason)) => {
                    self.data.reported.insert(data.target, DataFinding::Missing);
                    reason
                }
                Some(Obstacle::Unknown(reason)) => reason,
                None => continue,
            };
            first.get_or_insert(reason);
        }
        first
    }

    /// Waits until the task's data is there, or a user has accepted what is there instead. Creates nothing.
    pub(in crate::worker) async fn wait_for_data(&mut self) -> DataWait {
        let mut assignment = self.assignment.clone();
        let mut shown = None;
        loop {
            // An acceptance arrives as a change of the assignment.
            let task = assignment.borrow_and_update().task.clone();
            let (Some(task), true) = (task, self.should_run()) else { return DataWait::GivenUp };
            let reason = self.check_data(&task).await;
            let state = self.observed.state.unwrap_or(TaskState::Preparing);
            let Some(reason) = reason else {
                if shown.is_none() {
                    return DataWait::Present;
                }
                self.set_status(Status::new(state, ""));
                return DataWait::Returned;
            };
            // The runner then gives the restart up, and the controllers replace the task.
            if self.is_restarting && self.worker.is_connected() {
                return DataWait::GivenUp;
            }
            let current = Some((reason.clone(), self.data.reported.clone()));
            if shown != current {
                tracing::warn!(task = %self.id, name = task.name, reason, "a task waits for its data");
                shown = current;
                // Other tasks may start meanwhile.
                self.permit = None;
                self.set_status(Status::new(state, format!("waiting: {reason}")));
            }
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                _ = assignment.changed() => {}
            }
        }
    }
}
