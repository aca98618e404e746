//! Moves images between this machine and registries, and between registries. [`crate::registry`] is their
//! client.

pub mod docker_config;
pub(crate) mod missing_blobs;
pub mod neighbours;
pub mod progress;
pub mod pull;
pub mod push;
mod refill;
pub mod transfer;
