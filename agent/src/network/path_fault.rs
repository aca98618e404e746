//! Network paths to other nodes, and their faults. `paths.rs` detects the faults. They are stored with the
//! node's view of the cluster (`view.rs`).

use serde::{Deserialize, Serialize};
use wharf_model::ids::NodeId;

/// Path to a node. Plain and encrypted packets use different UDP ports, so a node can have one path for each
/// kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Path {
    pub(super) node: NodeId,
    pub(super) encrypted: bool,
}

/// Fault of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathFault {
    /// No packet arrives, or the other node forwards none.
    Broken,
    /// Packets of containers arrive up to this size, which is less than the node's own link allows.
    Narrow(u32),
}
