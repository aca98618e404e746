//! Routes by host name: what labels declare, and what the proxy of a node needs to serve it. The crate does
//! no I/O.
//!
//! * [`labels`]: reads Traefik's labels and Wharf's short form
//! * [`rule`]: conditions that select the requests of a route; [`host`]: host names
//! * [`step`]: what middlewares do with a request; [`tls`]: settings for handshakes
//! * [`table`]: all routes of a cluster; [`control`]: messages between an agent and its proxy
//! * [`attempts`]: the order in which a request tries tasks
//!
//! Programs of different versions exchange tables and messages as JSON, so a new field needs a default.

// This crate is pure; see clippy.toml.
#![cfg_attr(not(test), deny(clippy::disallowed_macros, clippy::disallowed_methods, clippy::disallowed_types))]

pub mod attempts;
pub mod control;
pub mod host;
pub mod labels;
pub mod rule;
pub mod step;
pub mod table;
pub mod tls;
