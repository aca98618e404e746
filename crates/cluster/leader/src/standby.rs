//! Asynchronous replication and failover of volumes (docs/adr/0049-a-standby-gets-snapshots-of-btrfs.md).
//!
//! The *writer* is the node whose tasks use a volume. In each *round*, it sends a snapshot to the *standby*
//! node. Rounds and failovers concern a whole standby unit (`Unit`). This is the leader's side. The crate
//! `wharf-standby` has the rules of the nodes, which ensure that there are never two writers.
//!
//! * `arbiter`: chooses a third node that renews the lease in a cluster with few controllers
//! * `planner`: rules of the leader; `grouping`: finds the volumes that form a unit
//! * `choice`: chooses the standby, and decides when to replace it
//! * `failover`: conditions of an automatic failover; `users`: tasks that have to stop, or must not
//! * `limits`: what a standby does not protect, for plans and problems
//! * `abandoned`: writes that a return to the previous writer has left
//! * `leftovers`: answers nodes without a role
//!
//! # Phases of a unit
//!
//! ```text
//!           +-- HandOver --> Handover: the writer stops, and sends a last round ------+
//!  Steady --+                                                                         |
//!    ^      +-- TakeOver --> Takeover: the standby waits until the lease has expired -+
//!    |                                                                                |
//!    +------ Promote: the standby becomes the writer; or Resume: the writer stays ----+
//! ```
//!
//! The arrows are the leader's [`wharf_model::StandbyStep`]s, which `handlers/volumes/standbys.rs` applies.
//! A handover is planned, and loses nothing. A takeover is the failover from a lost writer. It loses the
//! writes since the last copy, so it needs a user's consent if they exceed `max_loss`.

mod abandoned;
mod arbiter;
mod choice;
mod failover;
mod grouping;
mod leftovers;
mod limits;
mod planner;
mod users;

pub use abandoned::find_abandoned_writes;
pub use failover::{find_failover_obstacle, is_loss_allowed};
pub use leftovers::{is_home, judge_leftover, list_safe_ancestors, may_be_last_copy};
pub use limits::{list_limits, list_uncopied_writes, loses_quorum, must_release_writer};
pub use planner::Planner;
pub(crate) use planner::is_being_handed_over;
pub use users::{find_lasting_user, stays_plain};
pub use wharf_replicated::state::volumes::standby_units::Unit;
