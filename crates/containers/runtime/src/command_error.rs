//! Classifies errors of other programs, such as OCI runtimes, which exist only as text: a container's program
//! is missing or not executable, which Docker reports with exit codes of their own, or a disk is full.

use thiserror::Error;

/// Start of the reason in an error of the shim or an OCI runtime: `exec: "COMMAND": REASON`. Other text may
/// precede it.
const PREFIX: &str = "exec: \"";
/// Phrases in the reason if the program does not exist.
const MISSING: [&str; 2] = ["not found", "no such file"];

/// Reason why a command was not run in a container. Its text is `exec: "COMMAND": REASON`.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CommandError {
    /// The container has no such program.
    #[error("{0}")]
    NotFound(String),
    /// The program exists, but cannot be executed.
    #[error("{0}")]
    NotExecutable(String),
}

impl CommandError {
    /// Finds the reason in a message of a runtime. Returns `None` if the message is about something else.
    #[must_use]
    pub fn find(message: &str) -> Option<Self> {
        let text = message[message.find(PREFIX)?..].to_owned();
        let is_missing = MISSING.iter().any(|phrase| text.contains(phrase));
        Some(if is_missing { Self::NotFound(text) } else { Self::NotExecutable(text) })
    }
}

/// Returns whether the message of another program says that a disk or a quota was full.
#[must_use]
pub fn reports_full_disk(message: &str) -> bool {
    let message = message.to_lowercase();
    message.contains("no space left on") || message.contains("quota exceeded")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_found_after_other_text() {
        let missing = "exec: \"foo\": executable file not found in $PATH";
        let found = CommandError::find(&format!("runc run failed: {missing}"));
        assert_eq!(found, Some(CommandError::NotFound(missing.to_owned())));
        let denied = "exec: \"/etc/passwd\": permission denied";
        assert_eq!(CommandError::find(denied), Some(CommandError::NotExecutable(denied.to_owned())));
        assert_eq!(CommandError::find("no space left on device"), None);
    }

    #[test]
    fn a_full_disk_is_recognized() {
        assert!(reports_full_disk("cannot write /x: No space left on device (os error 28)"));
        assert!(reports_full_disk("mkdir /x: disk quota exceeded"));
        assert!(!reports_full_disk("cannot write /x: Permission denied"));
    }
}
