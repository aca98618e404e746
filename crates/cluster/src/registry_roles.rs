//! Rules of a replicated registry (ADR 50). Times are measured from any fixed moment on the caller's clock.
//!
//! * **No acknowledged write is lost.** The primary acknowledges a write when all standbys have it that are
//!   in sync, or that it has proposed as such. Only a standby that is in sync takes over by itself.
//! * **No old tag is served.** The primary needs a lease, from the leader or from all these standbys. Its
//!   successor was among them, and waits longer than a lease after it has learned of its role.

mod leader;
mod primary;

use std::time::Duration;

pub use leader::{Decision, ReplicaReport, ReplicaReports};
pub use primary::Primary;

/// Time for which a confirmation lets the primary serve.
pub const LEASE: Duration = Duration::from_secs(4);
/// Time for which a new primary waits. The margin is for clocks with different rates.
pub const TAKEOVER_DELAY: Duration = Duration::from_millis(4500);
