//! Client of Wharf's control API, for `wharf`, the console, Docker's API and other programs. It prints
//! nothing.
//!
//! * [`Client`]: calls; [`Controllers`]: finds a controller that answers; [`contexts`]: the clusters that
//!   `wharf` knows
//! * [`objects`], [`watch`]: lists of objects, and their changes; [`Session`]: interactions with tasks and
//!   nodes
//! * [`removals`]: what the removal of a node, a stack or volumes would lose
//! * [`repository`]: the key of the repository for backups
//! * [`stops`]: stops and starts services and containers
//! * [`problems`]: what is wrong in the cluster
//! * [`apply`]: from a Compose file to a running stack, with the steps in [`decryption`], [`images`] and
//!   [`rollout`]
//! * [`project`]: loads a Compose project with its files, and gets it back from the cluster

/// Shows a file of `examples/calls` in the documentation. It needs a cluster, so rustdoc ignores it, and
/// `tests/tests/clusters/client_examples.rs` runs it.
macro_rules! example {
    ($name:literal) => {
        concat!("```ignore\n", include_str!(concat!("../examples/calls/", $name, ".rs")), "```")
    };
}

pub mod addresses;
pub mod apply;
mod client;
pub mod contexts;
mod controllers;
pub mod decryption;
mod error;
pub mod images;
mod levels;
pub mod objects;
pub mod outdated;
pub mod plan;
pub mod problems;
pub mod project;
pub mod release_changes;
pub mod removals;
pub mod repository;
mod restarts;
pub mod rollout;
pub mod selection;
mod session;
pub mod step_images;
pub mod stops;
pub mod watch;

pub use client::{Api, CLIENT_LEVEL, Client, MAX_MESSAGE_BYTES, Transport, create_api, request_id};
pub use controllers::{Controllers, Hooks, retry_delays};
pub use error::{Error, ErrorKind, Result, is_transient};
pub use session::{Frames, SEND_QUEUE, Session};
pub use tonic;
pub use wharf_compose::LoadInput;
pub use wharf_identity::{Credentials, CredentialsCell};
pub use wharf_proto::v1;
