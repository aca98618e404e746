//! Runs containers for the node agent. [`spec`] describes a container, [`api`] is the interface that the
//! agent uses, `client` starts and finds shims, and `shim` supervises one container in a small process that
//! outlives the agent.
//!
//! Files of a container, in the run directory of `client::Shims`:
//!
//! | file | written by | content |
//! |---|---|---|
//! | `<run>/<id>/config.json` | client | OCI runtime spec; its directory is the OCI bundle |
//! | `<run>/<id>/shim.json` | client | runtime, log options and other settings of the shim |
//! | `<run>/<id>/shim.sock` | client | socket on which the shim accepts requests |
//! | `<run>/<id>/started.json` | shim | pid of the container's first process and its start time |
//! | `<run>/<id>/exit.json` | shim | exit status; written once, atomically |
//! | `<run>/<id>/stopping` | agent | empty; created before the stop signal is sent |
//! | `<run>/<id>/stop.json` | agent | request to stop the container |
//! | `<run>/<id>/checkpoint.lock` | client | locked while CRIU saves the container |
//! | `<run>/<id>/error` | shim | reason why the container could not be created, as text |
//! | `<run>/.oci/<id>/` | OCI runtime | state of the runtime |
//!
//! Logs are in `<log_dir>/<id>/` (see [`logs`]) and stay until they are removed.

pub mod api;
pub mod apparmor;
pub mod checkpoint;
pub mod client;
pub mod command_error;
pub mod control;
mod criu;
pub mod host;
pub mod interactive;
pub mod joining;
mod layout;
pub mod lease;
pub mod logs;
pub mod namespace_thread;
pub mod runtimes;
mod sessions;
pub mod shim;
pub mod spec;
mod stored_keyword;
