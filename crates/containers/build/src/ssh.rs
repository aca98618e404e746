//! Connections from the commands of a build to SSH agents of the client. Private keys never leave the client,
//! which only lists and uses them.

pub mod client;
#[cfg(target_os = "linux")]
pub mod node;
mod protocol;

/// ID of the SSH agent that is used if `RUN --mount=type=ssh` or `--ssh` gives no ID.
pub const DEFAULT_ID: &str = "default";
/// Largest number of simultaneous connections of a build.
const MAX_CONNECTIONS: usize = 64;
/// Largest number of received messages that wait in a connection. A peer that sends more does not follow the
/// protocol of SSH agents, in which each request waits for its reply.
const MAX_WAITING: usize = 64;
