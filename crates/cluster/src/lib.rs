//! The cluster's data model, its replicated state machine, and the decisions about it.
//!
//! All code here is pure: no clock, randomness, I/O or threads. Time arrives inside commands and the state
//! itself counts ids. So equal commands in equal order make equal states on every replica, and tests replay
//! exactly.
//!
//! Decisions, such as the decisions of the [`scheduler`] and the [`orchestrator`], read the [`state`] and
//! return a [`command`]. The [`handlers`] turn each committed command into [`event`]s, which change the
//! state. The crate's README shows the layers of all modules, and says where each state machine is described.

// This crate is pure; see clippy.toml.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::disallowed_fields))]

pub mod access;
pub mod audit;
pub mod backup;
pub mod canary;
pub mod command;
pub mod csi;
pub mod current_tasks;
pub mod data_effects;
pub mod databases;
pub mod diff;
pub mod directories;
pub mod docker_socket;
pub mod error;
pub mod event;
pub mod exposure;
pub mod feasibility;
pub mod handlers;
pub mod ids;
pub mod image_policy;
pub mod image_updates;
pub mod intent;
pub mod level;
mod migrate;
pub mod model;
pub mod named_versions;
pub mod notices;
pub mod orchestrator;
pub mod peer_paths;
pub mod planted_bugs;
pub mod preview;
mod ranking;
pub mod rebalance;
pub mod registry_refill;
pub mod registry_roles;
pub mod releases;
pub mod removal;
mod replay;
pub mod routing;
pub mod scaling;
pub mod scheduler;
pub mod sleep;
pub mod sources;
pub mod standby;
pub mod state;
mod text;
pub mod timetable;
pub mod trust;
pub mod update_policy;
pub mod versions;

pub use model::{expand, keywords, local_name};
pub use state::{
    dependency,
    services::{baseline::LastChanges, skipped_runs::list_skipped_slots},
};
