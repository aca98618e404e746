//! Volumes that a user has deleted, and whose data nodes still keep
//! (docs/adr/0061-a-deleted-volume-stays-for-two-days.md).

use super::{Volume, find_volume_owner, is_default};
use crate::ids::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// Time for which a node keeps a deleted volume, unless it needs the space.
pub const DELETED_VOLUME_TIME: Duration = Duration::from_secs(2 * 24 * 60 * 60);

/// Record of a deleted volume. It ends when no node has anything of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedVolume {
    /// Number under which nodes keep the data: the first unused millisecond from the deletion on. So another
    /// cluster does not repeat it, and nodes can order their data by it.
    pub id: u64,
    /// Time of the deletion.
    pub deleted: Timestamp,
    /// The volume as it was. If only nodes have told of the deletion, it is a found volume.
    pub volume: Arc<Volume>,
    /// Ids of the accounts that could deploy its stack at that time. Roles name stacks, so they do not tell
    /// these accounts from later owners of the name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub accounts: BTreeSet<Arc<str>>,
    /// Nodes with data or snapshots.
    pub nodes: BTreeMap<NodeId, Custody>,
    /// What the nodes are to do with them.
    pub order: DeletionOrder,
}

/// Progress of a node with a deleted volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Custody {
    /// The node has yet to put the data aside.
    Requested,
    /// The node has reported that it keeps the data.
    Confirmed,
}

/// What nodes are to do with a deleted volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionOrder {
    /// They keep it as long as they can.
    Keep,
    /// They erase it.
    Erase,
    /// They give it to the volume of this name.
    Return(Arc<str>),
}

/// Deleted volume as its node reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedVolumeReport {
    /// See [`DeletedVolume::id`].
    pub id: u64,
    /// Name that the volume had.
    pub name: String,
    /// True if the node has erased it for the sake of its space.
    pub is_evicted: bool,
}

/// Change of a deleted volume of which the history tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletionNews {
    /// The node has put it aside.
    Kept(NodeId),
    /// The node has erased it, because its disk needed the space.
    Evicted(NodeId),
    /// The node has erased it after its time, or at a user's request.
    Erased(NodeId),
}

impl DeletedVolume {
    /// Returns the id as users see it.
    #[must_use]
    pub fn format_id(&self) -> String {
        format!("{:x}", self.id)
    }

    /// Reads the result of [`DeletedVolume::format_id`].
    #[must_use]
    pub fn parse_id(text: &str) -> Option<u64> {
        u64::from_str_radix(text, 16).ok()
    }

    /// Returns the stack that the volume belonged to.
    #[must_use]
    pub fn find_owner(&self) -> &str {
        find_volume_owner(&self.volume)
    }

    /// Returns the nodes whose data tasks would use, without those that have only snapshots or older data.
    pub fn list_needed_nodes(&self) -> impl Iterator<Item = (NodeId, Custody)> {
        let data = &self.volume.data;
        let nodes = self.nodes.iter().filter(move |(node, _)| !data.has_home() || data.is_on(**node));
        nodes.map(|(node, custody)| (*node, *custody))
    }
}
