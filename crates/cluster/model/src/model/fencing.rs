//! Times of the lease and messages, on which the leader and the nodes of a standby unit must agree.
//! The crate `wharf-standby` has the protocol.

use super::{StandbyOrder, StandbyPhase};
use crate::ids::{NodeId, TaskId, Timestamp};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Time for which a granted request lets a writer run. A restart of its agent must take less.
pub const LEASE: Duration = Duration::from_secs(15);
/// Time after which a lease has certainly ended, if each clock is off by up to 3 %, and a kill takes up to a
/// second.
pub const FENCE_TIME: Duration = Duration::from_secs(17);
/// Largest number of recorded ancestors. A copy that is older than these stays until a user removes it.
pub const MAX_ANCESTORS: usize = 16;

const _: () = assert!(FENCE_TIME.as_millis() * 100 / 103 >= LEASE.as_millis() * 100 / 97 + 1000);

/// Returns whether the leader renews the lease of a node. `order` must be from a linearizable read after the
/// request.
#[must_use]
pub fn grants_lease(order: &StandbyOrder, node: NodeId) -> bool {
    order.writer == node && order.phase != StandbyPhase::Takeover
}

/// Report of a node to the leader about a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Version of the order that the node has stored.
    pub version: u64,
    /// Epoch of that order.
    pub epoch: u64,
    /// True if the node is the new writer, and has the data only as its copy so far.
    pub awaits_promotion: bool,
    /// True if a volume that was copied before is not mounted on the writer, or the standby's store fails.
    pub lacks_data: bool,
    /// True if the writer has sent its last round.
    pub is_sealed: bool,
    /// True if the writer has found that the copy of its standby differs from the data.
    pub has_bad_copy: bool,
    /// True if the standby knows that the lease of the writer has ended.
    pub has_fenced: bool,
    /// True if the node follows a takeover, and the leases that it has granted itself have ended.
    pub has_outlasted_grants: bool,
    /// True if the standby cannot take over, because it has released the writer from the lease.
    pub has_released: bool,
    /// True if the writer has started lately, and has not found yet that it has all data of the standby's
    /// copy. That ends after a short time in any case.
    pub is_unchecked: bool,
    /// Age of the standby's copy, if it has one of this epoch.
    pub copy_age: Option<Duration>,
    /// Time in the name of the round that is this copy.
    pub round_time: Option<Timestamp>,
    /// Time since the standby has heard from the writer.
    pub silence: Option<Duration>,
    /// Tasks that have to stop before the node can go on.
    pub blocking_tasks: Vec<TaskId>,
    /// Reason why the node cannot do its part; empty if it can.
    pub error: String,
}

/// End of a node's role in a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Leftover {
    /// A user has removed the volumes.
    Discard,
    /// Means the same as `Keep`. It occurs only with data from below feature level 8.
    Save,
    /// The volumes exist, or may exist, so the node keeps its copy.
    Keep,
}
