//! Rules of older feature levels. Old logs are replayed with them, and a cluster has those of the previous
//! release until its level rises. So they must never change.
//!
//! The handlers and the state know only the newest level, and call these modules where an older one differs:
//!
//! * `commands`: commands with other rules, which are in `slots` and `volume_removal`
//! * `derived_events`: what the events of a command lack
//! * `applied_events`: other effects of events, with `identities`, `services`, `tasks` and `volumes`
//! * `rollbacks`, `joint_rollback`, `reverts`, `change_records`, `acceptance`: rollbacks without releases
//! * `trials`: deployments from Git without releases
//! * `placements`, `slot_claims`: where and when a task may run
//! * `addresses`, `port_numbers`: what a service gets in a network
//! * `stop_labels`: stops that are part of a spec
//! * `points`: plans of restore points
//! * `authors`, `wording`: stored authors, and texts of stored refusals
//! * `records`: the history of events, and the audit log
//! * `recovery`: the restore of a cluster

pub(crate) mod acceptance;
pub(crate) mod addresses;
pub(crate) mod applied_events;
pub(crate) mod authors;
pub(crate) mod change_records;
pub(crate) mod commands;
pub(crate) mod derived_events;
mod identities;
mod joint_rollback;
pub(crate) mod placements;
pub(crate) mod points;
pub(crate) mod port_numbers;
pub(crate) mod records;
pub(crate) mod recovery;
pub(crate) mod reverts;
pub(crate) mod rollbacks;
pub(crate) mod services;
mod slot_claims;
mod slots;
pub(crate) mod stop_labels;
mod tasks;
pub(crate) mod trials;
mod volume_removal;
mod volumes;
pub(crate) mod wording;
