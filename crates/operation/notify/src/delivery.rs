//! Delivers a notification over HTTP, through a client that the caller provides.
//!
//! A target (a notification channel) can have several recipients, such as the chats of Telegram, which fail
//! independently. After a failure, the caller retries the whole message. [`DeliveryState`] remembers which
//! recipients have accepted it already, so that they do not receive it twice.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{
    Failure, FailureKind,
    hook::{Format, Hook, Request},
    matrix,
    response::{Response, check_response},
};
use wharf_model::{Message, MessageKind, ids::Timestamp};

/// Code with which ntfy refuses a whole message because its limit of mails is reached.
const NTFY_MAIL_LIMIT: u64 = 42902;

/// Sender of HTTP requests.
pub trait HttpClient: Sync {
    /// Sends a request without following redirects. Fails only if there is no response.
    fn send(&self, request: Request) -> impl Future<Output = Result<Response, Failure>> + Send;
}

/// Result of a delivery that needs no retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivered {
    /// All recipients have the message.
    Completely,
    /// Some recipients have it, and the others refuse it for this reason.
    Partly(String),
}

/// State that is kept between the attempts to reach one target. It can contain a secret.
#[derive(Default)]
pub struct DeliveryState {
    pub(crate) accepted: AcceptedBy,
    pub(crate) matrix: matrix::Session,
}

/// Recipients that have accepted the message that is being retried.
#[derive(Default)]
pub(crate) struct AcceptedBy {
    /// Number of that message. `recipients` says nothing about a message with another number.
    message: u64,
    recipients: BTreeSet<String>,
}

impl AcceptedBy {
    pub(crate) fn contains(&self, message: &Message, recipient: &str) -> bool {
        self.message == message.number && self.recipients.contains(recipient)
    }

    pub(crate) fn add(&mut self, message: &Message, recipient: &str) {
        if self.message != message.number {
            *self = AcceptedBy { message: message.number, recipients: BTreeSet::new() };
        }
        self.recipients.insert(recipient.to_owned());
    }

    /// Decides from the failures of the last attempt whether a message is done (`Ok`) or must be retried
    /// (`Err`).
    ///
    /// It is done if no recipient has failed. It is also done if some recipients have accepted it and all
    /// others refuse it, because a deleted chat must not block later messages for the others. That exception
    /// does not apply to a test message, whose sender wants to learn of every failure.
    pub(crate) fn conclude(
        &mut self,
        message: &Message,
        failures: Vec<Failure>,
    ) -> Result<Delivered, Failure> {
        let was_accepted_by_any = self.message == message.number && !self.recipients.is_empty();
        // The most recoverable failure decides, so the message is retried if any recipient may still accept
        // it. `FailureKind::Temporary` sorts first, and within a kind, a failure with `retry_after` sorts
        // first.
        let deciding_failure =
            failures.into_iter().min_by_key(|failure| (failure.kind, failure.retry_after.is_none()));
        let delivered = match deciding_failure {
            None => Delivered::Completely,
            Some(failure)
                if failure.kind != FailureKind::Temporary
                    && was_accepted_by_any
                    && message.kind != MessageKind::Test =>
            {
                Delivered::Partly(format!("{}; the others get their messages", failure.reason))
            }
            Some(failure) => return Err(failure),
        };
        self.recipients.clear();
        Ok(delivered)
    }
}

/// Adds the position of a recipient to a failure, such as "chat 2 of 3", if there are several. The
/// recipient's name is not used, because it is part of the secret URL.
pub(crate) fn add_recipient_position(failure: Failure, noun: &str, index: usize, count: usize) -> Failure {
    match count {
        1 => failure,
        _ => Failure { reason: format!("{noun} {} of {count}: {}", index + 1, failure.reason), ..failure },
    }
}

impl Hook {
    /// Sends a message to the recipients that have not accepted it yet. `cluster` is the id of the cluster.
    ///
    /// # Errors
    /// When the message has to be sent again. A recipient's refusal is not an error if another recipient has
    /// accepted the message, unless it is a test message.
    pub async fn deliver(
        &self,
        client: &impl HttpClient,
        state: &mut DeliveryState,
        message: &Message,
        cluster: &str,
        now: Timestamp,
    ) -> Result<Delivered, Failure> {
        let requests = self.create_requests(message, cluster, now);
        let count = requests.len();
        let mut failures = Vec::new();
        for (index, request) in requests.into_iter().enumerate() {
            let recipient = index.to_string();
            if state.accepted.contains(message, &recipient) {
                continue;
            }
            match self.send(client, request, now).await {
                Ok(()) => state.accepted.add(message, &recipient),
                Err(failure) => failures.push(add_recipient_position(failure, "chat", index, count)),
            }
        }
        state.accepted.conclude(message, failures)
    }

    /// Sends one request, and repeats it once if the response shows how to correct its body.
    async fn send(&self, client: &impl HttpClient, request: Request, now: Timestamp) -> Result<(), Failure> {
        let mut response = client.send(request.clone()).await?;
        if let Some(body) = self.correct_body(&request.body, &response) {
            response = client.send(Request { body, ..request }).await?;
        }
        check_response(self, &response, now)
    }

    /// Returns a corrected request body to retry at once, if the response shows what the service has refused.
    fn correct_body(&self, sent: &str, response: &Response) -> Option<String> {
        let mut body = serde_json::from_str::<Value>(sent).ok()?;
        let answer = response.parse_json();
        let fields = body.as_object_mut()?;
        let was_changed = match self.format {
            // A group gets a new id when it becomes a supergroup.
            Format::Telegram { .. } => {
                let new_chat_id = answer["parameters"]["migrate_to_chat_id"].as_i64()?;
                fields.insert("chat_id".to_owned(), new_chat_id.into()).is_some()
            }
            // The message is sent again without the mail, so that at least the push notification arrives.
            Format::Ntfy if answer["code"] == NTFY_MAIL_LIMIT => fields.remove("email").is_some(),
            _ => false,
        };
        was_changed.then(|| body.to_string())
    }
}
