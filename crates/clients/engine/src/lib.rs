//! The Docker Engine API for Wharf: `docker`, Compose and the SDKs manage containers of a node or of the
//! whole cluster.
//!
//! [`Engine`] answers HTTP requests with calls of the gRPC API that `wharf` uses, too. An agent serves it on
//! a socket for the containers of its node, and controllers serve it for the cluster.
//!
//! * `server`, `socket`, `channel`, `refusal`: connections; `route`: finds the module for a path; `version`:
//!   versions of the API
//! * `call`, `filters`, `json`, `times`: read requests; `reply`, `error`: create responses; `redact`: hides
//!   values in stored requests
//! * `session`: interactions with containers and nodes; `streams`: connects them to clients
//! * `engine`: state that all requests of an endpoint share; `ids`: ids in the forms that clients expect;
//!   `local_names`: names and labels of objects that were created at the socket of a node
//! * `containers`, `exec`, `images`, `networks`, `volumes`, `events`, `system`, `swarm`, `buildkit`: areas of
//!   the API

mod buildkit;
mod call;
mod channel;
mod containers;
mod engine;
mod error;
mod events;
mod exec;
mod filters;
mod ids;
mod images;
mod json;
mod lingering;
mod local_names;
mod networks;
mod redact;
mod refusal;
mod reply;
mod route;
mod server;
mod session;
mod socket;
mod streams;
mod swarm;
mod system;
mod times;
mod version;
mod volumes;

pub use buildkit::DigestCache;
pub use channel::local_channel;
pub use containers::{LogSource, check_log_option};
pub use engine::{Engine, Scope};
pub use ids::container_id;
pub use lingering::Lingering;
pub use local_names::PROJECT_LABEL;
pub use redact::redact_lifecycle;
pub use refusal::refuse_connection;
pub use server::serve_connection;
pub use socket::{bind_socket, serve_socket};
pub use swarm::{SwarmTask, read_image_name, redact_written_settings};
