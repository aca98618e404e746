//! Named volumes: directories that outlive tasks, and the nodes that they are on.
//!
//! [`VolumeSpec`] is what a user declares, [`Volume`] adds what the cluster has done with it, and
//! [`NodeVolumes`] is the data that one node has.

use super::{
    BackupHistory, BackupPolicy, CsiSpec, CsiVolume, DataRecord, DirectorySpec, data::StoredVolume,
    is_default, is_system_directory,
};
use crate::ids::{NodeId, Timestamp, VolumeId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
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
    /// `local` driver. A plain directory has none, or only its limit `size`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: BTreeMap<String, String>,
    /// Name of the volume plugin; empty for the driver `local`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub driver: String,
    /// Settings for backups.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backup: Option<Arc<BackupPolicy>>,
    /// Settings for a CSI driver. They are optional: `driver` may name a CSI driver without them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub csi: Option<Arc<CsiSpec>>,
    /// Present for a project volume, which stands for a relative path of its stack's Compose file, such as
    /// `./data`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub directory: Option<Arc<DirectorySpec>>,
    /// Settings for a copy on a second node.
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

    /// Returns whether tasks can leave lasting data in the volume. They cannot if it is in memory or
    /// read-only, or mounts a system directory.
    #[must_use]
    pub fn can_hold_data(&self) -> bool {
        let option = |name: &str| self.options.get(name).map_or("", String::as_str);
        let is_system_path = self.directory.is_none()
            && self.find_node_path().is_some_and(|path| is_system_directory(Path::new(path)));
        let is_read_only = option("o").split(',').any(|flag| flag == "ro");
        option("type") != "tmpfs" && !is_read_only && !is_system_path
    }

    /// Returns whether each node mounts the volume from a file server.
    #[must_use]
    pub fn is_network_file_system(&self) -> bool {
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
/// | a plain directory on a node | `data`; `moving` during a move; `standby` if it is replicated |
/// | a mount from `options`, such as NFS | `data` |
/// | a volume plugin | `data`; `global` if all nodes see the same data |
/// | a CSI driver | `csi`, while `data` has no home |
///
/// `moving` and `hold` exclude each other, and neither begins while `removing` is set. A volume with
/// `standby` changes its node by a handover instead of `moving`. `removing` clears `standby`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredVolume", into = "StoredVolume")]
pub struct Volume {
    /// Full name.
    pub name: Arc<str>,
    /// Id, by which its backups and restore points are told from those of other volumes with its name. It
    /// stays the same if the volume moves, is adopted, or comes back after a deletion. `None` below feature
    /// level 10.
    pub id: Option<VolumeId>,
    /// Names that it had before it was undeleted under another one, the first one first. Its backups of that
    /// time are stored under them.
    pub former_names: Vec<Arc<str>>,
    /// Nodes on which it was before. They may still have restore points of it.
    pub former_homes: BTreeSet<NodeId>,
    /// Settings.
    pub spec: VolumeSpec,
    /// Stack that first declared the volume; `None` if a user created the volume directly.
    pub stack: Option<Arc<str>>,
    /// Where its data is, and who has written it.
    pub data: DataRecord,
    /// True if the volume is being removed. It is deleted once its nodes have deleted the data.
    pub removing: bool,
    /// Creation time.
    pub created: Timestamp,
    /// True if the volume is known only because a node reported its data. The next stack that declares the
    /// volume determines its settings.
    pub found: bool,
    /// Move to another node. No task may use the volume until the move has ended.
    pub moving: Option<VolumeMove>,
    /// True if the volume's plugin has [`PluginScope::Global`], so that all nodes see the same data.
    pub global: bool,
    /// Number of the *hold* on the volume, if there is one. A hold keeps all tasks away while an operation
    /// such as a restore copies or replaces the data. The operation releases its volumes by this number.
    pub hold: Option<u64>,
    /// Last backups.
    pub backups: BackupHistory,
    /// Progress in a CSI driver, from the first use on. `data` then has no home.
    pub csi: Option<Arc<CsiVolume>>,
    /// State of its replication to a second node, the standby, if it has one or is to get one.
    pub standby: Option<Arc<super::Standby>>,
    /// Past changes to its standby.
    pub standby_history: super::StandbyHistory,
    /// Present if the volume has the data at a path that only an image declares.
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
    /// Volumes in `to_delete` that live on elsewhere, so that their snapshots stay on this node.
    #[serde(skip_serializing_if = "is_default")]
    pub keeps_snapshots: BTreeSet<Arc<str>>,
    /// True if the agent has not reported its volumes since the cluster was restored from a backup. The node
    /// may have volumes that the restored state does not contain. Stored as `unheard`.
    #[serde(rename = "unheard", skip_serializing_if = "is_default")]
    pub awaits_report: bool,
    /// In a restored cluster, the volumes in `held` that the node already had at its first report. The state
    /// may have forgotten their tasks. `None` stands for all.
    #[serde(skip_serializing_if = "is_default")]
    pub held_since_restore: Option<Arc<BTreeSet<Arc<str>>>>,
    /// True if the agent can keep deleted volumes.
    #[serde(skip_serializing_if = "is_default")]
    pub keeps_deleted: bool,
    /// Files that both a new version of the Compose project and a container have changed, by the name of
    /// their volume.
    #[serde(skip_serializing_if = "is_default")]
    pub conflicts: BTreeMap<Arc<str>, Vec<String>>,
}

impl NodeVolumes {
    /// Returns whether data that the node reports may be from before the restore of the state.
    #[must_use]
    pub fn may_predate_restore(&self, name: &str) -> bool {
        let earlier = self.held_since_restore.as_ref().or(self.held.as_ref());
        self.awaits_report || earlier.is_none_or(|names| names.contains(name))
    }

    /// Returns whether the node has yet to delete all that it has of a removed volume with this name.
    #[must_use]
    pub fn awaits_removal(&self, name: &str) -> bool {
        self.to_delete.get(name) == Some(&None) && !self.keeps_snapshots.contains(name)
    }

    /// Returns whether the node has data of this volume that is not to be deleted.
    #[must_use]
    pub fn has_data_of(&self, name: &str) -> bool {
        self.held.as_ref().is_some_and(|held| held.contains(name)) && !self.to_delete.contains_key(name)
    }
}
