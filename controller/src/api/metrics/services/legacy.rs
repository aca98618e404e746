//! Reads the statuses of tasks from before feature level 6.

/// Recognizes a failed health check where the field `unhealthy` is missing: in reports of older agents, and
/// in older records of the cluster.
pub(super) fn is_unhealthy_by_old_text(message: &str) -> bool {
    message.starts_with("unhealthy")
}
