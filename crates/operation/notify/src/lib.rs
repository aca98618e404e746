//! Notifications about problems and deployments. A *target* is a notification channel that a user has added
//! with a URL, such as a Slack channel or a list of mail addresses. Only `smtp` does I/O; HTTP requests go
//! through a client that the caller provides.
//!
//! * `reporter`: decides which message a target receives, and when; `deployments`: the same for changes of
//!   stacks
//! * `texts`: the wording of messages
//! * `endpoint`: parses the URL of a target, in the formats of shoutrrr; `options`: its query
//! * `hook`: requests to services that use HTTP; `response`: the meaning of their responses; `delivery`:
//!   sends them
//! * `matrix`: the calls for Matrix, which needs several for one message
//! * `retries`: the backoff after failures
//! * `mail`: settings and format of mails; `smtp`: sends them

mod delivery;
mod deployments;
mod endpoint;
mod hook;
mod mail;
mod matrix;
mod options;
mod reporter;
mod response;
mod retries;
mod smtp;
mod texts;

use std::time::Duration;

pub use delivery::{Delivered, DeliveryState, HttpClient};
pub use endpoint::{Endpoint, Transport};
pub use hook::{Hook, Request};
pub use mail::Mail;
pub use matrix::Matrix;
pub use reporter::{Reporter, Situation, find_silence};
pub use response::{Response, check_response};
pub use retries::RetryDelays;
pub use smtp::send_mail;
pub use texts::{add_dropped_note, create_replacement_message, create_test_message};

/// Reason why a target has not accepted a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Text for users. It can name the server, but no other part of the URL.
    pub reason: String,
    /// Time for which the server wants no further attempt.
    pub retry_after: Option<Duration>,
    /// Whether a retry can succeed.
    pub kind: FailureKind,
}

/// Whether a retry can succeed after a failure, from the most to the least likely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureKind {
    /// The same attempt may succeed soon.
    Temporary,
    /// The server refuses the content of this message, but may accept other messages.
    Content,
    /// The server refuses the login or the recipient, until a person changes something.
    Permanent,
}

impl Failure {
    /// Creates a temporary failure.
    pub fn new(reason: impl std::fmt::Display) -> Self {
        Failure {
            reason: texts::fit_line(&reason.to_string(), 500),
            retry_after: None,
            kind: FailureKind::Temporary,
        }
    }

    pub(crate) fn permanent(reason: impl std::fmt::Display) -> Self {
        Failure { kind: FailureKind::Permanent, ..Failure::new(reason) }
    }
}
