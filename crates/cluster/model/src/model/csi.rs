//! Data types for CSI drivers (Container Storage Interface) and their volumes.
//!
//! A driver runs as an ordinary service, and each of its containers is a *plugin*. `CsiSpec` is what a user
//! declares for a volume. `CsiVolume` is the replicated record of what exists in the driver, and of the nodes
//! that have the volume. `wharf_replicated::csi` decides on the calls to the driver.

use super::is_default;
use crate::ids::{NodeId, TaskId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Directory in which a plugin creates its socket, in its container.
pub const CSI_DIR: &str = "/csi";
/// Name of the socket in [`CSI_DIR`].
pub const CSI_SOCKET: &str = "csi.sock";

/// Location of a node or a volume as a driver describes it, such as `zone=a`. CSI calls the entries segments.
pub type Topology = BTreeMap<String, String>;

/// Marks a container as a plugin of a CSI driver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsiDriver {
    /// Name that volumes have as their driver.
    pub name: String,
    /// Calls that the container answers.
    pub role: CsiRole,
}

/// Part of a driver that a plugin provides. Many drivers advertise both parts however they are configured, so
/// users have to declare it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CsiRole {
    /// Both parts.
    #[default]
    All,
    /// Mounts volumes on its node.
    Node,
    /// Creates, attaches and deletes volumes.
    Controller,
}

impl CsiRole {
    /// Returns whether a plugin with this role does the work of `part`.
    #[must_use]
    pub fn includes(self, part: CsiRole) -> bool {
        self == CsiRole::All || self == part
    }
}

/// Running container of a driver, as its agent describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsiPlugin {
    /// Task of the container. Its template has the name and the role of the driver.
    pub task: TaskId,
    /// Process id. A new process may have lost the mounts of the previous one.
    pub pid: u32,
    /// Reason why it is not ready. If this is not empty, the following fields have no meaning.
    pub problem: String,
    /// True if it creates and deletes volumes.
    pub can_create: bool,
    /// True if volumes have to be attached to a node before they are mounted.
    pub can_attach: bool,
    /// True if it creates and deletes snapshots.
    pub can_snapshot: bool,
    /// The driver's id of the node.
    pub node_id: String,
    /// Place of the node.
    pub topology: Topology,
    /// Largest number of the driver's volumes on the node; 0 if there is no limit.
    pub max_volumes: u64,
}

/// Declared settings of a driver's volume. Most are the settings of Swarm's `x-cluster-spec`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CsiSpec {
    /// Nodes that may use the volume at the same time.
    pub scope: CsiScope,
    /// Tasks that may use the volume at the same time.
    pub sharing: CsiSharing,
    /// Type of the file system; empty means the value of [`CsiHandle::fs_type`].
    pub fs_type: String,
    /// Mount options, which may contain passwords.
    pub mount_flags: Vec<String>,
    /// Smallest size; 0 leaves it to the driver.
    pub required_bytes: u64,
    /// Largest size; 0 leaves it to the driver.
    pub limit_bytes: u64,
    /// Places where the volume may be created; empty allows all.
    pub requisite: Vec<Topology>,
    /// Places that the driver should choose, after the place of the first task.
    pub preferred: Vec<Topology>,
    /// Names of secrets, by the key under which the driver gets them.
    pub secrets: BTreeMap<String, String>,
    /// The driver's id of a volume that exists already. The cluster neither creates nor deletes such a
    /// volume.
    pub existing_id: String,
    /// The driver's parameters for snapshots.
    #[serde(skip_serializing_if = "is_default")]
    pub snapshot_options: BTreeMap<String, String>,
}

/// Nodes that may use a volume at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CsiScope {
    /// One node.
    #[default]
    Single,
    /// Any number.
    Multi,
}

/// Tasks that may use a volume at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CsiSharing {
    /// Any number.
    #[default]
    All,
    /// One task.
    None,
    /// Any number, and none can write.
    ReadOnly,
    /// Any number, of which one may write.
    OneWriter,
}

impl CsiSpec {
    /// Returns whether only one node at a time may have the volume.
    #[must_use]
    pub fn is_for_one_node(&self) -> bool {
        self.scope == CsiScope::Single || self.sharing == CsiSharing::None
    }
}

/// Replicated record of a driver's volume. Each call that changes something in the driver is recorded here
/// before it is made, so a new leader knows what it may have to undo.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsiVolume {
    /// Distinguishes the volume from earlier and later ones with its name.
    pub identity: String,
    /// Number of changes. A change is accepted only if it was made for the current revision.
    pub revision: u64,
    /// The driver's volume that tasks use.
    pub storage: CsiObject,
    /// Nodes that have, or may have, the volume.
    pub attachments: BTreeMap<NodeId, CsiAttachment>,
    /// Snapshots, by the names that users know.
    pub copies: BTreeMap<String, CsiCopy>,
    /// Nodes for which the driver has reported a lack of capacity.
    pub refusals: BTreeMap<NodeId, CsiRefusal>,
    /// Last errors of the calls that are still needed, by their purpose.
    pub failures: BTreeMap<String, String>,
}

/// Volume or snapshot in a driver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsiObject {
    /// Unique name. The driver creates one object for it, however often it is asked.
    pub key: String,
    /// Kind and first content.
    pub origin: CsiOrigin,
    /// Location for which the object was requested. `None` means that the driver has certainly not created
    /// it.
    pub requested: Option<Topology>,
    /// The driver's answer; `None` until the object is known to exist.
    pub handle: Option<CsiHandle>,
}

/// Kind and first content of an object in a driver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CsiOrigin {
    /// Volume that starts empty.
    Empty,
    /// Volume that somebody else has created.
    Existing,
    /// Volume with the data of the snapshot with this id.
    FromSnapshot(String),
    /// Snapshot of the volume with this id.
    SnapshotOf(String),
}

impl CsiOrigin {
    /// Returns whether the object is a snapshot, and no volume.
    #[must_use]
    pub fn is_snapshot(&self) -> bool {
        matches!(self, CsiOrigin::SnapshotOf(_))
    }
}

/// Answer of a driver to a call that creates or attaches something.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsiHandle {
    /// The driver's id of the object.
    pub id: String,
    /// Values that the driver needs in later calls.
    pub context: BTreeMap<String, String>,
    /// Places from which a volume can be reached; empty for all.
    pub topology: Vec<Topology>,
    /// Capacity; 0 if it is unknown.
    pub bytes: u64,
    /// True while the driver still processes a snapshot.
    pub is_incomplete: bool,
    /// Default file system with which a volume was created; empty if the choice was left to the driver.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fs_type: String,
}

/// Use of a volume by one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsiAttachment {
    /// Name of the node, which may leave the cluster.
    pub node_name: String,
    /// The driver's id of the node.
    pub node_id: String,
    /// `CsiObject::key` of the attached volume. It can differ from the key of `CsiVolume::storage`: a restore
    /// replaces the storage, while a node that is down still has the previous one attached.
    pub key: String,
    /// The driver's id of this volume.
    pub volume_id: String,
    /// Tasks that may use the volume, until they have ended.
    pub tasks: BTreeSet<TaskId>,
    /// Time at which the last of them ended.
    pub last_used: Timestamp,
    /// True if the driver was asked to attach the volume, and has not confirmed a detach since.
    pub needs_detach: bool,
    /// Values that the driver needs for mounting; `None` until the volume is attached.
    pub context: Option<BTreeMap<String, String>>,
    /// True if the node was asked to mount the volume, and has not confirmed an unmount since.
    pub needs_unmount: bool,
    /// Task and process id of the plugin that has mounted the volume for all of `tasks`.
    pub mounted_by: Option<(TaskId, u32)>,
    /// True if the attachment has to end before the node gets the volume again.
    pub is_leaving: bool,
    /// True if a user has declared that the node is powered off, so its mount can no longer write.
    pub is_given_up: bool,
}

impl CsiAttachment {
    /// Returns whether the node may be using the volume, or the driver may think so.
    #[must_use]
    pub fn is_active(&self) -> bool {
        !self.tasks.is_empty() || self.needs_detach || (self.needs_unmount && !self.is_given_up)
    }
}

/// Snapshot of a volume. During and after a restore, it can be a whole volume of the driver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsiCopy {
    /// Object with the data.
    pub object: CsiObject,
    /// Time of the data.
    pub created: Timestamp,
    /// State of the copy.
    pub state: CsiCopyState,
}

/// State of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CsiCopyState {
    /// An operation of the leader, such as a backup, waits for it. It is deleted if that operation ends
    /// without keeping it.
    Pending,
    /// The driver has refused it for this reason, which the waiting operation has yet to read.
    Refused(String),
    /// It stays until a user removes it or the volume.
    Kept,
    /// It is being deleted.
    Removing,
}

/// Answer of a driver that it lacks the capacity for a volume on or near a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsiRefusal {
    /// The driver's message.
    pub reason: String,
    /// Time at which the node may be tried again.
    pub until: Timestamp,
}

impl CsiVolume {
    /// Returns the object with this key.
    pub fn find_object_mut(&mut self, key: &str) -> Option<&mut CsiObject> {
        let copies = self.copies.values_mut().map(|copy| &mut copy.object);
        [&mut self.storage].into_iter().chain(copies).find(|object| object.key == key)
    }
}
