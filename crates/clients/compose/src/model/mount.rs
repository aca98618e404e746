//! Mounts of a service's containers.

use wharf_model::{Propagation, Submounts};

/// Entry of `volumes:`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// Type and source of the mount.
    pub kind: MountKind,
    /// Absolute path in the container.
    pub target: String,
    /// Set if the container cannot write to the mount.
    pub read_only: bool,
    /// Value of `x-wharf-from`. If it is absent, the place is chosen at deployment, by the source path and
    /// the files at that path (see docs/project-files.md).
    pub from: Option<MountFrom>,
}

/// Place that has the files of a bind mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountFrom {
    /// The project, whose files are uploaded to the nodes.
    Project,
    /// The node of the task.
    Node,
}

impl MountFrom {
    pub(crate) const KEYWORDS: [(&'static str, Self); 2] = [("project", Self::Project), ("node", Self::Node)];

    pub(crate) fn keyword(self) -> &'static str {
        Self::KEYWORDS.iter().find(|(_, value)| *value == self).map_or("", |(keyword, _)| keyword)
    }
}

/// Type and source of a [`Mount`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MountKind {
    /// Path of the node.
    Bind {
        /// Absolute path on the node.
        source: String,
        /// Propagation of later mounts between node and container. The default is `rprivate`.
        propagation: Option<Propagation>,
        /// Create a directory if the path does not exist.
        create_host_path: bool,
        /// Treatment of file systems that are mounted below the path.
        submounts: Submounts,
    },
    /// Named or anonymous volume.
    Volume {
        /// Key in [`Project::volumes`](super::Project::volumes). Absent for an anonymous volume.
        source: Option<String>,
        /// Do not copy the image's files into a new volume.
        nocopy: bool,
        /// Directory in the volume to mount. The default is its root.
        subpath: Option<String>,
    },
    /// File system in memory.
    Tmpfs {
        /// Largest size in bytes.
        size: Option<u64>,
        /// Permission bits of the root directory.
        mode: Option<u32>,
    },
}

/// Entry of `tmpfs:`, such as `/run:size=64m,noexec`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tmpfs {
    /// Absolute path in the container.
    pub target: String,
    /// Largest size in bytes.
    pub size: Option<u64>,
    /// Permission bits of the root directory.
    pub mode: Option<u32>,
    /// Owner of the root directory.
    pub uid: Option<u32>,
    /// Group of the root directory.
    pub gid: Option<u32>,
    /// Mount flags such as `noexec`, `nosuid` or `ro`, in the order of the file.
    pub flags: Vec<String>,
}
