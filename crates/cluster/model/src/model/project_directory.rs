//! Data types for the writable relative bind mounts of a Compose file, such as `./data`.
//!
//! The project, that is, the directory of the Compose file, is on the user's machine. So each such path
//! becomes a *project volume*, which starts with a copy of the project's files.
//! `wharf_replicated::directories` decides which volumes a stack gets. Identifiers call such a volume a
//! directory.

use super::{ContainerSpec, MountKind, Service, Volume, is_default};
use crate::ids::NodeId;
use serde::{Deserialize, Serialize};

/// Settings of a volume that is a path of its stack's project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectorySpec {
    /// Path relative to the project's directory: `./data`.
    pub path: String,
    /// Moment at which the volume is tied to a node.
    pub binding: Binding,
    /// Volumes of a stack with the same group start on the same node, because some service mounts several of
    /// them. Empty if the volume is in no group.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group: String,
    /// Node on which the path already existed as a directory. The volume then mounts that directory in place,
    /// and gets no files of the project.
    #[serde(default, skip_serializing_if = "is_default")]
    pub node: Option<NodeId>,
    /// True for a single file. Its tasks are spread until one writes to it, because it usually has settings.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_file: bool,
}

/// Moment at which a directory is tied to one node. Until then, each node makes its own copy of the project's
/// files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Binding {
    /// When a node reports that a container has written to it.
    #[default]
    OnWrite,
    /// With its first task, like other volumes.
    AtStart,
    /// Never. Only global services use the directory, so each node keeps what its own containers write.
    PerNode,
}

/// Mount of a directory or a file of the project, or of a path within it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryMount {
    /// Path relative to the project's directory, for users.
    pub source: String,
    /// Name of the volume.
    pub volume: String,
    /// Path of the source within the volume's own path; empty if they are the same.
    #[serde(default, skip_serializing_if = "is_default")]
    pub subpath: String,
    /// Version of the project's files, which the node merges into the volume at the start; empty if the
    /// project has none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub version: String,
    /// Id that is shared by versions which replace each other. A new version deletes only the files that came
    /// with its own lineage. A project from another checkout may lack files that are data, and must not
    /// delete them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lineage: String,
    /// True if the volume mounts an existing directory of its node, see [`DirectorySpec::node`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_in_place: bool,
}

impl ContainerSpec {
    /// Returns the container's mounts of its stack's directories.
    pub fn directory_mounts(&self) -> impl Iterator<Item = &DirectoryMount> {
        self.mounts.iter().filter_map(|mount| match &mount.kind {
            MountKind::Directory(directory) => Some(directory),
            _ => None,
        })
    }

    /// Returns the names of the project volumes that the container can write to.
    pub fn list_writable_project_volumes(&self) -> impl Iterator<Item = &str> {
        self.mounts.iter().filter_map(|mount| match &mount.kind {
            MountKind::Directory(directory) if !mount.read_only => Some(directory.volume.as_str()),
            _ => None,
        })
    }
}

impl Service {
    /// Returns whether the service mounts a project volume.
    pub fn has_project_volumes(&self) -> bool {
        self.spec.template.container.directory_mounts().next().is_some()
    }

    /// Returns whether both services mount the same directory of their project.
    pub fn shares_directory(&self, other: &Service) -> bool {
        self.spec.template.container.directory_mounts().any(|own| {
            other.spec.template.container.directory_mounts().any(|mount| mount.volume == own.volume)
        })
    }
}

impl Volume {
    /// Returns the binding, if the volume is a directory of a project.
    #[must_use]
    pub fn find_binding(&self) -> Option<Binding> {
        self.spec.directory.as_ref().map(|directory| directory.binding)
    }

    /// Returns the node whose existing directory the volume mounts in place.
    #[must_use]
    pub fn find_origin(&self) -> Option<NodeId> {
        self.spec.directory.as_ref()?.node
    }

    /// Returns whether the volume is a directory that no container has written to, so its tasks may still go
    /// to any node.
    #[must_use]
    pub fn is_unwritten_directory(&self) -> bool {
        self.find_binding() == Some(Binding::OnWrite) && !self.data.has_home()
    }

    /// Returns whether the volume is a directory whose only place is another node.
    #[must_use]
    pub fn is_directory_elsewhere(&self, node: NodeId) -> bool {
        matches!(self.find_binding(), Some(Binding::OnWrite | Binding::AtStart))
            && self.data.has_home()
            && !self.data.is_on(node)
    }
}
