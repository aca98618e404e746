//! The ports of a controller, and the services that span several features. The service of a single feature
//! is in the directory of that feature.
//!
//! * `server`: serves all ports, and puts the gate in front of the gRPC services
//! * for clients: `control`, `certificates`, `gateway`, `engine` (Docker's API), `console`, `metrics`
//! * for members of the cluster: `agent`, `registry`, `raft`
//! * `identity`: joining and logging in; `compatibility`: refuses programs that are too old
//! * `reflection`: describes the API to other programs
//! * `tunnel`: carries a connection through a gRPC call
//! * `write_batches`: sends small responses together

mod agent;
mod certificates;
mod compatibility;
mod console;
mod control;
pub(crate) mod engine;
mod gateway;
mod identity;
pub(crate) mod metrics;
mod raft;
mod reflection;
mod registry;
pub(crate) mod server;
mod tunnel;
mod write_batches;
