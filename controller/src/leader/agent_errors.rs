//! Errors that clients get when agents cannot be reached, or their streams end early.

use tonic::Status;

/// Returns the error for a request that needs agents, if this controller is not the leader. Only the leader
/// has the agents' sessions.
pub(crate) fn not_leader_error() -> Status {
    Status::unavailable("this controller is not the leader; try again")
}

/// Returns the reason why a stream ended with `status`.
pub(crate) fn explain_end(status: &Status) -> String {
    wharf_identity::explain(status).unwrap_or_else(|| status.message().to_owned())
}

/// Returns the message for an agent's stream that ended early with `status`.
pub(crate) fn describe_interruption(status: &Status) -> String {
    format!("the agent's stream was interrupted: {}", explain_end(status))
}
