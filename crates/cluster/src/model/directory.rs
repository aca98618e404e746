//! Records which node has the data of a *host path*: the source of a writable bind mount.
//!
//! If a task writes to `/srv/db` on one node, its successor must not start with an empty `/srv/db` on another
//! node. So the state ties each such path of a slot to a node (`SlotDirectory`). System paths such as `/etc`
//! are exempt.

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

/// Returns whether a path belongs to the node, so that it has no data of a task.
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
    pub(crate) fn normalize_source(&self) -> Arc<str> {
        super::DataId::parse(&self.source).as_str().into()
    }

    /// Returns the name of the slot, such as `shop/db.1`.
    #[must_use]
    pub fn slot_name(&self) -> String {
        format!("{}.{}", self.service, self.slot)
    }
}

/// Directory that is the source of a slot's bind mount, and the node that has its data. It outlives the
/// service. (Since feature level 5.)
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

    /// Returns the sources of read-only bind mounts that may contain data of another task.
    pub fn list_read_directories(&self) -> impl Iterator<Item = &str> {
        self.mounts.iter().filter(|mount| mount.read_only).filter_map(Mount::find_possible_data)
    }
}
