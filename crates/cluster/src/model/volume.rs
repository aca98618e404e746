//! Named volumes: directories that outlive tasks, and the nodes that they are on.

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
    /// Present if the volume stands for a relative path of its stack's Compose file, such as `./data`. (Since
    /// feature level 7.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub directory: Option<Arc<DirectorySpec>>,
    /// Settings for a copy on a second node. (Since feature level 7.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub standby: Option<super::StandbyPolicy>,
}

/// Name of the driver of all volumes without a plugin.
pub const LOCAL_DRIVER: &str = "local";

/// Nodes on which the volumes of a plugin have the same data.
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

    /// Returns whether the data is in a directory of the node's agent, and not on another file system or in a
    /// plugin.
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

/// Mount options whose values are passwords or keys: of CIFS, and of Ceph.
const SECRET_OPTIONS: [&str; 4] = ["password", "password2", "pass", "secret"];
/// Parts of the names of plugins' options whose values are probably secret.
const SECRET_WORDS: [&str; 5] = ["pass", "secret", "key", "token", "credential"];
/// Text that replaces a password, as in Docker.
pub const MASK: &str = "********";

/// Replaces the passwords in a list of mount options, so that the list can be shown.
#[must_use]
pub fn mask_mount_options(list: &str) -> String {
    let mut shown: Vec<String> = Vec::new();
    // A comma in a password is written twice, so `password=a,,b` splits into `password=a`, an empty part, and
    // `b`. The last two parts belong to the password, and are dropped.
    let mut is_after_password = false;
    let mut is_after_double_comma = false;
    for part in list.split(',') {
        if is_after_double_comma {
            is_after_double_comma = false;
            continue;
        }
        if is_after_password && part.is_empty() {
            is_after_double_comma = true;
            continue;
        }
        let name = part.split_once('=').map(|(name, _)| name.trim());
        let secret_name =
            name.filter(|name| SECRET_OPTIONS.iter().any(|secret| secret.eq_ignore_ascii_case(name)));
        is_after_password = secret_name.is_some();
        shown.push(secret_name.map_or_else(|| part.to_owned(), |name| format!("{name}={MASK}")));
    }
    shown.join(",")
}

/// Replaces the passwords in the options of a volume (see [`VolumeSpec::options`]). In the mount options `o`,
/// only the passwords are masked. Any other value is masked completely if it may be secret: by its name,
/// because it is a list such as `user=a,token=b`, or because it is a URL with a password.
pub fn mask_volume_options(options: &mut BTreeMap<String, String>) {
    for (name, value) in options {
        if name == "o" {
            *value = mask_mount_options(value);
        } else if has_secret_word(name) || (value.contains('=') && has_secret_word(value)) || has_login(value)
        {
            MASK.clone_into(value);
        }
    }
}

/// Replaces the passwords in the mount options of a CSI volume.
pub fn mask_mount_flags(flags: &mut [String]) {
    for flag in flags {
        *flag = mask_mount_options(flag);
    }
}

fn has_secret_word(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| text.contains(word))
}

/// Returns whether a text is a URL with a user and a password.
fn has_login(text: &str) -> bool {
    text.split_once("://")
        .and_then(|(_, rest)| rest.split_once('@'))
        .is_some_and(|(login, _)| login.contains(':'))
}

/// Named volume as stored by the cluster.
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
    /// True if the volume's plugin has the global scope. (Since feature level 5.)
    #[serde(default, skip_serializing_if = "is_default")]
    pub global: bool,
    /// Set while an operation such as a restore keeps all tasks away from the volume: the number of that
    /// operation. (Since feature level 5.)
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
    /// them.
    #[serde(skip_serializing_if = "is_default")]
    pub held: Option<Arc<BTreeSet<Arc<str>>>>,
    /// Volumes whose data the agent still has to delete, because they were removed or moved away. The value
    /// is `None` for all data under the name, or the number of a move to delete only what that move copied.
    /// Until then no task on this node may use a volume of that name.
    // Stored under this name, so that other versions can read the field.
    #[serde(rename = "discarded", skip_serializing_if = "is_default")]
    pub to_delete: BTreeMap<Arc<str>, Option<u64>>,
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
    pub fn holds(&self, name: &str) -> bool {
        self.held.as_ref().is_some_and(|held| held.contains(name)) && !self.to_delete.contains_key(name)
    }
}
