//! Finds the directories that tasks use through bind mounts, and tells the controllers which of them are on
//! this node's own disk: a task must not continue on another node, where such a directory is missing or has
//! other files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::watch;
use wharf_files::mount_table::{MountEntry, read_mounts};
use wharf_model::{Mount, ids::TaskId};

use crate::tasks::task::TaskAssignment;
use crate::worker::Worker;

/// File systems whose files all nodes can have. With FUSE, the name of the program follows `fuse.`.
const NETWORK_FILE_SYSTEMS: [&str; 27] = [
    "9p",
    "afs",
    "beegfs",
    "ceph",
    "cifs",
    "fuse.ceph",
    "fuse.ceph-fuse",
    "fuse.gcsfuse",
    "fuse.glusterfs",
    "fuse.juicefs",
    "fuse.mfs",
    "fuse.rclone",
    "fuse.s3fs",
    "fuse.seaweedfs",
    "fuse.sshfs",
    "gfs2",
    "glusterfs",
    "gpfs",
    "lustre",
    "nfs",
    "nfs4",
    "ocfs2",
    "orangefs",
    "smb3",
    "smbfs",
    "vboxsf",
    "weka",
];

/// Directories of a task by path, each with whether it is on the node's own disk.
pub type TaskDirectories = BTreeMap<String, bool>;

impl Worker {
    /// Returns the directories that the node's tasks use through bind mounts.
    pub fn used_directories(&self) -> watch::Receiver<BTreeMap<TaskId, TaskDirectories>> {
        self.directories.subscribe()
    }

    /// Examines the writable bind mounts of a task that is prepared or runs, and publishes the result in
    /// `used_directories`. Does nothing if the task has been examined before.
    pub(in crate::worker) fn record_directories(self: &Arc<Self>, task: &TaskAssignment) {
        let Ok(spec) = &task.container else { return };
        let sources: Vec<String> = spec.list_writable_directories().map(str::to_owned).collect();
        // Slot 0 is the task of a global service. It never continues on another node, so its directories do
        // not matter.
        if sources.is_empty() || task.slot == 0 || self.directories.borrow().contains_key(&task.id) {
            return;
        }
        // Bind mounts of single files normally do not count: on another node, the file is missing and the
        // task fails. But a file that was initialised from the project would silently be created anew there,
        // so it counts.
        let initialised_files =
            spec.mounts.iter().filter(|mount| spec.initial_files.contains_key(&mount.target));
        let initialised_files: Vec<String> =
            initialised_files.filter_map(Mount::data_directory).map(str::to_owned).collect();
        let worker = self.clone();
        let id = task.id;
        // A network file system may hang, so this runs in the background. The container need not wait
        // for it.
        tokio::task::spawn_blocking(move || {
            let shared = &worker.components.node_config.shared_dirs;
            let mounts = match read_mounts("self") {
                Ok(mounts) => mounts,
                Err(error) => return tracing::warn!(task = %id, %error, "cannot read the node's mounts"),
            };
            let is_local = |source: &String| {
                is_on_own_disk(Path::new(source), &mounts, shared, initialised_files.contains(source))
            };
            let found: TaskDirectories =
                sources.iter().map(|source| (source.clone(), is_local(source))).collect();
            // The task may have been removed meanwhile.
            if worker.tasks.lock().contains_key(&id) {
                worker.directories.send_modify(|directories| {
                    directories.insert(id, found);
                });
            }
        });
    }
}

/// Returns whether a path is a directory with files that only this node has. `shared` are directories that
/// have the same files on every node. With `counts_file`, the path can also be a file.
pub(super) fn is_on_own_disk(
    path: &Path,
    mounts: &[MountEntry],
    shared: &[PathBuf],
    counts_file: bool,
) -> bool {
    let is_shared =
        |path: &Path| shared.iter().any(|root| path.starts_with(root)) || is_on_network(path, mounts);
    // The path is checked before its links are resolved, too, because resolving would access a file server
    // that may not respond.
    if is_shared(path) {
        return false;
    }
    let resolved = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    !is_shared(&resolved) && (counts_file || resolved.is_dir())
}

/// Returns whether a path is on a network file system.
pub(super) fn is_on_network(path: &Path, mounts: &[MountEntry]) -> bool {
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.mount_point));
    // Of several mounts at the same path, the last one is visible, which is also what `max_by_key` returns.
    let mount = above.max_by_key(|mount| mount.mount_point.components().count());
    mount.is_some_and(|mount| NETWORK_FILE_SYSTEMS.contains(&mount.fs_type.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_files::mount_table::parse_mounts;

    #[test]
    fn only_directories_on_the_own_disk_belong_to_the_node() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        for name in ["data", "nas/files", "nas/disk/files", "www"] {
            std::fs::create_dir_all(root.join(name)).unwrap();
        }
        std::fs::write(root.join("file"), "").unwrap();
        std::os::unix::fs::symlink(root.join("nas/files"), root.join("link")).unwrap();
        let table = format!(
            "1 0 8:1 / / rw - ext4 /dev/a rw\n2 1 0:9 / {0}/nas rw - nfs4 nas:/x rw\n3 2 8:2 / {0}/nas/disk rw - xfs /dev/b rw\n",
            root.display()
        );
        let mounts: Vec<MountEntry> = parse_mounts(table.as_bytes()).collect();
        let shared = [root.join("www")];
        let is_local = |name: &str| is_on_own_disk(&root.join(name), &mounts, &shared, false);
        assert!(is_local("data") && is_local("nas/disk/files"));
        for name in ["nas/files", "link", "www", "file", "missing"] {
            assert!(!is_local(name), "{name}");
        }
    }
}
