//! Reads the facts that tasks and services of older feature levels have stored only as text.

/// Recognizes a failed first health check below feature level 9, where only the task's message shows it.
pub(crate) fn has_failed_check_by_old_text(message: &str) -> bool {
    message.contains("not healthy yet: ")
}

/// Recognizes a missing network below feature level 9, where only the task's message shows it. The second
/// text is that of version 0.1.0.
pub(crate) fn lacks_networks_by_old_text(message: &str) -> bool {
    ["cannot connect it to all of its networks", "not in all its networks"]
        .iter()
        .any(|start| message.starts_with(start))
}

/// Returns whether a status without the flag says that the image of its task could not be pulled.
pub(crate) fn failed_pull_by_old_text(message: &str) -> bool {
    message.starts_with("cannot pull image ")
}

/// Recognizes a wait for a dependency below feature level 6, where only the text of the reason shows it.
pub(crate) fn is_wait_by_old_text(reason: &str) -> bool {
    reason.starts_with("waiting for ")
}
