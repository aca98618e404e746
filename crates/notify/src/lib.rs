//! Messages about problems and deployments. Only `smtp` does I/O.
//!
//! * `reporter`: decides which message a target gets, and when; `deployments`: the same for changes of stacks
//! * `texts`: the words of messages
//! * `endpoint`: reads the URL of a target, as shoutrrr writes it; `options`: its query
//! * `hook`: requests to services that use HTTP, and the meaning of their responses
//! * `mail`: settings and format of mails; `smtp`: sends them

mod deployments;
mod endpoint;
mod hook;
mod mail;
mod options;
mod reporter;
mod smtp;
mod texts;

use std::time::Duration;

pub use endpoint::{Endpoint, Transport};
pub use hook::{Hook, Request, check_response};
pub use mail::Mail;
pub use reporter::{Reporter, Situation, find_silence};
pub use smtp::send_mail;
pub use texts::{add_dropped_note, write_replacement, write_test};

/// Reason why a target has not accepted a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Text for users. It can name the server, but no other part of the URL.
    pub reason: String,
    /// Time for which the server wants no further attempt.
    pub retry_after: Option<Duration>,
    /// True if the server may accept another message.
    pub is_about_content: bool,
}

impl Failure {
    /// Creates a failure that has nothing to do with the message.
    pub fn new(reason: impl std::fmt::Display) -> Self {
        Failure { reason: texts::clean(&reason.to_string(), 500), retry_after: None, is_about_content: false }
    }
}
