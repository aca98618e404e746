//! The replicated state machine. **All replicas must compute each line alike**, also those of the previous
//! release, so a changed rule needs a new feature level.
//!
//! The [`handlers`] turn each committed [`command`] into [`event`]s, which change the [`state`]. Time arrives
//! inside commands, and the state counts ids itself, so equal commands in equal order make equal states.

// This crate is pure; see clippy.toml.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::disallowed_fields))]

pub mod access;
pub mod audit;
pub mod backup;
pub mod command;
pub mod csi;
pub mod current_tasks;
pub mod databases;
pub mod diff;
pub mod directories;
pub mod event;
pub mod feasibility;
pub mod handlers;
mod migrate;
pub mod named_versions;
pub mod notices;
pub mod peer_paths;
mod replay;
pub mod sleep;
pub mod state;
pub mod trust;
pub mod update_policy;

pub use state::{
    dependency,
    services::{baseline::LastChanges, skipped_runs::list_skipped_slots},
};
