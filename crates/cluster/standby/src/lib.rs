//! A node's decisions about volumes with a standby, without I/O. The agent executes them on btrfs, and the
//! simulation on a model of disks. `wharf_leader::standby` has the leader's side, and explains the terms.
//!
//! Nodes of the previous release run these rules, too, so a change must agree with them.
//!
//! * `member`: the fencing protocol of a writer and its standby; `arbiter`: a third source of the lease
//! * `lineage`: names of rounds, and whether a copy descends from another
//! * `record`: durable state of a node in a unit; `stored`: its form on the disk
//! * `orders`: turns the leader's answers into what is wanted
//! * `status`: state in memory, the admission of tasks, and the reports
//! * `former`: puts a copy aside, and decides when it goes
//! * `rounds`: decisions of both sides in a round
//! * `pass`: chooses the next step that brings the disk in line with the record; `step`: these steps
//!
//! [`registry`] has the corresponding rules for the primary of a replicated image registry.

// This crate is pure; see clippy.toml.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::disallowed_methods, clippy::disallowed_types))]

mod arbiter;
mod former;
mod lineage;
mod member;
mod orders;
mod pass;
mod record;
pub mod registry;
mod rounds;
mod status;
mod step;
mod stored;

pub use arbiter::Arbitration;
pub use former::{Fate, Removal, Tending};
pub use lineage::{add_ancestors, find_round_time, is_writer_outdated, lacks_round, name_round};
pub use member::{Member, Observations};
pub use orders::Order;
pub use pass::{Fact, Lineage, Observed, Pass, StoreState};
pub use record::{FormerCopy, Held, Record, Role, Wanted, Writer};
pub use rounds::{Arrival, RoundBase};
pub use status::{Clocks, Release, RequiredRound, Status};
pub use step::{Change, DiskStep, Event, Source, Step, Write};
