//! Reads the facts that tasks and services of older feature levels have stored only as text.

/// Returns whether a status without the flag says that the image of its task could not be pulled.
pub(crate) fn failed_pull_by_old_text(message: &str) -> bool {
    message.starts_with("cannot pull image ")
}

/// Recognizes a wait for a dependency below feature level 6, where only the text of the reason shows it.
pub(crate) fn is_wait_by_old_text(reason: &str) -> bool {
    reason.starts_with("waiting for ")
}
