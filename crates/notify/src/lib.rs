//! Messages about problems and deployments. Only `smtp` does I/O, and the HTTP client that the caller
//! provides.
//!
//! * `reporter`: decides which message a target gets, and when; `deployments`: the same for changes of stacks
//! * `texts`: the words of messages
//! * `endpoint`: reads the URL of a target, as shoutrrr writes it; `options`: its query
//! * `hook`: requests to services that use HTTP; `response`: the meaning of their responses; `delivery`:
//!   sends them
//! * `matrix`: the calls for Matrix, which needs several for one message
//! * `retries`: the delays after failures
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
pub use texts::{add_dropped_note, write_replacement, write_test};

/// Reason why a target has not accepted a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Text for users. It can name the server, but no other part of the URL.
    pub reason: String,
    /// Time for which the server wants no further attempt.
    pub retry_after: Option<Duration>,
    /// Prospect of another attempt.
    pub kind: FailureKind,
}

/// Prospect of another attempt after a failure, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureKind {
    /// The same attempt may succeed soon.
    Temporary,
    /// The server may accept another message.
    Content,
    /// The server refuses the login or the recipient, until a person changes something.
    Permanent,
}

impl Failure {
    /// Creates a temporary failure.
    pub fn new(reason: impl std::fmt::Display) -> Self {
        Failure {
            reason: texts::clean(&reason.to_string(), 500),
            retry_after: None,
            kind: FailureKind::Temporary,
        }
    }

    pub(crate) fn permanent(reason: impl std::fmt::Display) -> Self {
        Failure { kind: FailureKind::Permanent, ..Failure::new(reason) }
    }
}
