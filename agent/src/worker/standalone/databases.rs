//! Keeps two servers of a database from starting on the same files. The controllers check all starts, but
//! a node's own Docker socket also starts containers without them.

use std::path::Path;
use std::sync::Arc;

use wharf_model::{
    ContainerPhase, ContainerSpec, Mount, MountKind, find_program, ids::TaskId, is_program_directory,
};
use wharf_replicated::databases::{ACCEPT_LOSS_LABEL, runs_database_server};

use crate::tasks::task::TaskAssignment;
use crate::worker::Worker;
use crate::worker::requests::StartFailure;
use crate::worker::runner::Runner;

impl Runner {
    /// Checks that the container becomes no second server, and records its start in the same step.
    pub(super) fn claim_database(&self, spec: &ContainerSpec) -> Result<(), StartFailure> {
        if !is_guarded(spec) {
            return Ok(());
        }
        // A container that has been running may always restart.
        let restarts =
            self.record.as_ref().is_some_and(|record| record.state.phase == ContainerPhase::Restarting);
        let mut starting = self.worker.starting_databases.lock();
        let find_conflict = |other: &Arc<TaskAssignment>| {
            let files = find_common_files(spec, other.container.as_ref().ok()?)?;
            let serves = starting.contains(&other.id) || self.worker.is_active(other.id);
            (serves && other.id != self.id).then(|| {
                format!(
                    "another container runs the same database on {files}, and two servers would damage it; \
                     stop that container first, or create this one with the label {ACCEPT_LOSS_LABEL}=true"
                )
            })
        };
        let others = if restarts { Vec::new() } else { self.worker.assignments() };
        if let Some(conflict) = others.iter().find_map(find_conflict) {
            return Err(StartFailure::new(&conflict));
        }
        starting.insert(self.id);
        Ok(())
    }

    /// Ends the record of a start. The status must show its result already.
    pub(super) fn end_database_claim(&self) {
        self.worker.starting_databases.lock().remove(&self.id);
    }
}

impl Worker {
    /// Returns whether the program of a task runs, or is about to restart.
    fn is_active(&self, task: TaskId) -> bool {
        let record = self.status(task).and_then(|status| status.container);
        self.first_process(task).is_some()
            || record.is_some_and(|record| record.state.phase == ContainerPhase::Restarting)
    }
}

fn is_guarded(spec: &ContainerSpec) -> bool {
    runs_database_server(spec) && spec.labels.get(ACCEPT_LOSS_LABEL).is_none_or(|value| value != "true")
}

/// Returns a volume or a directory to which both containers write with the same server.
fn find_common_files<'a>(own: &'a ContainerSpec, other: &ContainerSpec) -> Option<&'a str> {
    if !is_guarded(other) || find_program(own.get_image_name()) != find_program(other.get_image_name()) {
        return None;
    }
    let mut written = own.mounts.iter().filter_map(find_written_files);
    let common =
        written.find(|files| other.mounts.iter().any(|mount| find_written_files(mount) == Some(*files)));
    common.map(|(source, _)| source)
}

/// Returns the volume or the directory of the node to which a mount writes, and the path within it.
fn find_written_files(mount: &Mount) -> Option<(&str, Option<&str>)> {
    match &mount.kind {
        _ if mount.read_only => None,
        MountKind::Volume { name, subpath, .. } => Some((name.as_deref()?, subpath.as_deref())),
        MountKind::Bind { source, .. } => {
            let is_data =
                mount.find_writable_directory().is_some() && !is_program_directory(Path::new(source));
            is_data.then_some((source.as_str(), None))
        }
        MountKind::Directory(directory) => {
            Some((directory.volume.as_str(), Some(directory.subpath.as_str())))
        }
        MountKind::Tmpfs { .. } | MountKind::Project { .. } => None,
    }
}
