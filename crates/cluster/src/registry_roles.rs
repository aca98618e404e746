//! Rules of a replicated image registry (ADR 50). One replica, the *primary*, serves clients, and the
//! *standbys* copy its store. A standby is *in sync* if it has every acknowledged write. The cluster's leader
//! records the roles (`leader`), and the primary proposes which standbys are in sync (`primary`).
//!
//! * **No acknowledged write is lost.** The primary acknowledges a write only when it has reached every
//!   standby that is recorded or proposed as in sync. Only a standby that is in sync takes over
//!   automatically.
//! * **No old tag is served.** The primary serves only with a lease, which it gets from the leader or from
//!   all these standbys together. A new primary was one of these standbys, and waits longer than a lease
//!   after it has learned of its role. So the lease of the old primary has expired when the new one serves.
//! * **No store is overwritten by one that does not descend from it**, also if a disk returns as an older
//!   copy, or the cluster is restored (`lineage`).
//!
//! Times are measured from any fixed moment on the caller's clock.

mod leader;
mod lineage;
mod primary;

use std::time::Duration;

pub use leader::{Decision, RegistryFacts, ReplicaReport, ReplicaReports};
pub use lineage::count_writes_before;
pub use primary::Primary;

/// Time for which the primary may serve after the leader or the standbys have confirmed its role.
pub const LEASE: Duration = Duration::from_secs(4);
/// Time for which a new primary waits before it serves. It exceeds `LEASE`, because clocks run at different
/// rates.
pub const TAKEOVER_DELAY: Duration = Duration::from_millis(4500);
