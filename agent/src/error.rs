//! Turns errors into text for users and logs, and recognizes errors that a full disk causes.

use std::io::{self, ErrorKind};

/// Returns the message of an error with its context.
///
/// The format `{:#}` would repeat the cause of most of our errors, because their messages contain it.
pub(crate) fn format_error(error: &anyhow::Error) -> String {
    wharf_proto::display::format_error(error.as_ref())
}

/// Returns whether an operation has failed because a disk or a quota was full.
pub(crate) fn is_full_disk_error(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("cannot read: {0}")]
    struct ReadError(#[source] io::Error);

    #[test]
    fn each_cause_appears_once() {
        let error = anyhow::Error::new(ReadError(io::Error::other("broken")));
        let text = format_error(&error.context("cannot start").context("task web"));
        assert_eq!(text, "task web: cannot start: cannot read: broken");
    }
}
