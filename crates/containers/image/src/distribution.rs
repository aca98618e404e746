//! Moves images between this machine and registries, between nodes, and between registries. The HTTP requests
//! to registries are in [`crate::registry`].

pub mod docker_config;
pub(crate) mod missing_blobs;
pub mod neighbours;
pub mod progress;
pub mod pull;
pub mod push;
mod refill;
pub mod transfer;
