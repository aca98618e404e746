//! Rules of a replicated image registry (ADR 50). One replica, the *primary*, serves clients, and the
//! *standbys* copy its store. A standby is *in sync* if it has every acknowledged write. The cluster's leader
//! records the roles (`leader`), and the primary proposes which standbys are in sync (`registry` in the
//! crate `wharf-standby`).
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

pub use leader::{Decision, RegistryFacts, ReplicaReports};
