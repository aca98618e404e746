//! Recognizes controllers and agents below feature level 7, which cannot forward ports.

/// Returns whether an error is their refusal, which they send only as text.
pub(super) fn is_unsupported(message: &str) -> bool {
    message.contains("not supported by this version")
}
