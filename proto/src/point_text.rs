//! Words for restore points and for the return of data, which the terminal, the console and problems share.

use crate::v1::{DataReturn, ReleasePoint};
use std::time::Duration;
use wharf_units::format_span;

/// Largest number of volumes and paths that a sentence names.
const MAX_NAMED: usize = 6;

/// Names volumes and paths in a sentence.
#[must_use]
pub fn name_data(data: &[String]) -> String {
    let (named, others) = data.split_at(data.len().min(MAX_NAMED));
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    named.join(", ") + &more
}

impl ReleasePoint {
    /// Says what the release is doing, until its new tasks may start. `is_return` is true if it restores
    /// data.
    #[must_use]
    pub fn describe_step(&self, is_return: bool) -> Option<&'static str> {
        Some(match (self.step.as_str(), is_return) {
            ("preparing", false) => "preparing a restore point",
            ("preparing", true) => "preparing the earlier data",
            ("stopping" | "taking", false) => "taking a restore point",
            ("stopping" | "taking", true) => "setting the present data aside",
            ("replacing", _) => "restoring the earlier data",
            _ => return None,
        })
    }
}

impl DataReturn {
    /// Says which writes the stack no longer has after the return: `19 h of writes`.
    #[must_use]
    pub fn describe_writes(&self) -> String {
        format!("{} of writes", format_span(Duration::from_millis(self.set_aside.max(1000))))
    }

    /// Returns the error for a return that leaves data behind, if the user has not accepted that.
    #[must_use]
    pub fn refuse_loss(left: &[String]) -> String {
        format!(
            "the restore point lacks {}, which a later version may have migrated, so nothing was changed. To \
             return without that data, repeat the command with --accept-loss",
            name_data(left)
        )
    }

    /// Returns the question before the return of a stack to the release `to`.
    #[must_use]
    pub fn ask(&self, stack: &str, to: u64) -> String {
        // The question can stay open, while the writes go on.
        let since = wharf_units::format_utc(std::time::UNIX_EPOCH + Duration::from_millis(self.taken));
        format!(
            "Return {stack} to release {to} with its data, and set aside everything since {since}, \
             at least {}?",
            self.describe_writes()
        )
    }
}
