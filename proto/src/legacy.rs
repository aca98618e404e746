//! Reads the responses of clusters at older feature levels.

/// Recognizes a wait for a dependency below feature level 6, where only the text of the reason shows it.
pub(crate) fn is_wait_by_old_text(reason: &str) -> bool {
    reason.starts_with("waiting for ")
}
