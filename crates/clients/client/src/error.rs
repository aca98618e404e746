//! Errors of calls: a kind to which programs react, and a message for people.

use std::error::Error as _;
use tonic::{Code, Status};
use wharf_identity::{DialError, explain_unreachable};

/// Result of a call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Cause of an [`Error`].
///
/// # Examples
#[doc = example!("errors")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request or the configuration is invalid.
    Invalid,
    /// The caller lacks a permission.
    Denied,
    /// An object does not exist.
    NotFound,
    /// An object exists already, or has changed since it was read.
    Conflict,
    /// No controller has answered in time. A write may still have been applied.
    Unreachable,
    /// Any other cause.
    Failed,
}

/// Reason why a call has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// Class of the error, on which a caller can act.
    pub kind: ErrorKind,
    /// Text for people.
    pub message: String,
    status: Option<Status>,
}

impl Error {
    /// Returns an error that no controller has sent.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Error { kind, message: message.into(), status: None }
    }

    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Failed, message)
    }

    /// Returns the status with which the call has ended, if it was sent.
    pub fn status(&self) -> Option<&Status> {
        self.status.as_ref()
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        let message = wharf_identity::explain(&status).or_else(|| describe_lost_connection(&status));
        let mut message = message.unwrap_or_else(|| status.message().to_owned());
        if message.is_empty() && status.code() == Code::Unimplemented {
            "the controllers are too old for this request: upgrade them (docs/upgrading.md)"
                .clone_into(&mut message);
        } else if message.is_empty() {
            message = format!("the controller returned {:?}", status.code());
        }
        let kind = match status.code() {
            Code::InvalidArgument => ErrorKind::Invalid,
            Code::PermissionDenied | Code::Unauthenticated => ErrorKind::Denied,
            Code::NotFound => ErrorKind::NotFound,
            Code::Aborted | Code::AlreadyExists => ErrorKind::Conflict,
            Code::Unavailable => ErrorKind::Unreachable,
            _ => ErrorKind::Failed,
        };
        Error { kind, message, status: Some(status) }
    }
}

/// Lets a server that uses this client pass an error on. Keeps the controller's original status, if there is
/// one.
impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let code = match error.kind {
            ErrorKind::Invalid => Code::InvalidArgument,
            ErrorKind::Denied => Code::PermissionDenied,
            ErrorKind::NotFound => Code::NotFound,
            ErrorKind::Conflict => Code::Aborted,
            ErrorKind::Unreachable => Code::Unavailable,
            ErrorKind::Failed => Code::Unknown,
        };
        error.status.unwrap_or_else(|| Status::new(code, error.message))
    }
}

/// Describes a lost connection. Returns `None` for a status that a controller sent: only statuses that this
/// client creates have a source. The innermost source names the cause.
fn describe_lost_connection(status: &Status) -> Option<String> {
    let causes = std::iter::successors(status.source(), |cause| (*cause).source());
    Some(format!("lost the connection to the controller: {}", causes.last()?))
}

impl From<DialError> for Error {
    fn from(error: DialError) -> Self {
        let message = match error {
            DialError::Expired { since, now } => format!(
                "the certificate of this context expired at {since}, and the clock shows {now}; correct the clock if it is \
                 wrong. Otherwise, copy the file admin.json from the data directory of any controller, usually \
                 /var/lib/wharf/controller, and run: wharf context add admin.json"
            ),
            error => {
                let attempts = match &error {
                    DialError::All { attempts } => attempts.as_slice(),
                    single => std::slice::from_ref(single),
                };
                let explanation = match explain_unreachable(attempts) {
                    Some(advice) => {
                        format!(
                            "{error}\n{advice} Also check that this is the right context (wharf context ls)"
                        )
                    }
                    None => format!(
                        "{error}; check that a controller is running and that this is the right context (wharf context ls)"
                    ),
                };
                // A former address may be silent, refuse the connection, or belong to a stranger.
                if attempts
                    .iter()
                    .any(|attempt| matches!(attempt, DialError::Unreachable { .. } | DialError::Tls { .. }))
                {
                    format!(
                        "{explanation}\nIf a controller's machine or an admin's computer has a new address, that admin \
                         runs: wharf machine add USER@MACHINE, or on that machine: wharf machine add --local"
                    )
                } else {
                    explanation
                }
            }
        };
        Error::new(ErrorKind::Unreachable, message)
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Error::failed(error.to_string())
    }
}

/// Returns whether a retry of the call, possibly at another controller, may succeed: the connection broke, or
/// the controller is temporarily unable to respond.
pub fn is_transient(status: &Status) -> bool {
    match status.code() {
        Code::Unavailable | Code::ResourceExhausted => true,
        // A status with a source was created by this client, because the connection broke.
        Code::Cancelled | Code::Unknown | Code::Internal => status.source().is_some(),
        _ => false,
    }
}
