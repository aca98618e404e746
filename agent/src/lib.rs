//! The node agent: it connects to the controllers, runs the tasks that they assign, and reports their state.
//!
//! The modules are layers, and each one imports only those below it. `README.md` shows them, and says what
//! each one does.

mod adoption;
pub mod build;
pub mod controllers;
pub mod dns;
mod engine;
mod error;
#[cfg(test)]
mod fixtures;
mod history;
pub mod host;
pub mod images;
pub mod interact;
mod local_api;
pub mod logs;
mod metrics_port;
pub mod network;
pub mod program;
pub mod proxy;
pub mod registries;
pub mod rootless;
pub mod settings;
pub mod spec;
pub mod store;
pub mod tasks;
mod usage;
pub mod volumes;
pub mod worker;
