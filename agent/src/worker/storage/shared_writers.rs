//! Keeps the tasks of a silent cluster from writing to paths that other machines share. The original of a
//! restored cluster may still write there.
//!
//! The controllers place no such task if its volume is known to be shared. But only the node sees that a bind
//! mount, or a volume with `o: bind`, leads to a file server.
//!
//! A task whose network would let it reach the outside from an isolated node waits in the same way.

use std::path::{Path, PathBuf};

use wharf_files::mount_table::{MountEntry, read_mounts};
use wharf_model::{ContainerSpec, TaskState};
use wharf_replicated::state::{OUTSIDE_LABEL, describe_shared_writer};
use wharf_units::text::escape_value;

use super::directories::is_on_network;
use crate::tasks::task::{Status, TaskAssignment};
use crate::worker::runner::Runner;
use crate::worker::{Assignment, Worker};

impl Worker {
    /// Returns a path to which a task can write, and which other machines may share.
    pub(in crate::worker) async fn find_shared_path(
        &self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
    ) -> Option<String> {
        let paths = list_written_paths(task, spec);
        let first = paths.first().cloned();
        let node_config = self.components.node_config.clone();
        let searching = tokio::task::spawn_blocking(move || {
            let mounts = read_mounts("self").ok();
            // Without the table of mounts, any path may be shared.
            let may_be_shared = |path: &String| {
                mounts
                    .as_ref()
                    .is_none_or(|mounts| is_shared(Path::new(path), mounts, &node_config.shared_dirs))
            };
            paths.into_iter().find(may_be_shared)
        });
        // The search fails only when the agent exits.
        searching.await.unwrap_or(first)
    }
}

impl Runner {
    /// Waits until the cluster is no longer silent, if the task can write to a shared path. Returns false if
    /// the task has to stop meanwhile.
    pub(in crate::worker) async fn wait_for_activation(
        &mut self,
        task: &TaskAssignment,
        spec: &ContainerSpec,
    ) -> bool {
        // A program that restarts without controllers has been writing there already.
        if !task.is_cluster_silent || self.is_restarting {
            return true;
        }
        let worker = self.worker.clone();
        let mut stopping = self.assignment.clone();
        let mut assignment = self.assignment.clone();
        let is_active =
            |assignment: &Assignment| assignment.task.as_ref().is_some_and(|task| !task.is_cluster_silent);
        let waiting = async {
            let Some(path) = worker.find_shared_path(task, spec).await else { return Some(()) };
            let text = format!("waiting: {}", describe_shared_writer(&escape_value(&path)));
            self.set_status(Status::new(TaskState::Preparing, text));
            assignment.wait_for(is_active).await.ok().map(drop)
        };
        tokio::select! {
            ended = waiting => ended.is_some(),
            () = Self::wait_until_stopping(&mut stopping) => false,
        }
    }

    /// Waits until a task that the node cannot isolate may reach the outside. Returns false if the task has
    /// to stop meanwhile.
    pub(in crate::worker) async fn wait_for_end_of_isolation(&mut self, task: &TaskAssignment) -> bool {
        if !task.would_escape_isolation || self.is_restarting {
            return true;
        }
        let text = format!(
            "waiting: containers of this restored cluster must reach nothing outside, which the host's \
             network and CNI networks cannot ensure; to allow it, give the node the label {OUTSIDE_LABEL}=all"
        );
        self.set_status(Status::new(TaskState::Preparing, text));
        let mut stopping = self.assignment.clone();
        let mut assignment = self.assignment.clone();
        let is_allowed = |assignment: &Assignment| {
            assignment.task.as_ref().is_some_and(|task| !task.would_escape_isolation)
        };
        let waiting = async { assignment.wait_for(is_allowed).await.is_ok() };
        tokio::select! {
            has_ended = waiting => has_ended,
            () = Self::wait_until_stopping(&mut stopping) => false,
        }
    }
}

/// Returns the paths of the node in which a task can leave data.
fn list_written_paths(task: &TaskAssignment, spec: &ContainerSpec) -> Vec<String> {
    let volumes = spec.mounts.iter().filter(|mount| !mount.read_only).filter_map(|mount| mount.volume_name());
    let devices = volumes.filter_map(|name| {
        let options = task.volume_options.get(name)?;
        let has_flag =
            |flag: &str| options.get("o").is_some_and(|flags| flags.split(',').any(|set| set == flag));
        let is_written = (has_flag("bind") || has_flag("rbind")) && !has_flag("ro");
        options.get("device").filter(|_| is_written).map(String::as_str)
    });
    spec.data_directories().chain(devices).map(str::to_owned).collect()
}

/// Returns whether a path leads to a network file system or into one of the `shared` directories. Blocks.
fn is_shared(path: &Path, mounts: &[MountEntry], shared: &[PathBuf]) -> bool {
    let is_known =
        |path: &Path| shared.iter().any(|root| path.starts_with(root)) || is_on_network(path, mounts);
    // Resolving links may access a file server that does not respond, so it comes second. The end of the path
    // need not exist yet.
    is_known(path)
        || path.ancestors().find_map(|part| part.canonicalize().ok()).is_some_and(|real| is_known(&real))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_files::mount_table::parse_mounts;

    #[test]
    fn a_path_is_shared_if_it_leads_to_a_file_server_or_a_shared_directory() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        std::fs::create_dir(root.join("nas")).unwrap();
        std::os::unix::fs::symlink(root.join("nas"), root.join("link")).unwrap();
        let table = format!(
            "1 0 8:1 / / rw - ext4 /dev/a rw\n2 1 0:9 / {}/nas rw - nfs4 nas:/x rw\n",
            root.display()
        );
        let mounts: Vec<MountEntry> = parse_mounts(table.as_bytes()).collect();
        let found = ["nas/media", "link/new", "www/site", "data"]
            .map(|name| is_shared(&root.join(name), &mounts, &[root.join("www")]));
        assert_eq!(found, [true, true, true, false]);
    }
}
