//! Records which node has the data of a *host path*: the source of a writable bind mount.
//!
//! If a task writes to `/srv/db` on one node, its successor must not start with an empty `/srv/db` on another
//! node. So the state ties each such path of a slot to a node (`SlotDirectory`). System paths such as `/run`
//! are exempt. A directory below `/etc` or `/usr` is exempt until a container has written it.

use super::{ContainerSpec, Mount, MountKind, ServiceName, expand::names_task};
use crate::ids::NodeId;
use serde::{Deserialize, Serialize};
use std::{fmt, path::Path, sync::Arc};

/// Directories that every node has. What is in or below them belongs to the node, and not to a task.
const SYSTEM_DIRECTORIES: [&str; 13] = [
    "/bin", "/boot", "/dev", "/etc", "/lib", "/lib32", "/lib64", "/proc", "/run", "/sbin", "/sys", "/usr",
    "/var/run",
];
/// Directories that every node has, too. They themselves belong to the node, but their subdirectories may
/// belong to a task.
const SHARED_ROOTS: [&str; 4] = ["/", "/tmp", "/var/log", "/var/tmp"];

/// System directories below which programs have directories of their own.
const PROGRAM_ROOTS: [&str; 6] = ["/etc", "/etc/ssl", "/usr", "/usr/local", "/usr/local/share", "/usr/share"];
/// Parts of these that the operating system maintains. Its updates would look like writes of a container.
const MAINTAINED_PATHS: [&str; 23] = [
    "/etc/alternatives",
    "/etc/ca-certificates",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/pki",
    "/etc/resolv.conf",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/usr/bin",
    "/usr/include",
    "/usr/lib",
    "/usr/lib64",
    "/usr/libexec",
    "/usr/local/bin",
    "/usr/sbin",
    "/usr/share/ca-certificates",
    "/usr/share/fonts",
    "/usr/share/zoneinfo",
];

/// Returns whether a path in a system directory may be a program's own, such as `/etc/letsencrypt`. It
/// becomes data when a container writes it.
#[must_use]
pub fn is_program_directory(path: &Path) -> bool {
    PROGRAM_ROOTS.iter().any(|root| path.starts_with(root))
        && !PROGRAM_ROOTS.iter().any(|root| path == Path::new(root))
        && !MAINTAINED_PATHS.iter().any(|maintained| path.starts_with(maintained))
}

/// Returns whether a path belongs to the node, unless it is a written [`is_program_directory`].
#[must_use]
pub fn is_system_directory(path: &Path) -> bool {
    SYSTEM_DIRECTORIES.iter().any(|root| path.starts_with(root))
        || SHARED_ROOTS.iter().any(|root| path == Path::new(root))
}

/// Bind mount of a slot. Each slot has its own data, also if several slots have the same path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DirectoryKey {
    /// Name of the service. The id would not do: a service that is removed and created again has a new one.
    pub service: ServiceName,
    /// Number of the slot.
    pub slot: u32,
    /// Path as in the spec, with its placeholders.
    pub source: Arc<str>,
}

impl DirectoryKey {
    /// Returns the path in the form in which its record has it.
    pub fn normalize_source(&self) -> Arc<str> {
        super::DataId::parse(&self.source).as_str().into()
    }

    /// Returns the name of the slot, such as `shop/db.1`.
    #[must_use]
    pub fn slot_name(&self) -> String {
        format!("{}.{}", self.service, self.slot)
    }
}

/// Directory that is the source of a slot's bind mount, and the node that has its data. It outlives the
/// service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotDirectory {
    /// Bind mount.
    pub key: DirectoryKey,
    /// Node with the data.
    pub node: NodeId,
    /// Name of the node, which may have left the cluster.
    pub node_name: Arc<str>,
    /// Reason why the directory belongs to the slot.
    pub evidence: DirectoryEvidence,
}

/// Reason why a directory belongs to a slot, the weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DirectoryEvidence {
    /// A task of the slot was placed on the node. If it ends before it starts, the directory is released.
    Placed,
    /// A task of the slot has started there. It is not known whether other nodes have the same files.
    Started,
    /// The node's agent has reported that the directory is on its own disk, or a user has chosen the node.
    Confirmed,
}

impl fmt::Display for SlotDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.key.source, self.key.slot_name())
    }
}

impl Mount {
    /// Returns the source of a bind mount that may contain data of the task: the task may write to it, and it
    /// is not a system directory. The result is only a possibility, because only the node knows whether the
    /// path is a directory on its own disk.
    #[must_use]
    pub fn data_directory(&self) -> Option<&str> {
        if self.holds_writable_data() { self.find_possible_data() } else { None }
    }

    /// Like [`Mount::data_directory`], and also returns a directory that only a write makes data.
    #[must_use]
    pub fn find_writable_directory(&self) -> Option<&str> {
        if self.holds_writable_data() { self.find_mounted_directory() } else { None }
    }

    fn find_mounted_directory(&self) -> Option<&str> {
        let MountKind::Bind { source, .. } = &self.kind else { return None };
        if is_program_directory(Path::new(source)) && !names_task(source) {
            return Some(source.as_str());
        }
        self.find_possible_data()
    }

    /// Returns the source of a bind mount, unless it is a system directory or differs for each task.
    fn find_possible_data(&self) -> Option<&str> {
        let MountKind::Bind { source, .. } = &self.kind else { return None };
        // A path with the id of the task is different for each task, so no task needs the data of an earlier
        // one.
        (!is_system_directory(Path::new(source)) && !names_task(source)).then_some(source)
    }
}

impl ContainerSpec {
    /// Returns the sources of bind mounts that may contain data of the task.
    pub fn data_directories(&self) -> impl Iterator<Item = &str> {
        self.mounts.iter().filter_map(Mount::data_directory)
    }

    /// Like [`ContainerSpec::data_directories`], and also returns those that only a write makes data.
    pub fn list_writable_directories(&self) -> impl Iterator<Item = &str> {
        self.mounts.iter().filter_map(Mount::find_writable_directory)
    }

    /// Like [`ContainerSpec::list_writable_directories`], and also returns the read-only ones.
    pub fn list_mounted_directories(&self) -> impl Iterator<Item = &str> {
        let read =
            self.mounts.iter().filter(|mount| mount.read_only).filter_map(Mount::find_mounted_directory);
        self.list_writable_directories().chain(read)
    }

    /// Returns the sources of read-only bind mounts that may contain data of another task.
    pub fn list_read_directories(&self) -> impl Iterator<Item = &str> {
        self.mounts.iter().filter(|mount| mount.read_only).filter_map(Mount::find_possible_data)
    }
}
