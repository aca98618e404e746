//! Network namespaces of tasks. Each namespace is kept by a bind mount on a file.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use wharf_files::if_exists;
use wharf_model::ids::TaskId;
use wharf_runtime::host::choose_ping_group_range;
use wharf_runtime::namespace_thread::run_on_new_thread;

use super::NetworkError;

/// Directory with one file per namespace.
#[derive(Debug, Clone)]
pub(super) struct NetworkNamespaces(PathBuf);

impl NetworkNamespaces {
    pub(super) fn open(directory: &Path) -> Result<Self, NetworkError> {
        fs::create_dir_all(directory).map_err(NetworkError::io("create", directory))?;
        Ok(NetworkNamespaces(directory.to_owned()))
    }

    pub(super) fn path(&self, task: TaskId) -> PathBuf {
        self.0.join(task.to_string())
    }

    /// Returns the tasks that have a file, even if its namespace was never mounted.
    pub(super) fn list_tasks(&self) -> Result<Vec<TaskId>, NetworkError> {
        let entries = fs::read_dir(&self.0).map_err(NetworkError::io("read", &self.0))?;
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        Ok(names.filter_map(|name| name.parse().ok()).collect())
    }

    /// Creates a task's namespace and returns the path of its file. A new thread enters the namespace, and
    /// ends before this function returns.
    pub(super) fn create(&self, task: TaskId) -> Result<PathBuf, NetworkError> {
        let path = self.path(task);
        File::create(&path).map_err(NetworkError::io("create", &path))?;
        let created = run_on_new_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            // The same values as with Docker: ports below 1024 and ping are allowed for every user of a
            // container.
            for (name, value) in
                [("ip_unprivileged_port_start", "0"), ("ping_group_range", &choose_ping_group_range())]
            {
                fs::write(format!("/proc/sys/net/ipv4/{name}"), value)?;
            }
            mount(Some("/proc/thread-self/ns/net"), &path, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
            Ok(())
        });
        if let Err(error) = created {
            // Without a mount, the file is useless.
            let _ = fs::remove_file(&path);
            return Err(NetworkError::io("create a network namespace at", &path)(error));
        }
        Ok(path)
    }

    /// Releases a namespace. The kernel deletes it, with its links, when it has no processes or connections
    /// left.
    pub(super) fn remove(&self, task: TaskId) -> Result<(), NetworkError> {
        let path = self.path(task);
        if is_network_namespace(&path) {
            // Connections that are closing keep the namespace alive. The kernel would retry them for minutes,
            // although no reply can arrive any more, so reduce the number of retries.
            let _ = run_in_namespace(&path, || fs::write("/proc/sys/net/ipv4/tcp_orphan_retries", "1"));
        }
        match umount2(&path, MntFlags::MNT_DETACH) {
            // The file may have no mount, or not exist.
            Ok(()) | Err(nix::errno::Errno::EINVAL | nix::errno::Errno::ENOENT) => {}
            Err(error) => return Err(NetworkError::io("unmount", &path)(error.into())),
        }
        if_exists(fs::remove_file(&path)).map(drop).map_err(NetworkError::io("remove", &path))
    }
}

/// Returns whether a network namespace is mounted at a path. A restart of the machine removes all these
/// mounts.
pub(super) fn is_network_namespace(path: &Path) -> bool {
    nix::sys::statfs::statfs(path).is_ok_and(|fs| fs.filesystem_type() == nix::sys::statfs::NSFS_MAGIC)
}

/// Runs a function in a network namespace, for example to open a socket there.
pub(crate) fn run_in_namespace<T: Send>(
    path: &Path,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> Result<T, NetworkError> {
    let result = run_on_new_thread(|| {
        setns(File::open(path)?, CloneFlags::CLONE_NEWNET)?;
        work()
    });
    result.map_err(NetworkError::io("enter the network namespace", path))
}
