//! Errors of commands: a message for the user and the exit code for scripts.

mod images;

use std::sync::OnceLock;
use tonic::Status;
use wharf_client::{Error, ErrorKind};
use wharf_identity::DialError;
pub use wharf_proto::display::format_error;
use wharf_proto::v1::Cause;
use wharf_units::text::escape_value;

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
/// Errors of calls that have their own exit code.
const EXIT_CODES: [(ErrorKind, u8); 4] = [
    (ErrorKind::Invalid, USAGE),
    (ErrorKind::Unreachable, UNREACHABLE),
    (ErrorKind::NotFound, NOT_FOUND),
    (ErrorKind::Conflict, CONFLICT),
];

/// Next step after Ctrl+C, for a command whose work the cluster does not continue.
static INTERRUPTION_ADVICE: OnceLock<String> = OnceLock::new();

/// Makes Ctrl+C print `advice` from now on.
pub fn set_interruption_advice(advice: &str) {
    INTERRUPTION_ADVICE.get_or_init(|| advice.to_owned());
}

/// Result of a command.
pub type Result<T> = std::result::Result<T, Failure>;

/// Reason why a command exits without success.
#[derive(Debug, Clone)]
pub struct Failure {
    /// Error message; nothing is printed if it is empty.
    pub message: String,
    /// Exit code of this process.
    pub exit_code: u8,
    /// Machine-readable details that the cluster has sent with the error.
    pub cause: Box<Cause>,
}

impl Failure {
    fn new(exit_code: u8, message: String) -> Self {
        Failure { message, exit_code, cause: Box::default() }
    }

    /// Returns a failure with the general exit code.
    pub fn failed(message: impl std::fmt::Display) -> Self {
        Failure::new(FAILED, format!("{message:#}"))
    }

    /// Returns a failure for a wrong command line.
    pub fn usage(message: impl std::fmt::Display) -> Self {
        Failure::new(USAGE, format!("{message:#}"))
    }

    /// Returns a function that describes a failed `action`, such as `read`, on a file.
    pub fn of_file<E: std::fmt::Display>(action: &str, path: &std::path::Path) -> impl FnOnce(E) -> Self {
        move |error| {
            Failure::failed(format!("cannot {action} {}: {error}", escape_value(&path.to_string_lossy())))
        }
    }

    /// Returns a failure for an object that does not exist.
    pub fn not_found(message: impl Into<String>) -> Self {
        Failure::new(NOT_FOUND, message.into())
    }

    /// Returns the failure for a name that no object of a kind has.
    pub fn missing(kind: &str, name: impl std::fmt::Display) -> Self {
        wharf_proto::missing_error(kind, name).into()
    }

    /// Returns a failure for a conflict with another change.
    pub fn conflict(message: impl Into<String>) -> Self {
        Failure::new(CONFLICT, message.into())
    }

    /// Returns a failure for a cluster or registry that does not answer.
    pub fn unreachable(message: impl Into<String>) -> Self {
        Failure::new(UNREACHABLE, message.into())
    }

    /// Returns the failure for Ctrl+C. `has_written` means that a change was sent to the cluster, which may
    /// still apply it.
    pub fn interrupted(has_written: bool) -> Self {
        if let Some(advice) = INTERRUPTION_ADVICE.get() {
            return Failure::new(INTERRUPTED, format!("interrupted\n{advice}"));
        }
        let message = if has_written {
            "interrupted; the cluster continues with the requested change (see wharf get tasks)"
        } else {
            ""
        };
        Failure::new(INTERRUPTED, message.to_owned())
    }

    /// Returns the failure for the exit code of a command in the cluster, which has printed its own errors.
    pub fn exit(exit_code: i32) -> Self {
        Failure::new(u8::try_from(exit_code).unwrap_or(FAILED), String::new())
    }

    /// Returns the failure for a standard output that its reader has closed. The process then exits without a
    /// message and with code 0.
    fn broken_pipe() -> Self {
        Failure::new(0, String::new())
    }

    /// Returns whether the reader has closed standard output.
    pub fn is_broken_pipe(&self) -> bool {
        self.message.is_empty() && self.exit_code == 0
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit_code =
            EXIT_CODES.iter().find(|(kind, _)| *kind == error.kind).map_or(FAILED, |(_, code)| *code);
        let cause = error.status().map(Cause::read).unwrap_or_default().into();
        Failure { message: error.message, exit_code, cause }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let found = EXIT_CODES.iter().find(|(_, code)| *code == failure.exit_code);
        Error::new(found.map_or(ErrorKind::Failed, |(kind, _)| *kind), failure.message)
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Error::from(status).into()
    }
}

impl From<DialError> for Failure {
    fn from(error: DialError) -> Self {
        Error::from(error).into()
    }
}

impl From<tokio::task::JoinError> for Failure {
    fn from(error: tokio::task::JoinError) -> Self {
        Failure::failed(error.to_string())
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
