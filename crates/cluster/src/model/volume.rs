//! Named volumes: directories that outlive tasks, and the nodes that they are on.
//!
//! [`VolumeSpec`] is what a user declares, [`Volume`] adds what the cluster has done with it, and
//! [`NodeVolumes`] is the data that one node has.

use super::{BackupHistory, BackupPolicy, CsiSpec, CsiVolume, DirectorySpec, is_default};
use crate::ids::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Declared settings of a named volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSpec {
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// True if the stack neither creates nor removes the volume.
    pub external: bool,
    /// Options of the plugin. Without a plugin, the mount options `type`, `o` and `device`, as for Docker's
    /// `local` driver. A plain directory has none, or only its limit `size`. (`size` since feature level 5.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: BTreeMap<String, String>,
    /// Name of the volume plugin; empty for the driver `local`. (Since feature level 5.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub driver: String,
    /// Settings for backups. (Since feature level 5.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub backup: Option<Arc<BackupPolicy>>,
    /// Settings for a CSI driver. They are optional: `driver` may name a CSI driver without them. (Since
    /// feature level 5.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub csi: Option<Arc<CsiSpec>>,
    /// Present for a project volume, which stands for a relative path of its stack's Compose file, such as
    /// `./data`. (Since feature level 7.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub directory: Option<Arc<DirectorySpec>>,
    /// Settings for a copy on a second node. (Since feature level 7.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub standby: Option<super::StandbyPolicy>,
}

/// Name of the driver of all volumes without a plugin.
pub const LOCAL_DRIVER: &str = "local";

/// Nodes on which the volumes of a plugin have the same data. The names are those of Docker's plugin API, and
/// have nothing to do with global services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PluginScope {
    /// Each node has its own volumes.
    Local,
    /// All nodes have the same volumes.
    Global,
}

/// Label of anonymous volumes, as in Docker.
const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

impl VolumeSpec {
    /// Returns the id of the storage that a CSI driver has already, if the volume names one.
    #[must_use]
    pub fn find_existing_id(&self) -> Option<&str> {
        self.csi.as_ref().map(|csi| csi.existing_id.as_str()).filter(|id| !id.is_empty())
    }

    /// Returns whether the volume was created for a single container, and may be removed together with it.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.labels.contains_key(ANONYMOUS_LABEL)
    }

    /// Returns whether this is a local volume: its data is in a plain directory of the node's agent, and not
    /// on another file system or in a plugin.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        super::is_directory_volume(&self.driver, &self.options)
    }

    fn is_network_file_system(&self) -> bool {
        if !self.driver.is_empty() {
            return false;
        }
        let kind = self.options.get("type").map_or("", String::as_str);
        kind.starts_with("nfs") || matches!(kind, "cifs" | "smb3" | "ceph" | "glusterfs" | "9p")
    }
}

/// Named volume as stored by the cluster.
///
/// The kind of storage decides which fields are used:
///
/// | storage | fields |
/// |---|---|
/// | a plain directory on a node | `nodes`; `moving` during a move; `standby` if it is replicated |
/// | a mount from `options`, such as NFS | `nodes` |
/// | a volume plugin | `nodes`; `global` if all nodes see the same data |
/// | a CSI driver | `csi`, while `nodes` stays empty |
///
/// `moving` and `hold` exclude each other, and neither begins while `removing` is set. A volume with
/// `standby` changes its node by a handover instead of `moving`. `removing` clears `standby`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Full name.
    pub name: Arc<str>,
    /// Settings.
    pub spec: VolumeSpec,
    /// Stack that first declared the volume; `None` if a user created the volume directly.
    pub stack: Option<Arc<str>>,
    /// Nodes that the volume is on, with their names. Nodes that have left stay listed until the volume is
    /// removed. Empty before the first use. Tasks of replicated services run on these nodes; a task of a
    /// global service adds its own node.
    pub nodes: BTreeMap<NodeId, Arc<str>>,
    /// True if the volume is being removed. It is deleted once its nodes have deleted the data.
    pub removing: bool,
    /// Creation time.
    pub created: Timestamp,
    /// True if the volume is known only because a node reported its data. The next stack that declares the
    /// volume determines its settings. (Since feature level 4.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub found: bool,
    /// Move to another node. No task may use the volume until the move has ended. (Since feature level 4.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub moving: Option<VolumeMove>,
    /// Nodes on which the placement of a task has reserved the volume, and on which no task has started with
    /// it yet. If the task ends before it starts, the volume leaves the node. (Since feature level 5.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub unused_on: BTreeSet<NodeId>,
    /// True if the volume's plugin has [`PluginScope::Global`], so that all nodes see the same data. (Since
    /// feature level 5.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub global: bool,
    /// Number of the *hold* on the volume, if there is one. A hold keeps all tasks away while an operation
    /// such as a restore copies or replaces the data. The operation releases its volumes by this number.
    /// (Since feature level 5.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub hold: Option<u64>,
    /// Last backups. (Since feature level 5.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub backups: BackupHistory,
    /// Progress in a CSI driver, from the first use on. `nodes` then stays empty. (Since feature level 5.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub csi: Option<Arc<CsiVolume>>,
    /// State of its replication to a second node, the standby, if it has one or is to get one. (Since feature
    /// level 7.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub standby: Option<Arc<super::Standby>>,
    /// Past changes to its standby. (Since feature level 7.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub standby_history: super::StandbyHistory,
    /// Copies that nodes have reported. `State::list_copies` adds those that follow from other fields. (Since
    /// feature level 8.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub copies: BTreeMap<NodeId, Vec<super::VolumeCopy>>,
    /// True if the volume had data in a state that was recovered, and no node has confirmed that since.
    /// (Since feature level 8.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub had_data_at_backup: bool,
    /// Those of `nodes` on which the data has vanished. Tasks wait until it is back, or a person lets the
    /// volume start empty. (Since feature level 8.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub missing_on: BTreeSet<NodeId>,
    /// Present if the volume has the data at a path that only an image declares. (Since feature level 8.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub image_mount: Option<Arc<super::ImageMount>>,
}

impl Volume {
    /// Returns whether the volume has the same data on every node.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.global || self.csi.is_some() || self.spec.is_network_file_system()
    }
}

/// Move of a volume to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMove {
    /// Unique number of the move.
    pub number: u64,
    /// Node that has the volume until the move is complete.
    pub from: NodeId,
    /// Node that has the volume afterwards.
    pub to: NodeId,
}

/// Volume data on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeVolumes {
    /// Volumes that the node has data of, as last reported by its agent; `None` if the agent does not report
    /// them. This is unrelated to [`Volume::hold`].
    #[serde(skip_serializing_if = "is_default")]
    pub held: Option<Arc<BTreeSet<Arc<str>>>>,
    /// Volumes whose data the agent still has to delete, because they were removed or moved away. Until then,
    /// no task on this node may use a volume of that name. The value says what to delete:
    ///
    /// * `None`: all data under the name
    /// * the [`VolumeMove::number`] of a cancelled move to this node: only what that move has copied
    // Stored under this name, so that other versions can read the field.
    #[serde(rename = "discarded", skip_serializing_if = "is_default")]
    pub to_delete: BTreeMap<Arc<str>, Option<u64>>,
    /// Volumes in `to_delete` that live on elsewhere, so that their snapshots stay on this node. (Since
    /// feature level 8.)
    #[serde(skip_serializing_if = "is_default")]
    pub keeps_snapshots: BTreeSet<Arc<str>>,
    /// True if the agent has not reported its volumes since the cluster was restored from a backup. The node
    /// may have volumes that the restored state does not contain. Stored as `unheard`.
    #[serde(rename = "unheard", skip_serializing_if = "is_default")]
    pub awaits_report: bool,
    /// Files that both a new version of the Compose project and a container have changed, by the name of
    /// their volume. (Since feature level 7.)
    #[serde(skip_serializing_if = "is_default")]
    pub conflicts: BTreeMap<Arc<str>, Vec<String>>,
}

impl NodeVolumes {
    /// Returns whether the node has data of this volume that is not to be deleted.
    #[must_use]
    pub fn has_data_of(&self, name: &str) -> bool {
        self.held.as_ref().is_some_and(|held| held.contains(name)) && !self.to_delete.contains_key(name)
    }
}
