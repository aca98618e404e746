//! Finds the cause of a failed call to a peer, which is more specific than "transport error".

use std::error::Error as _;
use tonic::Status;

/// Returns why no connection could be established or why the peer rejected this controller's certificate. For
/// other errors, returns the peer's message, or the innermost cause if the connection broke.
pub(crate) fn describe_error(status: &Status) -> String {
    if let Some(reason) = wharf_identity::explain(status) {
        return reason;
    }
    // A status without a source was sent by the peer.
    let causes = std::iter::successors(status.source(), |cause| (*cause).source());
    causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}
