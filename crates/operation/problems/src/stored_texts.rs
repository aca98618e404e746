//! Reads the one fact that the proxies of nodes report only as text. It is the kernel's wording, and is not
//! in the replicated state, so no migration can convert it.

use wharf_proto::v1::RouteOutcomes;

/// Returns whether the kernel has refused the last connection of a proxy to a task.
pub(crate) fn is_refused(outcomes: &RouteOutcomes) -> bool {
    outcomes.cause.contains("Connection refused")
}
