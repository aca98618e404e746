//! Copies of a volume's data, as nodes report them (docs/adr/0053-the-node-decides-whether-a-copy-goes.md).
//!
//! A *round* is a snapshot that the writer of a volume has sent to its standby. The *ancestors* of some data
//! are rounds from which it has developed, so that their copies have no write that it lacks.

use super::{StandbyOrder, Volume, is_default};
use crate::ids::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};

/// Purpose of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyRole {
    /// The data that tasks on its node use.
    #[default]
    Live,
    /// The last round that a standby has received.
    Standby,
    /// Data that a former writer or standby has kept, because it may have writes that no other copy has.
    Former,
    /// A snapshot of a user, or the data from before a restore.
    Snapshot,
}

impl CopyRole {
    /// Returns the word for the role, for users and in gRPC messages.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            CopyRole::Live => "live",
            CopyRole::Standby => "standby",
            CopyRole::Former => "former",
            CopyRole::Snapshot => "snapshot",
        }
    }

    /// Returns the role that [`CopyRole::as_str`] has described.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        let roles = [CopyRole::Live, CopyRole::Standby, CopyRole::Former, CopyRole::Snapshot];
        roles.into_iter().find(|role| role.as_str() == word)
    }
}

/// Complete copy of a volume on one node. It is that node's claim, so it never decides where tasks run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeCopy {
    /// Purpose.
    pub role: CopyRole,
    /// Name of the snapshot that has the data; empty for the roles `Live` and `Standby`.
    #[serde(skip_serializing_if = "is_default")]
    pub snapshot: String,
    /// Time of the data on the node's clock; `None` while it follows the writes.
    #[serde(skip_serializing_if = "is_default")]
    pub time: Option<Timestamp>,
    /// Epoch in which the data was last written or received; 0 if it is unknown. Unlike times, epochs can be
    /// compared between nodes.
    #[serde(skip_serializing_if = "is_default")]
    pub epoch: u64,
    /// For `Live`: id of the unit as whose writer the node has the data.
    #[serde(skip_serializing_if = "is_default")]
    pub unit: String,
    /// For `Live`: true if the standby has later rounds than this node, whose disk must have been reverted.
    /// See also [`VolumeCopy::outside_store`].
    #[serde(skip_serializing_if = "is_default")]
    pub is_outdated: bool,
    /// For `Live`: the ancestors that former standbys may still have.
    #[serde(skip_serializing_if = "is_default")]
    pub ancestors: Vec<String>,
}

impl VolumeCopy {
    /// Returns the report of a writer whose store should have a volume, and does not. Any data that it has
    /// under this name is of unknown origin, for example from before the volume has joined the unit.
    #[must_use]
    pub fn outside_store() -> Self {
        VolumeCopy { role: CopyRole::Live, is_outdated: true, ..VolumeCopy::default() }
    }

    /// Returns whether this is such a report.
    pub fn is_outside_store(&self) -> bool {
        self.is_outdated && self.unit.is_empty() && self.epoch == 0
    }
}

impl Volume {
    /// Returns the order that a recovery has ended, while the volume's last writer is still to be found out.
    pub fn find_ended_order(&self) -> Option<&StandbyOrder> {
        self.standby_history.ended_order.as_deref().filter(|_| self.standby_history.expects_data)
    }

    /// Returns the first copy with this role that a node has reported.
    #[must_use]
    pub fn find_reported_copy(&self, node: NodeId, role: CopyRole) -> Option<&VolumeCopy> {
        self.data.find_reported(node)?.iter().find(|copy| copy.role == role)
    }
}
