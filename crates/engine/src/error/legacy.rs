//! Reads the errors of nodes and controllers from before feature level 6, which have no structured `Cause`.

/// Reads the exit code from the end of a message such as `… failed with exit code 2`.
pub(super) fn find_exit_code_by_old_text(message: &str) -> Option<i32> {
    message.rsplit_once("failed with exit code ")?.1.trim().parse().ok()
}
