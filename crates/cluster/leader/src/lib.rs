//! The leader's decisions, such as those of the [`scheduler`] and the [`orchestrator`].
//!
//! Each reads the replicated state, and returns commands or a report. **Only the leader runs them**, and the
//! state machine checks each command again, so they may change in any version.

// This crate is pure; see clippy.toml.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::disallowed_fields))]

pub mod canary;
pub mod data_effects;
pub mod image_updates;
pub mod intent;
pub mod orchestrator;
pub mod preview;
mod ranking;
pub mod rebalance;
pub mod registry_refill;
pub mod registry_roles;
pub mod releases;
pub mod removal;
pub mod routing;
pub mod scaling;
pub mod scheduler;
pub mod sources;
pub mod standby;
