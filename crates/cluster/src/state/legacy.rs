//! Formats and rules of older feature levels. A cluster uses them until its level is raised, and when it
//! replays an old log, so they must not change.

pub(super) mod acceptance;
pub(super) mod change_records;
pub(super) mod events;
mod identities;
pub(crate) mod joint_rollback;
mod level1_snapshot;
pub(super) mod recovery;
mod services;
mod slot_claims;
mod tasks;
mod volumes;
pub(super) mod wording;
