//! Builds images from Dockerfiles: parses them, orders their stages, runs their steps in containers of a
//! node, and defines the protocol between client and node.

#![cfg_attr(not(target_os = "linux"), allow(unused, reason = "only the client is built for other systems"))]

mod changes;
pub mod context;
#[cfg(target_os = "linux")]
mod copy;
pub mod dockerfile;
pub mod events;
#[cfg(target_os = "linux")]
pub mod exec;
pub mod expand;
pub mod git;
pub mod graph;
pub mod ignore;
pub mod keys;
pub mod pattern;
pub mod progress;
pub mod settings;
pub mod ssh;
#[cfg(target_os = "linux")]
mod tree;
pub mod upload;
pub mod wire;

pub use changes::{ChangeError, change_config};
