//! The Wharf controller: replicates the cluster's state through Raft and decides what runs on which node.
//!
//! * [`raft`]: the replicated log; [`replica`]: the state machine on it; [`propose`]: writes
//! * [`gate`]: access control, and forwarding of calls to the leader; `control_api`, `agent_api`, `identity_api`,
//!   `registry_api`: gRPC services
//! * `login`: certificates for codes, tokens and identity tokens
//! * [`transport`]: connections between controllers
//! * [`leader`]: tasks of the leader: orchestrators, scheduler, membership, agent sessions
//! * `volume_jobs`: moves, snapshots, backups and restores of volumes, which the leader has agents do
//! * [`projects`]: the files and directories of Compose projects
//! * `image_updates`: looks for new images of services, and installs them
//! * `registry_lookup`: asks registries what tags mean, itself or through trusted nodes
//! * `registry_replicas`: gives the replicas of a registry their roles
//! * `scaling`: makes the number of tasks follow the load
//! * [`history`]: measurements and logs of the past, which the agents store
//! * `sources`: stacks that follow Git repositories; `forges`: their webhooks, and the statuses of their commits
//! * `audit`: the audit log
//! * `notify`: messages about problems and deployments
//! * `outgoing`: connections to servers that users have named
//! * `problems`: the list of what is wrong
//! * `csi`: calls to CSI drivers, which the leader has agents make
//! * `delegation`: a client with which the leader acts for a user
//! * `engine`: the cluster's endpoint of the Docker Engine API
//! * [`program`]: starts and stops all parts, which share the state in `core`
//! * [`keys`]: certificates, and the key that encrypts secrets; [`disaster`]: restores and recovers a cluster

mod agent_api;
mod audit;
pub mod clock;
mod command_owners;
mod console;
mod control_api;
pub mod core;
mod csi;
mod delegation;
pub mod disaster;
mod engine;
mod forges;
pub mod gate;
mod gateway;
pub mod history;
mod identity_api;
mod image_updates;
pub mod keys;
pub mod leader;
pub mod leadership;
mod login;
mod metrics;
mod neighbour_api;
mod notify;
mod outgoing;
mod peer_search;
pub mod peer_status;
pub mod problems;
pub mod program;
pub mod projects;
pub mod propose;
mod proxy;
pub mod raft;
mod registry_api;
mod registry_lookup;
mod registry_replicas;
pub mod replica;
mod scaling;
mod server;
mod sources;
mod standbys;
#[cfg(test)]
mod test_commands;
mod traces;
pub mod transport;
mod tunnel;
mod views;
mod volume_jobs;

pub use program::cli::Cli;
pub use program::entry::run_program;
pub use program::start::{Controller, ControllerError, StopReason};
