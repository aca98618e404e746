//! Keeps a single container and another server of its database from starting on the same files. The
//! controllers check each start, but learn late that a container runs, and a node's own Docker socket works
//! without them. The tasks of two services are left to the controllers, which know what a user has accepted.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, bail};
use wharf_model::{
    ContainerPhase, ContainerSpec, Mount, MountKind, find_program, ids::TaskId, is_program_directory,
};
use wharf_replicated::databases::{ACCEPT_LOSS_LABEL, runs_database_server};

use crate::tasks::task::TaskAssignment;
use crate::worker::Worker;
use crate::worker::runner::Runner;

impl Runner {
    /// Checks that the task becomes no second server, and records its start in the same step.
    pub(in crate::worker) fn claim_database(&self, task: &TaskAssignment) -> Result<()> {
        if find_guarded_spec(task).is_none() {
            return Ok(());
        }
        // A container that has been running may always restart.
        let restarts =
            self.record.as_ref().is_some_and(|record| record.state.phase == ContainerPhase::Restarting);
        let mut starting = self.worker.starting_databases.lock();
        let find_conflict = |other: &Arc<TaskAssignment>| {
            let files = find_common_files(task, other)?;
            let serves = starting.contains(&other.id) || self.worker.is_active(other);
            (serves && other.id != self.id).then_some(files)
        };
        let others = if restarts { Vec::new() } else { self.worker.assignments() };
        if let Some(files) = others.iter().find_map(find_conflict) {
            bail!(
                "another container runs the same database on {files}, and two servers would damage it; stop \
                 that container first, or give this one the label {ACCEPT_LOSS_LABEL}=true"
            );
        }
        starting.insert(self.id);
        Ok(())
    }

    /// Ends the record of a start. The status must show its result already.
    pub(in crate::worker) fn end_database_claim(&self) {
        self.worker.starting_databases.lock().remove(&self.id);
    }
}

impl Worker {
    /// Returns whether the program of a task runs, or is about to restart.
    fn is_active(&self, task: &TaskAssignment) -> bool {
        // A task releases its slot before it reports its end.
        if task.lifecycle().is_none() && !self.has_slot(task.id) {
            return false;
        }
        let record = self.status(task.id).and_then(|status| status.container);
        self.first_process(task.id).is_some()
            || record.is_some_and(|record| record.state.phase == ContainerPhase::Restarting)
    }

    fn has_slot(&self, task: TaskId) -> bool {
        self.tasks.lock().get(&task).is_some_and(|entry| entry.writer.is_some())
    }
}

/// Returns the spec of a database's server, unless that accepts a second one.
fn find_guarded_spec(task: &TaskAssignment) -> Option<&ContainerSpec> {
    task.container.as_ref().ok().filter(|spec| {
        runs_database_server(spec) && spec.labels.get(ACCEPT_LOSS_LABEL).is_none_or(|value| value != "true")
    })
}

/// Returns a volume or a directory to which both tasks write with the same server.
fn find_common_files<'a>(task: &'a TaskAssignment, other: &TaskAssignment) -> Option<&'a str> {
    let (own, foreign) = (find_guarded_spec(task)?, find_guarded_spec(other)?);
    if find_program(own.get_image_name()) != find_program(foreign.get_image_name()) {
        return None;
    }
    let is_common = |files: &(&str, Option<&str>)| {
        foreign.mounts.iter().any(|mount| find_written_files(mount) == Some(*files))
    };
    if task.is_run() {
        return own.mounts.iter().filter_map(find_written_files).find(is_common).map(|(source, _)| source);
    }
    // A service that only shares a directory of dumps must survive its next restart.
    let data = own.mounts.iter().filter(|mount| is_data_directory(&mount.target));
    let data = Vec::from_iter(data.filter_map(find_written_files));
    let (source, _) = *data.first()?;
    (other.is_run() && data.iter().all(is_common)).then_some(source)
}

/// Returns whether the usual images of databases keep their data at this path.
fn is_data_directory(target: &str) -> bool {
    let path = Path::new(target);
    ["/var/lib", "/bitnami", "/data"].iter().any(|root| path.starts_with(root)) || path.ends_with("data")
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
