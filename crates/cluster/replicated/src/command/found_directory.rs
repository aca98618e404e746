//! Report of a host path that a node brings into a cluster.

use serde::{Deserialize, Serialize};
use wharf_model::{DirectoryKey, ids::Timestamp};

/// Directory that a slot has written, as its node remembers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundDirectory {
    /// Slot and path.
    pub key: DirectoryKey,
    /// Last start of the slot with the directory, by the node's clock.
    pub used: Timestamp,
}
