//! Errors of commands: a message for the user and the exit code for scripts.

use std::error::Error as _;
use tonic::{Code, Status};
use wharf_identity::DialError;

/// Exit code if the command failed.
pub const FAILED: u8 = 1;
/// Exit code for usage errors.
pub const USAGE: u8 = 2;
/// Exit code if no controller is reachable.
pub const UNREACHABLE: u8 = 3;
/// Exit code if an object does not exist.
pub const NOT_FOUND: u8 = 4;
/// Exit code for conflicts with other changes.
pub const CONFLICT: u8 = 5;
/// Exit code after Ctrl+C.
const INTERRUPTED: u8 = 130;

/// Result of a command.
pub type Result<T> = std::result::Result<T, Failure>;

/// Reason why a command exits without success.
#[derive(Debug, Clone)]
pub struct Failure {
    /// Error message; nothing is printed if it is empty.
    pub message: String,
    /// Exit code of this process.
    pub exit_code: u8,
}

impl Failure {
    pub fn failed(message: impl Into<String>) -> Self {
        Failure { message: message.into(), exit_code: FAILED }
    }

    pub fn usage(message: impl Into<String>) -> Self {
        Failure { message: message.into(), exit_code: USAGE }
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Failure { message: message.into(), exit_code: NOT_FOUND }
    }

    pub fn conflict(message: impl Into<String>) -> Self {
        Failure { message: message.into(), exit_code: CONFLICT }
    }

    pub fn unreachable(message: impl Into<String>) -> Self {
        Failure { message: message.into(), exit_code: UNREACHABLE }
    }

    /// Returns the failure for Ctrl+C. `has_written` means that a change was sent to the cluster, which may still apply
    /// it.
    pub fn interrupted(has_written: bool) -> Self {
        let message = if has_written {
            "interrupted; the cluster continues with the requested change (see wharf get tasks)"
        } else {
            ""
        };
        Failure { message: message.to_owned(), exit_code: INTERRUPTED }
    }

    /// Returns the failure for the exit code of a command in the cluster, which has printed its own errors.
    pub fn exit(exit_code: i32) -> Self {
        Failure { message: String::new(), exit_code: u8::try_from(exit_code).unwrap_or(FAILED) }
    }

    /// Returns the failure for a standard output that its reader has closed. The process then exits without a message
    /// and with code 0.
    fn broken_pipe() -> Self {
        Failure { message: String::new(), exit_code: 0 }
    }

    pub fn is_broken_pipe(&self) -> bool {
        self.message.is_empty() && self.exit_code == 0
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let message = wharf_identity::explain(&status).or_else(|| describe_lost_connection(&status));
        let message = message.unwrap_or_else(|| status.message().to_owned());
        let exit_code = match status.code() {
            Code::NotFound => NOT_FOUND,
            Code::Aborted | Code::AlreadyExists => CONFLICT,
            Code::Unavailable => UNREACHABLE,
            Code::InvalidArgument => USAGE,
            _ => FAILED,
        };
        if message.is_empty() {
            let message = format!("the controller returned {:?}", status.code());
            return Failure { message, exit_code };
        }
        Failure { message, exit_code }
    }
}

/// Describes a lost connection. Returns `None` for a status that a controller sent: only those that this client creates
/// have a source. The innermost source names the cause.
fn describe_lost_connection(status: &Status) -> Option<String> {
    let causes = std::iter::successors(status.source(), |cause| (*cause).source());
    Some(format!("lost the connection to the controller: {}", causes.last()?))
}

impl From<DialError> for Failure {
    fn from(error: DialError) -> Self {
        if let DialError::Expired { since, now } = error {
            return Failure::unreachable(format!(
                "the certificate of this context expired at {since}, and the clock shows {now}; correct the clock if it is \
                 wrong. Otherwise, copy the file admin.json from the data directory of any controller, usually \
                 /var/lib/wharf/controller, and run: wharf context add admin.json"
            ));
        }
        Failure::unreachable(format!(
            "{error}; check that a controller is running and that this is the right context (wharf context ls)"
        ))
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            Failure::broken_pipe()
        } else {
            Failure::failed(error.to_string())
        }
    }
}

/// Formats an error with all its sources, separated by colons.
pub fn format_error(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(inner) = source {
        text = format!("{text}: {inner}");
        source = inner.source();
    }
    text
}
