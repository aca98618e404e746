//! Reads the statuses of tasks that were stored below feature level 6.

/// Recognizes a failed health check in a status without the field `unhealthy`.
pub(super) fn is_unhealthy_by_old_text(message: &str) -> bool {
    message.starts_with("unhealthy")
}
