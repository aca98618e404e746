//! The data types of a cluster, which all programs share: nodes, stacks, services, tasks and what they use.
//!
//! Their methods read only a value's own fields. The types are stored and replicated, so a new field needs a
//! new feature [`level`].

// This crate is pure; see clippy.toml.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::disallowed_fields))]

pub mod docker_socket;
pub mod error;
pub mod exposure;
pub mod ids;
pub mod image_policy;
pub mod level;
mod model;
pub mod planted_bugs;
pub mod text;
pub mod timetable;
pub mod versions;

pub use model::*;
