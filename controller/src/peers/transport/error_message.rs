//! Finds the cause of a failed call to a peer, which is more specific than "transport error".

use std::error::Error as _;
use tonic::Status;

/// Describes why a call to a peer failed. Returns the first of these that exists:
///
/// 1. the reason why no connection could be established, or why the peer rejected this controller's
///    certificate;
/// 2. the innermost cause, if the connection broke;
/// 3. the message that the peer has sent.
pub(crate) fn describe_error(status: &Status) -> String {
    if let Some(reason) = wharf_identity::explain(status) {
        return reason;
    }
    // A status without a source was sent by the peer.
    let causes = std::iter::successors(status.source(), |cause| (*cause).source());
    causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}
