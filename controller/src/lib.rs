//! The Wharf controller: replicates the cluster's state through Raft and decides what runs on which node.
//!
//! The modules are layers, and each imports only those further down in this list (see `README.md`):
//!
//! * [`program`]: the command line; assembles, starts and stops everything
//! * `api`: the ports, and the services that span several features
//! * [`features`]: a module for each feature, with its state, its loops and its API
//! * [`access`]: who calls, what the caller may change and read, and the audit trail
//! * [`leader`]: orchestrator, scheduler, membership, and the sessions of the agents
//! * [`core`]: the handle of a running controller: reads, proposals and keys
//! * [`peers`]: connections to the other controllers, and their status
//! * [`replica`]: the state machine; [`raft`]: the replicated log below it
//! * [`base`]: settings, data directory and clock

pub mod access;
mod api;
pub mod base;
pub mod core;
pub mod features;
pub mod leader;
pub mod peers;
pub mod program;
pub mod raft;
pub mod replica;

pub use program::cli::Cli;
pub use program::entry::run_program;
pub use program::start::{Controller, ControllerError, StopReason};
